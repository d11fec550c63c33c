"""Shrinker passes for the faults of a plan, ordered so that a few runs of a real cluster suffice.

A scenario does not record its plan. Here, a *step* is a group of faults that start together, such
as the pauses of three peers. It has nothing to do with the rule steps of a state machine.

Removing the last steps leaves the earlier run as it was, so a binary search finds the last step that
the failure needs. Removing an earlier step changes the rest of the run: the workload may be over
before the next step, and another peer may be the leader. `with_last_steps_moved` makes up for that.

A fault is *movable* if the test could have drawn it at an earlier time, or at another peer of the
same role. The scenario's origin knows which faults are.
"""

from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Final

from msgspec.structs import replace

from simharness.search.shrink import passes
from simharness.search.shrink.passes import FaultIndices, timing_of
from simharness.search.shrink.peer_renamings import have_same_role
from simharness.simulator.rng.streams import Stream
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import After, Triggered, mutation_of
from simharness.support.units import NS_PER_MS, U63_MAX

PlanStep = tuple[FaultIndices, ...]

_LAST_STEP_COUNTS: Final = (2, 1)
"""How many of the last steps are tried alone. Many bugs need two faults that overlap."""
_MAX_HALVINGS: Final = 6
"""A random start favours the beginning of the plan, because the workload ends sooner with fewer faults."""


def steps_of(scenario: Scenario, aimed: Iterable[tuple[Triggered, Mutation]] = ()) -> tuple[PlanStep, ...]:
    """Group the removable faults into steps, in the order in which they start.

    `aimed` pairs each triggered fault with the timed mutation that it became in the failing run.
    The other triggered faults come last. An end that belongs to no fault, such as the second heal of
    overlapping cuts, joins the step before it.
    """
    mutations = faults_of(scenario)
    aimed_by_entry = dict(aimed)

    def start_ns(fault: FaultIndices) -> int:
        entry = mutations[fault[0]]
        timed = aimed_by_entry.get(entry) if isinstance(entry, Triggered) else entry
        return U63_MAX if timed is None else timed.at_ns

    steps: dict[passes.Timing, list[FaultIndices]] = {}
    for fault in sorted(passes.removable(scenario), key=start_ns):
        entry = mutations[fault[0]]
        joins_last_step = bool(steps) and mutation_of(entry).is_end(scenario)
        timing = next(reversed(steps)) if joins_last_step else timing_of(entry)
        steps.setdefault(timing, []).append(fault)
    return tuple(map(tuple, steps.values()))


# --- fewer steps ---------------------------------------------------------------------------------------------------


def with_first_steps(scenario: Scenario, steps: Sequence[PlanStep]) -> Iterator[Scenario]:
    """Keep only the first steps. Repeating this pass is a binary search for their number."""
    for count in passes.bisection_points(len(steps)):
        if count:  # `without_steps` tries the run without faults
            yield passes.without(scenario, chain(*steps[count:]))


def with_last_steps(scenario: Scenario, steps: Sequence[PlanStep]) -> Iterator[Scenario]:
    """Keep only the last steps."""
    for count in _LAST_STEP_COUNTS:
        if count < len(steps):
            yield passes.without(scenario, chain(*steps[:-count]))


def without_steps(scenario: Scenario, steps: tuple[PlanStep, ...]) -> Iterator[Scenario]:
    """Remove successive steps: all, halves, quarters, down to single ones."""
    for kept in passes.sublists(steps):
        yield passes.without(scenario, set(chain(*steps)).difference(*kept))


def with_smaller_steps(scenario: Scenario, steps: Sequence[PlanStep]) -> Iterator[Scenario]:
    """Remove some faults of one step, but not all of them."""
    for step in reversed(steps):
        for kept in passes.sublists(step):
            if kept:
                yield passes.without(scenario, set(step).difference(kept))


# --- other times and targets ---------------------------------------------------------------------------------------


def with_last_steps_moved(
    scenario: Scenario,
    steps: Sequence[PlanStep],
    movable: Container[Mutation | Triggered],
    fault_targets: Collection[str],
    random: Stream | None,
) -> Iterator[Scenario]:
    """Keep only the last steps, and let them take the place of the removed steps.

    They move to the first step's start time. A removed step may have replaced the leader, and plans favour the
    leader, so they are tried on the first step's target as well as on their own. With `random`, they
    start at a random time up to their own start, and hit the target of a random step.
    """
    mutations = faults_of(scenario)
    first_entries = [mutations[step[0][0]] for step in steps]
    for swap in _swaps_of_last_target(scenario, first_entries, fault_targets, random):
        for part in with_last_steps(scenario, steps):
            faults = passes.removable(part)
            if _can_move(part, faults, movable):
                indices = set(chain(*faults))
                earlier = _with_earlier_start(part, indices, first_entries, random)
                yield _with_edits(earlier, indices, partial(_with_renamed_peers, swap))


