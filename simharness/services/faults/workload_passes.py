"""Shrinker passes for the long examples of a workload, which have the table `[test.workload]`.

A run of real servers takes many seconds, so an example must get short early. Removing its last faults is
easy, because the earlier run stays as it was. Removing its first faults changes everything after them: another
member leads, and other operations are in flight. `with_last_faults_moved` makes up for that as far as it can, and
tries its luck with several seeds. `with_one_action_moved` does the same for an action and the faults that were aimed at it.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, cycle
from typing import Final

from msgspec.structs import replace

from simharness.processes.shared.service_events import FAULTS_BEGAN, LEADER_NAMED
from simharness.search.nemesis.dense_plans import is_noise
from simharness.search.shrink import passes
from simharness.search.shrink.passes import FaultIndices
from simharness.search.shrink.plan_steps import steps_of
from simharness.search.shrink.size import SMALL_RESULT
from simharness.services.shared.operator_faults import OperatorAction
from simharness.services.shared.service_table import WorkloadPace, pace_of, round_ns_for, table_of, with_pace, with_seed
from simharness.simulator.checks.histories.operations import EVENT
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.hosts.external import STATUS_EVENT, WORKLOAD_FAILED
from simharness.simulator.plugins.driver_kind import Landmarks
from simharness.simulator.rng.streams import Stream
from simharness.simulator.scenario.mutations import Mutation, TimedFault
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import Triggered, mutation_of
from simharness.support.units import NS_PER_MS, NS_PER_S

_Aimed = Mapping[Triggered, Mutation]
"""The timed mutation that each fault became in the failing run."""

_LAST_STEP_COUNTS: Final = (2, 4, 1, 8)
_MAX_LEAD_ROUNDS: Final = 6
"""The moved faults come after at most this many rounds without faults."""
_MAX_RANDOM_TRIES: Final = 24
_ACTION_TURNS: Final = (0, 0, 1, 0, 0, 2, 0)
"""Which action each try takes, counted from the last."""
_ACTION_ROUNDS: Final = (1, 2, 1, 3, 1, 6)
_STRETCH_PERCENTS: Final = (0, 50, 100, 0, 50)
"""How much later the faults follow. Without the earlier actions, one may have more to do."""
_AIMED_WITHIN_NS: Final = NS_PER_S
"""A fault that begins this soon after an action moves with it."""
_BACKGROUND_TAIL_NS: Final = 2 * NS_PER_S


def landmarks_of(events: Sequence[EventRecord]) -> Landmarks:
    """Find the last block of a run, its leaders, and the last event of the operations that prove its violation."""

    def of_kind(kind: str) -> list[EventRecord]:
        return [record for record in events if record.event["kind"] == kind]

    proof = [number for record in of_kind(WORKLOAD_FAILED) for number in record.event["operations"]]
    cited_ns = [record.virtual_time_ns for record in of_kind(EVENT) if record.event.get("id") in proof]
    polls = [number for record in of_kind(WORKLOAD_FAILED) for number in record.event.get("statuses", ())]
    cited_ns += [record.virtual_time_ns for record in of_kind(STATUS_EVENT) if record.event["id"] in polls]
    namings = of_kind(LEADER_NAMED)
    is_sharded = len({record.event.get("group") for record in namings}) > 1  # no peer can then take another's part
    leaders = [] if is_sharded else [(record.virtual_time_ns, record.event["leader"]) for record in namings]
    return Landmarks(
        began_ns=max([record.virtual_time_ns for record in of_kind(FAULTS_BEGAN)], default=0),
        shown_ns=max(cited_ns, default=None),
        leaders=tuple([(at_ns, leader) for at_ns, leader in leaders if leader is not None]),
    )


def with_less_work(scenario: Scenario, aimed: _Aimed, landmarks: Landmarks) -> Scenario:
    """End the workload soon after the start of its last fault. `aimed` and `landmarks` come from a similar run."""
    starts_ns = [
        _start_ns(entry, aimed, landmarks) for entry in scenario.triggered if not entry.mutation.is_end(scenario)
    ]
    return scenario if None in starts_ns else _ending_work_after(scenario, max(filter(None, starts_ns), default=0))


def with_simpler_start(scenario: Scenario, aimed: _Aimed, landmarks: Landmarks) -> Iterator[Scenario]:
    """Remove the old start, and the noise. Then keep only some of the last faults, and move them to the first rounds."""
    if table_of(scenario).workload is None:
        return
    if pace_of(scenario).age_ns:
        yield _with_shorter_pace(scenario, replace(pace_of(scenario), age_ns=0))
    if len(passes.removable(scenario)) > SMALL_RESULT:
        entries = faults_of(scenario)
        noise = [fault for fault in passes.removable(scenario) if _is_noise(entries[fault[0]], scenario)]
        if noise:
            yield with_less_work(passes.without(scenario, noise), aimed, landmarks)
        yield from with_one_action_moved(scenario, aimed, landmarks)
        yield from with_last_faults_moved(scenario, aimed, landmarks)


def with_one_action_moved(scenario: Scenario, aimed: _Aimed, landmarks: Landmarks) -> Iterator[Scenario]:
    """Yield one of the last actions alone with the faults around it, in an early round and with another seed.

    Such a failure depends on the delays between them, and on the latest operations.
    """
    faults = [entry for entry in _begun_faults(scenario, aimed).values() if not _is_background(entry)]
    if len(faults) <= SMALL_RESULT:
        return
    actions = [entry for entry in faults if isinstance(entry.mutation, OperatorAction)]
    actions.sort(key=lambda entry: -aimed[entry].at_ns)
    tries = zip(range(_MAX_RANDOM_TRIES), cycle(_ACTION_TURNS), cycle(_ACTION_ROUNDS), cycle(_STRETCH_PERCENTS))
    for seed, turn, number, percent in tries:
        if turn < len(actions):
            yield with_seed(_around_action(scenario, actions[turn], number, percent, aimed, landmarks), seed)


def _begun_faults(scenario: Scenario, aimed: _Aimed) -> dict[FaultIndices, Triggered]:
    """Return the removable faults that began in the failing run, each with the entry that begins it."""
    entries = faults_of(scenario)
    begun = {}
    for fault in passes.removable(scenario):
        entry = entries[fault[0]]
        if isinstance(entry, Triggered) and entry in aimed and not entry.mutation.is_end(scenario):
            begun[fault] = entry
    return begun


def _round_ns(scenario: Scenario) -> int:
    return pace_of(scenario).round_ns or round_ns_for(0)


def _faults_near(action: Triggered, percent: int, scenario: Scenario, aimed: _Aimed) -> list[tuple[Triggered, int]]:
    """Return an action and the faults around it, with their ends. Each has its time after the action's trigger."""
    entries = faults_of(scenario)
    action_ns = aimed[action].at_ns
    triggered_ns = action_ns - action.after.delay_ns
    first_ns = action_ns if action.after.site is None else triggered_ns
    near = []
    for fault, start in _begun_faults(scenario, aimed).items():
        start_ns = aimed[start].at_ns
        parts = [entries[index] for index in fault]
        # The time of an end is known only if it counts from the same event.
        has_one_trigger = len({passes.timing_of(part).trigger for part in parts}) == 1
        if first_ns <= start_ns <= action_ns + _AIMED_WITHIN_NS and has_one_trigger and not _is_noise(start, scenario):
            offset_ns = start_ns - start.after.delay_ns - triggered_ns + max(0, start_ns - action_ns) * percent // 100
            near += [(part, part.after.delay_ns + offset_ns) for part in parts if isinstance(part, Triggered)]
    return near


