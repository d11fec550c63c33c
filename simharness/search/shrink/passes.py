"""The shrinker's passes: functions that propose simpler versions of a scenario.

Nothing here runs a scenario. Most passes yield several candidates, the most ambitious first, and
`Shrinker` keeps the first that still fails.

A scenario's *mutations* are either timed, or `Triggered` by the nth occurrence of an event.
`faults_of` lists the timed ones first, and all indices here refer to that list. An *end* is a
mutation that repairs a fault, as a heal ends a partition. A fault and its ends are removed
together, because removing only the end would make the scenario harsher.

A triggered fault may name its target with a *placeholder*, such as `RECORDER` for the peer that
recorded the event.

A pass may yield invalid, duplicate or larger candidates, since the shrinker filters those out. But
it must not yield a scenario that correct code would fail, which the shrinker would take for the bug.
In particular, a pass that drops faults must choose them from `removable`, unless it drops their peer.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from simharness.search.shrink.signature import counts_program_failures
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.checks.evaluation import StreamingEvaluator
from simharness.simulator.rng.streams import Stream
from simharness.simulator.scenario.assertions import Assertion, ReplayingAssertion
from simharness.simulator.scenario.fault_ends import target_of
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.simulator.scenario.scenario import PeerDecl, Scenario, faults_of
from simharness.simulator.scenario.triggers import OTHERS, RECORDER, SAME_KIND, Triggered, mutation_of

_Item = TypeVar("_Item")
_Entry = TypeVar("_Entry", bound=Struct)

FaultIndices = tuple[int, ...]
"""The index of a fault in `faults_of`, then those of the mutations that end it."""

# `rename_peers` finds peer ids by field name. Add any new field that refers to peers here.
_PEER_FIELDS: Final = ("peer", "other", "source", "target")
_PEER_LIST_FIELDS: Final = ("peers", "peers_a", "peers_b", "observers")
_NESTED_FIELDS: Final = ("after", "mutation")

_MAX_OF_ONE_KIND: Final = 4
"""How many faults `random_part` keeps at most when it keeps a single kind."""


# --- faults and their ends -----------------------------------------------------------------------------------------


def faults_with_ends(scenario: Scenario) -> tuple[FaultIndices, ...]:
    """Group each fault with its ends. An end that belongs to no fault forms a group of its own.

    Groups can overlap. For `[partition, pause, partition, heal]`, the result is
    `((0, 3), (1,), (2, 3))`: the heal ends both partitions, and the pause expires by itself.
    """
    mutations = faults_of(scenario)
    starts = [index for index, entry in enumerate(mutations) if not mutation_of(entry).is_end(scenario)]
    faults = [(index, *_ends_of(index, mutations, scenario)) for index in starts]
    used = {index for fault in faults for index in fault}
    stray_ends = [(index,) for index in range(len(mutations)) if index not in used]
    return tuple(sorted([*faults, *stray_ends]))


def _ends_of(start: int, mutations: Sequence[Mutation | Triggered], scenario: Scenario) -> Iterator[int]:
    """Yield the indices of the mutations that end the fault at index `start`.

    For each repair that the fault needs, this is the earliest mutation that certainly provides it,
    or else all the mutations that might.
    """
    fault = mutation_of(mutations[start])
    for repair in fault.end(0, scenario):
        possible = [index for index in range(len(mutations)) if _may_repair(mutations, index, start, repair)]
        certain = [index for index in possible if _is_certain_end(mutations[index], mutations[start], scenario)]
        if certain:
            yield min(certain, key=lambda index: timing_of(mutations[index]).delay_ns)
        else:
            yield from possible


def _may_repair(mutations: Sequence[Mutation | Triggered], index: int, start: int, repair: Mutation) -> bool:
    """Tell whether the mutation at `index` could be the `repair` that the fault at `start` needs."""
    mutation = mutation_of(mutations[index])
    if index == start or type(mutation) is not type(repair):
        return False
    timing = timing_of(mutations[index])
    fault_timing = timing_of(mutations[start])
    has_same_target = target_of(mutation) == target_of(repair)
    if timing.trigger == fault_timing.trigger:
        return has_same_target and (timing.delay_ns, index) > (fault_timing.delay_ns, start)
    # Their order is unknown, and a placeholder such as `@recorder` could be any peer.
    return has_same_target or "@" in f"{target_of(mutation)} {target_of(repair)}"


def _is_certain_end(possible_end: Mutation | Triggered, fault: Mutation | Triggered, scenario: Scenario) -> bool:
    # A process may still be running after a signal. The restart then has no effect, and a later
    # restart ends the fault.
    if mutation_of(fault).begins_shutdown:
        return False
    return timing_of(possible_end).trigger == timing_of(fault).trigger and mutation_of(possible_end).is_end(scenario)


class Timing(NamedTuple):
    """When a mutation happens. Two delays are comparable only if their triggers are equal."""

    trigger: object
    """The occurrence of an event that the mutation waits for, or None for the start of the run."""
    delay_ns: int


def timing_of(entry: Mutation | Triggered) -> Timing:
    """Return when a mutation happens."""
    if isinstance(entry, Triggered):
        return Timing(replace(entry.after, delay_ns=0), entry.after.delay_ns)
    return Timing(trigger=None, delay_ns=entry.at_ns)


def is_presumed(entry: Mutation | Triggered, scenario: Scenario) -> bool:
    """Tell whether an assertion takes a mutation for granted, so that correct code would fail without it."""
    mutation = mutation_of(entry)
    target = getattr(mutation, "peer", None)
    for assertion in scenario.assertions:
        if isinstance(assertion, ReplayingAssertion) and assertion.injects(mutation):
            return True
        presumed_peer = assertion.presumed_peer()
        # A placeholder may turn out to be the presumed peer.
        if presumed_peer is not None and target in (presumed_peer, RECORDER, OTHERS, SAME_KIND):
            return True
    return False


def removable(scenario: Scenario) -> tuple[FaultIndices, ...]:
    """Return the faults that the `[shrink]` table lets us remove, and that no assertion presumes."""
    mutations = faults_of(scenario)
    allowed_kinds = scenario.shrink.faults
    faults = []
    for fault in faults_with_ends(scenario):
        entry = mutations[fault[0]]
        is_allowed = allowed_kinds is None or kind_of(mutation_of(entry)) in allowed_kinds
        if is_allowed and not is_presumed(entry, scenario):
            faults.append(fault)
    return tuple(faults)


def without(scenario: Scenario, gone: Iterable[FaultIndices]) -> Scenario:
    """Return the scenario without some faults. An end stays as long as one of its faults does."""
    mutations = faults_of(scenario)
    removed = set(gone)
    kept = {index for fault in faults_with_ends(scenario) if fault not in removed for index in fault}
    return with_mutations(scenario, [mutations[index] for index in sorted(kept)])


def without_each(scenario: Scenario, gone: Container[Mutation | Triggered]) -> Scenario:
    """Return the scenario without the given faults and their ends."""
    mutations = faults_of(scenario)
    return without(scenario, [fault for fault in faults_with_ends(scenario) if mutations[fault[0]] in gone])


def with_mutations(scenario: Scenario, mutations: Sequence[Mutation | Triggered]) -> Scenario:
    """Return the scenario with other mutations."""
    return replace(
        scenario,
        mutations=tuple([entry for entry in mutations if not isinstance(entry, Triggered)]),
        triggered=tuple([entry for entry in mutations if isinstance(entry, Triggered)]),
    )


# --- fewer faults --------------------------------------------------------------------------------------------------


def without_unused(scenario: Scenario, applied: Container[Triggered]) -> Iterator[Scenario]:
    """Remove the faults that still waited for their event when the run failed."""
    mutations = faults_of(scenario)
    first_triggered = len(scenario.mutations)
    unused = [
        fault for fault in removable(scenario) if fault[0] >= first_triggered and mutations[fault[0]] not in applied
    ]
    if unused:
        yield without(scenario, unused)


def without_spare_ends(scenario: Scenario) -> Iterator[Scenario]:
    """Keep only one of several equal, triggered ends that might each end the same fault.

    Such ends are left over when the faults that they came with have been removed.
    """
    mutations = faults_of(scenario)
    faults = faults_with_ends(scenario)
    for fault in removable(scenario):
        used_by_others = {index for other in faults if other != fault for index in other}
        spare = [
            index for index in fault[1:] if index not in used_by_others and isinstance(mutations[index], Triggered)
        ]
        for kept_end in spare:
            repair = mutation_of(mutations[kept_end])
            duplicates = [index for index in spare if index != kept_end and mutation_of(mutations[index]) == repair]
            was_tried = any(mutations[index] == mutations[kept_end] for index in spare if index < kept_end)
            if duplicates and not was_tried:
                yield with_mutations(
                    scenario, [entry for index, entry in enumerate(mutations) if index not in duplicates]
                )


def without_series(scenario: Scenario) -> Iterator[Scenario]:
    """Shrink whole series at once. A series repeats one fault after several occurrences of an event."""
    mutations = faults_of(scenario)
    faults = removable(scenario)
    series: dict[object, list[FaultIndices]] = {}
    for fault in faults:
        entry = mutations[fault[0]]
        if isinstance(entry, Triggered):
            series.setdefault((entry.mutation, entry.after.counted, entry.after.delay_ns), []).append(fault)
    repeated = [members for members in series.values() if len(members) > 1]
    for members in repeated:  # keep only this series
        yield without(scenario, [fault for fault in faults if fault not in members])
    for members in repeated:  # remove it
        yield without(scenario, members)
    for members in repeated:  # keep only its first fault
        yield without(scenario, members[1:])


def with_fixed_times(scenario: Scenario, aimed: Sequence[tuple[Triggered, Mutation]]) -> Scenario:
    """Replace triggered faults with timed ones, so that no fault depends on events that another causes.

    `aimed` pairs each triggered fault with the timed mutation that it became in a run.
    """
    mutations = faults_of(scenario)
    changeable = [mutations[index] for fault in removable(scenario) for index in fault]
    after_the_end = [entry for entry, mutation in aimed if mutation.at_ns > scenario.duration_ns]
    fixed = [(entry, mutation) for entry, mutation in aimed if entry in changeable and entry not in after_the_end]
    timed = sorted([*scenario.mutations, *[mutation for _, mutation in fixed]], key=lambda mutation: mutation.at_ns)
    replaced = [entry for entry, _ in fixed]
    return with_mutations(scenario, [*timed, *[entry for entry in scenario.triggered if entry not in replaced]])


def random_part(scenario: Scenario, random: Stream) -> Scenario:
    """Keep either a random subset of the faults, or the first few of one random kind.

    Many bugs need the same fault several times, such as a pause of each new leader. Fewer faults
    cause fewer events, so triggers also move to earlier occurrences. The scenario must have at
    least two removable faults.
    """
    if random.below(2):
        return _keep_random_kind(scenario, random)
    return _keep_random_subset(scenario, random)


def _keep_random_kind(scenario: Scenario, random: Stream) -> Scenario:
    mutations = faults_of(scenario)
    faults = removable(scenario)
    kinds = [kind_of(mutation_of(mutations[fault[0]])) for fault in faults]
    chosen_kind = kinds[random.below(len(faults))]
    same_kind = [fault for fault, kind in zip(faults, kinds, strict=True) if kind == chosen_kind]
    kept = same_kind[: min(_MAX_OF_ONE_KIND, len(faults) - 1)]
    part = without(scenario, set(faults).difference(kept))
    return renumber_triggers(part, {nth: rank for rank, nth in enumerate(event_numbers(part), 1)})


def _keep_random_subset(scenario: Scenario, random: Stream) -> Scenario:
    faults = list(removable(scenario))
    remove_count = 1 + random.below(len(faults) - 1)
    removed = [faults.pop(random.below(len(faults))) for _ in range(remove_count)]
    part = without(scenario, removed)
    return renumber_triggers(part, {nth: max(1, nth - random.below(2)) for nth in event_numbers(part)})


def event_numbers(scenario: Scenario) -> list[int]:
    """Return the distinct `nth` values of the scenario's triggers, in ascending order."""
    return sorted({entry.after.nth for entry in scenario.triggered})


