"""Builds the HTML page of a search: its verdict, and a table with the result of each fault.

A search of a service test first runs a baseline without faults, and lists possible faults for each
request that it sees. Each later run (an "example") tries some entries of that fault list. The table
has a row per request, with a cell for each entry. `search_page.html` holds the markup.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from simharness.report import coverage_text
from simharness.report.html.templating import render, template_beside
from simharness.search.failures import Failure
from simharness.search.result import ResultRecord, SearchResult, SearchVerdict
from simharness.services.faults.fault_list import Entry, EntryStatus, FaultList

SEARCH_TEMPLATE: Final = template_beside(__file__)
_MEANINGS: Final = {
    SearchVerdict.PASS: "No example failed.",
    SearchVerdict.FAIL: "",  # the headline of the failure follows
    SearchVerdict.INCONCLUSIVE: "No example failed, but the search tested too little for a Pass.",
    SearchVerdict.UNFINISHED: "The search was stopped before it had a verdict.",
}


class Cell(NamedTuple):
    """The result of one fault."""

    style: str
    """A CSS class: `pass`, `fail`, `inconclusive`, or `none` for a fault that was not tried."""
    text: str
    failures: tuple[Failure, ...] = ()
    """The failures that are linked after the text."""


def cell_of(entry: Entry, stats: SearchResult) -> Cell:
    """Return the result of a fault."""
    label = entry.variant.value
    if entry.status is EntryStatus.PENDING:
        return Cell("none", label)
    if entry.status is not EntryStatus.TRIED:
        return Cell("inconclusive", f"{label}: {entry.status.value}")
    failure_numbers = [stats.failed_examples.get(example) for example in entry.examples]
    failures = tuple(failure for number, failure in stats.failures.items() if number in failure_numbers)
    caused = failures
    if entry.site.type == "line":
        # An example stalls at many source lines. Only the stalls that survive shrinking are to blame.
        caused = tuple(failure for failure in failures if entry.site in failure.sites)
    if caused:
        return Cell("fail", f"{label}: failure", caused)
    if any(example not in stats.failed_examples for example in entry.examples):
        return Cell("pass", f"{label}: passed")
    # Every example with this fault failed for some other reason.
    return Cell("inconclusive", f"{label}: hidden by", failures)


def draw_search(
    record: ResultRecord,
    stats: SearchResult,
    fault_list: FaultList,
    link_to: Callable[[Failure], str],
    template: str = SEARCH_TEMPLATE,
    **values: object,
) -> str:
    """Return the page of a search.

    Args:
        record: Its verdict, and what the terminal says about it.
        stats: Its failures.
        fault_list: The faults that it has listed.
        link_to: Returns the address of the page of a failure.
        template: `SEARCH_TEMPLATE`, or a template that extends it.
        values: What such a template needs in addition.
    """
    rows = []
    for (site, nth), entries in fault_list.by_request().items():
        cells_by_site_type: dict[str, list[Cell]] = {}
        for entry in entries:
            cells_by_site_type.setdefault(entry.site.type, []).append(cell_of(entry, stats))
        rows.append((site, nth, entries[0].is_write, cells_by_site_type))
    return render(
        template,
        title=record.name,
        record=record,
        coverage_text=coverage_text,
        meaning=_MEANINGS[record.verdict],
        failures=stats.ranked_failures(),
        rows=rows,
        link_to=link_to,
        **values,
    )
