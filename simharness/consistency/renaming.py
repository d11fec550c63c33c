"""Decide whether one state becomes another if its new ids and tokens are renamed.

Masks make all ids look alike. But it matters whether an account refers to the live key or to the
revoked one, and whether a response has the token that was stored. So a run may choose other ids and
tokens than a serial run, but must use each in the same places.

A *place* is one masked value in one row. A *link* joins the places that have the same id or token.
A state is then a graph, and a renaming exists if the graphs of two states are isomorphic. Nodes with
equal *labels* may be mapped to each other. An item of a JSON array is a node between its row and its places.

    row of accounts -- place signs_with -- link 9 -- place id -- row of api_keys

Some masked values are in no link, and so are not compared at all: a new token that occurs only once,
a word of fewer than six characters, an integer below 1,000, and each value whose mask is `MaskKind.NOISE`.

`_words` guesses what a token is. A change there must treat all random values of one kind alike: if
only some of them get a link, correct code fails now and then.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import networkx as nx

from simharness.consistency.compared_form import Masked, encodable, shown, shown_columns, shown_key
from simharness.consistency.formats import RowDifference
from simharness.consistency.isomorphism import Colours, are_isomorphic, refine_colours
from simharness.consistency.masks import MaskKind, ValuePath, unix_seconds
from simharness.consistency.states import UNCHANGED, canonical_text, new_ids
from simharness.processes.shared.table_changes import State, TableRow

_WORD: Final = re.compile(r"[\w-]{6,}")
"""A token, which may be part of a URL or a message. Shorter words are often equal by chance."""
_BASE64: Final = re.compile(r"([A-Za-z0-9+][A-Za-z0-9+/]{5,})=*")
"""A whole value that is a token, even if `+` and `/` happen to split it into short words."""
_NOT_RANDOM: Final = re.compile(r"\b\d{1,10}\.\d+Z?\b|(?<=[A-Za-z])(?:[-_/]\d{1,3})+(?![\w-])|-{3,}")
"""Seconds with a fraction, a line of dashes, or the number in `worker-2`: any worker may write any row."""
_MIN_INTEGER: Final = 1_000
_MIN_INNER_CHARS: Final = 8
"""A token of this length is also found inside another word, as in `export-TOKEN`."""


class ComparedState(NamedTuple):
    """A state, and the compared form of its rows by table."""

    changes: State
    tables: Mapping[str, Sequence[TableRow]]


@dataclass(eq=False)
class _Row:
    columns: TableRow
    key: Sequence[str]
    """The columns of its primary key."""
    is_response: bool


@dataclass(eq=False)
class _Item:
    """An item of an array. Without this node, two items could swap one of their ids unnoticed."""

    label: tuple[str, ...]


@dataclass(eq=False)
class _Place:
    row: _Row
    masked: Masked
    label: tuple[str, ...]

    @property
    def path(self) -> ValuePath:
        """The path of its mask. Each request has its own table for responses, but these count as one."""
        path = self.masked.mask.path
        return path[1:] if self.row.is_response else path

    @property
    def is_key(self) -> bool:
        """Whether it is the primary key of its row."""
        _, column = self.masked.mask.name
        return [column] == list(self.row.key)


class _Name(NamedTuple):
    """An id or a token."""

    text: str
    scope: str | ValuePath | None = None
    """Ids are equal only within one scope: their table or, if that is unknown, their path. Tokens have none."""
    is_old: bool = False
    """Whether it cannot be renamed: an id that no inserted row has, or a token that an updated or deleted row had."""


class _Link(NamedTuple):
    """A text can have any number of random words, so all names with the same label and places form one link.

    That is why links compare by value. The other nodes compare by identity, so that no two graphs share one.
    """

    label: str | frozenset[ValuePath] | None
    """The text of an old name, the paths of a weak token, or None for a name that may be renamed."""
    places: tuple[_Place, ...]


def wrong_links(actual: ComparedState, expected: ComparedState) -> Iterator[RowDifference]:
    """Yield nothing if a renaming exists, and otherwise the wrong places. The compared rows must be equal."""
    removed = [changes.removed for state in (actual, expected) for changes in state.changes.values()]
    old_words = set(map(_without_dashes, _words(removed)))
    actual_graph = _graph_of(actual, old_words)
    expected_graph = _graph_of(expected, old_words)
    surplus, missing = _unmatched_places(actual_graph, expected_graph)
    for place in surplus:
        # The compared rows are equal, so both graphs have equally many places with each label.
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
    for table, rows in state.tables.items():
        changes = state.changes.get(table, UNCHANGED)
        for columns in rows:
            row = _Row(columns, changes.key, changes.is_response)
            for parent, child in _edges(row, row, columns, label=(table, canonical_text(columns))):
                graph.add_node(row, label="row")
                graph.add_node(child, label=child.label)
                graph.add_edge(parent, child)

    places = _places_among(graph)
    for name, sharing in (_places_by_id(places, state.changes) | _places_by_token(places, old_words)).items():
        for link in _links(name, sharing):
            graph.add_node(link, label=link.label)
            graph.add_edges_from((link, place) for place in link.places)
    return graph


def _edges(
    row: _Row, parent: _Row | _Item, value: object, label: tuple[str, ...]
) -> Iterator[tuple[_Row | _Item, _Item | _Place]]:
    """Yield the edges that lead from `parent` to the places in a value, each as a parent and its child."""
    if isinstance(value, Masked):
        if value.mask.kind not in (MaskKind.TIME, MaskKind.NOISE):
            yield parent, _Place(row, value, label)
    elif isinstance(value, dict):
        for name, item in value.items():
            yield from _edges(row, parent, item, (*label, name))
    elif isinstance(value, list):
        for item in value:
            node = _Item((*label, canonical_text(item)))  # not its index, because the order may be masked
            if edges := list(_edges(row, node, item, node.label)):
                yield parent, node
                yield from edges


def _places_by_id(places: Sequence[_Place], state: State) -> dict[_Name, list[_Place]]:
    ids = new_ids(state)
    found = defaultdict[_Name, list[_Place]](list)
    for place in places:
        mask = place.masked.mask
        text = str(place.masked.value)
        if mask.ids_of is not None:
            found[_Name(text, scope=mask.ids_of, is_old=text not in ids.get(mask.ids_of, ()))].append(place)
        elif mask.kind is MaskKind.ID:
            found[_Name(text, scope=place.path)].append(place)
    return found


def _places_by_token(places: Sequence[_Place], old_words: set[str]) -> dict[_Name, list[_Place]]:
    words = []
    texts = {}
    for place in places:
        # A UUID is both an id and a token. An integer id is no token, since two tables may have the same ids.
        if place.masked.mask.kind is not MaskKind.ID or not str(place.masked.value).isdigit():
            own_words = list(_words(place.masked.value))
            words += own_words
            texts[place] = _without_dashes(f" {' '.join(own_words)} ")
    found = {}
    for word in dict.fromkeys(words):
        token = _without_dashes(word)
        pattern = token if len(word) >= _MIN_INNER_CHARS else f" {token} "  # with spaces, only a whole word matches
        found[_Name(token, is_old=token in old_words)] = [place for place, text in texts.items() if pattern in text]
    return found


def _without_dashes(text: str) -> str:
    """A UUID may be stored without its dashes."""
    return text.replace("-", "")


def _words(value: object) -> Iterator[str]:
    """Yield the words and integers in a value that could be tokens.

    `/reset/Ab3xCd4e` has the word `Ab3xCd4e`, and `Ab3/Cd+e` is one as a whole. `node-2`, 999 and a time have none.
    """
    if isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _words(item)
    elif isinstance(value, int) and abs(value) >= _MIN_INTEGER:
        yield str(abs(value))
    elif isinstance(value, str) and (value.isdigit() or unix_seconds(value) is None):
        text = _NOT_RANDOM.sub(" ", value)
        if words := _WORD.findall(text):
            yield from words
        elif match := _BASE64.fullmatch(text):
            yield match[1]


def _links(name: _Name, places: list[_Place]) -> list[_Link]:
    """Return the links between the places that have a name."""
    if name.is_old:
        return [_Link(name.text, tuple(places))]
    if any(place.masked.mask.kind is not MaskKind.WEAK_TOKEN for place in places):
        return [_Link(None, tuple(places))] if len(places) > 1 else []
    # Two requests may write this value by chance. So it only counts at which paths it occurs, and not in which rows.
    paths = frozenset(place.path for place in places)
    return [_Link(paths, (place,)) for place in places] if len(paths) > 1 else []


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
    if surplus:  # of the last colouring, which is the finest
        return surplus, _surplus_places(expected, actual, colours)
    return _places_among(actual), _places_among(expected)  # the colours cannot locate the difference


def _surplus_places(own: nx.Graph, other: nx.Graph, colours: Colours) -> list[_Place]:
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
    """Say where else a value occurs, such as `as in api_keys.id (revoked_at=NULL): 9`.

    The value comes last. It differs anyway, and a short report shows only the first difference of two texts.
    """
    links = [node for node in graph[place] if isinstance(node, _Link)]
    others = list(dict.fromkeys(other for link in links for other in link.places if other is not place))
    if others:
        row = others[0].row
        columns = ", ".join(f"{name}={shown(value)}" for name, value in row.columns.items() if name not in row.key)
        more = f" and {len(others) - 1} more" if len(others) > 1 else ""
        where = f"as in {'.'.join(others[0].masked.mask.name)} ({columns}){more}"
    elif any(isinstance(link.label, frozenset) for link in links):
        where = "also elsewhere"
    else:
        where = "only here"
    return encodable(f"{where}: {shown(place.masked)}")
