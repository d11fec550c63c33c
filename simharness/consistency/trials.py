"""Turn the description of a trial into what its run needs: a conductor and the faults to inject.

A *trial* replays recorded requests: either two that race, or one that is retried after a fault.

- A *position* identifies a request in the test's `world.check_consistency` block, counting from 1.
- The *conductor* steers the run. Its *script* says which requests to send and when, and its *oracle*
  compares the outcome with *serial runs*, which send the requests one at a time without faults.
- A *site* is an operation of a service, such as `UPDATE orders`. A *visit* is one execution of it.
- A *point* is a visit together with the fault to inject there.
- A *hold* is the fault of a race. It pauses the first request, so that the second can overtake it.
"""

from typing import Final

from msgspec.structs import replace

from simharness.consistency.conductor import MAX_READS, TrialConductor
from simharness.consistency.fault_points import TrialPoint, background_work_ms, fault_points, hold_points
from simharness.consistency.gaps import is_working
from simharness.consistency.order import Order
from simharness.consistency.script import Pacing
from simharness.consistency.serial_results import oracle_of
from simharness.consistency.serial_run_cache import OverlapProbe
from simharness.consistency.serial_runs import Prepared, SerialRuns
from simharness.processes.protocols import http
from simharness.services.orchestrator.orchestrator import Orchestrator
from simharness.services.shared.service_table import ConsistencyTrial, Disturbance, TrialFault, trial_of
from simharness.simulator.engine.execution import Limits
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.rng.streams import RedrawnRoot
from simharness.simulator.scenario.scenario import Scenario

_HOLD_MARGIN_MS: Final = 200
"""A hold lasts this much longer than the work that should overtake it needs in a serial run."""
SECOND_REQUEST_DELAY_MS: Final = 5
"""The second request starts this long after the hold has begun."""
_PROBE_HOLD_MS: Final = 2_000
"""How long `can_overlap` holds a request."""
_READS_AFTER_FAULT: Final = MAX_READS - 1
"""After a fault, even a correct state is read this often, because a job may be delivered again when its
lease expires. A state that turns wrong at the last of these reads still gets one more read to recover."""
_MAX_MOVED_POINTS: Final = 12
"""After an edit, a replay tries this many fault points. A worker that polls may have hundreds."""


def driver_for(scenario: Scenario, kinds: KindRegistry, limits: Limits, root: RedrawnRoot | None) -> Orchestrator:
    """Return the orchestrator for one run. For a trial, first make the serial runs that it is judged against."""
    trial = trial_of(scenario)
    if trial is None:
        return Orchestrator(scenario, root, TrialConductor())
    conductor, faults = prepare(SerialRuns(scenario, kinds, limits), trial)
    return Orchestrator(replace(scenario, triggered=(*scenario.triggered, *faults)), root, conductor)


def prepare(runs: SerialRuns, trial: ConsistencyTrial) -> Prepared:
    """Return the conductor and the faults of a trial.

    This simulates any serial runs that are not cached. The trial may come from a file that is older
    than the code. If its point no longer exists, up to `_MAX_MOVED_POINTS` whole trials run here too.
    """
    if runs.baseline.failure or not _test_has_requests(runs, trial):
        # Without a script, the test function runs normally. `is_trial` keeps that run from passing.
        return Prepared(TrialConductor(is_trial=True))
    if trial.names:  # editing the test shifts the positions, so names take precedence
        position_by_name = {name: position for position, name in runs.names.items()}
        trial = replace(trial, requests=tuple([position_by_name[name] for name in trial.names]))
    if trial.fault is None:
        return _prepare_at(runs, trial, None)
    point, untried_points = _find_point(runs, trial, trial.fault)
    prepared = _prepare_at(runs, trial, point)
    prepared.conductor.untried_points = untried_points
    return prepared


def _test_has_requests(runs: SerialRuns, trial: ConsistencyTrial) -> bool:
    """Tell whether the test still sends all the requests of a trial."""
    if trial.names:
        return set(trial.names).issubset(runs.names.values())
    return set(trial.requests).issubset(runs.names.keys())


