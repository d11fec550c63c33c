"""Decide whether two graphs with coloured nodes are isomorphic, by individualisation and refinement.

This is the method of nauty (McKay and Piperno, "Practical graph isomorphism, II", 2014), without its pruning.
The VF2++ of networkx does not serve, because it takes minutes for twenty identical components.

The two graphs must have no node in common. `colours` has an entry for each node of both.
"""

from collections import Counter
from collections.abc import Hashable, Iterator, Mapping
from typing import Final

import networkx as nx

Colours = Mapping[Hashable, Hashable]
_CHOSEN: Final = object()
"""The colour of two nodes that a guess maps to each other."""


def refine_colours(first: nx.Graph, second: nx.Graph, colours: Colours) -> Iterator[Colours]:
    """Yield the colours, and then split them again and again by the colours of each node's neighbours.

    An isomorphism can only map nodes that still have the same colour to each other.
    """
    neighbours = dict([*first.adjacency(), *second.adjacency()])
    signatures = {node: colours[node] for node in neighbours}
    colour_count = -1
    while len(set(signatures.values())) > colour_count:
        numbers: dict[Hashable, int] = {}
        numbered = {node: numbers.setdefault(signature, len(numbers)) for node, signature in signatures.items()}
        colour_count = len(numbers)
        yield numbered
        signatures = {
            node: (numbered[node], *sorted(map(numbered.__getitem__, neighbours[node]))) for node in neighbours
        }


def are_isomorphic(first: nx.Graph, second: nx.Graph, colours: Colours) -> bool:
    """Tell whether a one-to-one mapping of the nodes keeps all edges and colours."""
    for refined in refine_colours(first, second, colours):
        counts = Counter(refined[node] for node in first)
        if counts != Counter(refined[node] for node in second):
            return False

    # `refined` is now the last colouring, which is stable.
    # A node with its own colour has found its partner. Its edges are right, since they have shaped the colours.
    first_parts = _components(first, [node for node in first if counts[refined[node]] > 1])
    second_parts = _components(second, [node for node in second if counts[refined[node]] > 1])
    for part in first_parts:  # isomorphism is an equivalence, so any match will do
        match = next((other for other in second_parts if _can_map(part, other, refined)), None)
        if match is None:
            return False
        second_parts.remove(match)
    return True


def _components(graph: nx.Graph, nodes: list[Hashable]) -> list[nx.Graph]:
    return [graph.subgraph(component).copy() for component in nx.connected_components(graph.subgraph(nodes))]


def _can_map(first: nx.Graph, second: nx.Graph, colours: Colours) -> bool:
    """Tell whether two graphs are isomorphic, by trying each partner for one node."""
    chosen = next(iter(first))  # its new colour is unique, so the recursion leaves it out
    own_colours = {node: colours[node] for node in (*first, *second)}
    partners = [node for node in second if colours[node] == colours[chosen]]
    return any(are_isomorphic(first, second, own_colours | {chosen: _CHOSEN, other: _CHOSEN}) for other in partners)
