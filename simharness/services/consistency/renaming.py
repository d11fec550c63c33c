"""Decide whether one state becomes another if its new ids and tokens are renamed.

Masks make all ids look alike. But it matters whether an account refers to the live key or to the
revoked one, and whether a response has the token that was stored. So a run may choose other ids and
tokens than a serial run, but must use each in the same places.

A *place* is one masked value in one row. A *link* joins the places that have the same id or token.
A state is then a graph, and a renaming exists if the graphs of two states are isomorphic:

    row of accounts -- place signs_with -- link 9 -- place id -- row of api_keys
"""

import re
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import networkx as nx

from simharness.processes.shared.table_changes import State, TableRow
from simharness.services.consistency.compared_form import Masked, encodable, shown, shown_columns, shown_key
from simharness.services.consistency.isomorphism import are_isomorphic, refine_colours
from simharness.services.consistency.masks import MaskKind, ValuePath, unix_seconds
from simharness.services.consistency.states import UNCHANGED, canonical_text, new_ids
from simharness.simulator.process_formats.consistency import RowDifference

_WORD: Final = re.compile(r"(?<![\w-])(?<!\d\.)[\w-]{6,}")
"""A token, which may be part of a URL or a message. Shorter words and fractions of seconds are often equal by chance."""
_NUMBERING: Final = re.compile(r"(?<!\d)\d{1,3}(?:[-_]\d{1,3})*$")
"""The end of a word such as `worker-2`. It does not matter whether the same worker or thread has written two rows."""


class ComparedState(NamedTuple):
    """A state, and the compared form of its rows by table."""

    changes: State
    tables: Mapping[str, Sequence[TableRow]]


@dataclass(eq=False)
class _Row:
    columns: TableRow
    key: Sequence[str]
    """The columns of its primary key."""


@dataclass(eq=False)
class _Place:
    row: _Row
    masked: Masked
    label: tuple[str, ...]
    """Equal for the places of two states that a renaming may map to each other."""

    @property
    def is_key(self) -> bool:
        """Whether it is the primary key of its row."""
        _, column = self.masked.mask.name
        return [column] == self.row.key


class _Name(NamedTuple):
    """An id or a token."""

    text: str
    scope: str | ValuePath | None = None
    """Ids are equal only within one scope: their table or, if that is unknown, their path. Tokens have none."""
    is_old: bool = False
    """Whether it existed before the requests, so that it cannot be renamed."""


def wrong_links(actual: ComparedState, expected: ComparedState) -> Iterator[RowDifference]:
    """Yield nothing if a renaming exists, and otherwise the wrong places. The compared rows must be equal."""
    removed = [changes.removed for state in (actual, expected) for changes in state.changes.values()]
    old_words = set(_words(removed))
    actual_graph = _graph_of(actual, old_words)
    expected_graph = _graph_of(expected, old_words)
    surplus, missing = _unmatched_places(actual_graph, expected_graph)
    for place in surplus:
        partner = next(other for other in missing if other.label == place.label)
        missing.remove(partner)
        table, column = place.masked.mask.name
        yield RowDifference(
            table=table,
            key=shown_key(place.row.columns, place.row.key),
            actual={encodable(column): _describe_links(place, actual_graph)},
            expected={encodable(column): _describe_links(partner, expected_graph)},
            unmasked=shown_columns(place.row.columns),
        )


def _graph_of(state: ComparedState, old_words: set[str]) -> nx.Graph:
    graph = nx.Graph()
    ids = new_ids(state.changes)
    places_by_name = defaultdict[_Name, list[_Place]](list)
    for table, rows in state.tables.items():
        for columns in rows:
            row = _Row(columns, state.changes.get(table, UNCHANGED).key)
            for place in _places(row, columns, label=(table, canonical_text(columns))):
                graph.add_node(row, label="row")
                graph.add_node(place, label=place.label)
                graph.add_edge(row, place)
                for name in _names(place.masked, ids, old_words):
                    places_by_name[name].append(place)

    # A text can have any number of random words, so all names with the same places form one link.
    for name, places in places_by_name.items():
        if name.is_old or _is_link(places):
            label = f"old {name.text}" if name.is_old else "new"
            link = (label, tuple(places))
            graph.add_node(link, label=label)
            graph.add_edges_from((link, place) for place in places)
    return graph


