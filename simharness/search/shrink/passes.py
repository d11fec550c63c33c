"""The changes that a scenario file allows: each pass yields candidates, most ambitious first (ruling K9)."""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from simharness.search.shrink.signature import counts_program_failures
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.checks.evaluation import StreamingEvaluator
from simharness.simulator.rng.streams import Stream
from simharness.simulator.scenario.assertions import Assertion, ReplayingAssertion
from simharness.simulator.scenario.fault_ends import target_of
from simharness.simulator.scenario.mutations import (
    Mutation,
    ProcessSignal,
    Stall,
    Triggered,
    kind_of,
    mutation_of,
    resolve_targets,
)
from simharness.simulator.scenario.scenario import PeerDecl, Scenario, faults_of

_Item = TypeVar("_Item")
_Entry = TypeVar("_Entry", bound=Struct)

FaultIndices = tuple[int, ...]
"""The index of a fault in `faults_of`, then those of the mutations that end it."""

_MAX_ALIKE: Final = 4
"""The maximum number of faults of one kind that are tried together."""


# --- faults and their ends -----------------------------------------------------------------------------------------


def faults_with_ends(scenario: Scenario) -> tuple[FaultIndices, ...]:
    """Return each fault with its ends. A mutation that could end a fault but ends none counts as a fault."""
    injected = faults_of(scenario)
    starts = [index for index, entry in enumerate(injected) if not mutation_of(entry).is_end(scenario)]
    faults = [(index, *_ends_of(index, injected, scenario)) for index in starts]
    used = {index for fault in faults for index in fault}
    return tuple(sorted([*faults, *[(index,) for index in range(len(injected)) if index not in used]]))


def _ends_of(start: int, injected: Sequence[Mutation | Triggered], scenario: Scenario) -> Iterator[int]:
    """Yield the first mutation that is sure to end a fault. If there is none, yield all that may end it."""
    fault = mutation_of(injected[start])
    clock, start_ns = _timing(injected[start])
    for end in fault.end(0, scenario):
        possible, sure = list[int](), list[tuple[int, int]]()
        for index, entry in enumerate(injected):
            mutation = mutation_of(entry)
            if index == start or type(mutation) is not type(end):
                continue
            own_clock, at_ns = _timing(entry)
            if own_clock != clock:  # the order is unknown, and so is the peer of a fault that follows an event
                targets = f"{target_of(mutation)} {target_of(end)}"
                possible += [index] if target_of(mutation) == target_of(end) or "@" in targets else []
            elif target_of(mutation) == target_of(end) and (at_ns, index) > (start_ns, start):
                possible.append(index)
                # A process may still run after a signal. Then the restart has no effect, and a later one ends the fault.
                sure += [(at_ns, index)] if mutation.is_end(scenario) and type(fault) is not ProcessSignal else []
        yield from [min(sure)[1]] if sure else possible


def _timing(entry: Mutation | Triggered) -> tuple[object, int]:
    """Return what a mutation is timed from, an event or the start of the run, and how much later it comes."""
    if isinstance(entry, Triggered):
        return replace(entry.after, delay_ns=0), entry.after.delay_ns
    return None, entry.at_ns


def is_presumed(entry: Mutation | Triggered, scenario: Scenario) -> bool:
    """Tell whether an assertion takes a mutation for granted, so that correct code would fail without it."""
    if any(
        isinstance(claim, ReplayingAssertion) and claim.injects(mutation_of(entry)) for claim in scenario.assertions
    ):
        return True
    peers = [peer for claim in scenario.assertions if (peer := claim.presumed_peer()) is not None]
    return bool(peers) and (getattr(mutation_of(entry), "peer", None) or "@") in (*peers, "@recorder", "@others")


def removable(scenario: Scenario) -> tuple[FaultIndices, ...]:
    """Return the faults that the limits of a scenario allow to remove."""
    injected, kinds = faults_of(scenario), scenario.shrink.faults
    return tuple(
        fault
        for fault in faults_with_ends(scenario)
        if (kinds is None or kind_of(mutation_of(injected[fault[0]])) in kinds)
        and not is_presumed(injected[fault[0]], scenario)
    )


