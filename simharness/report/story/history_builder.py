"""Chooses the rows of the "What led to it" list from the thousands of records in a failed run.

A record is an event or a message. The evidence is the events that the failed check cites, and an
influence is a record in the causal past of the evidence (see `influences.py`). If we can decode the
run's protocols, `request_rows.py` lists requests in place of their packets. A message of any other
protocol is called a plain message here. Two kinds of failure have no useful causal past, and get
their rows elsewhere: a missed update in `recovery.py`, and a flood in `flood.py`.

Each source of rows has its own limit. Faults and lost messages are chosen by their distance in time
from the failure, and may even follow it: if something never happened, they may have prevented it.

Besides its time, place and text, each `HistoryRow` has three numbers:

- `order` sorts rows that have the same time.
- `rank` decides what a brief report drops, largest first. Evidence keeps the default, 0. So do
  faults, except in a missed update.
- `records` is how many records the row stands for. The "left out" count is the total minus these, so
  a row needs `records=0` unless it shows a request or something that `_count_records` counts.
"""

from collections.abc import Iterator, Mapping, Sequence
from heapq import nsmallest
from itertools import islice
from typing import Final

from simharness.processes.faults.delays import PROGRAM_STALLED
from simharness.processes.report.half_open import half_open_connections
from simharness.processes.report.program_report import is_short_stall, short_stalls
from simharness.processes.report.request_rows import request_rows
from simharness.processes.report.requests import MIN_REPEATS
from simharness.processes.shared.interactions import INTERACTION, interaction_of, site_of
from simharness.processes.shared.program_events import FAULT_EFFECTS, PROCESS_KINDS
from simharness.processes.shared.service_events import is_test_event
from simharness.report.story.cluster import cluster_sections, members_of
from simharness.report.story.failure_history import History, HistoryRow, Section
from simharness.report.story.fault_spans import CRASH_LABELS, FaultSpan, faults_of
from simharness.report.story.flood import flood_rows
from simharness.report.story.influences import Influence
from simharness.report.story.record_text import (
    CRASHED_RECEIVER,
    content_of,
    describe_event,
    ends_of,
    is_command,
    tag_of,
)
from simharness.report.story.recovery import CONTEXT_RANK, recovery_rows, start_of
from simharness.report.story.run_report import MESSAGE_EVENTS, NOT_IN_TRACE, FailedCheck, RunReport
from simharness.report.story.states import SampledStates
from simharness.report.story.timeline import Timeline, distance_ns
from simharness.services.consistency.findings.trial_report import trial_report
from simharness.simulator.engine.call_trace import Message, Request, requests_of
from simharness.simulator.engine.records import ENGINE_EVENTS, OPERATION
from simharness.simulator.scenario.assertions import MissedUpdate
from simharness.simulator.scenario.checks import Event
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import seconds

LISTED_INFLUENCES: Final = 20
"""How many influences the run page lists, and highlights when it opens."""
_MAX_PLAIN_MESSAGES: Final = 6
"""The maximum number of influences in a history that also lists requests."""
_MAX_FAULTS: Final = 8
_MAX_LOST: Final = 3
_MAX_HALF_OPEN: Final = 4
_MAX_RELATED: Final = 5
_MAX_LATE_CAUSES: Final = 8
_MAX_SEARCHED: Final = 2_000
"""How many records near the evidence are searched for related rows."""
_MIN_ID_CHARS: Final = 3

# Values of `HistoryRow.order`. An event uses its number, so these rows precede simultaneous events.
_FAULT_ORDER: Final = -2
_ARRIVAL_ORDER: Final = -1


