"""Plan a test with services. Only its first run shows whether it has a block of `world.check_consistency`.

A resumed search takes the least recently tried trials first (see `history.py`). Most of them are not
listed yet. A trial that leads to one therefore runs again, with the priority of that *target*.
"""

from collections import Counter
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.search.coverage.history import History, PastEntry, entry_key, is_turn_of_top
from simharness.search.coverage.trial_list import CheckFindings, ListedTrial, TrialList
from simharness.services.faults.planned_example import Findings, PlannedExample
from simharness.services.faults.planner import BaselinePlanner

_SHORT_SEARCH: Final = 24
"""Up to this many examples, the planner waits for a target to be listed instead of keeping all cores busy."""


class _Priority(NamedTuple):
    """Sorts trials, lowest first. Without a history, that is by pass and then by round."""

    last_turn: int
    is_second_pass: bool
    is_later_round: bool
    is_detour: bool
    """Whether the trial runs only to list its target. Trials that are already listed are cheaper."""
    round: int
    """How many earlier trials of the same pass have the same requests. Every pair gets a turn before any gets another."""

    @classmethod
    def of(cls, entry: PastEntry, last_turn: int) -> "_Priority":
        return cls(last_turn, entry.is_second_pass, entry.round > 0, is_detour=False, round=entry.round)


class _Target(NamedTuple):
    priority: _Priority
    key: str


class _QueuedTrial(NamedTuple):
    priority: _Priority
    number: int
    """Its index in the `TrialList`."""
    entry: PastEntry
    target: _Target
    """The most urgent of this trial and its known descendants."""
    planned: PlannedExample

    @property
    def order(self) -> tuple[_Priority, str, int]:
        """Among equal detours, follow one target all the way before starting on the next."""
        return self.priority, self.target.key if self.priority.is_detour else "", self.number


class ServicePlanner(BaselinePlanner):
    """Runs the trials of a consistency check, if a baseline has one. It ends with them, unless the test draws other arguments."""

    def _set_up(self) -> None:
        super()._set_up()
        self._waiting: list[_QueuedTrial] = []
        self._rounds = Counter[tuple[str, bool]]()
        """The number of listed trials, by title and pass."""
        self._running_trials: dict[str, _QueuedTrial] = {}
        """By `own_seed`."""
        self._trials_taken = 0
        self._must_check_requests = bool(self.fault_list.history)
        """A resumed search may skip the first trials of some requests, so another trial must do their checks."""
        self._targets = _targets_by_ancestor(self.fault_list.history)
        self._latest_search = self.fault_list.history.searches
        self._has_advanced = False
        """Whether any trial has run for its own sake."""
        self._postponed: str | None = None
        """The key of the target that loses its turn if the search ends now."""

    def _next_example(self, baseline: PlannedExample) -> PlannedExample | None:
        if self.fault_list.consistency is None:
            return super()._next_example(baseline)
        if not self._waiting:
            return baseline if self._has_arguments and not self._running else None

        if is_turn_of_top(self._trials_taken):
            queued = min(self._waiting, key=attrgetter("entry.is_second_pass", "entry.round", "number"))
        else:
            queued = min(self._waiting, key=attrgetter("order"))
            if self._should_wait(queued):
                return None
        checks_all_requests = self._must_check_requests
        self._must_check_requests = False
        self._waiting.remove(queued)
        self._trials_taken += 1
        self._running_trials[baseline.own_seed] = queued
        return replace(queued.planned, own_seed=baseline.own_seed, checks_all_requests=checks_all_requests)

    def _should_wait(self, candidate: _QueuedTrial) -> bool:
        """Tell whether a running trial should list a more urgent one. A short search could otherwise end before that."""
        if self.fault_list.examples >= _SHORT_SEARCH:
            return False
        detours = [running for running in self._running_trials.values() if running.priority.is_detour]
        return any(detour.target.priority < candidate.priority for detour in detours)

    def _enter(self, planned: PlannedExample, findings: Findings, example: int) -> None:
        if planned.consistency is None and findings.consistency is None:
            super()._enter(planned, findings, example)
            return
        if self.fault_list.consistency is None:
            self.fault_list.consistency = TrialList()
        trial_list = self.fault_list.consistency
        parent = ""
        if planned.consistency is not None:
            finished = self._running_trials.pop(planned.own_seed)
            parent = finished.entry.key
            self._log_turn(finished, is_tried=not findings.is_rejected)
            if findings.is_rejected:
                trial_list.rejected.add(finished.number)
                if planned.checks_all_requests:  # its findings are lost
                    self._must_check_requests = True
            else:
                trial_list.examples[finished.number] = example
        if findings.consistency is not None:
            self._add_findings(trial_list, findings.consistency, planned, parent)

    def _log_turn(self, finished: _QueuedTrial, *, is_tried: bool) -> None:
        """Log a trial. If the search ends after detours alone, its first target loses its turn.

        That target may be too deep for searches of this length, and would then block all of them.
        """
        turns = self.fault_list.log.turns
        if not finished.priority.is_detour:
            self._has_advanced = True
            if self._postponed is not None and not turns[self._postponed]:
                del turns[self._postponed]
            self._postponed = None
        elif not self._has_advanced and self._postponed is None:
            self._postponed = finished.target.key
            turns[self._postponed] = False
        turns[finished.entry.key] = is_tried

    def _add_findings(
        self, trial_list: TrialList, findings: CheckFindings, source: PlannedExample, parent: str
    ) -> None:
        """Queue the trials that an example has listed. They repeat its seeds and arguments."""
        trial_list.findings.append(findings)
        for listed in findings.trials:
            title_and_pass = (listed.title, listed.is_second_pass)
            entry = PastEntry(
                _key_of(listed), parent=parent, is_second_pass=listed.is_second_pass, round=self._rounds[title_and_pass]
            )
            self._rounds[title_and_pass] += 1
            self.fault_list.log.listed[entry.key] = entry

            target = _Target(_Priority.of(entry, self._last_turn_of(listed)), entry.key)
            priority = target.priority
            descendant = self._targets.get(entry.key)
            if descendant is not None and descendant.priority.last_turn < priority.last_turn:
                target = descendant
                priority = descendant.priority._replace(is_detour=True)
            planned = replace(source, consistency=listed.trial, has_random_faults=False)
            self._waiting.append(_QueuedTrial(priority, len(trial_list.trials), entry, target, planned))
            trial_list.trials.append(listed)

    def _last_turn_of(self, listed: ListedTrial) -> int:
        last_turn = self._last_turns.get(_key_of(listed), 0)
        if last_turn and not listed.trial.is_race and listed.trial.fault is None:
            # It only lists the faults of its request. A search of such trials alone would be Inconclusive.
            return self._latest_search + 1
        return last_turn


def _key_of(listed: ListedTrial) -> str:
    """Name a trial by its requests' names, because an edit of the test shifts their positions."""
    trial = listed.trial
    fault = None if trial.fault is None else (trial.fault.kind, trial.fault.site, trial.fault.nth)
    return entry_key(trial.names or trial.requests, trial.has_prelude, fault)


def _targets_by_ancestor(history: History) -> dict[str, _Target]:
    """Return the most urgent descendant of each trial that has listed others."""
    entries = history.by_key()
    targets: dict[str, _Target] = {}
    for target in sorted(_Target(_Priority.of(entry, entry.last_turn), entry.key) for entry in history.entries):
        ancestor = entries[target.key].parent
        while ancestor in entries and ancestor not in targets:
            targets[ancestor] = target
            ancestor = entries[ancestor].parent
    return targets