def without(scenario: Scenario, gone: Iterable[FaultIndices]) -> Scenario:
    """Return the scenario without some faults. An end stays as long as one of its faults does."""
    injected, removed = faults_of(scenario), set(gone)
    kept = {index for fault in faults_with_ends(scenario) if fault not in removed for index in fault}
    return with_mutations(scenario, [injected[index] for index in sorted(kept)])


def without_each(scenario: Scenario, gone: Container[Mutation | Triggered]) -> Scenario:
    """Return the scenario without the given faults and their ends."""
    injected = faults_of(scenario)
    return without(scenario, [fault for fault in faults_with_ends(scenario) if injected[fault[0]] in gone])


def with_mutations(scenario: Scenario, injected: Sequence[Mutation | Triggered]) -> Scenario:
    """Return the scenario with other mutations."""
    return replace(
        scenario,
        mutations=tuple([entry for entry in injected if not isinstance(entry, Triggered)]),
        triggered=tuple([entry for entry in injected if isinstance(entry, Triggered)]),
    )


# --- fewer faults --------------------------------------------------------------------------------------------------


def without_faults(scenario: Scenario) -> Iterator[Scenario]:
    """Remove successive faults with their ends: all, halves, quarters, down to single ones."""
    faults = removable(scenario)
    for kept in sublists(faults):
        yield without(scenario, set(faults).difference(kept))


def without_unused(scenario: Scenario, applied: Container[Triggered]) -> Iterator[Scenario]:
    """Remove the faults that still waited for their event when the run failed."""
    injected, timed = faults_of(scenario), len(scenario.mutations)
    unused = [fault for fault in removable(scenario) if fault[0] >= timed and injected[fault[0]] not in applied]
    if unused:
        yield without(scenario, unused)


def without_spare_ends(scenario: Scenario) -> Iterator[Scenario]:
    """Keep one of the ends that follow events and may all end the same fault. Their own faults have been removed."""
    injected, faults = faults_of(scenario), faults_with_ends(scenario)
    for fault in removable(scenario):
        needed = {index for other in faults if other != fault for index in other}
        spare = [index for index in fault[1:] if index not in needed and isinstance(injected[index], Triggered)]
        for end in spare:
            gone = [
                index for index in spare if index != end and mutation_of(injected[index]) == mutation_of(injected[end])
            ]
            if gone and injected[end] not in [injected[index] for index in spare if index < end]:
                yield with_mutations(scenario, [entry for index, entry in enumerate(injected) if index not in gone])


def without_series(scenario: Scenario) -> Iterator[Scenario]:
    """Keep one series of faults, or remove one, or keep only its first fault. A series is the same fault after several events."""
    injected, faults = faults_of(scenario), removable(scenario)
    series: dict[object, list[FaultIndices]] = {}
    for fault in faults:
        if isinstance(entry := injected[fault[0]], Triggered):
            series.setdefault((entry.mutation, entry.after.counted, entry.after.delay_ns), []).append(fault)
    long = [members for members in series.values() if len(members) > 1]
    others = [[fault for fault in faults if fault not in members] for members in long]
    for gone in (*others, *long, *[members[1:] for members in long]):
        yield without(scenario, gone)


def with_fixed_times(scenario: Scenario, aimed: Sequence[tuple[Triggered, Mutation]]) -> Scenario:
    """Replace faults that follow events by what they became in a run. Then none depends on the events that another one causes."""
    injected = faults_of(scenario)
    free = [injected[index] for fault in removable(scenario) for index in fault]
    late = [entry for entry, mutation in aimed if mutation.at_ns > scenario.duration_ns]
    fixed = [(entry, mutation) for entry, mutation in aimed if entry in free and entry not in late]
    timed = sorted([*scenario.mutations, *[mutation for _, mutation in fixed]], key=lambda mutation: mutation.at_ns)
    replaced = [entry for entry, _ in fixed]
    return with_mutations(scenario, [*timed, *[entry for entry in scenario.triggered if entry not in replaced]])