def failure_history(timeline: Timeline, samples: SampledStates, failure: FailedCheck) -> History:
    """Return what led to a failure. `samples` tells which values a restart has changed."""
    run = timeline.run
    if trial := trial_report(run):
        return History(trial=trial)
    sections = _sections(timeline, samples, failure)
    if failure.proof is not None and failure.proof.operations:
        return History(sections=sections)  # the proof replaces the requests and messages
    failed_ns = run.end_ns if failure.at_ns is None else failure.at_ns
    requests = [request for request in requests_of(run.messages) if request.sent_at_ns <= failed_ns]

    fault_rows = [*_fault_rows(run, failed_ns), *_fault_effect_rows(run, failed_ns), *_restart_rows(samples, failed_ns)]
    if failure.missed_update is not None:
        rows = _missed_update_rows(timeline, failure, failure.missed_update, failed_ns)
        rows.update(row._replace(rank=CONTEXT_RANK) for row in fault_rows)
    else:
        rows = _causal_rows(timeline, failure, requests, failed_ns, has_sections=bool(sections))
        rows.update(fault_rows)
    if failure.is_overload:
        rows.update(flood_rows(timeline, failed_ns))
    rows.update(_half_open_rows(run, failed_ns))

    names = peer_names(run.trace.scenario)
    named_rows = [_rename_peers(row, names) for row in sorted(rows)]
    total_count = len(requests) + _count_records(timeline, failed_ns)
    listed_count = sum(row.records for row in named_rows if row.at_ns <= failed_ns)
    left_out = max(total_count - listed_count, 0)
    return History(named_rows, left_out, sections=sections, faults=_all_fault_rows(timeline, failed_ns))


def _causal_rows(
    timeline: Timeline, failure: FailedCheck, requests: Sequence[Request], failed_ns: int, *, has_sections: bool
) -> set[HistoryRow]:
    """Return the evidence, the most important records in its causal past, and the lost messages near it."""
    cited = [event for event in failure.first_evidence if event.number != NOT_IN_TRACE]
    rows: set[HistoryRow] = set()
    if requests:
        rows.update(request_rows(timeline, requests, cited, failed_ns))
    else:
        rows.update(row._replace(rank=LISTED_INFLUENCES) for row in _related_rows(timeline, cited))
    influences = _choose_influences(timeline, failed_ns, has_requests=bool(requests))
    if has_sections:  # the log lines replace the events
        influences = [influence for influence in influences if isinstance(influence.record, Message)]
    ranks: dict[HistoryRow, int] = {}  # several influences may share a row
    for rank, influence in enumerate(influences, 1):
        if influence.record not in cited and not _is_fault_effect(influence.record):
            ranks.setdefault(_folded_row(timeline, influence, failed_ns), rank)
    rows.update(row._replace(rank=rank) for row, rank in ranks.items())
    rows.update(_evidence_row(event, failure) for event in cited)
    rows.update(_last_packet_rows(timeline, cited))
    rows.update(_lost_rows(timeline, failure, failed_ns))
    return rows


def _missed_update_rows(
    timeline: Timeline, failure: FailedCheck, missed: MissedUpdate, failed_ns: int
) -> set[HistoryRow]:
    """Return the wrong belief, and what its two peers did after the last change of the faults."""
    start = start_of(timeline.faults, missed, failed_ns)
    beliefs = [
        event for event in failure.first_evidence if event.host == missed.observer and event.at_ns == missed.since_ns
    ]
    rows = [_evidence_row(event, failure) for event in beliefs]
    rows += recovery_rows(timeline, missed, start, failed_ns)
    if beliefs:  # if the belief began after the start, its causes are part of the story
        causes = [influence for influence in timeline.influences if influence.at_ns > start.at_ns]
        for rank, influence in enumerate(causes[:_MAX_LATE_CAUSES], 1):
            rows.append(_influence_row(timeline, influence)._replace(rank=rank))
    if failure.note:
        after_all_events = len(timeline.run.trace.events)
        last_row = HistoryRow(failed_ns, after_all_events, missed.observer, failure.note, "broken", records=0)
        rows.append(last_row._replace(rank=CONTEXT_RANK))
    first_of_each: dict[tuple[int, str, str], HistoryRow] = {}  # a record may be in several of these groups
    for row in rows:
        first_of_each.setdefault((row.at_ns, row.where, row.text), row)
    return set(first_of_each.values())


def _sections(timeline: Timeline, samples: SampledStates, failure: FailedCheck) -> list[Section]:
    """Return the sections of a cluster or a failed history. Other failures have none."""
    run = timeline.run
    members = members_of(run)
    if failure.proof is None and not members:
        return []
    end_ns = failure.decisive_times_ns(run.end_ns)[-1]
    effects = [*_fault_effect_rows(run, end_ns), *_restart_rows(samples, end_ns)]
    sections = cluster_sections(run, failure, _faults(run, end_ns), effects)
    if not members and (event_rows := _host_event_rows(timeline)):
        sections.append(Section("events that may matter (a guess; the run page has all)", event_rows, is_sample=True))
    return sections