def with_earlier_ends(
    scenario: Scenario,
    movable: Container[Mutation | Triggered],
    shorter_lengths_ns: Callable[[int], Iterable[int]],
) -> Iterator[Scenario]:
    """Move the ends of one fault earlier. `shorter_lengths_ns` takes the fault's length, and returns those to try."""
    mutations = faults_of(scenario)
    for fault in passes.removable(scenario):
        start, *ends = fault
        if not ends or not _can_move(scenario, [fault], movable):
            continue
        end_ns = min(timing_of(mutations[end]).delay_ns for end in ends)
        first_ends = [end for end in ends if timing_of(mutations[end]).delay_ns == end_ns]
        length_ns = end_ns - timing_of(mutations[start]).delay_ns
        for shorter_ns in shorter_lengths_ns(length_ns):
            yield _with_edits(scenario, first_ends, partial(_earlier_by, length_ns - shorter_ns))


def _can_move(scenario: Scenario, faults: Sequence[FaultIndices], movable: Container[Mutation | Triggered]) -> bool:
    """Tell whether faults can move with their ends, without the risk that any fault then never ends."""
    mutations = faults_of(scenario)
    used_by_others = {index for other in passes.faults_with_ends(scenario) if other not in faults for index in other}
    for fault in faults:
        # A restart is lost if the shutdown is not over yet. Only in a service test does it wait.
        if mutation_of(mutations[fault[0]]).begins_shutdown and scenario.test is None:
            return False
        trigger = timing_of(mutations[fault[0]]).trigger
        for index in fault:
            entry = mutations[index]
            if entry not in movable or index in used_by_others or timing_of(entry).trigger != trigger:
                return False
    return True


def _swaps_of_last_target(
    scenario: Scenario, entries: Sequence[Mutation | Triggered], fault_targets: Collection[str], random: Stream | None
) -> list[dict[str, str]]:
    """Return renamings that swap the last target of the entries with one of their targets, which may be the same."""
    peer_ids = [peer.id for peer in scenario.peers]
    hit_peers = [peer for entry in entries for peer in mutation_of(entry).peers_hit()[:1]]
    targets = [peer for peer in hit_peers if peer in peer_ids]  # the others are placeholders
    if not targets:
        return [{}]
    last = targets[-1]
    alike = [peer for peer in targets if have_same_role(scenario, peer, last, fault_targets)]
    partners = [alike[0], last] if random is None else [alike[random.below(len(alike))]]
    return [{last: partner, partner: last} for partner in partners]


def _with_earlier_start(
    scenario: Scenario, indices: Collection[int], plan: Sequence[Mutation | Triggered], random: Stream | None
) -> Scenario:
    """Move mutations towards the first entry of `plan` that has the same trigger.

    Mutations with the same trigger move together. With `random`, they may also follow an earlier occurrence of their event.
    """
    mutations = faults_of(scenario)
    indices_by_trigger: dict[object, list[int]] = {}
    for index in sorted(indices):
        indices_by_trigger.setdefault(timing_of(mutations[index]).trigger, []).append(index)
    for trigger, moved in indices_by_trigger.items():
        start_ns = min(timing_of(mutations[index]).delay_ns for index in moved)
        # A spare heal may have a trigger of its own.
        earliest_ns = min(
            [start_ns, *[timing.delay_ns for timing in map(timing_of, plan) if timing.trigger == trigger]]
        )
        gap_ns = start_ns - earliest_ns
        if random is not None:
            max_wait_ms = gap_ns // NS_PER_MS >> random.below(_MAX_HALVINGS)
            gap_ns -= random.below(max_wait_ms + 1) * NS_PER_MS
            if isinstance(trigger, After):
                scenario = _with_edits(scenario, moved, partial(_after_occurrence, 1 + random.below(trigger.nth)))
        scenario = _with_edits(scenario, moved, partial(_earlier_by, gap_ns))
    return scenario


def _with_edits(
    scenario: Scenario, indices: Container[int], edit: Callable[[Mutation | Triggered], Mutation | Triggered]
) -> Scenario:
    entries = [edit(entry) if index in indices else entry for index, entry in enumerate(faults_of(scenario))]
    return passes.with_mutations(scenario, entries)


def _earlier_by(time_ns: int, entry: Mutation | Triggered) -> Mutation | Triggered:
    if isinstance(entry, Triggered):
        return replace(entry, after=replace(entry.after, delay_ns=entry.after.delay_ns - time_ns))
    return replace(entry, at_ns=entry.at_ns - time_ns)


def _after_occurrence(nth: int, entry: Mutation | Triggered) -> Triggered:
    assert isinstance(entry, Triggered)
    return replace(entry, after=replace(entry.after, nth=nth))


def _with_renamed_peers(ids: dict[str, str], entry: Mutation | Triggered) -> Mutation | Triggered:
    return next(iter(passes.rename_peers([entry], ids)), entry)
