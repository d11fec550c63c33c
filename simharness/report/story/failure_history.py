"""Lists what led to a failure, or may have prevented what never happened."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from heapq import nsmallest
from itertools import islice, takewhile
from textwrap import wrap
from typing import Final, Literal, NamedTuple

from simharness.report.story.half_open import half_open_connections
from simharness.report.story.relevance import Ranked, Relevance, rank_requests
from simharness.report.story.requests import MIN_REPEATS, Group, abbreviated, groups_of, requests_of
from simharness.report.story.run_report import (
    CRASH_LABELS,
    CRASHED_RECEIVER,
    MESSAGE_EVENTS,
    FailedCheck,
    FaultSpan,
    RunReport,
    content_of,
    describe_event,
    ends_of,
    faults_of,
    is_command,
    seconds,
    tag_of,
)
from simharness.report.story.short_text import COLUMNS, cut, height
from simharness.report.story.states import SampledStates
from simharness.report.story.timeline import Influence, Timeline
from simharness.report.story.trial_report import TrialReport, trial_report
from simharness.search.program_report import is_routine, is_short_stall, short_stalls
from simharness.simulator.engine.call_trace import Message, Request
from simharness.simulator.engine.records import ENGINE_EVENTS
from simharness.simulator.process_formats.interactions import INTERACTION, interaction_of
from simharness.simulator.process_formats.program_events import FAULT_EFFECTS, PROCESS_KINDS, PROGRAM_STALLED
from simharness.simulator.process_formats.service_test import TEST_BEGAN, is_test_event
from simharness.simulator.scenario.checks import Event
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.safe_repr import printable

LISTED_INFLUENCES: Final = 20
"""How many of the influences the page lists, and highlights at first."""
_MAX_REQUESTS: Final = 36
"""The most rows of requests, with the events between them."""
_MAX_OTHER_MESSAGES: Final = 6
"""The most messages of unknown protocols beside them."""
_MAX_LINE_CHARS: Final = 170
_BRIEF_LINE_CHARS: Final = COLUMNS - 4
"""A report indents its rows."""
_WORD_CHARS: Final = 16
"""About so much of a line stays empty if it ends between two words."""
_MAX_FAULTS: Final = 8
_MAX_LOST: Final = 3
_MAX_HALF_OPEN: Final = 4
_MAX_OVERLAPS: Final = 3
_MAX_RELATED: Final = 5
_MAX_SEARCHED: Final = 2_000
_MIN_NAME_CHARS: Final = 3
"""Shorter texts are hardly names."""


class HistoryRow(NamedTuple):
    """One row of the list. At equal times, faults come first, then messages that arrive, events, and requests that are sent."""

    at_ns: int
    order: int
    where: str
    text: str
    style: Literal["", "write", "warning", "fault", "broken"] = ""
    records: int = 1
    """How many requests, messages, events or faults it stands for. It is 0 for what `left_out` does not count."""
    rank: int = 0
    """A short report leaves out the rows of the highest rank first."""


class History(NamedTuple):
    """The events that led to a failure."""

    rows: Sequence[HistoryRow] = ()
    """In the order of time."""
    left_out: int = 0
    """How many requests, messages, events and faults up to the failure have no row."""
    trial: TrialReport | None = None
    """For a trial of a consistency check, this takes the place of the rows."""

    @property
    def note(self) -> str:
        """The sentence about what is left out."""
        return f"{self.left_out} more {'row is' if self.left_out == 1 else 'rows are'} left out."


def history_lines(history: History, *, is_brief: bool = False) -> list[str]:
    """Return the rows for a terminal, and how many are left out."""
    if history.trial:
        return history.trial.lines()
    note = [f"({history.note} See the run page.)"] if history.left_out else []
    return _lines(history.rows, is_brief=is_brief) + note


def fault_lines(history: History, *, is_brief: bool = False) -> list[str]:
    """Return the faults among the rows, for a terminal."""
    return _lines([row for row in history.rows if row.style == "fault"], is_brief=is_brief)


def most_relevant(history: History, room: int) -> History:
    """Return the part of a history whose brief lines fit into so many rows of the screen."""
    # Faults and evidence come first, but many of them must not crowd out the rows that connect them.
    ranked = sorted(history.rows, key=lambda row: (row.rank, -row.at_ns))
    surplus = [
        row for style in ("fault", "broken") for row in [row for row in ranked if row.style == style][room // 3 :]
    ]
    ranked.sort(key=lambda row: row in surplus)
    while ranked and height(history_lines(history, is_brief=True)) > room:
        dropped = ranked.pop()
        history = History(sorted(ranked), history.left_out + max(dropped.records, 1))
    return history


def repeats_faults(history: History) -> bool:
    """Tell whether the rows add nothing to `fault_lines`: they are of one peer, and only faults come before its failure."""
    before = {row.style for row in takewhile(lambda row: row.style != "broken", history.rows)}
    return before == {"fault"} and all(row.where == history.rows[0].where for row in history.rows)


def _lines(rows: Sequence[HistoryRow], *, is_brief: bool) -> list[str]:
    """Return rows in columns."""
    time_width = max((len(seconds(row.at_ns)) for row in rows), default=0)
    width = max((len(row.where) for row in rows), default=0) + 1
    fit, columns = (_in_two_lines, _BRIEF_LINE_CHARS) if is_brief else (_fitted, _MAX_LINE_CHARS)
    lines = []
    for row in rows:
        start = f"{seconds(row.at_ns):>{time_width}}  {printable(row.where) + ':':<{width}} "
        first, *rest = fit(row, max(columns - len(start), columns // 2))
        lines += [start + first, *(" " * len(start) + line for line in rest)]
    return lines


def _in_two_lines(row: HistoryRow, room: int) -> list[str]:
    """Return the text of a row in at most two lines of a width."""
    request, arrow, reply = printable(row.text).partition(" -> ")
    if arrow and room // 2 <= len(request) <= room < len(request + arrow + reply):
        return [request, cut(f"  -> {reply}", room)]
    (text,) = _fitted(row._replace(style=""), 2 * room - _WORD_CHARS) if arrow else [request]
    first = next(iter(wrap(text, room, break_on_hyphens=False)), "")
    rest = text.removeprefix(first).strip()
    return [first, f"  {cut(rest, room - 2)}"] if rest else [first]


def _fitted(row: HistoryRow, room: int) -> list[str]:
    """Return the text of a row in lines of a width. A long request and its reply are cut separately, so both show."""
    text = printable(row.text)
    request, arrow, reply = text.partition(" -> ")
    if len(text) <= room:
        return [text]
    if row.style in (
        "write",
        "warning",
    ):  # their payloads and errors explain most failures, so each part gets two lines
        parts = [cut(part, 2 * (room - _WORD_CHARS)) for part in (request, f"-> {reply}" if arrow else "")]
        first, *rest = [line for part in parts for line in wrap(part, room - 2, break_on_hyphens=False)] or [""]
        return [first, *(f"  {line}" for line in rest)]
    room -= len(arrow)
    request = cut(request, max(room // 2, room - len(reply)))
    return [f"{request}{arrow}{cut(reply, room - len(request))}"]


def failure_history(timeline: Timeline, samples: SampledStates, failure: FailedCheck) -> History:
    """Return what led to a failure.

    The rows are the evidence, the most important events and messages that can have influenced it, and restarts.
    Then come half-open connections, and the faults and lost messages that are nearest in time. These may be later: if something
    never happened, they may have prevented it. Requests of known protocols take the place of messages.
    """
    run = timeline.run
    if trial := trial_report(run):
        return History(trial=trial)
    failed_ns = run.end_ns if failure.at_ns is None else failure.at_ns
    cited = [event for event in failure.first_evidence if event.number >= 0]
    influences, rows = timeline.influences[:LISTED_INFLUENCES], set[HistoryRow]()
    if requests := [request for request in requests_of(run.messages) if request.sent_at_ns <= failed_ns]:
        others = (influence for influence in timeline.influences if _is_other_message(influence.record))
        influences = list(islice(others, _MAX_OTHER_MESSAGES))
        rows.update(_request_rows(timeline, requests, cited, failed_ns))
    else:
        rows.update(row._replace(rank=LISTED_INFLUENCES) for row in _related_rows(timeline, cited))
    rows.update(
        HistoryRow(gone.since_ns, len(run.trace.events), gone.peer, gone.text, "warning", 0)
        for gone in half_open_connections(run, failed_ns)[:_MAX_HALF_OPEN]
    )
    shown = [influence.record for influence in influences]
    crashes = [message for message in timeline.messages if message.crashed_receiver and _is_other_message(message)]
    nearest = nsmallest(_MAX_LOST, crashes, key=lambda message: abs(failed_ns - message.ended_at_ns))
    influences += [Influence(message) for message in nearest if message not in shown]
    rows |= {
        *(
            _row(timeline, influence)._replace(rank=rank)
            for rank, influence in enumerate(influences, 1)
            if influence.record not in cited and not _is_effect(influence.record)
        ),
        *(_evidence_row(event, failure) for event in cited),
        *_last_packet_rows(timeline, cited),
        *_lost_rows(timeline, failure, failed_ns),
        *_fault_rows(run, failed_ns),
    }
    rows |= {
        HistoryRow(at_ns, -2, peer, text, "fault", 0) for at_ns, peer, text in samples.restarts() if at_ns <= failed_ns
    }
    names = peer_names(run.trace.scenario)
    named = [
        row._replace(where=" to ".join(names.get(peer, peer) for peer in row.where.split(" to ")))
        for row in sorted(rows)
    ]
    listed = sum(row.records for row in rows if row.at_ns <= failed_ns)
    return History(named, len(requests) + _count_records(timeline, failed_ns) - listed)


def _count_records(timeline: Timeline, failed_ns: int) -> int:
    """Return how many events, faults and messages of unknown protocols could have a row."""
    times = [
        *(event.at_ns for event in timeline.events if _is_counted(event)),
        *(message.ended_at_ns for message in timeline.messages if _is_other_message(message)),
        *(fault.start_ns for fault in _faults(timeline.run, failed_ns)),
    ]
    return sum(at_ns <= failed_ns for at_ns in times)


def _is_counted(event: Event) -> bool:
    """Tell whether a host has recorded an event about its own work. Messages are counted by themselves."""
    is_own = event.kind not in (*ENGINE_EVENTS, *MESSAGE_EVENTS) and not is_test_event(event.kind)
    return is_own and event.host is not None


def _evidence_row(event: Event, failure: FailedCheck) -> HistoryRow:
    where, text = event.host or "network", failure.claim if failure.is_explained else describe_event(event)
    return HistoryRow(event.at_ns, _order_of(event), where, text, "broken", int(_is_counted(event)))


def peer_names(scenario: Scenario) -> dict[str, str]:
    """Return a name with the host kind for each peer, such as `server b`. It is the id if the kind would add nothing."""
    kinds = {peer.id: peer.kind.rpartition(":")[2].lower() for peer in scenario.peers}
    kinds |= {
        peer.id: peer.id.lower() for peer in scenario.peers if peer.kind in PROCESS_KINDS
    }  # they say nothing of a role
    is_mixed = len(dict.fromkeys(kinds.values())) > 1
    return {peer: f"{kind} {peer}" if is_mixed and kind not in peer.lower() else peer for peer, kind in kinds.items()}


def _order_of(event: Event) -> int:
    """Return the order of an event among the rows of its time. A command arrives as a message does."""
    return -1 if is_command(event) and event.event.get("type") == "invoke" else max(event.number, 0)


def _row(timeline: Timeline, influence: Influence) -> HistoryRow:
    went_back = f" ({', '.join(influence.went_back)})" if influence.went_back else ""
    if isinstance(influence.record, Event):
        order, where = _order_of(influence.record), influence.record.host or "network"
        text = f"{describe_event(influence.record)}{went_back}"
    else:
        order, where = -1, " to ".join(ends_of(influence.record))
        crash = CRASHED_RECEIVER if influence.record.crashed_receiver else ""
        text = f"{tag_of(influence.record)} arrived{went_back}{crash}: {content_of(influence.record, timeline.members)}"
    count = int(isinstance(influence.record, Message) or _is_counted(influence.record))
    return HistoryRow(influence.at_ns, order, where, text, "", count)


def _is_effect(record: Event | Message) -> bool:
    """Tell whether a record says what a fault has hit. `_fault_rows` lists those."""
    return isinstance(record, Event) and record.kind in FAULT_EFFECTS


def _is_other_message(record: Event | Message) -> bool:
    """Tell whether a record is a message outside of the protocols whose requests are known."""
    return isinstance(record, Message) and (record.reading is None or record.reading.requests is None)


def _request_rows(
    timeline: Timeline, requests: Sequence[Request], cited: Sequence[Event], failed_ns: int
) -> list[HistoryRow]:
    """Return the most relevant requests and events that fit. Requests that belong together are shown together, or not at all."""
    faults = [event.at_ns for event in timeline.run.trace.of_kind("Mutation")]
    anchors = sorted([*faults, *(fault.end_ns for fault in timeline.faults), failed_ns])
    # Before a test function begins, the services start and the test asks whether they are ready.
    began_ns = next((event.at_ns for event in timeline.run.trace.of_kind(TEST_BEGAN)), 0)
    groups = groups_of([request for request in requests if (request.end_ns or failed_ns) >= began_ns], anchors[0])
    order = {request: len(timeline.run.trace.events) + index for index, request in enumerate(requests, 1)}

    def rows_of(group: Group) -> list[HistoryRow]:
        rows = []
        for (first, *others), text in group.texts():
            where, count = f"{first.client} to {first.server}", len(group.times) * (1 + len(others))
            writes = any(request.effect.can_write for request in (first, *others))
            rows.append(HistoryRow(first.sent_at_ns, order[first], where, text, "write" if writes else "", count))
        return rows[-_MAX_REQUESTS // 2 :]  # so two long transactions fit

    def distance_ns(rows: Sequence[HistoryRow]) -> int:
        start_ns, end_ns = min(rows).at_ns, max(rows).at_ns
        index = bisect_left(anchors, start_ns)
        return min(_distance_ns(at_ns, start_ns, end_ns) for at_ns in anchors[max(0, index - 1) : index + 1])

    candidates = [
        *((Ranked(Relevance.WARNING, ()), [row]) for row in _event_rows(timeline, cited, began_ns, failed_ns)),
        *(
            (ranked, [row for group in ranked.groups for row in rows_of(group)])
            for ranked in rank_requests(groups, [event.host for event in cited])
        ),
    ]
    # Time only decides between equals: of many writes to one key, those near a fault or the failure are shown.
    candidates.sort(key=lambda pair: (pair[0].relevance, -len(pair[0].contested), distance_ns(pair[1])))
    chosen = _fill(candidates)
    shown = [(ranked, rows) for ranked, rows in candidates if all(row.order in chosen for row in rows)]
    # A race is named for as long as a short report has any of its rows.
    overlaps = (
        row._replace(rank=min(chosen[own.order].rank for own in rows) - 1)
        for ranked, rows in shown
        for row in _overlap_rows(ranked, order)
    )
    return [*chosen.values(), *islice(overlaps, _MAX_OVERLAPS)]


def _fill(candidates: Sequence[tuple[Ranked, Sequence[HistoryRow]]]) -> dict[int, HistoryRow]:
    """Return the rows of the first candidates that fit, by their order.

    In a first round, each relevance gets about half of the room at most. Otherwise one busy key could hide all errors.
    Requests that touch no suspect only get what is left.
    """
    chosen: dict[int, HistoryRow] = {}
    used = Counter[Relevance]()
    for is_first_round in (True, False):
        for ranked, rows in candidates:
            new = {row.order: row._replace(rank=len(chosen) + 1) for row in rows if row.order not in chosen}
            has_had_its_share = used[ranked.relevance] > 0 and used[ranked.relevance] + len(new) > _MAX_REQUESTS // 2
            has_to_wait = has_had_its_share or ranked.relevance >= Relevance.WRITES
            if len(chosen) + len(new) <= _MAX_REQUESTS and not (is_first_round and has_to_wait):
                chosen |= new
                used[ranked.relevance] += len(new)
    return chosen


def _overlap_rows(ranked: Ranked, order: Mapping[Request, int]) -> Iterator[HistoryRow]:
    """Yield a row that names two transactions that race. Their rows are interleaved, which is easy to miss."""
    firsts = [group.requests[0] for group in ranked.groups]
    if ranked.contested and all(request.keeps_locks for request in firsts):
        earlier, later = firsts
        text = (
            f"tx{later.transaction} overlaps with tx{earlier.transaction} on {abbreviated(', '.join(ranked.contested))}"
        )
        yield HistoryRow(later.sent_at_ns, order[later], later.server, text, "warning", 0)


def _event_rows(timeline: Timeline, cited: Sequence[Event], start_ns: int, end_ns: int) -> Iterator[HistoryRow]:
    """Yield the warnings, errors and own events of programs. Repetitions are one row."""
    texts: dict[tuple[str, str], list[Event]] = {}
    for event in timeline.events:
        if (
            start_ns <= event.at_ns <= end_ns
            and event.kind not in FAULT_EFFECTS
            and event not in cited
            and not is_routine(event.event)
        ):
            text = abbreviated(describe_event(event).partition("\n")[0])
            texts.setdefault((str(event.host), text), []).append(event)
    for (peer, text), events in texts.items():
        if len(events) < MIN_REPEATS:
            yield from (HistoryRow(event.at_ns, event.number, peer, text, "warning") for event in events)
        else:
            repeated = f"{text} ({len(events)} times, until {seconds(events[-1].at_ns)})"
            yield HistoryRow(events[0].at_ns, events[0].number, peer, repeated, "warning", len(events))


def _related_rows(timeline: Timeline, cited: Sequence[Event]) -> Iterator[HistoryRow]:
    """Yield what else happened at that time to the orders, keys or jobs that the evidence names.

    It did not lead to the evidence. But if something never happened, that may be why.
    """
    hosts = {*timeline.members, *(event.host for event in cited)}
    texts = {
        value for event in cited for value in event.event.values() if isinstance(value, str) and value not in hosts
    }
    names = [text for text in sorted(texts) if len(text) >= _MIN_NAME_CHARS and any(map(str.isdigit, text))]
    if not names:
        return
    end_ns = max(event.at_ns for event in cited)
    records: list[Event | Message] = [*timeline.events, *(message for message in timeline.messages if not message.lost)]
    others = [
        Influence(message) for message in records if not (timeline.led_to_failure(message) or _is_effect(message))
    ]
    near = nsmallest(_MAX_SEARCHED, others, key=lambda influence: _distance_ns(influence.at_ns, end_ns, end_ns))
    rows = (_row(timeline, influence) for influence in near)
    yield from islice((row for row in rows if any(name in row.text for name in names)), _MAX_RELATED)


def _last_packet_rows(timeline: Timeline, cited: Sequence[Event]) -> Iterator[HistoryRow]:
    """Yield a minor packet if a program failed when it arrived: the first part of a message, or the end of a connection."""
    calls = {timeline.run.call_of[event.number] for event in cited if event.number in timeline.run.call_of}
    for message in timeline.run.messages:
        if message.received_by in calls and _is_other_message(message) and message.reading and message.reading.is_minor:
            yield _row(timeline, Influence(message))._replace(records=0)


def _lost_rows(timeline: Timeline, failure: FailedCheck, failed_ns: int) -> Iterator[HistoryRow]:
    peers = {event.host for event in failure.first_evidence if event.host is not None}
    lost = [
        message
        for message in timeline.messages
        if message.lost and _is_other_message(message) and (not peers or peers & {message.source, message.target})
    ]
    for message in nsmallest(
        _MAX_LOST, lost, key=lambda message: _distance_ns(failed_ns, message.sent_at_ns, message.ended_at_ns)
    ):
        text = f"{tag_of(message)} lost, {message.lost.replace('_', ' ')}: {content_of(message, timeline.members)}"
        yield HistoryRow(message.ended_at_ns, -1, " to ".join(ends_of(message)), text)


def _faults(run: RunReport, failed_ns: int) -> list[FaultSpan]:
    """Return the faults without the stalls that have an event, which says more."""
    stalled = {event.host for event in run.trace.of_kind(PROGRAM_STALLED) if event.at_ns <= failed_ns}
    faults = faults_of(run.trace, run.end_ns)
    return [fault for fault in faults if not (fault.label == "stall" and fault.peer in stalled)]


def _fault_rows(run: RunReport, failed_ns: int) -> Iterator[HistoryRow]:
    for fault in nsmallest(
        _MAX_FAULTS, _faults(run, failed_ns), key=lambda fault: _distance_ns(failed_ns, fault.start_ns, fault.end_ns)
    ):
        text = f"{fault.label}{_place_among_files(run, fault)}, until {seconds(fault.end_ns)}"
        yield HistoryRow(fault.start_ns, -2, fault.peer or "network", text, "fault")
    for kind in FAULT_EFFECTS:  # each has its own limit, so that many stalls hide no reset
        events = [event for event in run.trace.of_kind(kind) if event.at_ns <= failed_ns]
        if total := short_stalls(event.event for event in events):
            first, *others = [event for event in events if is_short_stall(event.event)]
            where = str(first.host) if all(event.host == first.host for event in others) else "peers"
            yield HistoryRow(first.at_ns, first.number, where, f"({total})", "fault", 1 + len(others))
            events = [event for event in events if not is_short_stall(event.event)]
        for event in events[-_MAX_FAULTS:]:
            yield HistoryRow(event.at_ns, event.number, str(event.host), describe_event(event), "fault")


def _place_among_files(run: RunReport, fault: FaultSpan) -> str:
    """Return the change of a file at which a process has died; an empty text for other faults. Its time does not show that."""
    aimed = [entry.after.site for entry in run.trace.scenario.triggered if not entry.after.delay_ns]
    if fault.label not in CRASH_LABELS or not any(site and site.is_file for site in aimed):
        return ""
    own = [
        event for event in run.trace.of_kind(INTERACTION) if (event.host, event.at_ns) == (fault.peer, fault.start_ns)
    ]
    sites = [visit.site for event in own if (visit := interaction_of(event.event)) and visit.site.is_file]
    if not sites or sites[-1] not in aimed:  # a process that dies at a change makes no further one
        return ""
    return f" just {'before' if sites[-1].type == 'change' else 'after'} `{sites[-1].summary}`"


def _distance_ns(at_ns: int, start_ns: int, end_ns: int) -> int:
    """Return the time between a moment and a time span; 0 if the span contains it."""
    return max(start_ns - at_ns, at_ns - end_ns, 0)