def _around_action(
    scenario: Scenario, action: Triggered, number: int, percent: int, aimed: _Aimed, landmarks: Landmarks
) -> Scenario:
    """Give the faults near an action its trigger, and move that to about the round `number`. The background stays."""
    trigger = action.after
    round_ns = _round_ns(scenario)
    if trigger.site is None:
        shift_ns = max(0, trigger.delay_ns // round_ns - number) * round_ns
        lead_ns = 0
    else:
        elapsed_ns = max(1, aimed[action].at_ns - trigger.delay_ns - landmarks.began_ns)
        lead_ns = min(elapsed_ns, number * round_ns)
        trigger = replace(trigger, nth=max(1, trigger.nth * lead_ns // elapsed_ns))  # visits come at a steady rate
        shift_ns = 0
    kept = [
        replace(entry, after=replace(trigger, delay_ns=delay_ns - shift_ns))
        for entry, delay_ns in _faults_near(action, percent, scenario, aimed)
    ]
    delays_ns = [entry.after.delay_ns for entry in kept if not entry.mutation.is_end(scenario)]
    background = [entry for entry in _begun_faults(scenario, aimed).values() if _is_background(entry)]
    return _with_only(
        scenario, [*background, *kept], aimed[action].at_ns, lead_ns + max(delays_ns, default=0), landmarks
    )


def with_last_faults_moved(scenario: Scenario, aimed: _Aimed, landmarks: Landmarks) -> Iterator[Scenario]:
    """Yield the last steps with the whole background, and then random parts of both."""
    entries = faults_of(scenario)
    begun = _begun_faults(scenario, aimed)
    all_steps = [[fault for fault in step if fault in begun] for step in steps_of(scenario, aimed.items())]
    background = [fault for fault in chain(*all_steps) if _is_background(entries[fault[0]])]
    steps = list(filter(None, [[fault for fault in step if fault not in background] for step in all_steps]))
    if not steps:
        return

    def moved(kept_background: Iterable[FaultIndices], faults: Sequence[FaultIndices], lead_rounds: int) -> Scenario:
        return _moved(scenario, [*kept_background], faults, lead_rounds, aimed, landmarks)

    for count in _LAST_STEP_COUNTS:
        if count < len(steps):
            yield moved(background, [*chain(*steps[-count:])], lead_rounds=2)
    random = Stream(b"shrink workload")
    for seed in range(_MAX_RANDOM_TRIES):
        faults = _last_with_some_before(steps, random)
        yield with_seed(moved(_half_of(background, random), faults, 1 + random.below(_MAX_LEAD_ROUNDS)), seed)


def _half_of(faults: Iterable[FaultIndices], random: Stream) -> list[FaultIndices]:
    return [fault for fault in faults if random.below(2)]


def _last_with_some_before(steps: Sequence[list[FaultIndices]], random: Stream) -> list[FaultIndices]:
    count = _LAST_STEP_COUNTS[random.below(len(_LAST_STEP_COUNTS))]
    *earlier, last = steps[-count:]
    part_of_last = _half_of(last, random) if random.below(2) else last
    return [*_half_of(chain(*earlier), random), *(part_of_last or last)]


def _moved(
    scenario: Scenario,
    background: list[FaultIndices],
    faults: Sequence[FaultIndices],
    lead_rounds: int,
    aimed: _Aimed,
    landmarks: Landmarks,
) -> Scenario:
    """Keep only these faults. They move by whole rounds, so that they meet the same phase of the operations."""
    entries = faults_of(scenario)
    starts_ns = [
        aimed[entry].at_ns - landmarks.began_ns for fault in faults if isinstance(entry := entries[fault[0]], Triggered)
    ]
    round_ns = _round_ns(scenario)
    shift_ns = (min(starts_ns) // round_ns - lead_rounds) * round_ns
    shift_ns = max(0, shift_ns)  # a later fault might come after the workload
    last_ns = max(starts_ns) - shift_ns

    def move(entry: Mutation | Triggered) -> Mutation | Triggered:
        if not isinstance(entry, Triggered):
            return entry
        after = entry.after
        if after.site is None:
            return replace(entry, after=replace(after, delay_ns=max(0, after.delay_ns - shift_ns)))
        # Visits come at a steady rate. A fault and its ends have the same trigger, so they get the same number.
        return replace(entry, after=replace(after, nth=max(1, after.nth * last_ns // max(1, *starts_ns))))

    moved_indices = set(chain(*faults))
    kept_indices = sorted(moved_indices.union(*background))
    kept = [move(entries[index]) if index in moved_indices else entries[index] for index in kept_indices]
    return _with_only(scenario, kept, landmarks.began_ns + min(starts_ns), last_ns, landmarks)


def _with_only(
    scenario: Scenario, moved: Iterable[Mutation | Triggered], former_ns: int, last_ns: int, landmarks: Landmarks
) -> Scenario:
    """Replace the removable faults with some that began at `former_ns`. Their last now begins `last_ns` after its block."""
    renamed = passes.rename_peers(moved, _swap_with_first_leader(scenario, landmarks, former_ns))
    protected = passes.without(scenario, passes.removable(scenario))
    return _ending_work_after(passes.with_mutations(scenario, [*faults_of(protected), *renamed]), last_ns)


def _swap_with_first_leader(scenario: Scenario, landmarks: Landmarks, at_ns: int) -> dict[str, str]:
    """Return a renaming that gives the first leader the part of the leader at a later time."""
    leaders = [leader for named_ns, leader in landmarks.leaders if named_ns <= at_ns]
    service_of = table_of(scenario).service_by_peer()
    if not leaders or service_of.get(leaders[0]) != service_of.get(leaders[-1]):
        return {}
    return {leaders[0]: leaders[-1], leaders[-1]: leaders[0]}


def _start_ns(entry: Triggered, aimed: _Aimed, landmarks: Landmarks) -> int | None:
    """Return how long after its block a fault begins, if that is known."""
    if entry.after.site is None:
        return entry.after.delay_ns
    return aimed[entry].at_ns - landmarks.began_ns if entry in aimed else None


def _is_noise(entry: Mutation | Triggered, scenario: Scenario) -> bool:
    return is_noise(mutation_of(entry).kind) and not mutation_of(entry).is_end(scenario)


def _is_background(entry: Mutation | Triggered) -> bool:
    """Tell whether a fault begins with its block, and is of a kind that may last as long."""
    is_first = isinstance(entry, Triggered) and entry.after.site is None and entry.after.delay_ns < NS_PER_MS
    return is_first and mutation_of(entry).is_background


def _ending_work_after(scenario: Scenario, last_start_ns: int) -> Scenario:
    """End the work at the next whole second, which is enough because the clients also work during the recovery."""
    pace = pace_of(scenario)
    work_ns = (last_start_ns // NS_PER_S + 1) * NS_PER_S
    if work_ns >= pace.work_ns:
        return scenario

    def shortened(entry: Triggered) -> Triggered:
        fault = entry.mutation
        if not (_is_background(entry) and isinstance(fault, TimedFault)):
            return entry
        return replace(entry, mutation=fault.with_duration(min(fault.duration_ns, work_ns + _BACKGROUND_TAIL_NS)))

    scenario = replace(scenario, triggered=tuple(map(shortened, scenario.triggered)))
    return _with_shorter_pace(scenario, replace(pace, work_ns=work_ns))


def _with_shorter_pace(scenario: Scenario, pace: WorkloadPace) -> Scenario:
    saved_ns = pace_of(scenario).length_ns - pace.length_ns
    duration_ns = scenario.duration_ns - saved_ns if scenario.duration_ns > saved_ns else scenario.duration_ns
    return replace(with_pace(scenario, pace), duration_ns=duration_ns)
