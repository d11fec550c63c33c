"""Builds a validated `Scenario` from a merged document. Checks every rule of §8.2 and reports all mistakes together."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import cache, partial
from itertools import chain, islice
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from simharness.model.assertions import Assertion
from simharness.model.errors import InputError
from simharness.model.host import Kind, KindRegistry, PeerFacts, accepted
from simharness.model.links import LinkPolicy, LinkRef, RelayDecl
from simharness.model.mutations import (
    MUTATION_TYPES,
    OTHERS,
    RECORDER,
    SAME_KIND,
    After,
    ClockOffset,
    Mutation,
    OneWayCut,
    Partition,
    RelayCapacityChange,
    RelayPeerConnDown,
    Triggered,
    aimed,
)
from simharness.model.scenario import (
    LinkDecl,
    MeshDecl,
    PeerDecl,
    Scenario,
    ShrinkLimits,
    SnapshotDecl,
)
from simharness.registry import assertion_class, assertion_table
from simharness.scenario.default_assertions import default_assertions
from simharness.scenario.error_text import shown, type_word, unknown
from simharness.scenario.host_ids import Names, PeerIds
from simharness.scenario.merged_tables import SCALARS, Document
from simharness.scenario.peer_groups import Groups, ask, find
from simharness.scenario.routes import Routes, mesh_size
from simharness.scenario.rules import (
    check_change,
    check_clock,
    check_instant,
    check_partition,
    check_window,
)
from simharness.scenario.schema import HEAD, SHRINK, TICK, Complain, Spec, by_reference, read, spec_of, split_overrides

Reconfigure = Callable[[str, Mapping[str, Any]], Mapping[str, Any]]
"""A function that takes a peer's kind and raw `kind_config`, with the kind's table merged, and returns a replacement."""

_LIMITS: Final = {"peers": 10_000, "links": 1_000_000, "mutations": 1_000_000}
"""The most entries of each list. They bound the time and memory of loading (ruling L18)."""

_TICK_NS: Final = 100_000_000
"""The tick period of a scenario that gives none."""

_Entry = TypeVar("_Entry", bound=msgspec.Struct)


_MUTATIONS: Final[Mapping[str, type[Mutation]]] = {str(of.__struct_config__.tag): of for of in MUTATION_TYPES}


class _Head(NamedTuple):
    """The top-level fields; None for what is missing or wrong."""

    values: dict[str, Any]
    tick_ns: int | None
    """0 if `[default_tick]` is left out."""
    link: LinkPolicy | None

    @property
    def duration_ns(self) -> int | None:
        return self.values.get("duration_ns")


def build(document: Document, kinds: KindRegistry, reconfigure: Reconfigure | None) -> Scenario:
    """Check and build.

    Raises:
        ScenarioError: With every mistake found.
    """
    _check_limits(document)
    head = _head(document)
    names = Names(document)
    peers, peer_kinds = _peers(document, kinds, names, head.tick_ns, reconfigure)
    relays = tuple(_relays(document))
    routes = _routes(document, names, head.link)
    found = tuple(_mutations(document, names, routes, peer_kinds, head.duration_ns))
    snapshots = tuple(_snapshots(document, head.duration_ns))
    assertions = tuple(_assertions(document, names, head.duration_ns))
    shrink, _ = _named_table(document, "shrink", SHRINK, {})
    document.refuse_if_wrong()
    assert head.tick_ns is not None
    assert head.link is not None
    return Scenario(
        **head.values,
        default_tick_period_ns=head.tick_ns or _missing_tick_ns(peers, peer_kinds),
        default_link=head.link,
        peers=peers,
        relays=relays,
        meshes=tuple(routes.meshes),
        links=tuple(routes.links),
        mutations=tuple([one for one in found if not isinstance(one, Triggered)]),
        triggered=tuple([one for one in found if isinstance(one, Triggered)]),
        snapshots=snapshots,
        assertions=(*assertions, *default_assertions(peers, assertions)),
        shrink=ShrinkLimits(**shrink),
    )


# --- size ----------------------------------------------------------------------------------------------------------


def _check_limits(document: Document) -> None:
    """Refuse documents that are too large, before building anything from them (ruling L18)."""
    before = len(document.problems)
    for key, most in _LIMITS.items():
        count = len(document.entries(key))
        if count > most:
            document.at_entry(key, most, "", f"a scenario has at most {most} {key}; this one has {count}")
    count = len(document.entries("links"))
    for index, entry in enumerate(document.entries("meshes")):
        if isinstance(entry, dict):
            members = entry.get("peers", document.entries("peers"))
            count += mesh_size(entry.get("shape", "full"), len(members) if isinstance(members, list) else 0)
        if count > _LIMITS["links"]:
            rule = f"a scenario has at most {_LIMITS['links']} links, those of meshes included"
            document.at_entry("meshes", index, "", rule)
            break
    if len(document.problems) > before:
        document.refuse_if_wrong()


# --- head ----------------------------------------------------------------------------------------------------------


def _head(document: Document) -> _Head:
    scalars: dict[str, Any] = {key: document.values[key] for key in SCALARS if key in document.values}
    values, _ = _table(document, "", scalars, HEAD)
    tick, tick_sound = _named_table(document, "default_tick", TICK, {"period_ns": 0})
    # A file without the table has no reason to know of `occupancy`; one with the table keeps the rule of §5.4.
    link, link_sound = _named_table(document, "default_link", spec_of(LinkPolicy), {"occupancy": "wire"})
    early = "early_terminate_on_all_assertions_resolved"
    if values.get(early) and not document.entries("assertions") and "assertions" not in document.doubtful:
        document.at_leaf(early, "needs at least one assertion to resolve")  # else the run ends at once (ruling L19)
    if not document.entries("peers") and "peers" not in document.doubtful:
        document.at_leaf("peers", "missing; a scenario has at least one peer")
    return _Head(values, tick["period_ns"] if tick_sound else None, LinkPolicy(**link) if link_sound else None)


def _named_table(document: Document, key: str, spec: Spec, absent: dict[str, Any]) -> tuple[dict[str, Any], bool]:
    """Return the values of a top-level table, `absent` if there is none, and whether they are sound."""
    if key in document.values:
        return _table(document, f"{key}.", document.values[key], spec)
    return absent, key not in document.doubtful


def _table(document: Document, prefix: str, table: dict[str, Any], spec: Spec) -> tuple[dict[str, Any], bool]:
    def complain(field: str, rule: str) -> None:
        if field in table or prefix or field not in document.doubtful:
            document.at_leaf(prefix + field, rule)

    return read(spec, table, complain)


# --- entries -------------------------------------------------------------------------------------------------------


def _rows(document: Document, key: str) -> Iterator[tuple[int, dict[str, Any], Complain]]:
    """Yield the tables of an array, each with its index and a function that reports its mistakes."""
    for index, entry in enumerate(document.entries(key)):
        complain = document.entry_complaints(key, index)
        if isinstance(entry, dict):
            yield index, entry, complain
        else:
            complain("", f"must be a table, not {type_word(entry)}")


def _peers(
    document: Document, kinds: KindRegistry, names: Names, tick_ns: int | None, reconfigure: Reconfigure | None
) -> tuple[tuple[PeerDecl, ...], dict[str, Kind]]:
    """Return the valid peers, and the kind of every peer whose kind is known."""
    spec, peer_ids = spec_of(PeerDecl), PeerIds(names.peers)
    peers: list[PeerDecl] = []
    kind_of: dict[str, Kind] = {}
    found = cache(partial(find, kinds))
    broken: dict[str, None] = {}
    groups, before = Groups(document), len(document.problems)
    for _, entry, complain in _rows(document, "peers"):
        values, sound = read(spec, _with_initial_state(entry, found), complain)
        kind = None
        if "kind" in values and (kind := found(values["kind"])) is None:
            name = values["kind"]
            complain("kind", unknown(f"host kind {shown(name)}", name, kinds.names()))
        elif isinstance(kind, InputError):
            if values["kind"] not in broken:  # report a broken kind once, not for each of its peers
                complain("kind", f"{kind.problem.field} ({kind.problem.file}) {kind.problem.rule}")
            broken[values["kind"]] = None
            continue
        if kind is None or "id" not in values:
            continue
        kind_of.setdefault(values["id"], kind)
        period_ns = values.get("tick_period_ns_override", _TICK_NS if tick_ns == 0 and kind.ticks else tick_ns)
        if not sound or period_ns is None or not groups.readable(kind):
            continue
        own = values.get("kind_config", {})
        config = groups.config(kind, own)
        if reconfigure is not None:
            config = reconfigure(values["kind"], config)
        facts = PeerFacts(
            id=values["id"], initial_state=values["initial_state"], tick_period_ns=period_ns, peer_ids=peer_ids
        )
        config, complaints = ask(kind, config, facts)
        peers.append(PeerDecl(**{**values, "kind_config": config}))
        groups.add(peers[-1], kind, own, complain)
        for complaint in complaints:
            groups.complain(peers[-1].id, *complaint)
    if len(peers) == len(document.entries("peers")) and len(document.problems) == before:
        groups.check()
    return tuple(peers), kind_of


def _with_initial_state(entry: dict[str, Any], found: Callable[[str], Kind | InputError | None]) -> dict[str, Any]:
    """Return a peer's table with the `initial_state` of its kind, if the table has none."""
    if "initial_state" in entry:
        return entry
    kind = found(entry["kind"]) if type(entry.get("kind")) is str else None
    return entry | {"initial_state": (kind if isinstance(kind, Kind) else Kind).initial_state}


