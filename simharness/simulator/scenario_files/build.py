"""Validate the merged TOML tables of a scenario, and build a `Scenario` from them (§8.2).

`loader.py` calls `build`. Users should see all their mistakes at once, so the readers here do not
raise. They report each mistake to the `Document`, usually through a `complain(field, rule)` callback,
and carry on with whatever is valid. `schema.read` checks single fields and omits the invalid ones
from `values`, so the rules that relate several fields must tolerate missing keys.

A *mutation* is a change to the running system, usually a fault. It happens at a fixed time (`at_ns`)
or is *triggered* by an event (`after`). A triggered mutation can name its targets with placeholders,
such as `@recorder` for the peer that recorded the event.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import chain, islice
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from simharness.simulator.hosts.kind import Kind, KindRegistry, PeerFacts
from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.simulator.plugins.fault_classes import find_fault_class
from simharness.simulator.plugins.registry import assertion_class, assertion_table, check_names
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.peers import ClockOffset, ProcessExit
from simharness.simulator.scenario.faults.relays import RelayPeerConnDown
from simharness.simulator.scenario.links import LinkPolicy, LinkRef, RelayDecl
from simharness.simulator.scenario.mutations import Mutation, as_table
from simharness.simulator.scenario.scenario import (
    LinkDecl,
    MeshDecl,
    PeerDecl,
    Scenario,
    ShrinkLimits,
    SnapshotDecl,
)
from simharness.simulator.scenario.topology import Topology
from simharness.simulator.scenario.triggers import OTHERS, RECORDER, SAME_KIND, After, Triggered, resolve_targets
from simharness.simulator.scenario_files.custom_faults import check_fault_class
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
    mutation_kinds,
    read,
    spec_of,
    split_overrides,
)
from simharness.simulator.scenario_files.source_files import SourceFile
from simharness.support.errors import ArgumentError, InputError

Reconfigure = Callable[[str, Mapping[str, Any]], Mapping[str, Any]]
"""A function that takes a peer's kind and raw `kind_config`, with the kind's table merged, and returns a replacement."""

_LIMITS: Final = {"peers": 10_000, "links": 1_000_000, "mutations": 1_000_000}
"""The maximum length of these lists, which bounds the time and memory that loading takes."""

_DEFAULT_TICK_NS: Final = 100_000_000
"""The tick period of a scenario that gives none."""

_Entry = TypeVar("_Entry", bound=msgspec.Struct)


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
    """Validate a document, and return its scenario with the default assertions added.

    Raises:
        ScenarioError: With every mistake found.
    """
    _check_limits(document)
    head = _read_head(document)
    names = DeclaredIds(document)
    peers, peer_kinds = _read_peers(document, kinds, names, head.tick_ns, reconfigure)
    relays = tuple(_read_relays(document))
    routes = _read_routes(document, names, head.link)
    mutation_entries = _table_entries(document, "mutations")
    has_driver = "test" in document.values
    faults = tuple(
        _read_mutations(mutation_entries, names, routes, peer_kinds, head.duration_ns, has_driver=has_driver)
    )
    snapshots = tuple(_read_snapshots(document, head.duration_ns))
    assertions = tuple(_read_assertions(document, names, head.duration_ns))
    shrink, _ = _read_optional_table(document, "shrink", SHRINK, {})
    test = _read_test(document, peers)
    document.refuse_if_wrong()
    assert head.tick_ns is not None
    assert head.link is not None
    scenario = Scenario(
        **head.values,
        default_tick_period_ns=head.tick_ns or _implicit_tick_ns(peers, peer_kinds),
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
    """Refuse documents that are too large, before building anything from them."""
    problems_before = len(document.problems)
    for key, limit in _LIMITS.items():
        count = len(document.entries(key))
        if count > limit:
            document.report_entry(key, limit, "", f"a scenario has at most {limit} {key}; this one has {count}")
    count = len(document.entries("links"))
    for index, entry in enumerate(document.entries("meshes")):
        if isinstance(entry, dict):
            members = entry.get("peers", document.entries("peers"))
            count += mesh_size(entry.get("shape", "full"), len(members) if isinstance(members, list) else 0)
        if count > _LIMITS["links"]:
            rule = f"a scenario has at most {_LIMITS['links']} links, including mesh links"
            document.report_entry("meshes", index, "", rule)
            break
    if len(document.problems) > problems_before:
        document.refuse_if_wrong()


# --- head ----------------------------------------------------------------------------------------------------------


def _read_head(document: Document) -> _Head:
    scalars: dict[str, Any] = {key: document.values[key] for key in SCALARS if key in document.values}
    values, _ = _read_table(document, "", scalars, HEAD)
    tick, tick_valid = _read_optional_table(document, "default_tick", TICK, {"period_ns": 0})
    # Users who omit the table should not need to know about `occupancy`, so they get "wire".
    # An explicit table keeps the default of the specification (§5.4).
    link, link_valid = _read_optional_table(document, "default_link", spec_of(LinkPolicy), {"occupancy": "wire"})
    early = "early_terminate_on_all_assertions_resolved"
    if values.get(early) and not document.entries("assertions") and "assertions" not in document.rejected_keys:
        document.report_field(early, "needs at least one assertion to resolve")  # else the run ends at once
    if not document.entries("peers") and "peers" not in document.rejected_keys:
        document.report_field("peers", "missing; a scenario has at least one peer")
    return _Head(
        values=values,
        tick_ns=tick["period_ns"] if tick_valid else None,
        link=LinkPolicy(**link) if link_valid else None,
    )


def _read_optional_table(
    document: Document, key: str, spec: Spec, absent: dict[str, Any]
) -> tuple[dict[str, Any], bool]:
    """Return the values of a top-level table, `absent` if there is none, and whether they are valid."""
    if key in document.values:
        return _read_table(document, f"{key}.", document.values[key], spec)
    return absent, key not in document.rejected_keys


def _read_table(document: Document, prefix: str, table: dict[str, Any], spec: Spec) -> tuple[dict[str, Any], bool]:
    def complain(field: str, rule: str) -> None:
        is_already_reported = not prefix and field not in table and field in document.rejected_keys
        if not is_already_reported:
            document.report_field(prefix + field, rule)

    return read(spec, table, complain)


# --- entries -------------------------------------------------------------------------------------------------------


def _table_entries(document: Document, key: str) -> Iterator[tuple[int, dict[str, Any], Complain]]:
    """Yield the tables of an array, each with its index and a function that reports its mistakes."""
    for index, entry in enumerate(document.entries(key)):
        complain = document.entry_complaints(key, index)
        if isinstance(entry, dict):
            yield index, entry, complain
        else:
            complain("", f"must be a table, not {type_word(entry)}")


def _read_peers(
    document: Document, kinds: KindRegistry, names: DeclaredIds, tick_ns: int | None, reconfigure: Reconfigure | None
) -> tuple[tuple[PeerDecl, ...], dict[str, Kind]]:
    """Return the valid peers, and the kind of every peer whose kind is known."""
    spec = spec_of(PeerDecl)
    peer_ids = PeerIds(names.peers)
    peers: list[PeerDecl] = []
    kind_by_peer: dict[str, Kind] = {}
    lookup = cache(partial(find_kind, kinds))
    unloadable_kinds: set[str] = set()
    groups = Groups(document)
    problems_before = len(document.problems)
    for _, entry, complain in _table_entries(document, "peers"):
        values, valid = read(spec, _with_initial_state(entry, lookup), complain)
        kind_name = values.get("kind")
        kind = None if kind_name is None else lookup(kind_name)
        if kind_name is not None and kind is None:
            complain("kind", unknown(f"host kind {quote_text(kind_name)}", kind_name, kinds.names()))
        elif isinstance(kind, InputError):
            if kind_name not in unloadable_kinds:  # report each kind once, not for every peer
                complain("kind", f"{kind.problem.field} ({kind.problem.file}) {kind.problem.rule}")
            unloadable_kinds.add(values["kind"])
            continue
        if kind is None or "id" not in values:
            continue
        kind_by_peer.setdefault(values["id"], kind)
        default_period_ns = _DEFAULT_TICK_NS if tick_ns == 0 and kind.ticks else tick_ns
        period_ns = values.get("tick_period_ns_override", default_period_ns)
        if not valid or period_ns is None or not groups.readable(kind):
            continue
        own_config = values.get("kind_config", {})
        config = _with_test_settings(document, values["id"], values["kind"], groups.config(kind, own_config), complain)
        if reconfigure is not None:
            config = reconfigure(values["kind"], config)
        facts = PeerFacts(
            id=values["id"], initial_state=values["initial_state"], tick_period_ns=period_ns, peer_ids=peer_ids
        )
        config, errors = validate_peer(kind, config, facts)
        peer = PeerDecl(**{**values, "kind_config": config})
        peers.append(peer)
        groups.add(peer, kind, own_config, complain)
        for error in errors:
            groups.complain(peer.id, *error)
    all_peers_valid = len(peers) == len(document.entries("peers")) and len(document.problems) == problems_before
    if all_peers_valid:
        groups.check()
    return tuple(peers), kind_by_peer


def _with_initial_state(entry: dict[str, Any], lookup: Callable[[str], Kind | InputError | None]) -> dict[str, Any]:
    """Return a peer's table with the `initial_state` of its kind, if the table has none."""
    if "initial_state" in entry:
        return entry
    kind = lookup(entry["kind"]) if type(entry.get("kind")) is str else None
    initial_state = kind.initial_state if isinstance(kind, Kind) else Kind.initial_state
    return entry | {"initial_state": initial_state}


