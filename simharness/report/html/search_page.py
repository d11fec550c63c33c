"""The page of a search: its verdict, and the requests of its baseline with the result of each fault."""

from collections.abc import Callable
from typing import Final, NamedTuple

from simharness.report.html.templating import render
from simharness.search.coverage.fault_list import Entry, EntryStatus
from simharness.search.failures import Failure
from simharness.search.result import SearchResult, SearchVerdict
from simharness.search.result_record import ResultRecord

_MEANINGS: Final = {
    SearchVerdict.PASS: "No example failed.",
    SearchVerdict.FAIL: "",  # the headline of the failure follows
    SearchVerdict.INCONCLUSIVE: "No example failed, but the search tested too little for a Pass.",
    SearchVerdict.UNFINISHED: "The search was stopped before it had a verdict.",
}


class Cell(NamedTuple):
    """The result of one fault."""

    style: str
    text: str
    failures: tuple[Failure, ...] = ()


def cell_of(entry: Entry, stats: SearchResult) -> Cell:
    """Return the result of a fault."""
    label = entry.variant.value
    if entry.status is EntryStatus.PENDING:
        return Cell("none", label)
    if entry.status is not EntryStatus.TRIED:
        return Cell("inconclusive", f"{label}: {entry.status.value}")
    numbers = [stats.failed_examples.get(example) for example in entry.examples]
    failures = tuple([failure for number, failure in stats.failures.items() if number in numbers])
    # An example stalls at many lines, and only those of the shrunk failure have caused it.
    if caused := tuple([failure for failure in failures if entry.site.type != "line" or entry.site in failure.sites]):
        return Cell("fail", f"{label}: failure", caused)
    return (
        Cell("pass", f"{label}: passed") if None in numbers else Cell("inconclusive", f"{label}: hidden by", failures)
    )


def trial_cells(stats: SearchResult) -> dict[str, list[Cell]]:
    """Return the result of each trial of a consistency check, by its requests."""
    cells: dict[str, list[Cell]] = {}
    if (listed := stats.fault_list.consistency) is None:
        return cells
    for index, entry in enumerate(listed.trials):
        if (example := listed.examples.get(index)) is None:
            cell = Cell("none", f"{entry.description}: not tried")
        elif (number := stats.failed_examples.get(example)) is None:
            cell = Cell("pass", f"{entry.description}: passed")
        else:
            cell = Cell(
                "fail", f"{entry.description}: failure", (stats.failures[number],) if number in stats.failures else ()
            )
        cells.setdefault(entry.title, []).append(cell)
    return cells


def draw_search(record: ResultRecord, stats: SearchResult, link_to: Callable[[Failure], str]) -> str:
    """Return the page of a search.

    Args:
        record: Its verdict, and what the terminal says about it.
        stats: Its fault list and failures.
        link_to: Returns the address of the page of a failure.
    """
    rows = []
    for (site, nth), entries in stats.fault_list.by_request().items():
        stages: dict[str, list[Cell]] = {}
        for entry in entries:
            stages.setdefault(entry.site.type, []).append(cell_of(entry, stats))
        rows.append((site, nth, entries[0].is_write, stages))
    return render(
        "search.html",
        title=record.name,
        record=record,
        meaning=_MEANINGS[record.verdict],
        failures=list(stats.failures.values()),
        rows=rows,
        trials=trial_cells(stats),
        link_to=link_to,
    )
