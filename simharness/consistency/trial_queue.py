"""Decide in which order the trials of a consistency check run.

The *list order* is breadth first. Within each pass (see `trial_listing.py`), every pair of requests
gets one trial before any pair gets another. A trial's *round* is the number of trials that were
listed before it for the same requests and pass. A search without a history follows this order.

A resumed search takes the least recently tried trials first (see `history.py`). But a trial is only
listed once its parent has run in the same search:

    send B twice at once               tried yesterday
      race A with B                    tried yesterday
        hold A before its COMMIT       never tried

To reach the hold, the search must repeat the two trials above it. They are *detours*, and the hold
is their *target*. A detour inherits the priority of its target. Any other trial is its own target.

At regular intervals (`is_turn_of_top`), a resumed search ignores the history and takes the next trial
in list order. If an edit has added a bug, the trials at the top of the list are the most likely to find it.
"""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from simharness.consistency.trial_list import ListedTrial
from simharness.services.faults.history import History, PastEntry, SearchLog, entry_key, is_turn_of_top
from simharness.services.faults.planned_example import PlannedExample


class QueuedTrial(NamedTuple):
    """A trial that this search has listed."""

    planned: PlannedExample
    number: int
    """Its index in the `TrialList`."""
    entry: PastEntry
    """Its own key, pass and round."""
    target: PastEntry
    """The trial for whose sake it runs."""

    @property
    def is_detour(self) -> bool:
        """Whether it runs only to reach one of its descendants."""
        return self.target.key != self.entry.key


class TrialQueue:
    """The trials that are listed but have not started.

    Each trial goes through `add`, `take` and `finish`. The history only affects the order, so a
    search that is long enough takes every trial exactly once.

    Args:
        history: What earlier searches have tried.
        log: Receives what this search lists and tries. It is valid after every call, because the
            search can end at any time.
    """

    def __init__(self, history: History, log: SearchLog) -> None:
        self._last_turns = {entry.key: entry.last_turn for entry in history.entries}
        self._most_urgent_descendants = _find_most_urgent_descendants(history)
        self._current_search = history.searches + 1
        self._log = log
        self._waiting: list[QueuedTrial] = []
        self._taken_count = 0
        self._next_rounds = Counter[tuple[str, bool, bool]]()
        """The round of the next trial to be listed, by title, prelude and pass."""

    @property
    def is_empty(self) -> bool:
        """Whether no trial is waiting. Running trials may still list more."""
        return not self._waiting

    def add(self, listed: ListedTrial, planned: PlannedExample, *, number: int, parent: QueuedTrial | None) -> None:
        """Queue a trial. It has no parent if a baseline has listed it."""
        # A dependent pair has tested nothing without its prelude, so its rounds start again.
        series = (listed.title, listed.trial.has_prelude, listed.is_second_pass)
        entry = PastEntry(
            _history_key(listed),
            parent=parent.entry.key if parent else "",
            is_second_pass=listed.is_second_pass,
            round=self._next_rounds[series],
        )
        self._next_rounds[series] += 1
        self._log.listed[entry.key] = entry
        self._waiting.append(QueuedTrial(planned, number, entry, self._choose_target(listed, entry)))

    def take(self) -> QueuedTrial:
        """Remove and return the next trial. The queue must not be empty."""
        order = _list_order if is_turn_of_top(self._taken_count) else _resumed_order
        trial = min(self._waiting, key=order)
        self._waiting.remove(trial)
        self._taken_count += 1
        return trial

    def finish(self, trial: QueuedTrial, *, was_tried: bool) -> None:
        """Log that a trial has had its turn. Call this once for each taken trial, when its result arrives.

        This also maintains `SearchLog.blocking_key`: the target of the first trial to finish, for as
        long as only detours have finished.

        Args:
            trial: A result of `take`. Trials may finish in any order.
            was_tried: False if the run had no verdict, for example because `assume` rejected it.
        """
        is_first_trial = not self._log.turns
        self._log.turns[trial.entry.key] = was_tried
        if not trial.is_detour:
            self._log.blocking_key = None
        elif is_first_trial:
            # If only detours follow, this target is too deep for a search of this length.
            self._log.blocking_key = trial.target.key

    def expects_more_urgent_trial(self, running: Iterable[QueuedTrial]) -> bool:
        """Tell whether a running detour leads to a trial that is more urgent than all waiting trials.

        If so, the caller may wait for the detour's result instead of calling `take`. This is only a
        forecast from the history: after an edit, the detour may no longer list its target.

        The queue must not be empty. `running` has the trials that are taken but not finished.
        """
        best_priority = min(_priority(trial.target, needs_detour=trial.is_detour) for trial in self._waiting)
        return any(_priority(trial.target) < best_priority for trial in running if trial.is_detour)

    def _choose_target(self, listed: ListedTrial, entry: PastEntry) -> PastEntry:
        """Return the trial's most urgent descendant if that has waited longer, and otherwise the trial itself."""
        last_turn = self._last_turns.get(entry.key, 0)
        only_lists_faults = not listed.trial.is_race and listed.trial.fault is None
        if last_turn and only_lists_faults:
            # A search that only repeated such trials would be Inconclusive, so all others go first.
            last_turn = self._current_search

        descendant = self._most_urgent_descendants.get(entry.key)
        if descendant is not None and descendant.last_turn < last_turn:
            return descendant
        return replace(entry, last_turn=last_turn)


class _Priority(NamedTuple):
    """How urgent a target is. Fields are compared in order, and the lowest value goes first."""

    last_turn: int
    """The latest search that gave it a turn, or 0 if none did."""
    is_second_pass: bool
    is_later_round: bool
    """The first trial of a pair goes before further trials of other pairs, even if it needs a detour."""
    needs_detour: bool
    """Apart from that, a target that is already listed goes first, because it costs fewer runs."""
    round: int


def _priority(target: PastEntry, *, needs_detour: bool = False) -> _Priority:
    return _Priority(
        last_turn=target.last_turn,
        is_second_pass=target.is_second_pass,
        is_later_round=target.round > 0,
        needs_detour=needs_detour,
        round=target.round,
    )


def _list_order(trial: QueuedTrial) -> tuple[bool, int, int]:
    """Return the sort key that ignores the history."""
    return trial.entry.is_second_pass, trial.entry.round, trial.number


def _resumed_order(trial: QueuedTrial) -> tuple[_Priority, str, int]:
    """Return the sort key that uses the history. With an empty history, it sorts like `_list_order`."""
    # Among equally urgent detours, follow one target all the way before starting on the next.
    detour_group = trial.target.key if trial.is_detour else ""
    return _priority(trial.target, needs_detour=trial.is_detour), detour_group, trial.number


def _find_most_urgent_descendants(history: History) -> dict[str, PastEntry]:
    """Map the key of each trial that has listed others to its most urgent descendant."""
    entries = history.by_key()
    most_urgent_first = sorted(history.entries, key=lambda entry: (_priority(entry), entry.key))
    descendants: dict[str, PastEntry] = {}
    for entry in most_urgent_first:
        # Claim each ancestor that no more urgent entry has claimed.
        ancestor = entry.parent
        while ancestor in entries and ancestor not in descendants:
            descendants[ancestor] = entry
            ancestor = entries[ancestor].parent
    return descendants


def _history_key(listed: ListedTrial) -> str:
    """Name a trial by its requests' names, because an edit of the test shifts their positions."""
    trial = listed.trial
    fault = None if trial.fault is None else (trial.fault.kind, trial.fault.site, trial.fault.nth)
    return entry_key(trial.names or trial.requests, trial.has_prelude, fault)