def random_part(scenario: Scenario, random: Stream) -> Scenario:
    """Keep a random part of the faults, or the first few of one kind.

    Many bugs need the same fault several times, such as a pause of each new leader. With fewer faults there are fewer events, so
    the faults may follow earlier events.
    """
    injected, faults = faults_of(scenario), list(removable(scenario))
    if random.below(2):
        kind = kind_of(mutation_of(injected[faults[random.below(len(faults))][0]]))
        alike = [fault for fault in faults if kind_of(mutation_of(injected[fault[0]])) == kind]
        part = without(scenario, set(faults).difference(alike[: min(_MAX_ALIKE, len(faults) - 1)]))
        return after_events(part, {nth: rank for rank, nth in enumerate(event_numbers(part), 1)})
    part = without(scenario, [faults.pop(random.below(len(faults))) for _ in range(1 + random.below(len(faults) - 1))])
    return after_events(part, {nth: max(1, nth - random.below(2)) for nth in event_numbers(part)})


def event_numbers(scenario: Scenario) -> list[int]:
    """Return the numbers of the events that faults follow, in order."""
    return sorted({entry.after.nth for entry in scenario.triggered})


def after_events(scenario: Scenario, numbers: Mapping[int, int]) -> Scenario:
    """Let the faults that follow events with some numbers follow those with other numbers. Ends move with their faults."""
    moved = [
        replace(entry, after=replace(entry.after, nth=numbers.get(entry.after.nth, entry.after.nth)))
        for entry in scenario.triggered
    ]
    return replace(scenario, triggered=tuple(moved))


def at_first_visits(scenario: Scenario) -> Scenario:
    """Move each fault to the first visit of its site, and each single stall to the first visit of its line.

    A fault at the third visit needs three requests, and so would keep the arguments of a service test from shrinking.
    """

    def moved(entry: Mutation | Triggered) -> Mutation | Triggered:
        if isinstance(entry, Stall) and entry.line is not None:  # only blocks let the test function stall
            return replace(entry, at_ns=0, duration_ns=entry.at_ns + entry.duration_ns, nth=1)
        if not isinstance(entry, Triggered):
            return entry
        after, fault = entry.after if entry.after.site is None else replace(entry.after, nth=1), entry.mutation
        if isinstance(fault, Stall) and fault.line is not None:
            fault = replace(fault, duration_ns=after.delay_ns + fault.duration_ns, nth=1)
            after = replace(after, delay_ns=0)
        return Triggered(after=after, mutation=fault)

    return with_mutations(scenario, [*dict.fromkeys(map(moved, faults_of(scenario)))])


def after_requests(scenario: Scenario) -> Iterator[Scenario]:
    """Move a fault and its end from a reply to the request.

    A pause after a reply delays only the next request, so the test needs two. After the request, one is enough.
    """
    services = scenario.test.service_by_peer() if scenario.test else {}
    kinds = {peer.id: peer.kind for peer in scenario.peers}
    for site, nth in dict.fromkeys((entry.after.site, entry.after.nth) for entry in scenario.triggered):
        if site is None or site.type != "reply":
            continue
        request = replace(site, service=site.other, type="request", other=site.service)
        # `RECORDER` was the server, and would now be the client. So the fault names a replica of the server.
        for server in [peer for peer in kinds if services.get(peer, peer) == site.service]:
            moved: list[Triggered] = []
            for entry in scenario.triggered:
                if (entry.after.site, entry.after.nth) == (site, nth):
                    after = replace(entry.after, site=request)
                    targets = resolve_targets(entry.mutation, 0, server, kinds)
                    moved += [Triggered(after=after, mutation=mutation) for mutation in targets]
                else:
                    moved.append(entry)
            yield replace(scenario, triggered=tuple(moved))


def chunks(length: Callable[[], int]) -> Iterator[tuple[int, int]]:
    """Yield start and end of each part of a list that delta debugging tries to remove: all, halves, down to single items.

    The last part of each size comes first. So the caller may remove a part at once: the indices of the next ones stay valid.

    Args:
        length: Returns the current length of the list.
    """
    size = length()
    while size:
        end = length()
        while end > 0:
            yield max(0, end - size), end
            end = min(end - size, length())
        size //= 2


def sublists(items: tuple[_Item, ...]) -> Iterator[tuple[_Item, ...]]:
    """Yield `items` without each of its `chunks`."""
    return (items[:start] + items[end:] for start, end in chunks(lambda: len(items)))


