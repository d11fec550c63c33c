"""The result of a service test's search. It is a `SearchResult` with a list of faults or trials."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import msgspec

from simharness.consistency.findings.distinct_findings import format_findings
from simharness.consistency.findings.finding import Finding
from simharness.consistency.trial_list import (
    LIMITS_OF_EVERY_CHECK,
    trials_of,
)
from simharness.processes.shared.service_events import is_test_event
from simharness.search.failures import Failure
from simharness.search.options import Options
from simharness.search.result import MAX_LIST_SECONDS, ListProgress, SavedReport, SearchResult
from simharness.search.result_record import ListSummary, ResultRecord
from simharness.services.fault_coverage import fault_coverage, not_tried
from simharness.services.faults.fault_list import EntryStatus, FaultList
from simharness.services.search_page import draw_search
from simharness.services.shared.service_table import table_of


class ServiceResult(SearchResult):
    """The examples, coverage and failures of one search of a service test, or of an existing test under `--simulate`."""

    def __init__(self, name: str = "", *, is_existing_test: bool = False) -> None:
        super().__init__(name)
        self._is_existing_test = is_existing_test
        self.fault_list = FaultList()
        """The single faults or the trials that the search has found and tried."""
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
        """Whether the report shows every failure: after a search through a list, or a replay of saved trials."""
        return bool(self.fault_list.examples) or any(failure.is_trial for failure in self.failures.values())

    def format_failures(self, reports: Sequence[SavedReport], options: Options, *, is_full: bool) -> str | None:
        """Return the findings of a consistency check, if there are any."""
        if not any(report.failure.discovery.number in self.findings for report in reports):
            return None
        return format_findings(reports, self.findings, is_full=is_full, is_accepting=options.accept)

    def list_progress(self) -> ListProgress | None:
        """Return the position among the trials, or among the single faults."""
        fault_list = self.fault_list
        if trials := trials_of(fault_list):
            failed = sum(example in self.failed_examples for example in trials.examples.values())
            text = f"{len(trials.examples)} of {len(trials.trials)} trials, {failed} failed"
            left = len(trials.trials) - len(trials.examples) - len(trials.rejected)
            return ListProgress(text, trials.is_done, left, ends_search=True)
        if not fault_list.entries:
            return None
        pending = fault_list.count(EntryStatus.PENDING)
        done = len(fault_list.entries) - pending
        # Some examples serve other purposes, and an example with stalls tries several entries.
        examples_left = pending * fault_list.examples // done if done else pending
        text = f"{done} of {len(fault_list.entries)} single faults"
        return ListProgress(text, fault_list.is_done, examples_left, ends_search=False)

    def draw_page(self, record: ResultRecord, link_to: Callable[[Failure], str]) -> str | None:
        """Return the page, if the search has a list or a fault had an effect."""
        fault_list = self.fault_list
        if fault_list.entries or trials_of(fault_list) or (fault_list.examples and self.hits.by_kind):
            return draw_search(record, self, fault_list, self.findings, link_to)
        return None

    def complete_record(self, record: ResultRecord) -> None:
        """Add the coverage of the list, its gaps and the findings."""
        record.existing_test = self._is_existing_test
        record.events = {kind: count for kind, count in record.events.items() if not is_test_event(kind)}
        record.not_tried = [*self._not_hit(), *not_tried(self.fault_list), *self._untried_startups()]
        for failure, failure_record in zip(self.ranked_failures(), record.failures, strict=True):
            if finding := self.findings.get(failure.discovery.number):
                failure_record.finding = _finding_as_data(finding)
        if not self.fault_list.examples:
            return
        coverage = fault_coverage(self.fault_list)
        is_check = coverage.consistency is not None
        record.fault_coverage = msgspec.to_builtins(coverage)
        record.list_summary = ListSummary(
            lines=coverage.lines(self._option_to_try_more()),
            verbose_lines=[*coverage.start_lines(), *([LIMITS_OF_EVERY_CHECK] if is_check else [])],
            has_untried=coverage.tried < coverage.single_faults,
            is_whole_search=is_check,
        )

    def _option_to_try_more(self) -> str:
        if self.list_seconds > MAX_LIST_SECONDS:
            return ""
        if "--sim-all-faults" not in self.options:
            return "--sim-all-faults"
        if self.failures and "--sim-keep-going" not in self.options:
            return "--sim-keep-going"
        return "--sim-all-faults without a limit on examples or time"

    def _not_hit(self) -> list[str]:
        # Consistency checks and tests under `--simulate` have their own account of what was tried.
        if trials_of(self.fault_list) or self._is_existing_test:
            return []
        largest = self.determinism.largest_scenario
        service_of = {} if largest is None else table_of(largest).service_by_peer()
        # `not_tried` names the idle services.
        return self.not_hit([peer for peer in self.exposed_peers if service_of.get(peer) not in self.fault_list.idle])

    def _untried_startups(self) -> Iterator[str]:
        fault_list = self.fault_list
        largest = self.determinism.largest_scenario
        if largest is None or trials_of(fault_list):
            return
        has_services = len(largest.peers) > 1  # one peer runs the test function
        if has_services and 0 < len(fault_list.shared_starts) < fault_list.examples:
            # `--simulate` always shares its start.
            yield "most startup races" if self._is_existing_test else "most startup races (shared_starts=False)"


def _finding_as_data(finding: Finding) -> dict[str, Any]:
    fields = {"cause": finding.cause, "trials": finding.trials, "differences": list(finding.differences)}
    data: dict[str, Any] = msgspec.to_builtins(fields)
    return data
