"""The page of a search: its verdict, and a table of its sites and outcomes, with a link for each failure."""

from collections.abc import Callable
from typing import Final, NamedTuple

from simharness.search.failures import Failure
from simharness.search.result import SearchResult, SearchVerdict
from simharness.search.result_record import ResultRecord
from simharness.search.site_list import Entry, Outcome, Pair, Rank
from simharness.view.templating import render

_MEANINGS: Final = {
    SearchVerdict.PASS: "No example failed.",
    SearchVerdict.FAIL: "",  # the headline of the failure follows
    SearchVerdict.INCONCLUSIVE: "No example failed, but the search tested too little for a Pass.",
    SearchVerdict.UNFINISHED: "The search was stopped before it had a verdict.",
}
_HEADINGS: Final = {
    Rank.WRITE: "Writes",
    Rank.READ: "Reads",
    Rank.HANDSHAKE: "Handshakes",
    Rank.RECOVERY_FILE: "Changes of files after a fault",
    Rank.OWN_LINE: "Lines of the project",
    Rank.LIBRARY_LINE: "Lines of libraries",
    Rank.LONE_LINE: "Lines without other threads or tasks",
}


class Cell(NamedTuple):
    """The result of one pair."""

    style: str
    text: str
    failures: tuple[Failure, ...] = ()


def cell_of(entry: Entry, stats: SearchResult) -> Cell:
    """Return the result of a pair."""

    def failures_in(examples: list[int]) -> tuple[Failure, ...]:
        numbers = [stats.failed_examples.get(example) for example in examples]
        return tuple([failure for number, failure in stats.failures.items() if number in numbers])

    if caused := failures_in(entry.tried_in):
        return Cell("fail", "failure", caused)
    if entry.tried_in:
        return Cell("pass", f"passed {len(entry.tried_in)}")
    if entry.hidden_in:
        return Cell("inconclusive", "hidden by", failures_in(entry.hidden_in))
    return Cell("inconclusive", "not reached") if entry.is_unreached else Cell("none", "not tried")


def draw_search(record: ResultRecord, stats: SearchResult, link_to: Callable[[Failure], str]) -> str:
    """Return the page of a search.

    Args:
        record: Its verdict, and what the terminal says about it.
        stats: Its sites and failures.
        link_to: Returns the address of the page of a failure.
    """
    entries = list(stats.sites)
    outcomes = [outcome for outcome in Outcome if any(entry.pair.outcome is outcome for entry in entries)]
    groups: dict[str, list[tuple[Entry, list[Cell | None]]]] = {}
    for site in stats.sites.sites:
        row = [stats.sites.get(Pair(site, outcome)) for outcome in outcomes]
        first = min(filter(None, row), key=lambda entry: entry.rank)
        cells = [None if entry is None else cell_of(entry, stats) for entry in row]
        groups.setdefault(_HEADINGS[first.rank], []).append((first, cells))
    return render(
        "search.html",
        title=record.name,
        record=record,
        meaning=_MEANINGS[record.verdict],
        failures=list(stats.failures.values()),
        outcomes=[outcome.value for outcome in outcomes],
        groups=groups,
        unlisted=list(stats.sites.unlisted),
        link_to=link_to,
    )
