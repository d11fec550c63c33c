"""Prepare the run of a trial: its script, its fault, and the oracle that its serial runs provide."""

from typing import Final

from msgspec.structs import replace

from simharness.processes.protocols import http
from simharness.services.consistency.answers import SerialAnswers, response_table
from simharness.services.consistency.conductor import MAX_READS, TrialConductor
from simharness.services.consistency.differences import unstable_tables
from simharness.services.consistency.fault_points import TrialPoint, fault_points, has_background_work, hold_points
from simharness.services.consistency.gaps import has_effect
from simharness.services.consistency.masks import Mask, adds_up, increase, learn_masks
from simharness.services.consistency.observation import Observation
from simharness.services.consistency.oracle import Allowed, Oracle
from simharness.services.consistency.order import Order, Variation
from simharness.services.consistency.serial_runs import Prepared, SerialRuns
from simharness.services.shared.consistency_script import (
    CHECK,
    RETRY_PAUSES,
    Pacing,
    is_failure,
    is_success,
    needs_retry,
)
from simharness.simulator.process_formats.consistency import ConsistencyTrial, TrialFault
from simharness.support.errors import ArgumentError

_HOLD_MARGIN_MS: Final = 200
"""A hold lasts this much longer than both requests need in a serial run."""
_AFTER_HOLD_MS: Final = 5
"""The second request starts this long after the hold has begun."""
_PROBE_HOLD_MS: Final = 2_000
_MAX_MOVED_POINTS: Final = 12
"""After an edit, a replay tries this many fault points. A worker that polls may have hundreds."""


def order_of(trial: ConsistencyTrial) -> Order:
    """Return the requests of a trial."""
    return Order.of(*trial.requests, has_prelude=trial.has_prelude)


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
    order = order_of(trial)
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
    order = order_of(trial)
    conductor = runs.conductor(order, pacing=Pacing.OVERLAPPING if trial.is_race else Pacing.RETRYING)
    conductor.oracle = oracle_of(runs, replace(trial, fault=point.fault if point else None))
    conductor.is_trial = True
    changes_state = any(runs.alone(position).first.state for position in trial.requests)
    conductor.is_vacuous = not (changes_state and all(has_effect(runs, position) for position in trial.requests))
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


# --- the oracle ------------------------------------------------------------------------------------------------------


def oracle_of(runs: SerialRuns, trial: ConsistencyTrial) -> Oracle:
    """Return the states, answers and errors that are possible without concurrency and faults."""
    oracle = Oracle(
        title=runs.title(trial.requests),
        names=[runs.names[position] for position in trial.requests],
        fault=trial.fault,
        ignore=runs.options.ignore,
        accept=runs.options.accept,
    )
    for position in trial.requests:
        oracle.masks.update(masks_of(runs, position))
    if trial.is_race:
        _add_serial_orders(oracle, runs, order_of(trial))
    else:
        _add_retries(oracle, runs, trial.requests[0])
    oracle.allowed.append(Allowed((), {}))
    return oracle


def _add_serial_orders(oracle: Oracle, runs: SerialRuns, order: Order) -> None:
    oracle.response_tables = {
        index: response_table(runs.names[position])
        for index, position in enumerate(order.requests)
        if only_reads(runs, position)
    }
    for indexes, serial_order in (((0, 1), order), ((1, 0), order.reversed())):
        run = runs.serial(serial_order)
        # With background work, the state right after the first answer is not a final one.
        settled = runs.serial(serial_order, pacing=Pacing.SETTLED) if has_background_work(runs, order) else run
        for read in (run.last, settled.last, settled.first):
            sent = indexes[: len(read.answers)]
            allowed = Allowed(sent, oracle.compared_state(read, sent), read.after_ms)
            if allowed not in oracle.allowed:
                oracle.allowed.append(allowed)
        oracle.errors += [*run.errors, *settled.errors]

        varied = runs.serial(serial_order, Variation.OTHER_SEED)
        if varied.last.statuses != run.last.statuses:
            varied = runs.serial(serial_order, Variation.LATER)
        _learn_masks(oracle, runs, serial_order, indexes, varied)

    first, second = [runs.requests[position] for position in order.requests]
    has_same_target = http.target_of(first.data) == http.target_of(second.data)
    oracle.answers = SerialAnswers(
        first_leads=runs.serial(order).last.answers,
        second_leads=runs.serial(order.reversed()).last.answers[::-1],
        is_repeated_delete=first.method == second.method == "DELETE" and has_same_target,
    )


