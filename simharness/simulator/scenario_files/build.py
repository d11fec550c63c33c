"""Builds a validated `Scenario` from a merged document. Checks every rule of §8.2 and reports all mistakes together."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import cache, partial
from itertools import chain, islice
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from simharness.simulator.hosts.kind import Kind, KindRegistry, PeerFacts, accepted_mutations
from simharness.simulator.plugins.registry import assertion_class, assertion_table, check_names
from simharness.simulator.process_formats.interactions import INTERACTION
from simharness.simulator.process_formats.program_events import EXECUTABLE_KIND
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.links import LinkPolicy, LinkRef, RelayDecl
from simharness.simulator.scenario.mutations import (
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
    Stall,
    Triggered,
    resolve_targets,
)
from simharness.simulator.scenario.scenario import (
    LinkDecl,
    MeshDecl,
    PeerDecl,
    Scenario,
    ShrinkLimits,
    SnapshotDecl,
)
from simharness.simulator.scenario_files.default_assertions import with_default_assertions
from simharness.simulator.scenario_files.error_text import quote_text, type_word, unknown
from simharness.simulator.scenario_files.host_ids import DeclaredIds, PeerIds
from simharness.simulator.scenario_files.merged_tables import SCALARS, Document
from simharness.simulator.scenario_files.peer_groups import Groups, find_kind, validate_peer
from simharness.simulator.scenario_files.routes import Routes, mesh_size
from simharness.simulator.scenario_files.schema import (
    HEAD,
    SHRINK,
    TICK,
    Complain,
    Spec,
    by_reference,
    read,
    spec_of,
    split_overrides,
)
from simharness.simulator.scenario_files.service_test_table import complete_test_peer, read_test
from simharness.support.errors import InputError

Reconfigure = Callable[[str, Mapping[str, Any]], Mapping[str, Any]]
"""A function that takes a peer's kind and raw `kind_config`, with the kind's table merged, and returns a replacement."""

_LIMITS: Final = {"peers": 10_000, "links": 1_000_000, "mutations": 1_000_000}
"""The most entries of each list. They bound the time and memory of loading (ruling L18)."""

_TICK_NS: Final = 100_000_000
"""The tick period of a scenario that gives none."""

_Entry = TypeVar("_Entry", bound=msgspec.Struct)


_MUTATIONS: Final[Mapping[str, type[Mutation]]] = {cls.kind: cls for cls in MUTATION_TYPES}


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
    names = DeclaredIds(document)
    peers, peer_kinds = _peers(document, kinds, names, head.tick_ns, reconfigure)
    relays = tuple(_relays(document))
    routes = _routes(document, names, head.link)
    faults = tuple(_mutations(document, names, routes, peer_kinds, head.duration_ns))
    snapshots = tuple(_snapshots(document, head.duration_ns))
    assertions = tuple(_assertions(document, names, head.duration_ns))
    shrink, _ = _named_table(document, "shrink", SHRINK, {})
    test = read_test(document, peers)
    document.refuse_if_wrong()
    assert head.tick_ns is not None
    assert head.link is not None
    scenario = Scenario(
        **head.values,
        default_tick_period_ns=head.tick_ns or _missing_tick_ns(peers, peer_kinds),
        default_link=head.link,
        peers=peers,
        relays=relays,
        meshes=tuple(routes.meshes),
        links=tuple(routes.links),
        mutations=tuple([fault for fault in faults if not isinstance(fault, Triggered)]),
        triggered=tuple([fault for fault in faults if isinstance(fault, Triggered)]),
        snapshots=snapshots,
        assertions=tuple(assertions),
        shrink=ShrinkLimits(**shrink),
        test=test,
    )
    return with_default_assertions(scenario)


# --- size ----------------------------------------------------------------------------------------------------------


def _check_limits(document: Document) -> None:
    """Refuse documents that are too large, before building anything from them (ruling L18)."""
    before = len(document.problems)
    for key, limit in _LIMITS.items():
        count = len(document.entries(key))
        if count > limit:
            document.at_entry(key, limit, "", f"a scenario has at most {limit} {key}; this one has {count}")
    count = len(document.entries("links"))
    for index, entry in enumerate(document.entries("meshes")):
        if isinstance(entry, dict):
            members = entry.get("peers", document.entries("peers"))
            count += mesh_size(entry.get("shape", "full"), len(members) if isinstance(members, list) else 0)
        if count > _LIMITS["links"]:
            rule = f"a scenario has at most {_LIMITS['links']} links, including mesh links"
            document.at_entry("meshes", index, "", rule)
            break
    if len(document.problems) > before:
        document.refuse_if_wrong()


# --- head ----------------------------------------------------------------------------------------------------------


def _head(document: Document) -> _Head:
    scalars: dict[str, Any] = {key: document.values[key] for key in SCALARS if key in document.values}
    values, _ = _table(document, "", scalars, HEAD)
    tick, tick_valid = _named_table(document, "default_tick", TICK, {"period_ns": 0})
    # A file without the table has no reason to know of `occupancy`; one with the table keeps the rule of §5.4.
    link, link_valid = _named_table(document, "default_link", spec_of(LinkPolicy), {"occupancy": "wire"})
    early = "early_terminate_on_all_assertions_resolved"
    if values.get(early) and not document.entries("assertions") and "assertions" not in document.doubtful:
        document.at_leaf(early, "needs at least one assertion to resolve")  # else the run ends at once (ruling L19)
    if not document.entries("peers") and "peers" not in document.doubtful:
        document.at_leaf("peers", "missing; a scenario has at least one peer")
    return _Head(values, tick["period_ns"] if tick_valid else None, LinkPolicy(**link) if link_valid else None)


def _named_table(document: Document, key: str, spec: Spec, absent: dict[str, Any]) -> tuple[dict[str, Any], bool]:
    """Return the values of a top-level table, `absent` if there is none, and whether they are valid."""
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
    document: Document, kinds: KindRegistry, names: DeclaredIds, tick_ns: int | None, reconfigure: Reconfigure | None
) -> tuple[tuple[PeerDecl, ...], dict[str, Kind]]:
    """Return the valid peers, and the kind of every peer whose kind is known."""
    spec, peer_ids = spec_of(PeerDecl), PeerIds(names.peers)
    peers: list[PeerDecl] = []
    kind_of: dict[str, Kind] = {}
    lookup = cache(partial(find_kind, kinds))
    broken: dict[str, None] = {}
    groups, before = Groups(document), len(document.problems)
    for _, entry, complain in _rows(document, "peers"):
        values, valid = read(spec, _with_initial_state(entry, lookup), complain)
        kind = None
        if "kind" in values and (kind := lookup(values["kind"])) is None:
            name = values["kind"]
            complain("kind", unknown(f"host kind {quote_text(name)}", name, kinds.names()))
        elif isinstance(kind, InputError):
            if values["kind"] not in broken:  # report a broken kind once, not for each of its peers
                complain("kind", f"{kind.problem.field} ({kind.problem.file}) {kind.problem.rule}")
            broken[values["kind"]] = None
            continue
        if kind is None or "id" not in values:
            continue
        kind_of.setdefault(values["id"], kind)
        period_ns = values.get("tick_period_ns_override", _TICK_NS if tick_ns == 0 and kind.ticks else tick_ns)
        if not valid or period_ns is None or not groups.readable(kind):
            continue
        own = values.get("kind_config", {})
        config = complete_test_peer(document, values["id"], values["kind"], groups.config(kind, own), complain)
        if reconfigure is not None:
            config = reconfigure(values["kind"], config)
        facts = PeerFacts(
            id=values["id"], initial_state=values["initial_state"], tick_period_ns=period_ns, peer_ids=peer_ids
        )
        config, errors = validate_peer(kind, config, facts)
        peers.append(PeerDecl(**{**values, "kind_config": config}))
        groups.add(peers[-1], kind, own, complain)
        for error in errors:
            groups.complain(peers[-1].id, *error)
    if len(peers) == len(document.entries("peers")) and len(document.problems) == before:
        groups.check()
    return tuple(peers), kind_of


def _with_initial_state(entry: dict[str, Any], lookup: Callable[[str], Kind | InputError | None]) -> dict[str, Any]:
    """Return a peer's table with the `initial_state` of its kind, if the table has none."""
    if "initial_state" in entry:
        return entry
    kind = lookup(entry["kind"]) if type(entry.get("kind")) is str else None
    return entry | {"initial_state": (kind if isinstance(kind, Kind) else Kind).initial_state}


