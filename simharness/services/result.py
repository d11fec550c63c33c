"""The result of a service test's search. It is a `SearchResult` with a list of faults."""

from collections.abc import Callable, Iterator

import msgspec

from simharness.processes.shared.service_events import is_test_event
from simharness.report.coverage_text import not_hit
from simharness.search.failures import Failure
from simharness.search.result import MAX_LIST_SECONDS, ListProgress, ListSummary, ResultRecord, SearchResult
from simharness.services.fault_coverage import FaultCoverage, fault_coverage
from simharness.services.faults.fault_list import EntryStatus, FaultList
from simharness.services.search_page import draw_search
from simharness.services.shared.service_table import table_of


class ServiceResult(SearchResult):
    """The examples, coverage and failures of one search of a service test, or of an existing test under `--simulate`."""

    def __init__(self, name: str = "", *, is_existing_test: bool = False) -> None:
        super().__init__(name)
        self._is_existing_test = is_existing_test
        self.fault_list = FaultList()
        """The single faults that the search has found and tried."""

    @property
    def reports_all_failures(self) -> bool:
        """Whether the report shows every failure, as it does after a search through a list."""
        return bool(self.fault_list.examples)

    def list_progress(self) -> ListProgress | None:
        """Return the position among the single faults."""
        fault_list = self.fault_list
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
        return draw_search(record, self, self.fault_list, link_to) if self._has_page else None

    @property
    def _has_page(self) -> bool:
        return bool(self.fault_list.entries or (self.fault_list.examples and self.hits.by_kind))

    def complete_record(self, record: ResultRecord) -> None:
        """Add the coverage of the list, and its gaps."""
        coverage = self._coverage()
        record.existing_test = self._is_existing_test
        record.events = {kind: count for kind, count in record.events.items() if not is_test_event(kind)}
        record.not_tried = self._not_tried(coverage)
        if not self.fault_list.examples:
            return
        record.fault_coverage = msgspec.to_builtins(coverage)
        record.list_summary = ListSummary(
            lines=coverage.lines(self._option_to_try_more()),
            verbose_lines=coverage.start_lines(),
            has_untried=coverage.tried < coverage.single_faults,
        )

    def _coverage(self) -> FaultCoverage:
        return fault_coverage(self.fault_list)

    def _option_to_try_more(self) -> str:
        if self.list_seconds > MAX_LIST_SECONDS:
            return ""
        if "--sim-all-faults" not in self.options:
            return "--sim-all-faults"
        if self.failures and "--sim-keep-going" not in self.options:
            return "--sim-keep-going"
        return "--sim-all-faults without a limit on examples or time"

    def _not_tried(self, coverage: FaultCoverage) -> list[str]:
        return [*self._not_hit(), *coverage.not_tried, *self._untried_startups()]

    def _not_hit(self) -> list[str]:
        if self._is_existing_test:  # `--simulate` has its own account of what was tried
            return []
        largest = self.determinism.largest_scenario
        service_of = {} if largest is None else table_of(largest).service_by_peer()
        # `not_tried` names the idle services.
        peers = [peer for peer in self.exposed_peers if service_of.get(peer) not in self.fault_list.idle]
        return list(not_hit(self, peers))

    def _untried_startups(self) -> Iterator[str]:
        fault_list = self.fault_list
        largest = self.determinism.largest_scenario
        if largest is None:
            return
        has_services = len(largest.peers) > 1  # one peer runs the test function
        if has_services and 0 < len(fault_list.shared_starts) < fault_list.examples:
            # `--simulate` always shares its start.
            yield "most startup races" if self._is_existing_test else "most startup races (shared_starts=False)"
