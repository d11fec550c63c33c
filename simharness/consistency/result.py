"""The result of a search that may have met a consistency check. Trials then take the place of single faults."""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from simharness.consistency.findings.distinct_findings import format_findings
from simharness.consistency.findings.finding import Finding
from simharness.consistency.trial_list import LIMITS_OF_EVERY_CHECK, ConsistencyCoverage, TrialList, trials_of
from simharness.report.html.templating import template_beside
from simharness.search.failures import Failure
from simharness.search.options import Options
from simharness.search.result import ListProgress, ResultRecord, SavedReport, SearchResult
from simharness.services.fault_coverage import FaultCoverage, fault_coverage
from simharness.services.faults.fault_list import FaultList
from simharness.services.result import ServiceResult
from simharness.services.search_page import SEARCH_TEMPLATE, Cell, draw_search


class ResultWithCheck(ServiceResult):
    """Adds trials and findings. A replay of saved trials has findings, but no list of trials."""

    def __init__(self, name: str = "") -> None:
        super().__init__(name)
        self.findings: dict[int, Finding] = {}
        """For the failures that are trials, by the same numbers: all trials with the same cause."""

    def ranked_failures(self) -> list[Failure]:
        """Return the failures as they were found, and then the findings by rank."""
        others = [failure for number, failure in self.failures.items() if number not in self.findings]
        numbers = sorted(
            [number for number in self.findings if number in self.failures],
            key=lambda number: (self.findings[number].rank, number),
        )
        return others + [self.failures[number] for number in numbers]

    @property
    def reports_all_failures(self) -> bool:
        """Whether the report shows every failure, as it also does after a replay of saved trials."""
        return super().reports_all_failures or any(failure.is_trial for failure in self.failures.values())

    def format_failures(self, reports: Sequence[SavedReport], options: Options, *, is_full: bool) -> str | None:
        """Return the findings of a consistency check, if there are any."""
        if not any(report.failure.discovery.number in self.findings for report in reports):
            return None
        return format_findings(reports, self.findings, is_full=is_full, is_accepting=options.accept)

    def list_progress(self) -> ListProgress | None:
        """Return the position among the trials, if there are any."""
        trials = trials_of(self.fault_list)
        if trials is None:
            return super().list_progress()
        failed = sum(example in self.failed_examples for example in trials.examples.values())
        text = f"{len(trials.examples)} of {len(trials.trials)} trials, {failed} failed"
        left = len(trials.trials) - len(trials.examples) - len(trials.rejected)
        return ListProgress(text, trials.is_done, left, ends_search=True)

    def draw_page(self, record: ResultRecord, link_to: Callable[[Failure], str]) -> str | None:
        """Return the page, with the findings and the trials."""
        trials = trials_of(self.fault_list)
        if not (trials or self._has_page):
            return None
        return draw_search(
            record,
            self,
            FaultList() if trials else self.fault_list,
            link_to,
            template_beside(__file__),
            parent=SEARCH_TEMPLATE,
            findings=self.findings,
            trials=_trial_cells(trials, self) if trials else None,
        )

    def complete_record(self, record: ResultRecord) -> None:
        """Add the findings, and the limits of the check."""
        super().complete_record(record)
        for failure, failure_record in zip(self.ranked_failures(), record.failures, strict=True):
            if finding := self.findings.get(failure.discovery.number):
                failure_record.finding = _finding_as_data(finding)
        if trials_of(self.fault_list):
            verbose_lines = [*record.list_summary.verbose_lines, LIMITS_OF_EVERY_CHECK]
            record.list_summary = replace(record.list_summary, verbose_lines=verbose_lines, is_whole_search=True)

    def _coverage(self) -> FaultCoverage:
        return coverage_with_trials(self.fault_list)

    def _not_tried(self, coverage: FaultCoverage) -> list[str]:
        # A check has its own account of what was tried.
        return list(coverage.not_tried) if trials_of(self.fault_list) else super()._not_tried(coverage)


class _CoverageOfTrials(FaultCoverage, frozen=True, kw_only=True):
    consistency: ConsistencyCoverage

    def _list_lines(self, option: str) -> list[str]:
        return self.consistency.lines(option)


def coverage_with_trials(fault_list: FaultList) -> FaultCoverage:
    """Count the entries of a list, and its trials if it has any."""
    coverage = fault_coverage(fault_list)
    trials = trials_of(fault_list)
    if trials is None:
        return coverage
    coverage = replace(coverage, consistency=trials.coverage(), not_tried=[*trials.gaps, *coverage.not_tried])
    return _CoverageOfTrials(**asdict(coverage))


def _trial_cells(trial_list: TrialList, stats: SearchResult) -> dict[str, list[Cell]]:
    """Return a cell for each trial, grouped by the requests under test."""
    cells: dict[str, list[Cell]] = {}
    for index, entry in enumerate(trial_list.trials):
        example = trial_list.examples.get(index)
        if example is None:
            cell = Cell("none", f"{entry.description}: not tried")
        elif example not in stats.failed_examples:
            cell = Cell("pass", f"{entry.description}: passed")
        else:
            number = stats.failed_examples[example]
            failures = (stats.failures[number],) if number in stats.failures else ()
            cell = Cell("fail", f"{entry.description}: failure", failures)
        cells.setdefault(entry.title, []).append(cell)
    return cells


def _finding_as_data(finding: Finding) -> dict[str, Any]:
    fields = {"cause": finding.cause, "trials": finding.trials, "differences": list(finding.differences)}
    data: dict[str, Any] = msgspec.to_builtins(fields)
    return data