def _implicit_tick_ns(peers: tuple[PeerDecl, ...], kind_by_peer: Mapping[str, Kind]) -> int:
    """Return the default tick period of a scenario that gives none: 0 if no peer needs it."""
    needed = any(peer.tick_period_ns_override is None and kind_by_peer[peer.id].ticks for peer in peers)
    return _DEFAULT_TICK_NS if needed else 0


def _read_relays(document: Document) -> Iterator[RelayDecl]:
    spec = spec_of(RelayDecl)
    for _, entry, complain in _table_entries(document, "relays"):
        values, valid = read(spec, entry, complain)
        if valid:
            yield RelayDecl(**values)


def _read_routes(document: Document, names: DeclaredIds, default_link: LinkPolicy | None) -> Routes:
    routes = Routes(document, names, default_link)
    spec = spec_of(MeshDecl)
    for index, entry, complain in _table_entries(document, "meshes"):
        values, valid = read(spec, entry, complain)
        if names.check_references(values, complain) and valid:
            routes.add_mesh(split_overrides(MeshDecl, values), index)
    spec = spec_of(LinkDecl)
    for index, entry, complain in _table_entries(document, "links"):
        values, valid = read(spec, entry, complain)
        if routes.check_ends(values, index) and valid:
            routes.links.append(split_overrides(LinkDecl, values))
    routes.check_together()
    return routes


