"""Works out the story of a run: above all, which of its thousands of records the list "What led to it" shows.

A record is an event or a message. The evidence is the events that the failed check cites, and an
influence is a record in the causal past of the evidence (see `influences.py`). If a plugin can decode a
protocol, it lists requests in place of their messages. A message of any other protocol is called a
plain message here. Two kinds of failure have no useful causal past, and get their rows elsewhere: a
missed update in `recovery.py`, and a flood in `flood.py`.

Each source of rows has its own limit. Faults and lost messages are chosen by their distance in time
from the failure, and may even follow it: if something never happened, they may have prevented it.

Besides its time, place and text, each `HistoryRow` has three numbers:

- `order` sorts rows that have the same time.
- `rank` decides what a brief report drops, largest first. Evidence keeps the default, 0. So do
  faults, except in a missed update.
- `records` is how many records the row stands for. The "left out" count is the total minus these, so
  a row needs `records=0` unless it shows a request or something that `_count_records` counts.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from heapq import nsmallest
from itertools import islice
from typing import Final, NamedTuple

from simharness.report.story.event_meaning import Role, meaning_of
from simharness.report.story.failure_history import CustomReport, History, HistoryRow, Section
from simharness.report.story.fault_spans import FaultSpan, faults_of
from simharness.report.story.flood import flood_rows
from simharness.report.story.influences import Influence
from simharness.report.story.record_text import (
    CRASHED_RECEIVER,
    content_of,
    describe_event,
    ends_of,
    is_command,
    is_mutation,
    request_count,
    tag_of,
)
from simharness.report.story.recovery import CONTEXT_RANK, recovery_rows, start_of
from simharness.report.story.run_report import MESSAGE_EVENTS, NOT_IN_TRACE, FailedCheck, RunReport
from simharness.report.story.states import SampledStates
from simharness.report.story.timeline import Timeline, distance_ns
from simharness.search.failures import Failure
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.engine.records import ENGINE_EVENTS, OPERATION
from simharness.simulator.plugins.external_peers import external_kind
from simharness.simulator.plugins.hooks import Hook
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
_MAX_RELATED: Final = 5
_MAX_LATE_CAUSES: Final = 8
_MAX_SEARCHED: Final = 2_000
"""How many records near the evidence are searched for related rows."""
_MIN_ID_CHARS: Final = 3

# Values of `HistoryRow.order`. An event uses its number, so these rows precede simultaneous events.
_BEFORE_EFFECTS: Final = -3
_FAULT_ORDER: Final = -2
_ARRIVAL_ORDER: Final = -1


class Period(NamedTuple):
    """A time in which a peer has a role, or performs an action."""

    role: str
    """It decides the colour. An action has the role `action`."""
    start_ns: int
    end_ns: int
    description: str
    label: str = ""
    """The text of its bar, if that is not the role."""
    row: str = ""
    """Periods with different values never share a row of the chart."""


class PageTemplate(NamedTuple):
    """`run.html`, or a template that extends it, with the further values that it needs."""

    name: str
    values: Mapping[str, object]


class Story:
    """What reports say about one run. It does not change after construction.

    This class knows the hosts that run inside the simulator. A plugin extends its public methods in a subclass; see `STORY`.

    Args:
        run: The run.
        only: If not empty, keep only the messages and events of these peers.
        segments: Whether to keep minor messages.
    """

    has_custom_report = False
    """Whether its history is a `CustomReport`, which says more than the verdicts do."""

    def __init__(self, run: RunReport, only: Sequence[str] = (), *, segments: bool = False) -> None:
        self.run = run
        self.timeline = Timeline(run, self.fault_spans(), only, segments=segments)

    # The faults

    def fault_spans(self) -> list[FaultSpan]:
        """Return the faults of the run, for `timeline`."""
        return faults_of(self.run.trace, self.run.end_ns)

    def listed_faults(self, end_ns: int) -> list[FaultSpan]:
        """Return the faults that get a row in a history up to `end_ns`. An instant fault has none: its event says more."""
        del end_ns
        return [fault for fault in self.timeline.faults if not fault.is_instant]

    def fault_row(self, fault: FaultSpan) -> HistoryRow:
        """Return the row of a fault in the history."""
        return HistoryRow(fault.start_ns, _FAULT_ORDER, fault.peer or "network", _fault_text(fault), "fault")

    def effect_rows(self, effects: Sequence[Event]) -> list[HistoryRow]:
        """Return the rows for the events of one kind that say what a fault has hit."""
        return [
            HistoryRow(event.at_ns, event.number, str(event.host), describe_event(event), "fault")
            for event in effects[-_MAX_FAULTS:]
        ]

    def _all_effect_rows(self, samples: SampledStates, end_ns: int) -> list[HistoryRow]:
        """Return what the faults have hit, and which values a restart has changed."""
        effects: dict[str, list[Event]] = {}  # each kind has its own limit, so that a frequent kind cannot hide another
        for event in self.run.trace.events:
            if event.at_ns <= end_ns and _is_fault_effect(event):
                effects.setdefault(event.kind, []).append(event)
        rows = [row for events in effects.values() for row in self.effect_rows(events)]
        return [*rows, *_restart_rows(samples, end_ns)]

    # The history

    @classmethod
    def custom_report(cls, failure: Failure, history: History | None) -> CustomReport | None:
        """Return what replaces the usual text report of a failure, if anything does. `history` is None before a replay."""
        del failure, history
        return None

    def history(self, samples: SampledStates, failure: FailedCheck) -> History:
        """Return what led to a failure. `samples` tells which values a restart has changed."""
        run = self.run
        timeline = self.timeline
        sections = self.sections(samples, failure)
        if failure.proof is not None and failure.proof.operations:
            return History(sections=sections)  # the proof replaces the requests and messages
        failed_ns = run.end_ns if failure.at_ns is None else failure.at_ns

        faults = self.listed_faults(failed_ns)
        faults.sort(key=lambda fault: distance_ns(failed_ns, fault.start_ns, fault.end_ns))
        fault_rows = [*map(self.fault_row, faults[:_MAX_FAULTS]), *self._all_effect_rows(samples, failed_ns)]
        if failure.missed_update is not None:
            rows = _missed_update_rows(timeline, failure, failure.missed_update, failed_ns)
            rows.update(row._replace(rank=CONTEXT_RANK) for row in fault_rows)
        else:
            rows = self._causal_rows(failure, failed_ns, has_sections=bool(sections))
            rows.update(fault_rows)
        rows.update(self.warning_rows(failure, failed_ns))

        names = peer_names(run.trace.scenario)
        named_rows = [_rename_peers(row, names) for row in sorted(rows)]
        total_count = _count_requests(run, failed_ns) + _count_records(timeline, faults, failed_ns)
        listed_count = sum(row.records for row in named_rows if row.at_ns <= failed_ns)
        left_out = max(total_count - listed_count, 0)
        return History(named_rows, left_out, sections=sections)

    def request_rows(self, cited: Sequence[Event], failed_ns: int) -> list[HistoryRow]:
        """Return the rows that replace the events, and the messages that are not plain. `cited` is the evidence."""
        del cited, failed_ns
        return []

    def influence_row(self, influence: Influence, failed_ns: int) -> HistoryRow:
        """Return the row of an influence. Similar influences may share a row."""
        del failed_ns
        return _influence_row(self.timeline, influence)

    def warning_rows(self, failure: FailedCheck, failed_ns: int) -> list[HistoryRow]:
        """Return the rows about problems that no single record shows."""
        return flood_rows(self.timeline, failed_ns) if failure.is_overload else []

    def _causal_rows(self, failure: FailedCheck, failed_ns: int, *, has_sections: bool) -> set[HistoryRow]:
        """Return the evidence, the most important records in its causal past, and the lost messages near it."""
        timeline = self.timeline
        cited = [event for event in failure.first_evidence if event.number != NOT_IN_TRACE]
        has_requests = _count_requests(self.run, failed_ns) > 0
        rows: set[HistoryRow] = set()
        if has_requests:
            rows.update(self.request_rows(cited, failed_ns))
        else:
            rows.update(row._replace(rank=LISTED_INFLUENCES) for row in _related_rows(timeline, cited))
        influences = _choose_influences(timeline, failed_ns, has_requests=has_requests)
        if has_sections:  # a section lists the events already
            influences = [influence for influence in influences if isinstance(influence.record, Message)]
        ranks: dict[HistoryRow, int] = {}  # several influences may share a row
        for rank, influence in enumerate(influences, 1):
            if influence.record not in cited and not _is_fault_effect(influence.record):
                ranks.setdefault(self.influence_row(influence, failed_ns), rank)
        rows.update(row._replace(rank=rank) for row, rank in ranks.items())
        fault_times = {fault.start_ns for fault in self.listed_faults(failed_ns)}  # these have their own rows
        evidence = [event for event in cited if not (is_mutation(event) and event.at_ns in fault_times)]
        rows.update(_evidence_row(event, failure) for event in evidence)
        rows.update(_last_packet_rows(timeline, cited))
        rows.update(_lost_rows(timeline, failure, failed_ns))
        return rows

    # The sections

    def sections(self, samples: SampledStates, failure: FailedCheck) -> list[Section]:
        """Return the context of a failed history. Other failures have none."""
        if failure.proof is None:
            return []
        sections = [self.fault_section(samples, failure)]
        if event_rows := _host_event_rows(self.timeline):
            title = "events that may matter (a guess; the run page has all)"
            sections.append(Section(title, event_rows, is_sample=True))
        return sections

    def fault_section(self, samples: SampledStates, failure: FailedCheck) -> Section:
        """Return the faults and their effects up to a failure. The rows nearest to its proof rank first."""
        proof_ns = failure.decisive_times_ns(self.run.end_ns)
        end_ns = proof_ns[-1]
        rows = [
            row._replace(rank=distance_from(proof_ns, row.at_ns, row.at_ns))
            for row in self._all_effect_rows(samples, end_ns)
        ]
        for fault in self.listed_faults(end_ns):
            if fault.start_ns <= end_ns:
                targets = ", ".join(self.describe_peer(peer, fault.start_ns) for peer in fault.targets)
                text = _fault_text(fault)
                rank = distance_from(proof_ns, fault.start_ns, fault.end_ns)
                rows.append(HistoryRow(fault.start_ns, _BEFORE_EFFECTS, targets or "network", text, "fault", rank=rank))
        return Section("faults", sorted(rows))

    def describe_peer(self, peer: str, at_ns: int) -> str:
        """Return a peer's name with its role at a time, if that is known."""
        del at_ns
        return peer

    # The page

    def charted_faults(self) -> Sequence[FaultSpan]:
        """Return the faults for the chart of operations, without those that `roles` has."""
        return self.timeline.faults

    def roles(self) -> Mapping[str, Sequence[Period]]:
        """Return the peers that always have a lane in the chart of operations, each with its roles."""
        return {}

    def opening_span(self) -> tuple[int, int] | None:
        """Return the span that the page opens on: around a proof, or else from the first fault to the failure."""
        failure = self.run.first_failure
        if failure is None or failure.proof is None or not failure.proof.operations:
            return self.timeline.fault_to_failure()
        instants_ns = failure.proof.instants_ns
        margin_ns = (instants_ns[-1] - instants_ns[0]) // 4 + 1
        return max(0, instants_ns[0] - margin_ns), min(instants_ns[-1] + margin_ns, self.run.end_ns)

    def page_template(self) -> PageTemplate:
        """Return the template of the page."""
        return PageTemplate("run.html", {})


