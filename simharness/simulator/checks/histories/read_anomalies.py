"""Find the anomalies that one or two reads prove, without a dependency graph. Every isolation level forbids them."""

from collections import Counter
from collections.abc import Hashable, Iterator
from operator import attrgetter

from simharness.simulator.checks.histories.anomalies import Anomaly, Violation
from simharness.simulator.checks.histories.operations import format_elements, format_value
from simharness.simulator.checks.histories.transactions import KeyHistory, Read, Transaction, Transactions


def read_violations(transactions: Transactions) -> Iterator[Violation]:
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
