"""Decide whether a race needs a long hold, and whether that hold can be judged.

A *hold* pauses the first request of a race until the second has had time to answer. If the second
request starts a background job, the job may write only after the hold has ended. A *long hold* pauses
the first request at the same statement, until the job has had time too (`trials.hold_duration_ms`).

A pause of many seconds can exceed a timeout of a correct application, such as one for a lock. If a
request then `fails_cleanly`, the race has not taken place, and `trial_listing.py` reports it as a gap.
"""

from simharness.consistency.fault_points import TrialPoint, background_work_ms, hold_points, is_sql
from simharness.consistency.order import Order
from simharness.consistency.script import is_failure
from simharness.consistency.serial_results import oracle_of
from simharness.consistency.serial_runs import SerialRuns
from simharness.consistency.trials import SECOND_REQUEST_DELAY_MS, hold_duration_ms, prepare
from simharness.processes.protocols.sql import BEGINS
from simharness.services.shared.service_table import ConsistencyTrial, TrialFault


def long_hold_point(runs: SerialRuns, order: Order, tried: TrialFault) -> TrialPoint | None:
    """Return the long form of a hold, if the hold is at an SQL write and ends before the second request's job."""
    if tried.kind != "hold" or not is_sql(tried.site, runs.options):
        return None
    job_ends_ms = SECOND_REQUEST_DELAY_MS + background_work_ms(runs, order.reversed())
    if job_ends_ms < hold_duration_ms(runs, order, "hold"):
        return None
    for point in hold_points(runs, order, "long_hold"):
        if point.fault.is_at_point_of(tried) and point.visit.is_write and not _has_write_lock_of_sqlite(point):
            return point
    return None


def _has_write_lock_of_sqlite(point: TrialPoint) -> bool:
    """Tell whether a hold comes after a write in the same transaction of SQLite. No job can overtake it there."""
    if point.fault.site.type != "statement":
        return False
    for visit in reversed(point.run.visits[: point.run.visits.index(point.visit)]):
        statement = visit.interaction
        if statement.site.type != "statement" or visit.connection != point.visit.connection:
            continue
        leaves_transaction_open = statement.is_uncommitted or BEGINS.match(statement.text)
        if not leaves_transaction_open:
            return False
        if visit.is_write:  # BEGIN IMMEDIATE is a write too
            return True
    return False


def fails_cleanly(runs: SerialRuns, trial: ConsistencyTrial, point: TrialPoint) -> bool:
    """Run the trial of a long hold. Tell whether a request fails during the hold, and nothing else is wrong.

    Failing means a 5xx status or no answer. The tables must be correct, and no service may have a new
    unhandled error. A failure after the hold does not count, because the job that overtook may have caused it.
    """
    seen = runs.observe(cache_name=trial, prepare=lambda: prepare(runs, trial))
    oracle = oracle_of(runs, trial)
    if not seen.reads or any(error not in oracle.errors for error in seen.errors):
        return False
    began_ms = point.visit.after_ms
    ended_ms = began_ms + hold_duration_ms(runs, Order.of_trial(trial), "long_hold")
    if not any(is_failure(answer.status) and began_ms < answer.after_ms < ended_ms for answer in seen.last.answers):
        return False
    inconsistency = oracle.judge(seen.last).inconsistency
    return inconsistency is None or not inconsistency.has_wrong_state
