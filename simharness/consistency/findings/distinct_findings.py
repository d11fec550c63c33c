"""Group the failed trials of a consistency check by their cause, and list the groups at the end of a test."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from simharness.consistency.findings.diagnosis import diagnose
from simharness.consistency.findings.finding import Finding
from simharness.consistency.findings.trial_failure import TrialFailure
from simharness.consistency.formats import Difference
from simharness.report.story.short_text import COLUMNS, cut
from simharness.search.distinct_failures import DistinctFailures
from simharness.search.failures import Failure
from simharness.search.result import SavedReport
from simharness.support.safe_repr import counted, without_controls

_MAX_TRIAL_REPORTS: Final = 3


@dataclass(frozen=True)
class DistinctFindings(DistinctFailures):
    """The distinct failures of a service test. Failures other than trials are told apart as usual."""

    findings: dict[int, Finding]
    """The trials with the same cause, by the number of their first failure."""

    def examined(self, failure: Failure) -> Failure:
        """Diagnose a failed trial, unless all its differences are known."""
        if not isinstance(failure, TrialFailure):
            return failure
        if all(self._earlier_with(difference, failure) for difference in failure.differences):
            return failure
        return replace(failure, cause=diagnose(failure, self.session.kinds))

    def repeated_by(self, failure: Failure) -> Failure | None:
        """Return the first failure with the same cause as a trial."""
        if not (isinstance(failure, TrialFailure) and failure.differences):
            return super().repeated_by(failure)
        if failure.cause is None:  # it has only known differences
            return self._earlier_with(failure.differences[0], failure)
        return self._first_earlier(failure, lambda finding: finding.has_cause_of(failure))

    def count(self, failure: Failure, number: int) -> bool:
        """Add a trial to a finding. Return whether it has a new difference."""
        if not (isinstance(failure, TrialFailure) and failure.differences):
            return False
        self.findings.setdefault(number, Finding(failure)).add(failure)
        return failure.cause is not None

    def forget_occurrences(self, number: int) -> None:
        """Remove a finding."""
        self.findings.pop(number, None)

    def _earlier_with(self, difference: Difference, failure: Failure) -> Failure | None:
        return self._first_earlier(failure, lambda finding: difference in finding.differences)

    def _first_earlier(self, failure: Failure, fits: Callable[[Finding], bool]) -> Failure | None:
        for earlier in self._found_before(failure):
            finding = self.findings.get(earlier.discovery.number)
            # An `xfail` marker may expect only one of the trials with a cause.
            if finding and fits(finding) and self._are_equally_expected(earlier, failure):
                return earlier
        return None


def format_findings(
    reports: Sequence[SavedReport], findings: Mapping[int, Finding], *, is_full: bool, is_accepting: bool
) -> str:
    """Format the findings of a consistency check. The last lines list them all, one line each."""
    texts = []
    not_printed = []
    index = [f"{counted(len(reports), 'finding')}:"]
    for number, report in enumerate(reports, 1):
        finding = findings.get(report.failure.discovery.number)
        if is_full or number <= _MAX_TRIAL_REPORTS:
            other_trials = _describe_other_trials(finding, is_full=is_full) if finding else []
            texts.append("\n".join([report.text(), *other_trials]))
        else:
            not_printed.append(f"{number:>3}. {report.location}")
        summary = _summarise_finding(finding) if finding else report.failure.signature
        index.append(cut(f"{number:>3}. {summary}", COLUMNS))
    if not_printed:
        texts.append("\n".join(["The other reports, which `pytest -v` also prints:", *not_printed]))
    ending = index if len(reports) > 1 else []
    if not is_accepting:
        ending.append("To keep a finding without failing the test, run `pytest --sim-accept`.")
    return without_controls("\n\n".join((*texts, "\n".join(ending))).rstrip())


def _summarise_finding(finding: Finding) -> str:
    """Return one line. It names the requests, because several findings may have the same title."""
    requests = cut(finding.first.differences[0].requests, COLUMNS // 2)
    ending = f": {requests} ({counted(finding.trials, 'trial')})"
    return cut(finding.cause.title, COLUMNS - len("100. ") - len(ending)) + ending


def _describe_other_trials(finding: Finding, *, is_full: bool) -> list[str]:
    """Say what the other trials of a finding add to its report, so that a second bug among them stays visible."""
    if finding.trials == 1:
        return []
    lines = [f"same cause: {finding.extent}"]
    others = [difference for difference in finding.differences if difference not in finding.first.differences]
    if is_full:
        return lines + [f"  {difference}" for difference in others]
    first_requests = finding.first.differences[0].requests
    if requests := dict.fromkeys(other.requests for other in others if other.requests != first_requests):
        lines.append(cut(f"  also in: {', '.join(requests)}", 2 * COLUMNS))
    shown_subjects = [difference.subject for difference in finding.first.differences]
    if subjects := dict.fromkeys(other.subject for other in others if other.subject not in shown_subjects):
        lines.append(cut(f"  also wrong: {', '.join(subjects)}", 2 * COLUMNS))
    return lines
