"""Choose the holds that a search tries on a pair of requests.

A *hold* pauses one request before a statement or message, so that the other request can overtake it.
A request is held before each write, and before each read of something that the other request writes.
It is also held while it opens a connection, because a client that connects on first use may be shared.

A hold lasts until the second request has had time to answer. If that request starts a background job,
the job may write only after the hold has ended. A *long hold* pauses the first request at the same
statement, until the job has had time too (`trials.hold_duration_ms`).

A pause of many seconds can exceed a timeout of a correct application, such as one for a lock. If a
request then `fails_cleanly`, the race has not taken place, and `trial_listing.py` reports it as a gap.
"""

from typing import NamedTuple

from simharness.consistency.fault_points import TrialPoint, background_work_ms, hold_points, is_sql
from simharness.consistency.findings.trial_log import table_name
from simharness.consistency.observation import Observation, Visit
from simharness.consistency.order import Order
from simharness.consistency.script import CheckOptions, is_failure
from simharness.consistency.serial_results import oracle_of
from simharness.consistency.serial_runs import SerialRuns
from simharness.consistency.trials import SECOND_REQUEST_DELAY_MS, hold_duration_ms, prepare
from simharness.processes.protocols.sql import BEGINS
from simharness.processes.shared.interactions import UNKNOWN_TABLE, Interaction, RequestEffect
from simharness.services.shared.service_table import ConsistencyTrial, TrialFault


class Hold(NamedTuple):
    """One hold of a pair."""

    fault: TrialFault
    is_inside_transaction: bool
    """False for a statement outside a transaction, and for the first write and the commit of a transaction."""


def holds_of(runs: SerialRuns, order: Order) -> list[Hold]:
    """Return the holds of the first request of an order: those at writes, then at reads, and then at connects."""
    # The other request may write different things at its own place in the test, and when it goes first.
    other_runs = [runs.alone(order.requests[1]), runs.serial(order.reversed())]
    other_writes = any(run.first.state or _own_writes(run) for run in other_runs)
    points = hold_points(runs, order)
    if not other_writes:  # a reader may rightly see a job that is half done
        points = [point for point in points if not point.run.is_background(point.visit)]

    writes = [point for point in points if point.visit.is_write]
    inner_writes = _inner_writes([point.visit for point in writes])
    holds = [Hold(point.fault, point.visit in inner_writes) for point in writes]
    for point in points:
        read = point.visit.interaction
        if read.effect is RequestEffect.READ and any(_may_see_write(read, run, runs.options) for run in other_runs):
            holds.append(Hold(point.fault, read.is_uncommitted))
    connects = [point for point in points if point.visit.interaction.site.opens_connection]
    return holds + [Hold(point.fault, is_inside_transaction=False) for point in connects]


def _inner_writes(writes: list[Visit]) -> list[Visit]:
    """Return the writes that are neither the first of their transaction nor its commit."""
    inner = []
    latest_by_connection: dict[tuple[str, int], Visit] = {}
    for write in writes:
        previous = latest_by_connection.get(write.connection)
        if previous and previous.interaction.is_uncommitted and write.interaction.is_uncommitted:
            inner.append(write)
        latest_by_connection[write.connection] = write
    return inner


def _own_writes(run: Observation) -> list[Interaction]:
    """Return the writes of a run's first request, up to its answer."""
    return [visit.interaction for visit in run.visits if visit.is_write and not run.is_background(visit)]


def _may_see_write(read: Interaction, run: Observation, options: CheckOptions) -> bool:
    """Tell whether a read may see a write of the first request of a serial run."""
    writes = [write for write in _own_writes(run) if write.site.other == read.site.other]
    if not is_sql(read.site, options):
        return bool(writes)  # we do not know which keys or paths belong together
    if UNKNOWN_TABLE in read.tables:
        return bool(writes or run.first.state)
    named_tables = [table for write in writes for table in write.tables]
    changed_tables = list(run.first.state)  # a trigger or a cascade changes tables that no statement names
    written_tables = [table_name(table) for table in named_tables + changed_tables]
    return any(table_name(table) in written_tables for table in read.tables)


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