def _find_entry_type(
    entry: dict[str, Any],
    complain: Complain,
    what: str,
    find_type: Callable[[str], type[_Entry] | None],
    known: Callable[[], Iterable[str]],
) -> type[_Entry] | None:
    """Return the type that the `kind` of an entry names; None after reporting that there is none."""
    kind = entry.get("kind")
    if kind is None:
        complain("kind", "missing; this field is required")
        return None
    if type(kind) is not str:
        complain("kind", f"must be a string, not {type_word(kind)}")
        return None
    try:
        cls = find_type(kind)
    except InputError as error:
        complain("kind", error.problem.rule)
        return None
    if cls is None:
        complain("kind", unknown(f"{what} kind {quote_text(kind)}", kind, tuple(known())))
    return cls


def _read_trigger(entry: dict[str, Any], names: DeclaredIds, complain: Complain) -> tuple[After, bool]:
    """Return a mutation's trigger, and whether it is valid.

    An invalid trigger is replaced with a dummy, so that the rest of the mutation can still be checked.
    """
    table = entry["after"]
    unknown_event = After(event="")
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
    if valid and "site" in values and values["event"] != values["site"].event_kind:
        complain_after("site", f'needs event = "{values["site"].event_kind}"; other events have no site')
    return (After(**values), True) if valid else (unknown_event, False)