def _find_point(runs: SerialRuns, trial: ConsistencyTrial, saved: TrialFault) -> tuple[TrialPoint | None, int]:
    """Return the point of a saved fault in the current code, or None if the request has no points of that kind.

    If the exact point is gone, run the trial at the nearest points, and prefer the first at which it fails.
    The second result counts the points to which the bug may have moved unnoticed.
    """
    order = Order.of_trial(trial)
    points = hold_points(runs, order, saved.kind) if trial.is_race else fault_points(runs, order.start, saved.kind)
    for point in points:
        # The effect of a fault depends on the writes before it, so reordering them moves the point too.
        is_reordered = not trial.is_race and point.fault.write != saved.write
        if point.fault.is_at_point_of(saved) and not is_reordered:
            return point, 0

    # An edit has changed the statements, and may only have moved the bug.
    nearest = sorted(points, key=lambda point: _distance(point, saved))[:_MAX_MOVED_POINTS]
    for point in nearest:
        if _fails_at(runs, trial, point):
            return point, 0
    return (nearest[0] if nearest else None), len(points) - len(nearest)


def _distance(point: TrialPoint, saved: TrialFault) -> tuple[bool, bool, int]:
    """Return a sort key that prefers the saved site, then writes over reads, and then the closest visit."""
    interaction = point.visit.interaction
    is_read = not interaction.effect.can_write
    is_other_site = point.fault.site != saved.site
    # `nth` counts the visits of one site, whereas `write` counts the request's writes at all sites.
    offset = point.fault.write - saved.write if is_other_site else point.fault.nth - saved.nth
    return is_other_site, is_read, abs(offset)


def _fails_at(runs: SerialRuns, trial: ConsistencyTrial, point: TrialPoint) -> bool:
    """Run the trial with its fault moved to `point`, and tell whether it fails."""
    moved_trial = replace(trial, fault=point.fault)
    seen = runs.observe(cache_name=moved_trial, prepare=lambda: _prepare_at(runs, trial, point))
    serial_errors = oracle_of(runs, trial).errors
    return bool(seen.failure) or any(error not in serial_errors for error in seen.errors)


def _prepare_at(runs: SerialRuns, trial: ConsistencyTrial, point: TrialPoint | None) -> Prepared:
    """Prepare a trial with the fault of `point` in place of its own. Without a point, it has no fault."""
    order = Order.of_trial(trial)
    conductor = runs.conductor(order, pacing=Pacing.OVERLAPPING if trial.is_race else Pacing.RETRYING)
    conductor.oracle = oracle_of(runs, replace(trial, fault=point.fault if point else None))
    conductor.is_trial = True
    conductor.has_broken_request = not all(is_working(runs, trial, position) for position in trial.requests)
    if not trial.is_race:
        conductor.read_count = _READS_AFTER_FAULT
    if point is None:
        return Prepared(conductor)
    if not trial.is_race:
        return Prepared(conductor, point.triggered(runs))
    return _with_hold(runs, conductor, point, hold_duration_ms(runs, order, point.fault.kind))


def hold_duration_ms(runs: SerialRuns, order: Order, kind: Disturbance) -> int:
    """Return how long the first request of a race is held. A long hold also waits for the second request's jobs."""
    overtaking = order.reversed()
    work_ms = runs.serial(overtaking).last_answer.after_ms
    if kind == "long_hold":
        work_ms = max(work_ms, background_work_ms(runs, overtaking))
    return work_ms + _HOLD_MARGIN_MS


def _with_hold(runs: SerialRuns, conductor: TrialConductor, point: TrialPoint, hold_ms: int) -> Prepared:
    """Hold the first request at `point`, and change the conductor's script to send the second during the hold."""
    assert conductor.script is not None
    conductor.script = replace(conductor.script, overlap_ms=point.visit.after_ms + SECOND_REQUEST_DELAY_MS)
    return Prepared(conductor, point.triggered(runs, hold_ms))


def can_overlap(runs: SerialRuns, position: int) -> bool:
    """Tell whether the server answers a second request, the *probe*, during the request at `position`.

    The probe asks for an unknown path. With a request of the test, a correct lock would look like a server with one thread.
    """

    def prepare_probe() -> Prepared:
        conductor = runs.conductor(Order.of(position, position), pacing=Pacing.OVERLAPPING)
        assert conductor.script is not None
        first, second = conductor.script.requests
        probe = replace(second, method="GET", data=http.as_get(second.data, "/simharness-probe"))
        halfway_ms = runs.alone(position).first_answer.after_ms // 2
        conductor.script = replace(conductor.script, requests=[first, probe], overlap_ms=halfway_ms)
        if points := hold_points(runs, Order.of(position)):
            # The probe may pass through the same middleware, so hold the request at a write of its handler.
            writes = [point for point in points if point.visit.is_write]
            return _with_hold(runs, conductor, (writes or points)[0], _PROBE_HOLD_MS)
        return Prepared(conductor)

    seen = runs.observe(cache_name=OverlapProbe(position), prepare=prepare_probe)
    if not seen.reads:
        return False
    held, probed = seen.last.answers
    return probed.after_ms < held.after_ms
