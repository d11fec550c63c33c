"""Choose the holds that a search tries on a pair of requests.

A *hold* pauses one request before a statement or message, so that the other request can overtake it.
A request is held before each write, and before each read of something that the other request writes.
It is also held while it opens a connection, because a client that connects on first use may be shared.
"""

from typing import NamedTuple

from simharness.consistency.fault_points import hold_points, is_sql
from simharness.consistency.findings.trial_log import table_name
from simharness.consistency.observation import Observation, Visit
from simharness.consistency.order import Order
from simharness.consistency.script import CheckOptions
from simharness.consistency.serial_runs import SerialRuns
from simharness.processes.shared.interactions import UNKNOWN_TABLE, Interaction, RequestEffect
from simharness.services.shared.service_table import TrialFault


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