def _missing_tick_ns(peers: tuple[PeerDecl, ...], kind_of: Mapping[str, Kind]) -> int:
    """Return the default tick period of a scenario that gives none: 0 if no peer needs it."""
    needed = any(peer.tick_period_ns_override is None and kind_of[peer.id].ticks for peer in peers)
    return _TICK_NS if needed else 0


def _relays(document: Document) -> Iterator[RelayDecl]:
    spec = spec_of(RelayDecl)
    for _, entry, complain in _rows(document, "relays"):
        values, valid = read(spec, entry, complain)
        if valid:
            yield RelayDecl(**values)


def _routes(document: Document, names: DeclaredIds, default_link: LinkPolicy | None) -> Routes:
    routes = Routes(document, names, default_link)
    spec = spec_of(MeshDecl)
    for index, entry, complain in _rows(document, "meshes"):
        values, valid = read(spec, entry, complain)
        if names.check_references(values, complain) and valid:
            routes.add_mesh(split_overrides(MeshDecl, values), index)
    spec = spec_of(LinkDecl)
    for index, entry, complain in _rows(document, "links"):
        values, valid = read(spec, entry, complain)
        if routes.check_ends(values, index) and valid:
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
        cls = find_type(kind)
    except InputError as error:
        complain("kind", error.problem.rule)
        return None
    if cls is None:
        complain("kind", unknown(f"{what} kind {quote_text(kind)}", kind, tuple(known())))
    return cls


