"""Check whether a history of list-append transactions keeps an isolation level.

`transactions.py` indexes the history. `_read_violations` finds the anomalies that one or two reads prove, which every
isolation level forbids. If all reads of a key agree on one order, `dependencies.py` derives which transactions must
precede which, and `cycles.py` looks for a contradiction.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Iterator
from operator import attrgetter

from simharness.simulator.checks.histories.anomalies import Anomaly, Level, Violation
from simharness.simulator.checks.histories.dependencies import dependency_edges
from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.checks.histories.operations import Operation, format_elements, format_value
from simharness.simulator.checks.histories.transactions import KeyHistory, Read, Transaction, Transactions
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

    if violation := next(_read_violations(transactions), None):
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


def _read_violations(transactions: Transactions) -> Iterator[Violation]:
    """Yield violations, with the most basic first. Take only the first, as each check assumes that the earlier ones passed."""
    checks = (
        _unknown_elements,
        _duplicate_elements,
        _aborted_reads,
        _internal_inconsistencies,
        _incompatible_orders,
        _misordered_appends,
        _intermediate_reads,
    )
    for check in checks:
        for history in transactions.keys.values():
            yield from check(history)


def _unknown_elements(history: KeyHistory) -> Iterator[Violation]:
    appended = set(history.writers)
    for read in history.reads:
        if not appended.issuperset(read.elements):
            element = next(element for element in read.elements if element not in appended)
            description = f"{_read_shows(history, element)}, which no transaction appended to that key"
            yield _violation(Anomaly.UNKNOWN_ELEMENT, description, read.reader)


def _duplicate_elements(history: KeyHistory) -> Iterator[Violation]:
    for read in history.reads:
        if len(set(read.elements)) < len(read.elements):
            [(element, _)] = Counter(read.elements).most_common(1)
            description = f"{_read_shows(history, element)} more than once, but it was appended only once"
            yield _violation(Anomaly.DUPLICATE_ELEMENT, description, history.writers[element], read.reader)


def _aborted_reads(history: KeyHistory) -> Iterator[Violation]:
    aborted = {element for element, writer in history.writers.items() if writer.operation.is_refused}
    for read in history.reads:
        if not aborted.isdisjoint(read.elements):
            element = next(element for element in read.elements if element in aborted)
            description = f"{_read_shows(history, element)}, which an aborted transaction appended"
            yield _violation(Anomaly.G1A, description, history.writers[element], read.reader)


def _internal_inconsistencies(history: KeyHistory) -> Iterator[Violation]:
    """Check that a read ends with the earlier appends of its own transaction, and shows none of the later ones."""
    for read in history.reads:
        if read.external + read.own_appends != read.elements:
            own_appends = format_elements(read.own_appends)
            description = f"a read of {history.key} does not end with its own transaction's appends, {own_appends}"
            yield _violation(Anomaly.INTERNAL, description, read.reader)
        for element in read.reader.appends.get(history.key, ())[len(read.own_appends) :]:
            if element in read.elements:
                description = f"{_read_shows(history, element)}, which its own transaction appends only later"
                yield _violation(Anomaly.INTERNAL, description, read.reader)


def _incompatible_orders(history: KeyHistory) -> Iterator[Violation]:
    for read in history.reads:
        if read.elements != history.order[: len(read.elements)]:
            index = next(index for index, element in enumerate(read.elements) if element != history.order[index])
            other_element = format_value(history.order[index])
            description = f"{_read_shows(history, read.elements[index])} at index {index}, "
            description += f"where another read shows {other_element}"
            other_read = _first_read_of(history, history.order[index])
            yield _violation(Anomaly.INCOMPATIBLE_ORDERS, description, read.reader, other_read.reader)


def _misordered_appends(history: KeyHistory) -> Iterator[Violation]:
    """Check that the appends of each transaction appear in its own order. Interleaved appends are found later, as G0."""
    seen_counts: Counter[Transaction] = Counter()
    for element in history.order:
        writer = history.writers[element]
        expected = writer.appends[history.key][seen_counts[writer]]
        if element != expected:
            description = f"{_read_shows(history, element)} without {format_value(expected)} before it, "
            description += f"although one transaction appended both, and {format_value(expected)} first"
            yield _violation(Anomaly.MISORDERED_APPENDS, description, writer, _first_read_of(history, element).reader)
        seen_counts[writer] += 1


def _intermediate_reads(history: KeyHistory) -> Iterator[Violation]:
    for read in history.reads:
        if not read.external:
            continue
        element = read.external[-1]
        writer = history.writers[element]
        last_append = writer.appends[history.key][-1]
        if element != last_append:
            description = f"{_read_shows(history, element)} but not {format_value(last_append)}, "
            description += "although one transaction appended both"
            yield _violation(Anomaly.G1B, description, writer, read.reader)


def _first_read_of(history: KeyHistory, element: Hashable) -> Read:
    """Return the first read that shows an element, and that agrees with the key's order up to that element."""
    prefix = history.order[: history.order.index(element) + 1]
    return next(read for read in history.reads if read.elements[: len(prefix)] == prefix)


def _read_shows(history: KeyHistory, element: Hashable) -> str:
    return f"a read of {history.key} shows {format_value(element)}"


def _violation(anomaly: Anomaly, description: str, *transactions: Transaction) -> Violation:
    operations = [transaction.operation for transaction in dict.fromkeys(transactions)]
    return Violation(anomaly, description, tuple(sorted(operations, key=attrgetter("start"))))
