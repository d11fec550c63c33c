"""Plan the examples of a test with services, which may have a consistency check.

Only a run shows whether the test uses `world.check_consistency`. So every search begins as
`BaselinePlanner` plans it, and switches to trials once a baseline reports a check.
`trial_queue.py` decides the order of those trials.
"""

from typing import Final

from msgspec.structs import replace

from simharness.consistency.trial_list import CheckFindings, ListWithTrials, TrialList, check_in
from simharness.consistency.trial_queue import QueuedTrial, TrialQueue
from simharness.services.faults.planned_example import Findings, PlannedExample
from simharness.services.faults.planner import BaselinePlanner

_SHORT_SEARCH_EXAMPLES: Final = 24
"""Until this many examples have run, the order of trials matters more than keeping all cores busy."""


class ServicePlanner(BaselinePlanner):
    """Turns the trials of a consistency check into examples, and records their results.

    A trial moves from `_trial_queue` to `_running_trials`. Its result goes into the `TrialList`,
    and may list further trials. When all have finished, the search ends, unless the test draws
    arguments. In that case, a new baseline lists new trials.
    """

    fault_list: ListWithTrials

    def _set_up(self) -> None:
        self.fault_list = ListWithTrials(history=self.fault_list.history)
        super()._set_up()
        self._trial_queue = TrialQueue(self.fault_list.history, self.fault_list.log)
        self._running_trials: dict[str, QueuedTrial] = {}
        """The trials that await a result, by the `own_seed` of their example."""
        self._must_check_all_requests = bool(self.fault_list.history)
        """The verdict needs to know what each request does alone, which the request's first trial
        reports. A resumed search may skip those trials, so one trial reports on all requests."""

    def _next_example(self, baseline: PlannedExample) -> PlannedExample | None:
        if self.fault_list.trials is None:
            return super()._next_example(baseline)
        if self._trial_queue.is_empty:
            needs_new_baseline = self._has_arguments and not self._running
            return baseline if needs_new_baseline else None
        if self._should_wait_for_result():
            return None
        return self._start_next_trial(baseline.own_seed)

    def _should_wait_for_result(self) -> bool:
        """Tell whether to leave cores idle, so that a short search does not end before its most urgent trial."""
        if self.fault_list.examples >= _SHORT_SEARCH_EXAMPLES:
            return False
        return self._trial_queue.expects_more_urgent_trial(self._running_trials.values())

    def _start_next_trial(self, own_seed: str) -> PlannedExample:
        trial = self._trial_queue.take()
        self._running_trials[own_seed] = trial
        planned = replace(trial.planned, own_seed=own_seed, checks_all_requests=self._must_check_all_requests)
        self._must_check_all_requests = False
        return planned

    def _enter(self, planned: PlannedExample, findings: Findings, example: int) -> None:
        if planned.consistency is not None:
            self._finish_trial(planned, findings, example)
        elif (check := check_in(findings)) is not None:  # a baseline with a check
            self._add_findings(check, planned, parent=None)
        else:
            super()._enter(planned, findings, example)

    def _finish_trial(self, planned: PlannedExample, findings: Findings, example: int) -> None:
        trial_list = self.fault_list.trials
        assert trial_list is not None
        trial = self._running_trials.pop(planned.own_seed)
        self._trial_queue.finish(trial, was_tried=not findings.is_rejected)
        if findings.is_rejected:
            trial_list.rejected.add(trial.number)
            if planned.checks_all_requests:  # a rejected example reports nothing
                self._must_check_all_requests = True
        else:
            trial_list.examples[trial.number] = example
        if (check := check_in(findings)) is not None:
            self._add_findings(check, planned, parent=trial)

    def _add_findings(self, findings: CheckFindings, source: PlannedExample, parent: QueuedTrial | None) -> None:
        """Record what the example `source` has found, and queue its trials. They repeat its seeds and arguments."""
        if self.fault_list.trials is None:
            self.fault_list.trials = TrialList()
        trial_list = self.fault_list.trials
        trial_list.findings.append(findings)
        for listed in findings.trials:
            planned = replace(source, consistency=listed.trial, has_random_faults=False)
            self._trial_queue.add(listed, planned, number=len(trial_list.trials), parent=parent)
            trial_list.trials.append(listed)
