"""Derive which committed transactions must precede which, from a history without read anomalies.

A node is the number of a transaction, or a *junction*. A junction is a negative number that stands between two groups of
transactions, so that "each of these precedes each of those" does not need an edge for each pair.
"""

from bisect import bisect_left
from collections.abc import Hashable, Iterator
from enum import Enum
from itertools import count, pairwise
from typing import Any, NamedTuple

from simharness.simulator.checks.histories.operations import Time, format_elements, format_value
from simharness.simulator.checks.histories.transactions import KeyHistory, Read, Transaction, Transactions


class Dependency(Enum):
    """Why the source of an edge precedes its target."""

    WRITE_WRITE = "write-write"
    """The target appended to a key after the source."""
    WRITE_READ = "write-read"
    """The target read an append of the source."""
    READ_WRITE = "read-write"
    """A read of the source missed an append of the target."""
    REAL_TIME = "real time"
    """The source ended before the target started."""


class Edge(NamedTuple):
    """A dependency between two nodes. Each of the two values is the element that was appended, or the list that was read."""

    source: int
    target: int
    dependency: Dependency
    key: Hashable = None
    source_value: Any = None
    target_value: Any = None

    def joined(self, following: "Edge", dependency: Dependency) -> "Edge":
        """Return one edge that replaces this edge and the following one."""
        return self._replace(target=following.target, dependency=dependency, target_value=following.target_value)


def is_junction(node: int) -> bool:
    """Tell whether a node is a junction, rather than a transaction."""
    return node < 0


def dependency_edges(transactions: Transactions) -> list[Edge]:
    """Return enough edges that a path leads from each transaction to all that must follow it, sorted by source."""
    junctions = count(-1, -1)
    edges: list[Edge] = []
    for history in transactions.keys.values():
        unobserved = transactions.unobserved(history)
        edges += _write_edges(history, unobserved)
        edges += _read_edges(history)
        edges += _edges_to_unobserved(history, unobserved, next(junctions))
    edges += _real_time_edges(transactions, junctions)
    edges += _same_client_edges(transactions)
    return sorted((edge for edge in edges if edge.source != edge.target), key=lambda edge: edge.source)


def _write_edges(history: KeyHistory, unobserved: dict[Transaction, Hashable]) -> Iterator[Edge]:
    pairs = list(pairwise(history.order))
    if history.order:
        pairs += [(history.order[-1], element) for element in unobserved.values()]
    for earlier, later in pairs:
        source = history.writers[earlier].number
        target = history.writers[later].number
        yield Edge(source, target, Dependency.WRITE_WRITE, history.key, earlier, later)


def _read_edges(history: KeyHistory) -> Iterator[Edge]:
    """Place each read between the last append that it shows and the next observed append."""
    for read in history.reads:
        external = read.external
        if external:
            writer = history.writers[external[-1]]
            yield Edge(
                writer.number, read.reader.number, Dependency.WRITE_READ, history.key, external[-1], read.elements
            )
        if len(external) < len(history.order):
            missed = history.order[len(external)]
            yield _missed_append(history, read, history.writers[missed].number, missed)


def _edges_to_unobserved(history: KeyHistory, unobserved: dict[Transaction, Hashable], junction: int) -> Iterator[Edge]:
    """Place the longest reads before all unobserved appends. Shorter reads precede them through write-write edges."""
    if not unobserved:
        return
    for writer, element in unobserved.items():
        yield Edge(junction, writer.number, Dependency.READ_WRITE, history.key, target_value=element)
    for read in _longest_reads(history):
        if read.reader not in unobserved:
            yield _missed_append(history, read, junction, None)
    # The junction would lead these readers back to themselves. The first gets direct edges, and a second is a lost update.
    for read in _reads_before_unobserved(history, unobserved)[:1]:
        for writer, element in unobserved.items():
            yield _missed_append(history, read, writer.number, element)


def unobserved_lost_updates(transactions: Transactions) -> Iterator[list[Edge]]:
    """Yield cycles of two transactions that read the same list, and then made unobserved appends to it.

    Both edges are read-write. But one of the appends came first, so one of the edges is write-write as well.
    """
    for history in transactions.keys.values():
        unobserved = transactions.unobserved(history)
        for first, second in pairwise(_reads_before_unobserved(history, unobserved)):
            yield [
                _missed_append(history, first, second.reader.number, unobserved[second.reader]),
                _missed_append(history, second, first.reader.number, unobserved[first.reader]),
            ]


def _longest_reads(history: KeyHistory) -> list[Read]:
    """Return one read for each transaction that saw all observed appends before making any of its own."""
    reads = {read.reader: read for read in history.reads if len(read.external) == len(history.order)}
    return list(reads.values())


def _reads_before_unobserved(history: KeyHistory, unobserved: dict[Transaction, Hashable]) -> list[Read]:
    return [read for read in _longest_reads(history) if read.reader in unobserved]


def _missed_append(history: KeyHistory, read: Read, target: int, element: Hashable) -> Edge:
    return Edge(read.reader.number, target, Dependency.READ_WRITE, history.key, read.elements, element)


def _real_time_edges(transactions: Transactions, junctions: Iterator[int]) -> Iterator[Edge]:
    """Make a chain with a junction for the end of each transaction. A start follows the last end before it."""
    ended = [transaction for transaction in transactions.committed if transaction.operation.end is not None]
    end_times: list[Any] = [transaction.operation.end for transaction in ended]
    chain = [next(junctions) for _ in ended]
    for transaction, junction in zip(ended, chain, strict=True):
        yield Edge(transaction.number, junction, Dependency.REAL_TIME)
    for earlier, later in pairwise(chain):
        yield Edge(earlier, later, Dependency.REAL_TIME)
    for transaction in transactions.committed:
        if ended_count := bisect_left(end_times, transaction.operation.start):
            yield Edge(chain[ended_count - 1], transaction.number, Dependency.REAL_TIME)


def _same_client_edges(transactions: Transactions) -> Iterator[Edge]:
    """Order two transactions of one client if the second starts just as the first ends."""
    by_client_and_end: dict[tuple[Hashable, Time], list[Transaction]] = {}
    for transaction in transactions.committed:
        operation = transaction.operation
        predecessors = by_client_and_end.get((operation.client, operation.start), [])
        for predecessor in predecessors:
            yield Edge(predecessor.number, transaction.number, Dependency.REAL_TIME)
        if operation.start == operation.end:
            predecessors.clear()  # they precede later transactions through this one
        by_client_and_end.setdefault((operation.client, operation.end), []).append(transaction)


def explain(edge: Edge, transactions: Transactions, target_name: str) -> str:
    """Return one sentence on why the source, which it calls "this transaction", precedes the target."""
    match edge.dependency:
        case Dependency.WRITE_WRITE:
            later = format_value(edge.target_value)
            reason = f"appended {format_value(edge.source_value)} to {edge.key} before {target_name} appended {later}"
            if edge.target_value not in transactions.keys[edge.key].order:
                reason += ", which no read shows"
        case Dependency.WRITE_READ:
            reason = f"appended {format_value(edge.source_value)} to {edge.key}, and {target_name} read that element"
        case Dependency.READ_WRITE:
            reason = f"read {edge.key} as {format_elements(edge.source_value)}, "
            reason += f"without the {format_value(edge.target_value)} that {target_name} appended"
        case Dependency.REAL_TIME:
            reason = f"ended before {target_name} started"
    return f"this transaction {reason} ({edge.dependency.value})"