def _host_event_rows(timeline: Timeline) -> list[HistoryRow]:
    """Return the influences that hosts have recorded themselves, such as elections. They stand in for log lines."""
    rows = []
    for rank, influence in enumerate(timeline.influences):
        record = influence.record
        if isinstance(record, Event) and record.kind != OPERATION and not _is_fault_effect(record):
            rows.append(_influence_row(timeline, influence)._replace(rank=rank))
        if len(rows) == LISTED_INFLUENCES:
            break
    return sorted(rows)


def _choose_influences(timeline: Timeline, failed_ns: int, *, has_requests: bool) -> list[Influence]:
    """Return the most important influences, followed by nearby messages whose receiver crashed."""
    if has_requests:
        plain = (influence for influence in timeline.influences if _is_plain_message(influence.record))
        influences = list(islice(plain, _MAX_PLAIN_MESSAGES))
    else:
        influences = timeline.influences[:LISTED_INFLUENCES]
    chosen_records = [influence.record for influence in influences]
    crashes = [message for message in timeline.messages if message.crashed_receiver and _is_plain_message(message)]
    nearest = nsmallest(_MAX_LOST, crashes, key=lambda message: abs(failed_ns - message.ended_at_ns))
    return influences + [Influence(message) for message in nearest if message not in chosen_records]


def _folded_row(timeline: Timeline, influence: Influence, failed_ns: int) -> HistoryRow:
    """Return the row of an influence. Repeated resets from one port to one peer, as from a closed port, share a row."""
    record = influence.record
    if not isinstance(record, Message) or not _is_reset(record):
        return _influence_row(timeline, influence)
    source, _ = ends_of(record)
    arrived = [message for message in timeline.messages if not message.lost and message.ended_at_ns <= failed_ns]
    resets = [message for message in arrived if _is_reset(message) and message.target == record.target]
    repeats = [message for message in resets if ends_of(message)[0] == source]
    if len(repeats) < MIN_REPEATS:
        return _influence_row(timeline, influence)
    row = _influence_row(timeline, Influence(repeats[0]))
    text = f"{row.text} ({len(repeats)} times, until {seconds(repeats[-1].ended_at_ns)})"
    return row._replace(where=f"{source} to {record.target}", text=text, records=len(repeats))


def _is_reset(message: Message) -> bool:
    return _is_plain_message(message) and message.reading is not None and message.reading.is_reset


def _half_open_rows(run: RunReport, failed_ns: int) -> Iterator[HistoryRow]:
    after_all_events = len(run.trace.events)
    for connection in half_open_connections(run, failed_ns)[:_MAX_HALF_OPEN]:
        yield HistoryRow(connection.since_ns, after_all_events, connection.peer, connection.text, "warning", records=0)


def _restart_rows(samples: SampledStates, failed_ns: int) -> Iterator[HistoryRow]:
    for restart in samples.restarts():
        if restart.at_ns <= failed_ns:
            yield HistoryRow(restart.at_ns, _FAULT_ORDER, restart.host, restart.description, "fault", records=0)


def _rename_peers(row: HistoryRow, names: Mapping[str, str]) -> HistoryRow:
    peers = [names.get(peer, peer) for peer in row.where.split(" to ")]
    return row._replace(where=" to ".join(peers))


def _count_records(timeline: Timeline, failed_ns: int) -> int:
    """Count the events, faults and plain messages up to the failure that could have had a row."""
    times = [
        *(event.at_ns for event in timeline.events if _is_counted(event)),
        *(message.ended_at_ns for message in timeline.messages if _is_plain_message(message)),
        *(fault.start_ns for fault in _faults(timeline.run, failed_ns)),
    ]
    return sum(at_ns <= failed_ns for at_ns in times)


def _is_counted(event: Event) -> bool:
    """Return whether an event describes a host's own work. Message events would count messages twice."""
    if event.host is None or is_test_event(event.kind):
        return False
    return event.kind not in (*ENGINE_EVENTS, *MESSAGE_EVENTS)


