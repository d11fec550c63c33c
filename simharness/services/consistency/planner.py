"""Plan a test with services. Only its first run shows whether it has a block of `world.check_consistency`."""

from collections import Counter
from heapq import heappop, heappush
from typing import NamedTuple

from msgspec.structs import replace

from simharness.search.coverage.trial_list import CheckFindings, TrialList
from simharness.services.faults.planned_example import Findings, PlannedExample
from simharness.services.faults.planner import BaselinePlanner


class _WaitingTrial(NamedTuple):
    """A trial that has not started. The first three fields are its priority, lowest first."""

    is_second_pass: bool
    round: int
    """How many earlier trials of the same pass have the same requests. Every pair gets a turn before any gets another."""
    number: int
    """Its index in the `TrialList`."""
    planned: PlannedExample


class ServicePlanner(BaselinePlanner):
    """Runs the trials of a consistency check, if a baseline has one. It ends with them, unless the test draws other arguments."""

    def _set_up(self) -> None:
        super()._set_up()
        self._waiting: list[_WaitingTrial] = []
        """A heap."""
        self._rounds = Counter[tuple[str, bool]]()
        """The number of listed trials, by title and pass."""
        self._running_trials: dict[str, int] = {}
        """The index of each running trial in the list, by its `own_seed`."""

    def _next_example(self, baseline: PlannedExample) -> PlannedExample | None:
        if self.fault_list.consistency is None:
            return super()._next_example(baseline)
        if self._waiting:
            waiting = heappop(self._waiting)
            self._running_trials[baseline.own_seed] = waiting.number
            return replace(waiting.planned, own_seed=baseline.own_seed)
        if self._has_arguments and not self._running:
            return baseline
        return None

    def _enter(self, planned: PlannedExample, findings: Findings, example: int) -> None:
        if planned.consistency is None and findings.consistency is None:
            super()._enter(planned, findings, example)
            return
        if self.fault_list.consistency is None:
            self.fault_list.consistency = TrialList()
        trial_list = self.fault_list.consistency
        if planned.consistency is not None:
            number = self._running_trials.pop(planned.own_seed)
            if findings.is_rejected:
                trial_list.rejected.add(number)
            else:
                trial_list.examples[number] = example
        if findings.consistency is not None:
            self._add_findings(trial_list, findings.consistency, planned)

    def _add_findings(self, trial_list: TrialList, findings: CheckFindings, source: PlannedExample) -> None:
        """Queue the trials that an example has listed. They repeat its seeds and arguments."""
        trial_list.findings.append(findings)
        for entry in findings.trials:
            planned = replace(source, consistency=entry.trial, has_random_faults=False)
            key = (entry.title, entry.is_second_pass)
            waiting = _WaitingTrial(entry.is_second_pass, self._rounds[key], len(trial_list.trials), planned)
            heappush(self._waiting, waiting)
            self._rounds[key] += 1
            trial_list.trials.append(entry)