def _after(entry: dict[str, Any], names: DeclaredIds, complain: Complain) -> tuple[After, bool]:
    """Read the event that a mutation waits for. Tell whether it is valid."""
    table, unknown_event = entry["after"], After(event="")
    if not isinstance(table, dict):
        complain("after", f"must be a table {{ event, nth, delay_ns, peers, until_ns }}, not {type_word(table)}")
        return unknown_event, False
    if "at_ns" in entry:
        complain("after", "replaces at_ns; give only one of them")
        return unknown_event, False

    if entry.get("kind") == "command":
        complain("after", "a command cannot follow an event; give it an at_ns")

    def complain_after(field: str, rule: str) -> None:
        complain(f"after.{field}", rule)

    values, valid = read(spec_of(After), table, complain_after)
    valid &= names.check_references(values, complain_after)
    if valid and "site" in values and values["event"] != INTERACTION:
        complain_after("site", f'needs event = "{INTERACTION}"; other events have no site')
    return (After(**values), True) if valid else (unknown_event, False)


def _not_text(value: Any) -> str:
    return f"must be a string, not {type_word(value)}"


def _mutations(
    document: Document, names: DeclaredIds, routes: Routes, kind_of: dict[str, Kind], duration_ns: int | None
) -> Iterator[Mutation | Triggered]:
    peers_by_kind = _by_tag(kind_of)
    for _, entry, complain in _rows(document, "mutations"):
        after, after_valid = _after(entry, names, complain) if "after" in entry else (None, True)
        timed = (
            {**{key: value for key, value in entry.items() if key != "after"}, "at_ns": 0}
            if "after" in entry
            else entry
        )
        cls: type[Mutation] | None = _type_of(timed, complain, "mutation", _MUTATIONS.get, _MUTATIONS.keys)
        if cls is None:
            continue
        values, valid = read(spec_of(cls), timed, complain)
        del values["kind"]
        valid, written = valid and after_valid, dict(values)
        if cls in (Partition, OneWayCut):
            _check_partition(values, complain)
        _check_lost_request(values, after, complain)
        if after is not None:
            named = {peer: kind_of[peer].kind_tag for peer in after.peers or () if peer in kind_of}
            values = _with_peers(cls, values, _sample(values, kind_of, peers_by_kind) | named, named, complain)
        _check_instant(values, duration_ns, complain)
        declared = names.check_references(values, complain)
        _check_aim(cls.kind, values, kind_of, complain)
        if cls is ClockOffset and after is None:
            _check_clock(values, complain)
        elif cls in (Stall, RelayCapacityChange) and valid:
            (_check_stall if cls is Stall else _check_change)(written, complain)
        elif cls is RelayPeerConnDown and valid and declared:
            routes.check_through(values["relay"], values["source"], values["target"], complain)
        elif declared and "links" in values:
            routes.check_named(written["links"], complain)
        if valid:
            yield cls(**values) if after is None else Triggered(after=after, mutation=cls(**written))