def _places(row: _Row, value: object, label: tuple[str, ...]) -> Iterator[_Place]:
    """Yield the places in a value. The order of an array may be masked, so an item is labelled by its content."""
    if isinstance(value, Masked):
        if value.mask.kind is not MaskKind.TIME:
            yield _Place(row, value, label)
    elif isinstance(value, dict):
        for name, item in value.items():
            yield from _places(row, item, (*label, name))
    elif isinstance(value, list):
        for item in value:
            yield from _places(row, item, (*label, canonical_text(item)))


def _names(masked: Masked, ids: Mapping[str, set[str]], old_words: set[str]) -> list[_Name]:
    mask = masked.mask
    if mask.kind is not MaskKind.ID:
        return [_Name(word, is_old=word in old_words) for word in dict.fromkeys(_words(masked.value))]
    text = str(masked.value)
    if mask.ids_of is None:
        return [_Name(text, scope=mask.path[1:])]  # each request has its own table for responses
    return [_Name(text, scope=mask.ids_of, is_old=text not in ids.get(mask.ids_of, ()))]


def _words(value: object) -> Iterator[str]:
    """Yield the words of all strings in a value that could be tokens."""
    if isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _words(item)
    elif isinstance(value, str) and unix_seconds(value) is None:
        for word in _WORD.findall(value):
            yield _NUMBERING.sub("", word)


def _is_link(places: Sequence[_Place]) -> bool:
    """Tell whether several places share a name, and not by chance."""
    masks = [place.masked.mask for place in places]
    paths_without_table = {mask.path[1:] for mask in masks}  # each request has its own table for responses
    is_chance = len(paths_without_table) == 1 and all(mask.kind is MaskKind.OTHER for mask in masks)
    return len(places) > 1 and not is_chance


def _unmatched_places(actual: nx.Graph, expected: nx.Graph) -> tuple[list[_Place], list[_Place]]:
    """Return the places of each graph that are nearest to a difference. There are none if the graphs are isomorphic."""
    labels = dict([*actual.nodes(data="label"), *expected.nodes(data="label")])
    if are_isomorphic(actual, expected, labels):
        return [], []
    for colours in refine_colours(actual, expected, labels):
        surplus = _surplus_places(actual, expected, colours)
        # A key differs as soon as a reference to it does. Wait for the reference, which is what the code has written.
        if references := [place for place in surplus if not place.is_key]:
            return references, _surplus_places(expected, actual, colours)
    if surplus:
        return surplus, _surplus_places(expected, actual, colours)
    return _places_among(actual), _places_among(expected)  # the colours cannot locate the difference


def _surplus_places(own: nx.Graph, other: nx.Graph, colours: Mapping[Hashable, int]) -> list[_Place]:
    """Return the places for which the other graph has no place of the same colour left."""
    available = Counter(colours[place] for place in _places_among(other))
    surplus = []
    for place in _places_among(own):
        available[colours[place]] -= 1
        if available[colours[place]] < 0:
            surplus.append(place)
    return surplus


def _places_among(graph: nx.Graph) -> list[_Place]:
    return [node for node in graph if isinstance(node, _Place)]


def _describe_links(place: _Place, graph: nx.Graph) -> str:
    """Return a value with another place that has it, such as `9, as in api_keys.id (revoked_at=NULL)`."""
    links = [node for node in graph[place] if node is not place.row]
    others = list(dict.fromkeys(other for link in links for other in graph[link] if other is not place))
    value = shown(place.masked)
    if not others:
        return f"{value}, in no other changed value"
    first = others[0]
    columns = ", ".join(f"{name}={shown(column)}" for name, column in first.row.columns.items())
    more = f" and {len(others) - 1} more" if len(others) > 1 else ""
    return encodable(f"{value}, as in {'.'.join(first.masked.mask.name)} ({columns}){more}")