def _event_row(event: Event, text: str) -> HistoryRow:
    is_incoming_command = is_command(event) and event.event.get("type") == "invoke"
    order = _ARRIVAL_ORDER if is_incoming_command else max(event.number, 0)
    return HistoryRow(event.at_ns, order, event.host or "network", text, records=int(_is_counted(event)))


def _evidence_row(event: Event, failure: FailedCheck) -> HistoryRow:
    text = failure.claim if failure.is_explained else describe_event(event)
    return _event_row(event, text)._replace(style="broken")


def peer_names(scenario: Scenario) -> dict[str, str]:
    """Return each peer's display name, such as `server b`. The role is left out if it adds nothing."""
    roles = {}
    for peer in scenario.peers:
        # Real programs share their host kinds, so the kind says nothing about their role.
        role = peer.id if peer.kind in PROCESS_KINDS else peer.kind.rpartition(":")[2]
        roles[peer.id] = role.lower()
    roles_differ = len(set(roles.values())) > 1
    names = {}
    for peer_id, role in roles.items():
        is_informative = roles_differ and role not in peer_id.lower()
        names[peer_id] = f"{role} {peer_id}" if is_informative else peer_id
    return names


def _influence_row(timeline: Timeline, influence: Influence) -> HistoryRow:
    record = influence.record
    decreases = f" ({', '.join(influence.decreases)})" if influence.decreases else ""
    if isinstance(record, Event):
        return _event_row(record, describe_event(record) + decreases)
    crash = CRASHED_RECEIVER if record.crashed_receiver else ""
    text = f"{tag_of(record)} arrived{decreases}{crash}: {content_of(record, timeline.members)}"
    return HistoryRow(influence.at_ns, _ARRIVAL_ORDER, " to ".join(ends_of(record)), text)


def _is_fault_effect(record: Event | Message) -> bool:
    """Return whether a record says what a fault has hit. `_fault_effect_rows` lists such records."""
    return isinstance(record, Event) and record.kind in FAULT_EFFECTS


def _is_plain_message(record: Event | Message) -> bool:
    return isinstance(record, Message) and (record.reading is None or record.reading.requests is None)


def _related_rows(timeline: Timeline, cited: Sequence[Event]) -> Iterator[HistoryRow]:
    """Yield nearby records that mention the same orders, keys or jobs as the evidence.

    These records did not lead to the evidence, but they may explain why something never happened.
    """
    ids = _ids_in_evidence(timeline, cited)
    if not ids:
        return
    evidence_ns = max(event.at_ns for event in cited)
    records: list[Event | Message] = [*timeline.events, *(message for message in timeline.messages if not message.lost)]
    candidates = [
        Influence(record) for record in records if not (timeline.led_to_failure(record) or _is_fault_effect(record))
    ]
    nearest = nsmallest(_MAX_SEARCHED, candidates, key=lambda candidate: abs(candidate.at_ns - evidence_ns))
    rows = (_influence_row(timeline, candidate) for candidate in nearest)
    related = (row for row in rows if any(identifier in row.text for identifier in ids))
    yield from islice(related, _MAX_RELATED)


def _ids_in_evidence(timeline: Timeline, cited: Sequence[Event]) -> list[str]:
    """Return the field values that look like ids: strings with a digit, other than host names."""
    hosts = {*timeline.members, *(event.host for event in cited)}
    strings = [value for event in cited for value in event.event.values() if isinstance(value, str)]
    return [
        text for text in strings if text not in hosts and len(text) >= _MIN_ID_CHARS and any(map(str.isdigit, text))
    ]


def _last_packet_rows(timeline: Timeline, cited: Sequence[Event]) -> Iterator[HistoryRow]:
    """Yield the packet on whose arrival a program failed, if the timeline hides it as minor.

    Such a packet carries the first part of a message, or ends a connection.
    """
    calls = {timeline.run.call_of[event.number] for event in cited if event.number in timeline.run.call_of}
    for message in timeline.run.messages:
        if message.received_by in calls and _is_plain_message(message) and message.reading and message.reading.is_minor:
            yield _influence_row(timeline, Influence(message))._replace(records=0)