STORY: Final[Hook[Callable[[Scenario], type[Story]]]] = Hook("story")
"""Returns the subclass of `Story` for the runs of a scenario. Only the last plugin of the scenario is asked."""


def story_class(scenario: Scenario) -> type[Story]:
    """Return the class that explains the runs of a scenario."""
    choosers = STORY.of_scenario(scenario)
    return choosers[-1](scenario) if choosers else Story


def distance_from(instants_ns: Iterable[int], start_ns: int, end_ns: int) -> int:
    """Return the time between an interval and the nearest of some instants."""
    return min(distance_ns(at_ns, start_ns, end_ns) for at_ns in instants_ns)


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


def _host_event_rows(timeline: Timeline) -> list[HistoryRow]:
    """Return the influences that hosts have recorded themselves, such as elections."""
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


def _restart_rows(samples: SampledStates, failed_ns: int) -> Iterator[HistoryRow]:
    for restart in samples.restarts():
        if restart.at_ns <= failed_ns:
            yield HistoryRow(restart.at_ns, _FAULT_ORDER, restart.host, restart.description, "fault", records=0)


def _rename_peers(row: HistoryRow, names: Mapping[str, str]) -> HistoryRow:
    peers = [names.get(peer, peer) for peer in row.where.split(" to ")]
    return row._replace(where=" to ".join(peers))


