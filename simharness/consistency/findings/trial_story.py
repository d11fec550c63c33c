"""The story of a trial. Its `TrialReport` replaces the history, and opens the page."""

from functools import cached_property
from typing import Final

from simharness.consistency.findings.diagnosis import cause_of
from simharness.consistency.findings.steps import steps_of
from simharness.consistency.findings.trial_failure import TrialFailure
from simharness.consistency.findings.trial_log import TrialLog, read_trial
from simharness.consistency.findings.trial_report import TrialReport
from simharness.report.html.templating import template_beside
from simharness.report.story.failure_history import History
from simharness.report.story.run_report import FailedCheck
from simharness.report.story.run_story import PageTemplate, Story
from simharness.report.story.states import SampledStates
from simharness.search.failures import Failure
from simharness.services.cluster_story import ClusterStory
from simharness.services.shared.service_table import trial_of
from simharness.simulator.scenario.scenario import Scenario

_MARGIN_NS: Final = 20_000_000


class TrialStory(ClusterStory):
    """The story of a run whose scenario has a trial. If the trial never begins, it is the story of any service test."""

    has_custom_report = True

    @cached_property
    def _report(self) -> TrialReport | None:
        log = read_trial(self.run.trace, self.requests)
        return None if log is None else TrialReport(log, cause_of(log), steps_of(log))

    @classmethod
    def custom_report(cls, failure: Failure, history: History | None) -> TrialReport | None:
        """Return the report of a failed trial. Without a history, it lists no SQL statements."""
        trial = trial_of(failure.scenario)
        if trial is None or not isinstance(failure, TrialFailure):
            return None
        if history is None:
            log = TrialLog(trial=trial, found=failure.inconsistency)
            return TrialReport(log, failure.cause or cause_of(log))
        if isinstance(history.custom, TrialReport):
            return history.custom._replace(cause=failure.cause or history.custom.cause)
        return None

    def history(self, samples: SampledStates, failure: FailedCheck) -> History:
        """Return the report of the trial in place of any rows."""
        return super().history(samples, failure) if self._report is None else History(custom=self._report)

    def opening_span(self) -> tuple[int, int] | None:
        """Return the span of the trial's requests."""
        if self._report is None or not self._report.steps:
            return super().opening_span()
        steps = self._report.steps
        return steps[0].at_ns - _MARGIN_NS, min(steps[-1].at_ns + _MARGIN_NS, self.run.end_ns)

    def page_template(self) -> PageTemplate:
        """Put the report of the trial at the top."""
        parent = super().page_template()
        return PageTemplate(template_beside(__file__), {**parent.values, "parent": parent.name})


def choose_story(scenario: Scenario) -> type[Story]:
    """Implement the hook `story`."""
    return ClusterStory if trial_of(scenario) is None else TrialStory