def _read_mutations(
    entries: Iterable[tuple[int, dict[str, Any], Complain]],
    names: DeclaredIds,
    routes: Routes,
    kind_by_peer: dict[str, Kind],
    duration_ns: int | None,
    *,
    has_driver: bool,
) -> Iterator[Mutation | Triggered]:
    peers_by_kind = _group_peers_by_kind(kind_by_peer)
    find_class = partial(_find_mutation_class, has_driver=has_driver)
    for _, entry, complain in entries:
        fields = entry
        after: After | None = None
        after_valid = True
        if "after" in entry:
            after, after_valid = _read_trigger(entry, names, complain)
            fields = {key: value for key, value in entry.items() if key != "after"}
            fields["at_ns"] = 0  # a required field, which gets its real value when the trigger fires
        cls = _find_entry_type(fields, complain, "mutation", find_class, mutation_kinds)
        if cls is None:
            continue
        values, valid = read(spec_of(cls), fields, complain)
        del values["kind"]
        valid &= after_valid
        _check_partition(values, complain)
        _check_lost_request(values, after, complain)

        # The next checks need real peer ids, but the scenario keeps the placeholders.
        resolved = values
        if after is not None:
            recorders = {peer: kind_by_peer[peer].kind_tag for peer in after.peers or () if peer in kind_by_peer}
            candidates = _representative_peers(values, kind_by_peer, peers_by_kind) | recorders
            resolved = _resolve_placeholders(cls, values, candidates, recorders, complain)
        _check_instant(resolved, duration_ns, complain)
        ids_are_declared = names.check_references(resolved, complain)
        _check_peers_accept(cls, resolved, kind_by_peer, complain)

        if cls is RelayPeerConnDown and valid and ids_are_declared:
            routes.check_through(resolved["relay"], resolved["source"], resolved["target"], complain)
        elif ids_are_declared and "links" in resolved:
            routes.check_named(values["links"], complain)
        if cls is ClockOffset and after is None:
            _check_clock(values, complain)
        if valid:
            mutation = cls(**values)
            for field, rule in mutation.mistakes():
                complain(field, rule)
            yield mutation if after is None else Triggered(after=after, mutation=mutation)


def _find_mutation_class(kind: str, *, has_driver: bool) -> type[Mutation] | None:
    cls = find_fault_class(kind)
    if cls is not None:
        check_fault_class(cls)
        if cls.needs_driver and not has_driver:
            raise ArgumentError(kind, f"{kind} runs in a test function, so it needs the table [test]")
    return cls


def _group_peers_by_kind(kind_by_peer: dict[str, Kind]) -> dict[str, list[str]]:
    """Return the peers of each kind."""
    peers_by_kind: dict[str, list[str]] = {}
    for peer, kind in kind_by_peer.items():
        peers_by_kind.setdefault(kind.kind_tag, []).append(peer)
    return peers_by_kind


def _representative_peers(
    values: dict[str, Any], kind_by_peer: dict[str, Kind], peers_by_kind: dict[str, list[str]]
) -> dict[str, str]:
    """Return a few peers with their kind tags, enough to tell whether a triggered mutation has any target.

    These are the peers that the mutation names, plus three more of each kind: one to record the
    event, and two for the ends of a link between other peers.
    """
    list_items = [item for value in values.values() if isinstance(value, tuple) for item in value]
    link_ends = [end for item in list_items if isinstance(item, LinkRef) for end in (item.source, item.target)]
    listed_peers = [item for item in list_items if isinstance(item, str)]
    named_peers = dict.fromkeys((values.get("peer"), *link_ends, *listed_peers))
    other_peers: list[str] = []
    for peers in peers_by_kind.values():
        other_peers += islice((peer for peer in peers if peer not in named_peers), 3)
    return {peer: kind_by_peer[peer].kind_tag for peer in chain(other_peers, named_peers) if peer in kind_by_peer}


def _resolve_placeholders(
    cls: type[Mutation],
    values: dict[str, Any],
    kinds: Mapping[str, str],
    recorders: Collection[str],
    complain: Complain,
) -> dict[str, Any]:
    """Return the fields of a triggered mutation with its placeholders replaced by peer ids.

    This tries each of `recorders` as the peer that records the event, or each peer in `kinds` if
    there are none. If the mutation never has a target, that is reported and the result is empty.
    """
    if not kinds:  # the lack of valid peers is already reported
        return values
    try:
        for recorder in recorders or kinds:
            mutations = resolve_targets(cls(**values), 0, recorder, kinds)
            if mutations:
                return msgspec.structs.asdict(mutations[0])
    except TypeError:  # the missing field is already reported
        return values
    sides_overlap = not set(values.get("peers_a", ())).isdisjoint(values.get("peers_b", ()))
    if not sides_overlap:  # `_check_partition` reports an overlap
        others = f"{OTHERS} are all other peers, {SAME_KIND} those of its kind"
        complain("", f"hits nothing: {RECORDER} is the peer that records the event, {others}")
    return {}


