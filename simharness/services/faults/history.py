"""What earlier searches of a test have tried, so that the next search can *resume* its list.

An *entry* is a single fault or a trial of a consistency check. Within one search, an entry can reach
three stages:

1. It is *listed* once the search knows that it exists.
2. It has had its *turn* once the search has run it, whatever the result.
3. It is *tried* if that run had a verdict, which `assume` can prevent. A single fault must also have had an effect.

Without a history, a search starts at the *top* of its list. A resumed search starts with the entries
that have waited longest for a turn. The history only orders the search: the code may have changed
since, so an entry counts as tried only if this search has tried it.

Trials are listed lazily, each by an earlier trial, which is its *parent*. To reach a trial, a search
must therefore run its ancestors again.

A planner reads a `History` and fills in a `SearchLog`. `history_file.py` keeps the result between sessions.
"""

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

import msgspec
from msgspec.structs import replace

_MAX_ENTRIES: Final = 5_000
"""Keys change with the code and the arguments, so the history would otherwise grow without end."""
_TURNS_PER_TOP_TURN: Final = 5


def entry_key(*parts: object) -> str:
    """Return a short name for an entry, which matches the same entry in another search."""
    return hashlib.sha256(msgspec.json.encode(parts)).hexdigest()[:10]


def is_turn_of_top(entries_taken: int) -> bool:
    """Tell whether to take the next entry from the top of the list, regardless of the history.

    If an edit has added a bug, the entries at the top are the most likely to find it.
    """
    return (entries_taken + 1) % _TURNS_PER_TOP_TURN == 0


class PastEntry(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """What the history knows about one entry.

    Files store these fields by position (`array_like`). Add new fields at the end, with defaults.
    Reordering or removing a field makes saved histories unreadable, or silently changes their meaning.
    """

    key: str
    last_turn: int = 0
    """The number of the latest search in which the entry had its turn, counting from 1. 0 if it never had one."""
    was_tried: bool = False
    """Whether any search has tried it, not necessarily in its last turn."""
    parent: str = ""
    """The key of the trial that has listed it, or "" if no trial has."""
    is_second_pass: bool = False
    """Whether the trial holds a request inside a transaction. Such trials come last in the list."""
    round: int = 0
    """How many trials were listed before it for the same requests and pass. `trial_queue.py` sorts by this."""


@dataclass
class SearchLog:
    """What one search has listed and tried."""

    listed: dict[str, PastEntry] = field(default_factory=dict)
    """The entries of its list, by key. Their `last_turn` and `was_tried` are not filled in."""
    turns: dict[str, bool] = field(default_factory=dict)
    """For each entry that had its turn: whether it was tried. An entry without a turn is absent."""
    blocking_key: str | None = None
    """The trial that the search set out to reach, if it has run nothing but ancestors so far.

    The history records a turn for that trial. Otherwise, every later search of this length would get stuck on it too.
    """

    def has_tried(self, key: str) -> bool:
        """Tell whether an entry has had its turn, and was tried in it."""
        return self.turns.get(key, False)

    @contextmanager
    def undoing_turns_on_error(self) -> Iterator[None]:
        """Enclose the judging of an example. If Ctrl-C prevents its verdict, the next search must not skip it."""
        turns_before = self.turns.copy()
        try:
            yield
        except BaseException:
            self.turns = turns_before
            raise


class History(msgspec.Struct, frozen=True):
    """The entries of earlier searches. It is empty, and so false, before the first search."""

    entries: tuple[PastEntry, ...] = ()

    def __bool__(self) -> bool:
        """Tell whether there is anything to resume."""
        return bool(self.entries)

    @property
    def searches(self) -> int:
        """The number of the latest search."""
        return max((entry.last_turn for entry in self.entries), default=0)

    def by_key(self) -> dict[str, PastEntry]:
        """Return the entries by their keys."""
        return {entry.key: entry for entry in self.entries}

    def after(self, log: SearchLog) -> "History":
        """Return the history with one more search."""
        entries = self._merged_with(log)
        search = self.searches + 1
        turns = dict(log.turns)
        if log.blocking_key is not None:
            turns.setdefault(log.blocking_key, False)
        for key, is_tried in turns.items():
            entry = entries.get(key, PastEntry(key))
            entries[key] = replace(entry, last_turn=search, was_tried=is_tried or entry.was_tried)
        # A search finds an entry without a parent by itself, so only its turn is worth keeping.
        useful = [entry for entry in entries.values() if entry.last_turn or entry.parent]
        last_turns = {key: entry.last_turn for key, entry in entries.items()}
        # An entry is as recent as its own turn or its parent's turn. The oldest entries are dropped.
        latest_first = sorted(useful, key=lambda entry: -max(entry.last_turn, last_turns.get(entry.parent, 0)))
        return History(tuple(latest_first[:_MAX_ENTRIES]))

    def count_tried_only_earlier(self, log: SearchLog) -> int:
        """Count the entries of a search's list, and their descendants, that only earlier searches have tried."""
        return sum(entry.was_tried for entry in self._left_out_by(log))

    def count_never_tried(self, log: SearchLog) -> int:
        """Count the known entries that a search has not reached, and that no earlier search has tried either."""
        return sum(not entry.was_tried for entry in self._left_out_by(log))

    def _left_out_by(self, log: SearchLog) -> list[PastEntry]:
        """Return the entries of a search's list, and their descendants, that had no turn in that search."""
        entries = self._merged_with(log)
        children: dict[str, list[str]] = {}
        for entry in entries.values():
            if entry.key not in log.listed:
                children.setdefault(entry.parent, []).append(entry.key)
        keys = list(log.listed)
        for key in keys:  # the list grows meanwhile
            keys += children.pop(key, [])
        return [entries[key] for key in keys if key not in log.turns]

    def _merged_with(self, log: SearchLog) -> dict[str, PastEntry]:
        """Return the entries with those that a search has listed. Drop those that their parent no longer lists."""
        past = self.by_key()
        # A parent that was tried has listed its current children, so the loop below adds those back.
        entries = {key: entry for key, entry in past.items() if not log.has_tried(entry.parent)}
        for key, listed in log.listed.items():
            known = past.get(key, listed)
            entries[key] = replace(listed, last_turn=known.last_turn, was_tried=known.was_tried)
        return entries