def _add_retries(oracle: Oracle, runs: SerialRuns, position: int) -> None:
    twice = Order.of(position, position)
    alone = runs.alone(position)
    oracle.allowed.append(Allowed((0,), alone.first.state, alone.first.after_ms))
    repeated = [runs.serial(twice)]
    if has_background_work(runs, twice):
        repeated.append(runs.serial(twice, pacing=Pacing.SETTLED))
    statuses = runs.serial(twice).last.statuses
    if needs_retry(statuses):
        # The client repeats a refused retry, and each refusal may leave a row in a log.
        attempts = range(3, len(RETRY_PAUSES) + 2)
        repeated += [runs.serial(Order.of(*[position] * count)) for count in attempts]
    for run in repeated:
        oracle.allowed.append(Allowed((0,) * len(run.last.answers), run.last.state, run.last.after_ms))
        oracle.errors += run.errors
    for variation in (Variation.OTHER_SEED, Variation.LATER):  # a retry may come a minute later
        _learn_masks(oracle, runs, twice, (0, 0), runs.serial(twice, variation))
    oracle.serves_retries = not is_failure(statuses[-1])


def _learn_masks(oracle: Oracle, runs: SerialRuns, order: Order, indexes: tuple[int, int], varied: Observation) -> None:
    run = runs.serial(order)
    if run.last.statuses != varied.last.statuses:
        return  # the runs have done different things, so their differences are not noise
    for read, varied_read in zip(run.reads, varied.reads, strict=True):
        states = oracle.compared_state(read, indexes), oracle.compared_state(varied_read, indexes)
        for mask in learn_masks(*states):
            if not any(_is_counter(runs, position, mask) for position in order.requests):
                oracle.masks[mask] = None


def only_reads(runs: SerialRuns, position: int) -> bool:
    """Tell whether a request succeeds without changing the state. Its response is then its only result."""
    read = runs.alone(position).first
    return is_success(read.statuses[0]) and not read.state


def masks_of(runs: SerialRuns, position: int) -> dict[Mask, None]:
    """Return the masks that one request needs. This is also the control: by itself, it must always have the same effect.

    Raises:
        ArgumentError: If it has not.
    """
    alone = runs.alone(position)
    state = alone.first.state
    varied_state = runs.serial(Order.of(position), Variation.OTHER_SEED).first.state
    masks = dict.fromkeys(learn_masks(state, varied_state))
    if tables := unstable_tables(state, alone.last.state, masks):
        rule = (
            f"{', '.join(tables)} still changes more than {runs.options.settle_ms // 1_000} s after a request. "
            f"If that is its background work, raise `settle_seconds`. If not, add `ignore={tables}`"
        )
        raise ArgumentError(CHECK, rule)
    if tables := unstable_tables(state, varied_state, masks):
        rule = (
            f"two runs without faults or concurrency differ in the rows of {', '.join(tables)}. Add `ignore={tables}`"
        )
        raise ArgumentError(CHECK, rule)
    return {mask: None for mask in masks if not _is_counter(runs, position, mask)}


def _is_counter(runs: SerialRuns, position: int, mask: Mask) -> bool:
    """Tell whether a request adds a fixed amount to a number. With random test data, a mask would hide its lost updates."""
    if not increase(runs.alone(position).first.state, mask.path):
        return False
    for variation in (Variation.NONE, Variation.OTHER_SEED):
        once = runs.serial(Order.of(position), variation).first.state
        twice = runs.serial(Order.of(position, position), variation).last.state
        if not adds_up(once, twice, mask.path):
            return False
    return True