def _missing_tick_ns(peers: tuple[PeerDecl, ...], kind_of: Mapping[str, Kind]) -> int:
    """Return the default tick period of a scenario that gives none: 0 if no peer needs it."""
    needed = any(peer.tick_period_ns_override is None and kind_of[peer.id].ticks for peer in peers)
    return _TICK_NS if needed else 0


def _relays(document: Document) -> Iterator[RelayDecl]:
    spec = spec_of(RelayDecl)
    for _, entry, complain in _rows(document, "relays"):
        values, sound = read(spec, entry, complain)
        if sound:
            yield RelayDecl(**values)


def _routes(document: Document, names: Names, default_link: LinkPolicy | None) -> Routes:
    routes = Routes(document, names, default_link)
    spec = spec_of(MeshDecl)
    for index, entry, complain in _rows(document, "meshes"):
        values, sound = read(spec, entry, complain)
        if names.check_references(values, complain) and sound:
            routes.add_mesh(split_overrides(MeshDecl, values), index)
    spec = spec_of(LinkDecl)
    for index, entry, complain in _rows(document, "links"):
        values, sound = read(spec, entry, complain)
        if routes.check_ends(values, index) and sound:
            routes.links.append(split_overrides(LinkDecl, values))
    routes.check_together()
    return routes