def _check_peers_accept(
    cls: type[Mutation], values: dict[str, Any], kind_by_peer: dict[str, Kind], complain: Complain
) -> None:
    """Report a mutation that the kind of its peer does not accept (§6A.3)."""
    fields = {"peer": values["peer"]} if "peer" in values else {}
    fields |= {f"peers[{index}]": peer for index, peer in enumerate(values.get("peers", ()))}
    for field, peer in fields.items():
        kind = kind_by_peer.get(peer)
        if kind is None:
            continue
        if not cls.is_accepted_by(kind):
            complain(field, f"host kind {kind.kind_tag} of {quote_text(peer)} accepts no {cls.kind}")
        elif values.get("only_child") and not kind.has_child_processes:
            complain("only_child", f"{quote_text(peer)} is not an executable, so it has no child processes")
        elif values.get("grace_ns") is not None and not ProcessExit.is_accepted_by(kind):
            complain(
                "grace_ns", f"host kind {kind.kind_tag} accepts no process_exit, so nothing would kill its process"
            )


def _read_snapshots(document: Document, duration_ns: int | None) -> Iterator[SnapshotDecl]:
    spec = spec_of(SnapshotDecl)
    for _, entry, complain in _table_entries(document, "snapshots"):
        values, valid = read(spec, entry, complain)
        _check_instant(values, duration_ns, complain)
        if valid:
            yield SnapshotDecl(**values)


def _read_assertions(document: Document, names: DeclaredIds, duration_ns: int | None) -> Iterator[Assertion]:
    for _, entry, complain in _table_entries(document, "assertions"):
        cls = _find_entry_type(
            entry, complain, "assertion", assertion_class, lambda: [*assertion_table(), *check_names()]
        )
        if cls is not None and cls.__struct_config__.tag is None:  # a reference to a user's code
            from simharness.simulator.scenario_files.named_check import resolve_check_table  # noqa: PLC0415  # slow to import, and few files name checks

            code = resolve_check_table(entry, complain)
            is_function = code is not None and not isinstance(code, type)
            if is_function:
                yield by_reference(cls, entry)
                continue
            cls = code
        if cls is None:
            continue
        assertion = _read_assertion(cls, entry, names, duration_ns, complain)
        if assertion is not None:
            yield assertion


def _read_assertion(
    cls: type[Assertion], entry: dict[str, Any], names: DeclaredIds, duration_ns: int | None, complain: Complain
) -> Assertion | None:
    """Report the mistakes in an entry, and return its assertion unless a field is invalid."""
    try:
        spec = spec_of(cls)
    except TypeError as error:
        complain("kind", f"{error}; a parameter is an int, a str, a bool or a tuple[str, ...]")
        return None
    values, valid = read(spec, entry, complain)
    del values["kind"]
    _check_instant(values, duration_ns, complain)
    _check_window(values, duration_ns, complain)
    names.check_references(values, complain)
    for field, rule in cls.parameter_errors(values, complete=valid):
        complain(field, rule)
    return cls(**values) if valid else None


def validate_assertions(scenario: Scenario) -> None:
    """Apply the rules for a file's assertions to a scenario that was built in Python.

    Times after the end of the run are allowed, so that a caller can run only the start of a scenario.

    Raises:
        ScenarioError: With every mistake found.
    """
    document = _document_with_ids(scenario)
    names = DeclaredIds(document)

    def complain(index: int, field: str, rule: str) -> None:
        document.complain(scenario.name, f"assertions[{index}].{field}", rule)

    for index, assertion in enumerate(scenario.assertions):
        if assertion.__struct_config__.tag is None:  # a reference to a user's code, which has no schema
            continue
        entry = {key: list(value) if isinstance(value, tuple) else value for key, value in as_table(assertion).items()}
        _read_assertion(type(assertion), entry, names, None, partial(complain, index))
    document.refuse_if_wrong()