def _by_tag(kind_of: dict[str, Kind]) -> dict[str, list[str]]:
    """Return the peers of each kind."""
    peers_by_kind: dict[str, list[str]] = {}
    for peer, kind in kind_of.items():
        peers_by_kind.setdefault(kind.kind_tag, []).append(peer)
    return peers_by_kind


def _sample(values: dict[str, Any], kind_of: dict[str, Kind], peers_by_kind: dict[str, list[str]]) -> dict[str, str]:
    """Return a few peers with their kinds: enough to tell whether a triggered mutation can hit any peer or link.

    These are the peers that it names, and three others of each kind: the recorder, and both ends of a link between other peers.
    """
    listed = [item for value in values.values() if isinstance(value, tuple) for item in value]
    ends = [end for item in listed if isinstance(item, LinkRef) for end in (item.source, item.target)]
    named = dict.fromkeys((values.get("peer"), *ends, *[item for item in listed if isinstance(item, str)]))
    others = [islice((peer for peer in peers if peer not in named), 3) for peers in peers_by_kind.values()]
    return {peer: kind_of[peer].kind_tag for peer in chain(*others, named) if peer in kind_of}


def _with_peers(
    cls: type[Mutation],
    values: dict[str, Any],
    kinds: Mapping[str, str],
    recorders: Collection[str],
    complain: Complain,
) -> dict[str, Any]:
    """Return the values of a triggered mutation with ids in place of `@recorder`, to check them.

    They are those of the first peer that can record the event and has a target. Without `recorders`, any peer can.
    """
    try:
        concrete = next(
            filter(None, (resolve_targets(cls(**values), 0, peer, kinds) for peer in recorders or kinds)), ()
        )
    except TypeError:  # a field is missing: already reported
        return values
    if not kinds:  # already reported
        return values
    if concrete:
        return msgspec.structs.asdict(concrete[0])
    if not set(values.get("peers_a", ())) & set(values.get("peers_b", ())):  # else already reported
        others = f"{OTHERS} are all other peers, {SAME_KIND} those of its kind"
        complain("", f"hits nothing: {RECORDER} is the peer that records the event, {others}")
    return {}


def _check_aim(mutation: str, values: dict[str, Any], kind_of: dict[str, Kind], complain: Complain) -> None:
    """Report a mutation that the kind of its peer does not accept (§6A.3, ruling M1)."""
    fields = {"peer": values["peer"]} if "peer" in values else {}
    fields |= {f"peers[{index}]": peer for index, peer in enumerate(values.get("peers", ()))}
    for field, peer in fields.items():
        kind = kind_of.get(peer)
        if kind is not None and mutation not in accepted_mutations(kind):
            complain(field, f"host kind {kind.kind_tag} of {quote_text(peer)} accepts no {mutation}")
        elif kind is not None and values.get("only_child") and kind.kind_tag != EXECUTABLE_KIND:
            complain("only_child", f"{quote_text(peer)} is not an executable, so it has no child processes")


def _snapshots(document: Document, duration_ns: int | None) -> Iterator[SnapshotDecl]:
    spec = spec_of(SnapshotDecl)
    for _, entry, complain in _rows(document, "snapshots"):
        values, valid = read(spec, entry, complain)
        _check_instant(values, duration_ns, complain)
        if valid:
            yield SnapshotDecl(**values)


def _assertions(document: Document, names: DeclaredIds, duration_ns: int | None) -> Iterator[Assertion]:
    for _, entry, complain in _rows(document, "assertions"):
        cls = _type_of(entry, complain, "assertion", assertion_class, lambda: [*assertion_table(), *check_names()])
        if cls is not None and cls.__struct_config__.tag is None:  # a reference to a user's code
            from simharness.simulator.scenario_files.named_check import resolve_check_table  # noqa: PLC0415  # slow to import, and few files name checks

            code = resolve_check_table(entry, complain)
            if code is not None and not isinstance(code, type):
                yield by_reference(cls, entry)
            cls = code if isinstance(code, type) else None
        if cls is None:
            continue
        try:
            spec = spec_of(cls)
        except TypeError as error:
            complain("kind", f"{error}; a parameter is an int, a str, a bool or a tuple[str, ...]")
            continue
        values, valid = read(spec, entry, complain)
        del values["kind"]
        _check_instant(values, duration_ns, complain)
        _check_window(values, duration_ns, complain)
        names.check_references(values, complain)
        for field, rule in cls.parameter_errors(values, complete=valid):
            complain(field, rule)
        if valid:
            yield cls(**values)