def _count_requests(run: RunReport, failed_ns: int) -> int:
    return sum(request_count(message) or 0 for message in run.messages if message.sent_at_ns <= failed_ns)


def _count_records(timeline: Timeline, faults: Iterable[FaultSpan], failed_ns: int) -> int:
    """Count the events, faults and plain messages up to the failure that could have had a row."""
    times = [
        *(event.at_ns for event in timeline.events if _is_counted(event)),
        *(message.ended_at_ns for message in timeline.messages if _is_plain_message(message)),
        *(fault.start_ns for fault in faults),
    ]
    return sum(at_ns <= failed_ns for at_ns in times)


def _is_counted(event: Event) -> bool:
    """Return whether an event describes a host's own work. Message events would count messages twice."""
    if event.host is None or meaning_of(event.event).role in (Role.BOOKKEEPING, Role.HIDDEN):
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
        # An external host kind runs any code, so it says nothing about the role.
        role = peer.id if external_kind(peer.kind) else peer.kind.rpartition(":")[2]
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
    """Return whether a record says what a fault has hit. `Story.effect_rows` lists such records."""
    return isinstance(record, Event) and meaning_of(record.event).role is Role.FAULT_EFFECT


def _is_plain_message(record: Event | Message) -> bool:
    return isinstance(record, Message) and request_count(record) is None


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
    """Yield the packet on whose arrival a host failed, if the timeline hides it as minor.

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


def _fault_text(fault: FaultSpan) -> str:
    return fault.label if fault.is_instant else f"{fault.label}, until {seconds(fault.end_ns)}"