def mistakes_in_mutation(mutation: Mutation, scenario: Scenario, kinds: Mapping[str, Kind]) -> list[tuple[str, str]]:
    """Apply the rules for a file's mutations to one that is added to a run. Return each field with the rule that it breaks."""
    document = _document_with_ids(scenario)
    names = DeclaredIds(document)
    routes = Routes(document, names, scenario.default_link)
    routes.topology = Topology(scenario)
    kind_by_peer = {peer.id: kinds[peer.kind] for peer in scenario.peers}
    mistakes: list[tuple[str, str]] = []
    entry = (0, as_table(mutation), lambda field, rule: mistakes.append((field, rule)))
    list(_read_mutations([entry], names, routes, kind_by_peer, duration_ns=None, has_driver=scenario.test is not None))
    return mistakes


def _document_with_ids(scenario: Scenario) -> Document:
    """Return a document that only declares the ids of a scenario's peers and relays."""
    document = Document(scenario.name)
    ids = {
        "peers": [{"id": peer.id} for peer in scenario.peers],
        "relays": [{"id": relay.id} for relay in scenario.relays],
    }
    document.add_file(SourceFile(name=scenario.name, real="", content=b"", table=ids))
    return document


# --- rules between the fields of one mutation or assertion -------------------------------------------------------------


def _check_instant(values: dict[str, Any], duration_ns: int | None, complain: Complain) -> None:
    """Report an `at_ns` after the end of the run."""
    at_ns = values.get("at_ns")
    if duration_ns is not None and at_ns is not None and at_ns > duration_ns:
        complain("at_ns", _too_late_message("at_ns", at_ns, duration_ns))


def _check_window(values: dict[str, Any], duration_ns: int | None, complain: Complain) -> None:
    """Report a window or a deadline that is reversed or ends after the run, once for each window."""
    start = values.get("window_start_ns")
    end = values.get("window_end_ns")
    if start is not None and end is not None and start > end:
        complain("window_start_ns", f"window_start_ns {start} is after window_end_ns {end}")
        return
    if duration_ns is None:
        return
    for field, at_ns in (("window_end_ns", end), ("window_start_ns", start)):
        if at_ns is not None and at_ns > duration_ns:
            complain(field, _too_late_message(field, at_ns, duration_ns))
            return
    within_ns = values.get("within_ns")
    for field in ("after_ns", "from_ns"):
        since_ns = values.get(field)
        if since_ns is not None and within_ns is not None and since_ns + within_ns > duration_ns:
            complain("within_ns", _too_late_message(f"{field} + within_ns", since_ns + within_ns, duration_ns))


def _check_partition(values: dict[str, Any], complain: Complain) -> None:
    """Report a peer on both sides of a partition or a one-way cut. Other mutations have no sides."""
    side = dict.fromkeys(values.get("peers_a", ()))
    for index, name in enumerate(values.get("peers_b", ())):
        if name in side:
            complain(f"peers_b[{index}]", f"peer {quote_text(name)} is in both groups")


def _check_lost_request(values: dict[str, Any], after: After | None, complain: Complain) -> None:
    """Report `loses_request` on a crash that does not hit the sender of a request."""
    follows_request = after is not None and after.site is not None and after.site.is_request
    targets = values.get("peers", (values.get("peer"),))
    hits_sender = follows_request and targets == (RECORDER,)
    if values.get("loses_request") and not hits_sender:
        complain("loses_request", f"needs a request as `after.site`, and {RECORDER} as the only peer")


def _check_clock(values: dict[str, Any], complain: Complain) -> None:
    """Report a clock that is set to a time before 0."""
    at_ns = values.get("at_ns")
    offset_ns = values.get("offset_ns")
    if at_ns is not None and offset_ns is not None and at_ns + offset_ns < 0:
        complain(
            "offset_ns", f"{offset_ns} sets the clock to a time before 0; at at_ns {at_ns} it is at least {-at_ns}"
        )


def _too_late_message(what: str, at_ns: int, duration_ns: int) -> str:
    return f"{what} {at_ns} is after duration_ns {duration_ns}"


def _with_test_settings(
    document: Document, peer_id: str, kind: str, config: Mapping[str, Any], complain: Complain
) -> Mapping[str, Any]:
    if "test" not in document.values:
        return config
    return driver_kind().peer_config(document.values["test"], peer_id, kind, config, complain)


def _read_test(document: Document, peers: Sequence[PeerDecl]) -> msgspec.Struct | None:
    if "test" not in document.values:
        return None
    # An invalid peer has been reported already, and would look missing.
    are_peers_valid = len(peers) == len(document.entries("peers"))
    return driver_kind().read(document.values["test"], peers if are_peers_valid else None, document.report_field)