def _type_of(
    entry: dict[str, Any],
    complain: Complain,
    what: str,
    find_type: Callable[[str], type[_Entry] | None],
    known: Callable[[], Iterable[str]],
) -> type[_Entry] | None:
    """Return the type that the `kind` of an entry names; None after reporting that there is none."""
    kind = entry.get("kind")
    if type(kind) is not str:
        complain("kind", "missing; this field is required" if kind is None else _not_text(kind))
        return None
    try:
        of = find_type(kind)
    except InputError as error:
        complain("kind", error.problem.rule)
        return None
    if of is None:
        complain("kind", unknown(f"{what} kind {shown(kind)}", kind, tuple(known())))
    return of


def _after(entry: dict[str, Any], names: Names, complain: Complain) -> tuple[After, bool]:
    """Read the event that a mutation waits for. Tell whether it is valid."""
    table, unknown_event = entry["after"], After(event="")
    if not isinstance(table, dict):
        complain("after", f"must be a table {{ event, nth, delay_ns, peers, until_ns }}, not {type_word(table)}")
        return unknown_event, False
    if "at_ns" in entry:
        complain("after", "stands in place of at_ns; give one of them")
        return unknown_event, False

    def complain_after(field: str, rule: str) -> None:
        complain(f"after.{field}", rule)

    values, sound = read(spec_of(After), table, complain_after)
    sound &= names.check_references(values, complain_after)
    return (After(**values), True) if sound else (unknown_event, False)


def _not_text(value: Any) -> str:
    return f"must be a string, not {type_word(value)}"


def _mutations(
    document: Document, names: Names, routes: Routes, kind_of: dict[str, Kind], duration_ns: int | None
) -> Iterator[Mutation | Triggered]:
    alike = _by_tag(kind_of)
    for _, entry, complain in _rows(document, "mutations"):
        after, sound_after = _after(entry, names, complain) if "after" in entry else (None, True)
        timed = (
            {**{key: value for key, value in entry.items() if key != "after"}, "at_ns": 0}
            if "after" in entry
            else entry
        )
        of: type[Mutation] | None = _type_of(timed, complain, "mutation", _MUTATIONS.get, _MUTATIONS.keys)
        if of is None:
            continue
        values, sound = read(spec_of(of), timed, complain)
        del values["kind"]
        sound, written = sound and sound_after, dict(values)
        if of in (Partition, OneWayCut):
            check_partition(values, complain)
        if after is not None:
            named = {peer: kind_of[peer].kind_tag for peer in after.peers or () if peer in kind_of}
            values = _with_peers(of, values, _sample(values, kind_of, alike) | named, named, complain)
        check_instant(values, duration_ns, complain)
        declared = names.check_references(values, complain)
        _check_aim(str(of.__struct_config__.tag), values, kind_of, complain)
        if of is ClockOffset and after is None:
            check_clock(values, complain)
        elif of is RelayCapacityChange and sound:
            check_change(values, complain)
        elif of is RelayPeerConnDown and sound and declared:
            routes.check_through(values["relay"], values["source"], values["target"], complain)
        elif declared and "links" in values:
            routes.check_named(written["links"], complain)
        if sound:
            yield of(**values) if after is None else Triggered(after=after, mutation=of(**written))