def _lost_rows(timeline: Timeline, failure: FailedCheck, failed_ns: int) -> Iterator[HistoryRow]:
    """Yield the lost messages nearest to the failure. If the evidence names peers, only theirs count."""
    peers = {event.host for event in failure.first_evidence if event.host is not None}
    lost = [message for message in timeline.messages if message.lost and _is_plain_message(message)]
    if peers:
        lost = [message for message in lost if message.source in peers or message.target in peers]
    if any(event.number != NOT_IN_TRACE for event in failure.first_evidence):  # later losses did not cause this event
        lost = [message for message in lost if message.sent_at_ns <= failed_ns]
    lost.sort(key=lambda message: distance_ns(failed_ns, message.sent_at_ns, message.ended_at_ns))
    for message in lost[:_MAX_LOST]:
        text = f"{tag_of(message)} lost, {message.lost.replace('_', ' ')}: {content_of(message, timeline.members)}"
        yield HistoryRow(message.ended_at_ns, _ARRIVAL_ORDER, " to ".join(ends_of(message)), text)


def _faults(run: RunReport, failed_ns: int) -> list[FaultSpan]:
    """Return the faults, except for stalls and instant faults, which a more detailed event already describes."""
    stalled = {event.host for event in run.trace.of_kind(PROGRAM_STALLED) if event.at_ns <= failed_ns}
    faults = [fault for fault in faults_of(run.trace, run.end_ns) if not fault.is_instant]
    return [fault for fault in faults if not (fault.label == "stall" and fault.peer in stalled)]


def _fault_rows(run: RunReport, failed_ns: int) -> Iterator[HistoryRow]:
    faults = sorted(_faults(run, failed_ns), key=lambda fault: distance_ns(failed_ns, fault.start_ns, fault.end_ns))
    for fault in faults[:_MAX_FAULTS]:
        text = f"{fault.label}{_crash_point_suffix(run, fault)}, until {seconds(fault.end_ns)}"
        yield HistoryRow(fault.start_ns, _FAULT_ORDER, fault.peer or "network", text, "fault")


def _all_fault_rows(timeline: Timeline, failed_ns: int) -> list[HistoryRow]:
    rows = []
    for index, fault in enumerate(timeline.faults):
        if fault.start_ns <= failed_ns:
            text = fault.label if fault.is_instant else f"{fault.label}, until {seconds(fault.end_ns)}"
            rank = distance_ns(failed_ns, fault.start_ns, fault.end_ns)
            rows.append(HistoryRow(fault.start_ns, index, fault.peer or "network", text, "fault", rank=rank))
    return rows


def _fault_effect_rows(run: RunReport, failed_ns: int) -> Iterator[HistoryRow]:
    """Yield the latest events that say what a fault has hit. Short stalls may share a summary row."""
    for kind in FAULT_EFFECTS:  # each kind has its own limit, so that many stalls cannot hide a reset
        events = [event for event in run.trace.of_kind(kind) if event.at_ns <= failed_ns]
        if summary := short_stalls(event.event for event in events):
            stalls = [event for event in events if is_short_stall(event.event)]
            first = stalls[0]
            where = str(first.host) if all(event.host == first.host for event in stalls) else "peers"
            yield HistoryRow(first.at_ns, first.number, where, f"({summary})", "fault", records=len(stalls))
            events = [event for event in events if not is_short_stall(event.event)]
        for event in events[-_MAX_FAULTS:]:
            yield HistoryRow(event.at_ns, event.number, str(event.host), describe_event(event), "fault")


def _crash_point_suffix(run: RunReport, fault: FaultSpan) -> str:
    """Name the file operation that triggered a crash. The suffix is empty for any other fault.

    The time alone is ambiguous, because many file operations can happen at the same virtual time.
    """
    trigger_sites = [site_of(entry.after) for entry in run.trace.scenario.triggered if not entry.after.delay_ns]
    if fault.label not in CRASH_LABELS or not any(site and site.is_file for site in trigger_sites):
        return ""
    # Only the process's last file operation can have been the trigger.
    last_site = None
    for event in run.trace.of_kind(INTERACTION):
        if event.host == fault.peer and event.at_ns == fault.start_ns:
            interaction = interaction_of(event.event)
            if interaction and interaction.site.is_file:
                last_site = interaction.site
    if last_site is None or last_site not in trigger_sites:
        return ""
    when = "before" if last_site.type == "change" else "after"
    return f" just {when} `{last_site.summary}`"
