"""Chooses which requests and program events appear in a failure history.

`requests.py` groups the requests into transactions, and `relevance.py` ranks the groups. This module
turns each ranked item into a candidate, whose rows are shown either completely or not at all. It then
takes the best candidates that fit into `_MAX_ROWS`. `run_story.py` adds faults and evidence.

For example, two transactions that race give three candidates: the pair, and each transaction alone.
Rows are identified by `HistoryRow.order`, so a request is listed once however many of its candidates
are chosen. A smaller `Relevance` is better, and so is a smaller `HistoryRow.rank`, which decides the
rows that survive in a one-screen report. The "key times" are the starts and ends of faults, and the
time of the failure.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Final, NamedTuple

from simharness.processes.protocols.packet_reading import Request
from simharness.processes.report.relevance import Ranked, Relevance, rank_requests
from simharness.processes.report.requests import MIN_REPEATS, Group, abbreviated, describe_origin, groups_of
from simharness.processes.shared.service_events import TEST_BEGAN
from simharness.report.story.event_meaning import Role, meaning_of
from simharness.report.story.failure_history import HistoryRow
from simharness.report.story.record_text import describe_event
from simharness.report.story.timeline import Timeline, distance_ns
from simharness.simulator.scenario.checks import Event
from simharness.support.units import seconds

_MAX_ROWS: Final = 36
_MAX_OVERLAPS: Final = 3


class _Candidate(NamedTuple):
    """Rows that belong together. A transaction that races occurs in more than one candidate."""

    ranked: Ranked
    rows: Sequence[HistoryRow]


def request_rows(
    timeline: Timeline, requests: Sequence[Request], cited: Sequence[Event], failed_ns: int
) -> list[HistoryRow]:
    """Return the rows of the most relevant requests and events, unsorted.

    Args:
        timeline: The failed run.
        requests: The requests up to the failure, in the order in which they were sent.
        cited: The events that the failed check cites. They get no row here.
        failed_ns: The time of the failure.
    """
    trace = timeline.run.trace
    mutation_times = [event.at_ns for event in trace.of_kind("Mutation")]
    key_times = sorted([*mutation_times, *(fault.end_ns for fault in timeline.faults), failed_ns])
    # Skip the start-up of the services and the readiness probes, which precede the test function.
    began_ns = next((event.at_ns for event in trace.of_kind(TEST_BEGAN)), 0)
    during_test = [request for request in requests if (request.end_ns or failed_ns) >= began_ns]
    groups = groups_of(during_test, first_fault_ns=key_times[0])
    # Requests are numbered after all events, so `HistoryRow.order` identifies a row.
    order = {request: len(trace.events) + index for index, request in enumerate(requests, 1)}

    candidates = [
        _Candidate(Ranked(Relevance.WARNING, ()), [row]) for row in _event_rows(timeline, cited, began_ns, failed_ns)
    ]
    for ranked in rank_requests(groups, [event.host for event in cited]):
        rows = [row for group in ranked.groups for row in _group_rows(group, order)]
        candidates.append(_Candidate(ranked, rows))
    candidates.sort(key=lambda candidate: _priority(candidate, key_times))
    chosen = _choose_rows(candidates)
    overlaps = _overlap_rows(candidates, chosen, order)
    return [*chosen.values(), *islice(overlaps, _MAX_OVERLAPS)]


def _group_rows(group: Group, order: Mapping[Request, int]) -> list[HistoryRow]:
    rows = []
    for requests, text in group.texts():
        first = requests[0]
        can_write = any(request.effect.can_write for request in requests)
        row = HistoryRow(
            at_ns=first.sent_at_ns,
            order=order[first],
            where=f"{first.client} to {first.server}",
            text=text,
            style="write" if can_write else "",
            records=len(group.times) * len(requests),
            origin=describe_origin(first),
        )
        rows.append(row)
    return rows[-_MAX_ROWS // 2 :]  # so that two long transactions fit


def _priority(candidate: _Candidate, key_times: Sequence[int]) -> tuple[Relevance, int, int]:
    """Return a sort key that puts the best candidate first.

    Time only breaks ties: among many writes to one key, we prefer those near a fault or the failure.
    """
    start_ns = min(candidate.rows).at_ns
    end_ns = max(candidate.rows).at_ns
    index = bisect_left(key_times, start_ns)
    neighbours = key_times[max(0, index - 1) : index + 1]
    gap_ns = min(distance_ns(at_ns, start_ns, end_ns) for at_ns in neighbours)
    return candidate.ranked.relevance, -len(candidate.ranked.contested), gap_ns


def _choose_rows(candidates: Sequence[_Candidate]) -> dict[int, HistoryRow]:
    """Return the rows of the first candidates that fit, keyed by `order`. Earlier choices rank better.

    The first round limits each relevance to about half of the rows, or one busy key could hide all
    errors. It also skips unrelated requests. The second round fills whatever room is left.
    """
    chosen: dict[int, HistoryRow] = {}
    row_counts = Counter[Relevance]()
    for is_first_round in (True, False):
        for ranked, rows in candidates:
            new_rows = {row.order: row._replace(rank=len(chosen) + 1) for row in rows if row.order not in chosen}
            row_count = row_counts[ranked.relevance]
            exceeds_share = row_count > 0 and row_count + len(new_rows) > _MAX_ROWS // 2
            is_unrelated = ranked.relevance >= Relevance.WRITES
            if is_first_round and (exceeds_share or is_unrelated):
                continue
            if len(chosen) + len(new_rows) <= _MAX_ROWS:
                chosen |= new_rows
                row_counts[ranked.relevance] += len(new_rows)
    return chosen


def _overlap_rows(
    candidates: Sequence[_Candidate], chosen: Mapping[int, HistoryRow], order: Mapping[Request, int]
) -> Iterator[HistoryRow]:
    """Yield a warning for each chosen race of two SQL transactions, since interleaved rows are easy to miss."""
    for ranked, rows in candidates:
        if not ranked.contested or not all(row.order in chosen for row in rows):
            continue
        earlier, later = (group.requests[0] for group in ranked.groups)
        if earlier.keeps_locks and later.keeps_locks:
            resources = abbreviated(", ".join(ranked.contested))
            text = f"tx{later.transaction} overlaps with tx{earlier.transaction} on {resources}"
            # A brief report must keep the warning for as long as it keeps any row of the race.
            rank = min(chosen[row.order].rank for row in rows) - 1
            yield HistoryRow(later.sent_at_ns, order[later], later.server, text, "warning", records=0, rank=rank)


def _event_rows(timeline: Timeline, cited: Sequence[Event], start_ns: int, end_ns: int) -> Iterator[HistoryRow]:
    """Yield the warnings, errors and custom events of programs, with repetitions merged."""
    equal_events: dict[tuple[str, str], list[Event]] = {}
    for event in timeline.events:
        if start_ns <= event.at_ns <= end_ns and event not in cited and meaning_of(event.event).role is Role.ORDINARY:
            first_line, _, _ = describe_event(event).partition("\n")
            equal_events.setdefault((str(event.host), abbreviated(first_line)), []).append(event)
    for (peer, text), events in equal_events.items():
        if len(events) < MIN_REPEATS:
            yield from (HistoryRow(event.at_ns, event.number, peer, text, "warning") for event in events)
        else:
            repeated = f"{text} ({len(events)} times, until {seconds(events[-1].at_ns)})"
            yield HistoryRow(events[0].at_ns, events[0].number, peer, repeated, "warning", records=len(events))