# --- fewer peers ---------------------------------------------------------------------------------------------------


def without_peers(scenario: Scenario) -> Iterator[Scenario]:
    """Remove one peer with everything that names it, the last first, down to `min_peers`. A peer of each kind stays."""
    if len(scenario.peers) <= (scenario.shrink.min_peers or len(scenario.peers)):
        return
    kinds = [peer.kind for peer in scenario.peers]
    for gone in reversed(scenario.peers):
        ids = {gone.id: None}
        assertions = rename_peers(scenario.assertions, ids)
        if kinds.count(gone.kind) > 1 and len(assertions) == len(scenario.assertions):
            yield replace(
                with_mutations(scenario, rename_peers(faults_of(scenario), ids)),
                peers=tuple(_forgetting(peer, gone.id) for peer in scenario.peers if peer != gone),
                meshes=tuple(mesh for mesh in rename_peers(scenario.meshes, ids) if len(mesh.peers or "all") > 1),
                links=rename_peers(scenario.links, ids),
                assertions=assertions,
            )


def _forgetting(peer: PeerDecl, gone: str) -> PeerDecl:
    """Drop an id from every list in a `kind_config`, such as seeds and targets."""
    config = {
        name: [item for item in value if item != gone] if isinstance(value, list) else value
        for name, value in peer.kind_config.items()
    }
    return replace(peer, kind_config=config)


def rename_peers(entries: Iterable[_Entry], ids: Mapping[str, str | None]) -> tuple[_Entry, ...]:
    """Return entries of a scenario with other peer ids. None removes a peer, and the entries of which nothing is left then."""
    kept = []
    for entry in entries:
        changed: dict[str, Any] = {}
        for field in entry.__struct_fields__:
            value = getattr(entry, field)
            if value is None:
                continue
            if field in ("peer", "other", "source", "target"):
                changed[field] = ids.get(value, value)
            elif field in ("peers", "peers_a", "peers_b", "observers"):
                changed[field] = tuple(filter(None, [ids.get(peer, peer) for peer in value]))
            elif field == "links":
                changed[field] = rename_peers(value, ids)
            elif field in ("after", "mutation"):
                changed[field] = next(iter(rename_peers([value], ids)), None)
        if all(changed.values()):
            kept.append(replace(entry, **changed))
    return tuple(kept)


# --- what the failure does not depend on ---------------------------------------------------------------------------


def with_assertions(scenario: Scenario, claims: Sequence[Assertion], before: Sequence[Assertion]) -> Scenario:
    """Return the scenario with these assertions. It still tolerates as many failures of programs as it did with those before."""
    tolerances = [
        EventCount(event_kind=count.event_kind, min=0 if count.max is None else None, max=count.max)
        for count in before
        if isinstance(count, EventCount) and counts_program_failures(count) and count.peer is None
    ]
    assertions = (*claims, *[count for count in tolerances if count not in claims])
    return replace(scenario, assertions=assertions, early_terminate_on_all_assertions_resolved=False)


def without_snapshots(scenario: Scenario) -> Iterator[Scenario]:
    """Remove the snapshots if no assertion reads them."""
    evaluator = StreamingEvaluator(scenario)
    if scenario.snapshots and not any(evaluator.wants_snapshot(peer.id) for peer in scenario.peers):
        yield replace(scenario, snapshots=())


def cut_at(scenario: Scenario, end_ns: int) -> Scenario:
    """Return the part of a scenario up to `end_ns`. Windows end with it; a deadline after it makes the scenario invalid."""

    def clipped(assertion: Any) -> Assertion:
        is_late = (getattr(assertion, "window_end_ns", None) or 0) > end_ns
        return replace(assertion, window_end_ns=end_ns) if is_late else assertion  # type: ignore[no-any-return]

    return replace(
        scenario,
        duration_ns=end_ns,
        mutations=tuple(mutation for mutation in scenario.mutations if mutation.at_ns <= end_ns),
        snapshots=tuple(snapshot for snapshot in scenario.snapshots if snapshot.at_ns <= end_ns),
        assertions=tuple(map(clipped, scenario.assertions)),
    )