# --- rules between the fields of one mutation or assertion -------------------------------------------------------------

_CHANGES: Final = ("ingress_capacity_bps", "egress_capacity_bps_per_link", "queue_depth_bytes")


def _check_instant(values: dict[str, Any], duration_ns: int | None, complain: Complain) -> None:
    """Report an `at_ns` after the end of the run."""
    at_ns = values.get("at_ns")
    if duration_ns is not None and at_ns is not None and at_ns > duration_ns:
        complain("at_ns", _late("at_ns", at_ns, duration_ns))


def _check_window(values: dict[str, Any], duration_ns: int | None, complain: Complain) -> None:
    """Report a window or a deadline that is reversed or ends after the run, once for each window."""
    start, end = values.get("window_start_ns"), values.get("window_end_ns")
    if start is not None and end is not None and start > end:
        complain("window_start_ns", f"window_start_ns {start} is after window_end_ns {end}")
        return
    if duration_ns is None:
        return
    for field, at_ns in (("window_end_ns", end), ("window_start_ns", start)):
        if at_ns is not None and at_ns > duration_ns:
            complain(field, _late(field, at_ns, duration_ns))
            return
    within_ns = values.get("within_ns")
    for field in ("after_ns", "from_ns"):
        since_ns = values.get(field)
        if since_ns is not None and within_ns is not None and since_ns + within_ns > duration_ns:
            complain("within_ns", _late(f"{field} + within_ns", since_ns + within_ns, duration_ns))


def _check_partition(values: dict[str, Any], complain: Complain) -> None:
    """Report a peer on both sides of a partition (ruling N13)."""
    side = dict.fromkeys(values.get("peers_a", ()))
    for index, name in enumerate(values.get("peers_b", ())):
        if name in side:
            complain(f"peers_b[{index}]", f"peer {quote_text(name)} is in both groups")


def _check_lost_request(values: dict[str, Any], after: After | None, complain: Complain) -> None:
    """Report `loses_request` on a crash that does not hit the sender of a request."""
    follows_request = after is not None and after.site is not None and after.site.type == "request"
    if values.get("loses_request") and not (
        follows_request and values.get("peers", (values.get("peer"),)) == (RECORDER,)
    ):
        complain("loses_request", f"needs a request as `after.site`, and {RECORDER} as the only peer")


def _check_stall(values: dict[str, Any], complain: Complain) -> None:
    if ("prob_ppm" in values) == ("line" in values):
        complain("prob_ppm", "give either `prob_ppm` for random stalls, or `line` for a single one")
    elif "line" in values and not values["line"].strip():
        complain("line", "is empty; copy the `line` from a ProgramStalled event")
    elif "nth" in values and "line" not in values:
        complain("nth", "counts the points on a line; give `line` in place of `prob_ppm`, or remove it")
    elif values.get("exclusive") and "line" not in values:
        complain("exclusive", "applies to a single stall; give `line` in place of `prob_ppm`, or remove it")


def _check_clock(values: dict[str, Any], complain: Complain) -> None:
    """Report a clock that is set to a time before 0 (ruling M3)."""
    at_ns, offset_ns = values.get("at_ns"), values.get("offset_ns")
    if at_ns is not None and offset_ns is not None and at_ns + offset_ns < 0:
        complain(
            "offset_ns", f"{offset_ns} sets the clock to a time before 0; at at_ns {at_ns} it is at least {-at_ns}"
        )


def _check_change(values: dict[str, Any], complain: Complain) -> None:
    """Report a capacity change that changes nothing. The values must be valid."""
    if not any(name in values for name in _CHANGES):
        complain("", f"changes nothing; give at least one of {', '.join(_CHANGES)}")


def _late(what: str, at_ns: int, duration_ns: int) -> str:
    return f"{what} {at_ns} is after duration_ns {duration_ns}"
