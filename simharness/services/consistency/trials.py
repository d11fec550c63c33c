"""Prepare the run of a trial: its script, its fault and its oracle."""

from typing import Final

from msgspec.structs import replace

from simharness.processes.protocols import http
from simharness.services.consistency.conductor import MAX_READS, TrialConductor
from simharness.services.consistency.fault_points import TrialPoint, fault_points, hold_points
from simharness.services.consistency.gaps import is_working
from simharness.services.consistency.order import Order
from simharness.services.consistency.serial_results import oracle_of
from simharness.services.consistency.serial_runs import Prepared, SerialRuns
from simharness.services.shared.consistency_script import (
    Pacing,
)
from simharness.simulator.process_formats.consistency import ConsistencyTrial, TrialFault

_HOLD_MARGIN_MS: Final = 200
"""A hold lasts this much longer than both requests need in a serial run."""
_AFTER_HOLD_MS: Final = 5
"""The second request starts this long after the hold has begun."""
_PROBE_HOLD_MS: Final = 2_000
_MAX_MOVED_POINTS: Final = 12
"""After an edit, a replay tries this many fault points. A worker that polls may have hundreds."""


def prepare(runs: SerialRuns, trial: ConsistencyTrial) -> Prepared:
    """Return the conductor and the faults of a trial. If the test fails or lacks its requests, the function runs normally.

    The trial may come from a file that is older than the test and the application.
    """
    if runs.baseline.failure:
        return Prepared(TrialConductor(is_trial=True))
    position_by_name = {name: position for position, name in runs.names.items()}
    positions = tuple([position_by_name.get(name, 0) for name in trial.names]) or trial.requests
    if any(position not in runs.names for position in positions):
        return Prepared(TrialConductor(is_trial=True))
    trial = replace(trial, requests=positions)
    return _prepare_at(runs, trial, _find_point(runs, trial))


def _find_point(runs: SerialRuns, trial: ConsistencyTrial) -> TrialPoint | None:
    """Return the point of a trial's fault in the current code."""
    saved = trial.fault
    if saved is None:
        return None
    order = Order.of_trial(trial)
    points = hold_points(runs, order) if trial.is_race else fault_points(runs, order.start, saved.kind)
    for point in points:
        if point.fault.is_at_point_of(saved):
            return point

    # An edit has changed the statements, and may only have moved the bug.
    nearest = sorted(points, key=lambda point: _distance(point, saved))[:_MAX_MOVED_POINTS]
    for point in nearest:
        if _fails_at(runs, trial, point):
            return point
    return nearest[0] if nearest else None


def _distance(point: TrialPoint, saved: TrialFault) -> tuple[bool, bool, int]:
    """Prefer another visit of the same site, and then the writes."""
    is_read = not point.visit.interaction.effect.can_write
    if point.fault.site == saved.site:
        return False, is_read, abs(point.fault.nth - saved.nth)
    return True, is_read, abs(point.fault.write - saved.write)


def _fails_at(runs: SerialRuns, trial: ConsistencyTrial, point: TrialPoint) -> bool:
    seen = runs.observe(replace(trial, fault=point.fault), lambda: _prepare_at(runs, trial, point))
    serial_errors = oracle_of(runs, trial).errors
    return bool(seen.failure) or any(error not in serial_errors for error in seen.errors)


def _prepare_at(runs: SerialRuns, trial: ConsistencyTrial, point: TrialPoint | None) -> Prepared:
    order = Order.of_trial(trial)
    conductor = runs.conductor(order, pacing=Pacing.OVERLAPPING if trial.is_race else Pacing.RETRYING)
    conductor.oracle = oracle_of(runs, replace(trial, fault=point.fault if point else None))
    conductor.is_trial = True
    conductor.is_vacuous = not all(is_working(runs, position) for position in trial.requests)
    if not trial.is_race:
        conductor.reads = MAX_READS - 1  # after a fault, a job may be delivered again when its lease expires
    if point is None:
        return Prepared(conductor)
    if not trial.is_race:
        return Prepared(conductor, point.triggered(runs))
    hold_ms = runs.serial(order.reversed()).last.answers[-1].after_ms + _HOLD_MARGIN_MS
    return _with_hold(runs, conductor, point, hold_ms)


def _with_hold(runs: SerialRuns, conductor: TrialConductor, point: TrialPoint, hold_ms: int) -> Prepared:
    assert conductor.script is not None
    conductor.script = replace(conductor.script, overlap_ms=point.visit.after_ms + _AFTER_HOLD_MS)
    return Prepared(conductor, point.triggered(runs, hold_ms))


def can_overlap(runs: SerialRuns, position: int) -> bool:
    """Tell whether the server answers another request during this one.

    The probe asks for an unknown path. With a request of the test, a correct lock would look like a server with one thread.
    """

    def prepare_probe() -> Prepared:
        conductor = runs.conductor(Order.of(position, position), pacing=Pacing.OVERLAPPING)
        assert conductor.script is not None
        first, second = conductor.script.requests
        probe = replace(second, method="GET", data=http.as_get(second.data, "/simharness-probe"))
        halfway_ms = runs.alone(position).first.answers[0].after_ms // 2
        conductor.script = replace(conductor.script, requests=[first, probe], overlap_ms=halfway_ms)
        if points := hold_points(runs, Order.of(position)):
            # The probe may pass through the same middleware, so hold the request at a write of its handler.
            writes = [point for point in points if point.visit.is_write]
            return _with_hold(runs, conductor, (writes or points)[0], _PROBE_HOLD_MS)
        return Prepared(conductor)

    seen = runs.observe(position, prepare_probe)
    if not seen.reads:
        return False
    held, probed = seen.last.answers
    return probed.after_ms < held.after_ms