def _by_tag(kind_of: dict[str, Kind]) -> dict[str, list[str]]:
    """Return the peers of each kind."""
    alike: dict[str, list[str]] = {}
    for peer, kind in kind_of.items():
        alike.setdefault(kind.kind_tag, []).append(peer)
    return alike


def _sample(values: dict[str, Any], kind_of: dict[str, Kind], alike: dict[str, list[str]]) -> dict[str, str]:
    """Return a few peers with their kinds: enough to tell whether a triggered mutation can hit any peer or link.

    These are the peers that it names, and three others of each kind: the recorder, and both ends of a link between other peers.
    """
    listed = [item for value in values.values() if isinstance(value, tuple) for item in value]
    ends = [end for item in listed if isinstance(item, LinkRef) for end in (item.source, item.target)]
    named = dict.fromkeys((values.get("peer"), *ends, *[item for item in listed if isinstance(item, str)]))
    others = [islice((peer for peer in peers if peer not in named), 3) for peers in alike.values()]
    return {peer: kind_of[peer].kind_tag for peer in chain(*others, named) if peer in kind_of}


def _with_peers(
    of: type[Mutation],
    values: dict[str, Any],
    kinds: Mapping[str, str],
    recorders: Collection[str],
    complain: Complain,
) -> dict[str, Any]:
    """Return the values of a triggered mutation with ids in place of `@recorder`, to check them.

    They are those of the first peer that can record the event and has a target. Without `recorders`, any peer can.
    """
    try:
        meant = next(filter(None, (aimed(of(**values), 0, peer, kinds) for peer in recorders or kinds)), ())
    except TypeError:  # a field is missing: already reported
        return values
    if not kinds:  # already reported
        return values
    if meant:
        return msgspec.structs.asdict(meant[0])
    if not set(values.get("peers_a", ())) & set(values.get("peers_b", ())):  # else already reported
        others = f"{OTHERS} are all other peers, {SAME_KIND} those of its kind"
        complain("", f"hits nothing: {RECORDER} is the peer that records the event, {others}")
    return {}


def _check_aim(mutation: str, values: dict[str, Any], kind_of: dict[str, Kind], complain: Complain) -> None:
    """Report a mutation that the kind of its peer does not accept (§6A.3, ruling M1)."""
    fields = {"peer": values["peer"]} if "peer" in values else {}
    fields |= {f"peers[{place}]": peer for place, peer in enumerate(values.get("peers", ()))}
    for field, peer in fields.items():
        kind = kind_of.get(peer)
        if kind is not None and mutation not in accepted(kind):
            complain(field, f"host kind {kind.kind_tag} of {shown(peer)} accepts no {mutation}")


def _snapshots(document: Document, duration_ns: int | None) -> Iterator[SnapshotDecl]:
    spec = spec_of(SnapshotDecl)
    for _, entry, complain in _rows(document, "snapshots"):
        values, sound = read(spec, entry, complain)
        check_instant(values, duration_ns, complain)
        if sound:
            yield SnapshotDecl(**values)


def _assertions(document: Document, names: Names, duration_ns: int | None) -> Iterator[Assertion]:
    for _, entry, complain in _rows(document, "assertions"):
        of = _type_of(entry, complain, "assertion", assertion_class, assertion_table)
        if of is not None and of.__struct_config__.tag is None:  # a reference to a user's code
            from simharness.scenario.named_check import loaded_check  # noqa: PLC0415  # slow to import, and few files name checks

            code = loaded_check(entry, complain)
            if code is not None and not isinstance(code, type):
                yield by_reference(of, entry)
            of = code if isinstance(code, type) else None
        if of is None:
            continue
        try:
            spec = spec_of(of)
        except TypeError as error:
            complain("kind", f"{error}; a parameter is an int, a str, a bool or a tuple[str, ...]")
            continue
        values, sound = read(spec, entry, complain)
        del values["kind"]
        check_instant(values, duration_ns, complain)
        check_window(values, duration_ns, complain)
        names.check_references(values, complain)
        for field, rule in of.mistakes(values, complete=sound):
            complain(field, rule)
        if sound:
            yield of(**values)
