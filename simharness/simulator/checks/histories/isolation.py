"""Check whether a history of list-append transactions keeps an isolation level.

`transactions.py` indexes the history, and `read_anomalies.py` checks each read. If all reads of a key agree on one order,
`dependencies.py` derives which transactions must precede which, and `cycles.py` looks for a contradiction.
"""

from collections.abc import Iterable

from simharness.simulator.checks.histories.anomalies import Level, Violation
from simharness.simulator.checks.histories.dependencies import dependency_edges
from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.checks.histories.operations import Operation
from simharness.simulator.checks.histories.read_anomalies import read_violations
from simharness.simulator.checks.histories.transactions import KeyHistory, Transactions
from simharness.support.checked import checked
from simharness.support.run_context.checker_results import must_be_read


@checked
def is_isolated(history: Iterable[Operation], level: Level) -> Judgement:
    """Check whether transactions that read and append to lists keep an isolation level.

    Source: Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations", 2020.

    Only `strict serializable` takes real time into account. The other levels allow stale reads, so they also allow an
    acknowledged append that no read ever shows, unless other reads contradict that.

    Args:
        history: Operations with `call="transaction"`, in any order. `argument` is a list of steps, each
            `("append", key, value)` or `("read", key, None)`. `result` has an entry for each step: the list that a read
            returned, or None for an empty list. Entries for appends are ignored. Lists start empty, and a value is appended
            to a key only once. Set `is_refused` for an aborted transaction, and `end=None` for an unknown outcome.
        level: `read committed`, `snapshot isolation`, `serializable` or `strict serializable`.

    Returns:
        A judgement that is truthy only for `Pass`, which means that some execution at this level explains all reads.
        The `note` of a `Fail` starts with the name of the most basic anomaly. It is `Inconclusive` if no read could have seen
        a committed append, or if snapshot isolation depends on the order of appends that no read shows.

    Raises:
        TypeError: If the level is unknown, an item is not an `Operation`, or a step or result has the wrong shape.
        ValueError: If a call is unknown, a value is appended twice, or an operation ends before it starts.

    Example:
        >>> def transaction(client, *steps):
        ...     return sim.checks.Operation(
        ...         client=client, call="transaction", argument=steps, result=[[], None], start=0, end=1
        ...     )
        >>> first = transaction("a", ("read", "x", None), ("append", "y", 1))
        >>> second = transaction("b", ("read", "y", None), ("append", "x", 2))
        >>> sim.checks.is_isolated([first, second], "snapshot isolation").outcome
        'Pass'
        >>> sim.checks.is_isolated([first, second], "serializable").note.startswith("G2-item")
        True
    """
    return must_be_read(_judge(Transactions(history), level))


def _judge(transactions: Transactions, level: Level) -> Judgement:
    from simharness.simulator.checks.histories import cycles  # noqa: PLC0415  # networkx is slow to import

    if violation := next(read_violations(transactions), None):
        return _failure(violation, level)
    edges = dependency_edges(transactions)
    if violation := next(cycles.cycle_violations(transactions, edges, level), None):
        return _failure(violation, level)
    if not any(history.reads for history in transactions.keys.values()):
        note = "no transaction with a read committed, so nothing was tested"
        return Judgement("Inconclusive", note, next_step="Read each key at the end", is_vacuous=True)
    if not any(_could_see_append(history, transactions) for history in transactions.keys.values()):
        note = "no read could have seen a committed append, so nothing was tested"
        next_step = "Check that appends can commit, and read each key at the end"
        return Judgement("Inconclusive", note, next_step=next_step, is_vacuous=True)
    if level == "snapshot isolation" and not cycles.can_order_unobserved(transactions, edges):
        note = "snapshot isolation depends on the order of committed appends that no read shows"
        return Judgement("Inconclusive", note, next_step="Read each key at the end, from a member that is up to date")
    return Judgement("Pass", f"{len(transactions.committed)} committed transactions keep the level {level!r}")


def _failure(violation: Violation, level: Level) -> Judgement:
    note = f"{violation.anomaly.title}, which the level {level!r} forbids: {violation.description}"
    return Judgement("Fail", note, violation.operations, violation.reasons)


def _could_see_append(history: KeyHistory, transactions: Transactions) -> bool:
    """Tell whether a read of a key shows an append, or at least did not end before all committed appends started."""
    if history.order:
        return True
    starts = [writer.operation.start for writer in transactions.unobserved(history)]
    if not starts or not history.reads:
        return False
    last_reader = history.reads[-1].reader
    return bool(min(starts) <= last_reader.operation.end)
