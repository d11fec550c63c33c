"""Find the anomalies that are cycles of dependencies, and shorten them for the report.

Whether a cycle exists is decided exactly. Only the search for a short cycle is limited.
This module imports networkx, which is slow, so import it only when a history is judged.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice, pairwise
from typing import Final

import networkx as nx

from simharness.simulator.checks.histories.anomalies import Anomaly, Level, Violation
from simharness.simulator.checks.histories.dependencies import (
    Dependency,
    Edge,
    explain,
    is_junction,
    unobserved_lost_updates,
)
from simharness.simulator.checks.histories.transactions import Transactions

_MAX_CANDIDATES: Final = 20
"""The number of edges through which a shortest cycle is searched. Each search may visit the whole graph."""
_WRITE_WRITE: Final = Dependency.WRITE_WRITE
_WRITE_READ: Final = Dependency.WRITE_READ
_READ_WRITE: Final = Dependency.READ_WRITE
_REAL_TIME: Final = Dependency.REAL_TIME

_Cycle = list[Edge]


class _Graph:
    """The edges with the given dependencies. Nodes are integers, so no result depends on the hash seed."""

    def __init__(self, edges: Iterable[Edge], *dependencies: Dependency) -> None:
        self.edges = [edge for edge in edges if edge.dependency in dependencies]
        self.graph = nx.DiGraph()
        for edge in self.edges:
            self.graph.add_edge(*self.nodes_of(edge), edge=edge, weight=0 if is_junction(edge.source) else 1)

    def nodes_of(self, edge: Edge) -> tuple[int, int]:
        """Return the two nodes of the graph that an edge connects."""
        return edge.source, edge.target

    def edges_on_cycles(self) -> Iterator[Edge]:
        """Yield the edges that are part of some cycle."""
        components = nx.strongly_connected_components(self.graph)
        component_of = {node: index for index, component in enumerate(components) for node in component}
        for edge in self.edges:
            source, target = self.nodes_of(edge)
            if component_of[source] == component_of[target]:
                yield edge

    def cycles(self, dependency: Dependency) -> Iterator[_Cycle]:
        """Yield a shortest cycle through each edge of one dependency that is on a cycle."""
        for edge in self.edges_on_cycles():
            if edge.dependency is dependency and not is_junction(edge.source):
                yield self.closed(edge)

    def closed(self, edge: Edge) -> _Cycle:
        """Return an edge, followed by a shortest path from its target back to its source."""
        source, target = self.nodes_of(edge)
        _, path = nx.bidirectional_dijkstra(self.graph, target, source)
        links = [self.graph.edges[pair] for pair in pairwise(path)]
        return [edge, *(link["edge"] for link in links if "edge" in link)]


class _SnapshotGraph(_Graph):
    """A graph with two nodes for each transaction: its snapshot, and its commit.

    A read-write edge says only that the source took its snapshot before the target committed. The other edges say that the
    source committed before the target took its snapshot. So the cycles here are those without two adjacent read-write edges.
    """

    def __init__(self, edges: Iterable[Edge], transactions: Transactions) -> None:
        super().__init__(edges, _WRITE_WRITE, _WRITE_READ, _READ_WRITE)
        for transaction in transactions.committed:
            self.graph.add_edge(_snapshot(transaction.number), _commit(transaction.number), weight=0)

    def nodes_of(self, edge: Edge) -> tuple[int, int]:
        if edge.dependency is _READ_WRITE:
            return _snapshot(edge.source), _commit(edge.target)
        return _commit(edge.source), _snapshot(edge.target)


def _snapshot(node: int) -> int:
    return node if is_junction(node) else 2 * node


def _commit(node: int) -> int:
    return node if is_junction(node) else 2 * node + 1


def cycle_violations(transactions: Transactions, edges: Sequence[Edge], level: Level) -> Iterator[Violation]:
    """Yield violations, with the most basic first. Take only the first, as each search assumes that the earlier ones passed."""
    # Keep this order. The search for G-single sorts topologically, which needs G0 and G1c to be ruled out.
    searches: dict[Anomaly, Callable[[], Iterator[_Cycle]]] = {
        Anomaly.G0: lambda: _Graph(edges, _WRITE_WRITE).cycles(_WRITE_WRITE),
        Anomaly.G1C: lambda: _Graph(edges, _WRITE_WRITE, _WRITE_READ).cycles(_WRITE_READ),
        Anomaly.LOST_UPDATE: lambda: unobserved_lost_updates(transactions),
        Anomaly.G_SINGLE: lambda: _cycles_with_one_read_write(_SnapshotGraph(edges, transactions)),
        Anomaly.G_NONADJACENT: lambda: _SnapshotGraph(edges, transactions).cycles(_READ_WRITE),
        Anomaly.G2_ITEM: lambda: _Graph(edges, _WRITE_WRITE, _WRITE_READ, _READ_WRITE).cycles(_READ_WRITE),
        Anomaly.REAL_TIME: lambda: _Graph(edges, *Dependency).cycles(_REAL_TIME),
    }
    for anomaly, search in searches.items():
        if anomaly.is_forbidden_at(level):
            cycles = [_shortened(cycle, transactions) for cycle in islice(search(), _MAX_CANDIDATES)]
            if cycles:
                yield _violation(anomaly, min(cycles, key=len), transactions)


def _cycles_with_one_read_write(graph: _SnapshotGraph) -> Iterator[_Cycle]:
    """Yield a cycle for each read-write edge whose target reaches its source without another read-write edge."""
    edges = list(graph.edges_on_cycles())
    read_writes = [edge for edge in edges if edge.dependency is _READ_WRITE and not is_junction(edge.source)]
    others = [edge for edge in edges if edge.dependency is not _READ_WRITE or is_junction(edge.source)]
    acyclic = _Graph(others, *Dependency)
    # A search for each edge would take quadratic time. Bit masks give all descendants in one pass.
    # No edge in `others` ends at a junction, so no shift is negative.
    descendants: dict[int, int] = {}
    for node in reversed(list(nx.topological_sort(acyclic.graph))):
        descendants[node] = 0
        for successor in acyclic.graph.successors(node):
            descendants[node] |= descendants[successor] | (1 << successor)
    for edge in read_writes:
        if descendants.get(edge.target, 0) & (1 << edge.source):
            yield acyclic.closed(edge)


def can_order_unobserved(transactions: Transactions, edges: Sequence[Edge]) -> bool:
    """Try one order of the unobserved appends, and tell whether snapshot isolation allows it.

    That level forbids concurrent writers of a key, so the unknown order matters. The order tried is that of the transactions'
    ends, as far as the edges allow. The edges must not violate snapshot isolation by themselves.
    """
    groups = [transactions.unobserved(history) for history in transactions.keys.values()]
    if all(len(writers) <= 1 for writers in groups):
        return True
    graph = _SnapshotGraph(edges, transactions).graph
    ranks = {node: rank for rank, node in enumerate(nx.lexicographical_topological_sort(graph))}
    for writers in groups:
        numbers = sorted((writer.number for writer in writers), key=lambda number: ranks[_commit(number)])
        graph.add_edges_from((_commit(earlier), _snapshot(later)) for earlier, later in pairwise(numbers))
    return bool(nx.is_directed_acyclic_graph(graph))


def _shortened(cycle: _Cycle, transactions: Transactions) -> _Cycle:
    """Remove junctions, detours, and transactions that only pass on the order of one key."""
    edges = _first_loop(_without_junctions(cycle))
    shortened = [edges[0]]
    for edge, following in pairwise([*edges[1:], edges[0]]):
        previous = shortened[-1]
        # Joining must not make two read-write edges adjacent, because snapshot isolation allows such a cycle.
        separates_read_writes = previous.dependency is _READ_WRITE and following.dependency is _READ_WRITE
        if separates_read_writes or not _can_skip_writer(previous, edge, transactions):
            shortened.append(edge)
        elif previous.dependency is _WRITE_WRITE:
            shortened[-1] = previous.joined(edge, edge.dependency)
        else:
            shortened[-1] = previous.joined(edge, previous.dependency)
    return shortened


def _without_junctions(cycle: _Cycle) -> _Cycle:
    edges: _Cycle = []
    for edge in cycle:
        if is_junction(edge.source):
            edges[-1] = edges[-1].joined(edge, edge.dependency)
        else:
            edges.append(edge)
    return edges


def _first_loop(cycle: _Cycle) -> _Cycle:
    """Cut a cycle of a `_SnapshotGraph` that passes through a transaction twice down to the part between the two visits."""
    arrivals: dict[int, int] = {}
    for index, edge in enumerate(cycle):
        if edge.target in arrivals:
            return cycle[arrivals[edge.target] + 1 : index + 1]
        arrivals[edge.target] = index
    return cycle


def _can_skip_writer(incoming: Edge, outgoing: Edge, transactions: Transactions) -> bool:
    """Tell whether the order of one key alone proves an edge that bypasses the transaction between two edges."""
    skippable = ((_WRITE_WRITE, _WRITE_WRITE), (_WRITE_WRITE, _WRITE_READ), (_READ_WRITE, _WRITE_WRITE))
    if (incoming.dependency, outgoing.dependency) not in skippable:
        return False
    if incoming.key != outgoing.key or incoming.source == outgoing.target:
        return False
    appends = transactions.by_number[incoming.target].appends[incoming.key]
    return appends.index(incoming.target_value) <= appends.index(outgoing.source_value)


def _violation(anomaly: Anomaly, cycle: _Cycle, transactions: Transactions) -> Violation:
    if anomaly is Anomaly.G_SINGLE:
        anomaly = _variant_of_g_single(cycle)
    description = "these transactions form a cycle"
    if anomaly is Anomaly.LOST_UPDATE:
        description = (
            f"two transactions appended to {cycle[0].key}, and the later one had read it without the earlier append"
        )
    operations = tuple(transactions.by_number[edge.source].operation for edge in cycle)
    reasons = [explain(edge, transactions, "the next one") for edge in cycle[:-1]]
    reasons.append(explain(cycle[-1], transactions, "the first one"))
    return Violation(anomaly, description, operations, tuple(reasons))


def _variant_of_g_single(cycle: _Cycle) -> Anomaly:
    """Return the common name of a cycle that starts with its only read-write edge."""
    if any(edge.key != cycle[0].key for edge in cycle):
        return Anomaly.G_SINGLE
    match [edge.dependency for edge in cycle[1:]]:
        case [Dependency.WRITE_WRITE]:
            return Anomaly.LOST_UPDATE
        case [Dependency.WRITE_READ]:
            return Anomaly.NON_REPEATABLE_READ
        case _:
            return Anomaly.G_SINGLE