def renumber_triggers(scenario: Scenario, numbers: Mapping[int, int]) -> Scenario:
    """Move triggers to other occurrences of their events. `numbers` maps an old `nth` to a new one."""
    moved = [
        replace(entry, after=replace(entry.after, nth=numbers.get(entry.after.nth, entry.after.nth)))
        for entry in scenario.triggered
    ]
    return replace(scenario, triggered=tuple(moved))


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


def bisection_points(known: int) -> Iterator[int]:
    """Yield the numbers below `known` that a binary search for the lowest failing number tries, as long as none fails.

    For 14, they are 0, 8, 12 and 13. If 12 fails, the pass starts again with 0, 8, 10 and 11. It needs
    no state, because the numbers that have passed come up again, and the shrinker has cached their runs.
    """
    if known == 0:
        return
    point = 0
    yield point
    while point < known - 1:
        highest_bit = 1 << ((known - 1 - point).bit_length() - 1)
        point += highest_bit
        yield point


# --- fewer peers ---------------------------------------------------------------------------------------------------


def without_peers(scenario: Scenario) -> Iterator[Scenario]:
    """Remove one peer and all references to it, if the `[shrink]` table has a lower `min_peers`.

    A peer stays if it is the last of its host kind, or if an assertion would be lost with it.
    """
    min_peers = scenario.shrink.min_peers
    if not min_peers or len(scenario.peers) <= min_peers:
        return
    kinds = [peer.kind for peer in scenario.peers]
    for removed in reversed(scenario.peers):
        removal = {removed.id: None}
        assertions = rename_peers(scenario.assertions, removal)
        if kinds.count(removed.kind) == 1 or len(assertions) < len(scenario.assertions):
            continue
        peers = tuple(_without_peer_in_config(peer, removed.id) for peer in scenario.peers if peer != removed)
        # A mesh that lists no peers connects all of them.
        meshes = tuple(mesh for mesh in rename_peers(scenario.meshes, removal) if not mesh.peers or len(mesh.peers) > 1)
        links = rename_peers(scenario.links, removal)
        smaller = with_mutations(scenario, rename_peers(faults_of(scenario), removal))
        yield replace(smaller, peers=peers, meshes=meshes, links=links, assertions=assertions)


def _without_peer_in_config(peer: PeerDecl, gone: str) -> PeerDecl:
    """Drop an id from every list in a `kind_config`, such as seeds and targets."""
    config = {
        name: [item for item in value if item != gone] if isinstance(value, list) else value
        for name, value in peer.kind_config.items()
    }
    return replace(peer, kind_config=config)


def rename_peers(entries: Iterable[_Entry], ids: Mapping[str, str | None]) -> tuple[_Entry, ...]:
    """Rename the peers in mutations, links, meshes or assertions.

    Mapping an id to None removes that peer. An entry is dropped if this leaves one of its peer
    fields empty.
    """
    kept = []
    for entry in entries:
        changed: dict[str, Any] = {}
        for field in entry.__struct_fields__:
            value = getattr(entry, field)
            if value is None:
                continue
            if field in _PEER_FIELDS:
                changed[field] = ids.get(value, value)
            elif field in _PEER_LIST_FIELDS:
                changed[field] = tuple(filter(None, [ids.get(peer, peer) for peer in value]))
            elif field == "links":
                changed[field] = rename_peers(value, ids)
            elif field in _NESTED_FIELDS:
                changed[field] = next(iter(rename_peers([value], ids)), None)
        if all(changed.values()):
            kept.append(replace(entry, **changed))
    return tuple(kept)


# --- what the failure does not depend on ---------------------------------------------------------------------------


def with_assertions(scenario: Scenario, claims: Sequence[Assertion], before: Sequence[Assertion]) -> Scenario:
    """Replace the scenario's assertions with `claims`, but keep tolerating program failures.

    A test tolerates failing programs by counting them in an assertion. The upper bounds of such
    counts are carried over from `before`, the previous assertions.
    """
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
    """End the scenario at `end_ns`. Assertion windows are clipped, but a later deadline makes it invalid."""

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
