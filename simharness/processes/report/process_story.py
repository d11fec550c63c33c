"""The story of a run with real processes: their requests and connections, and what the faults have done to them."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from simharness.processes.faults.delays import PROGRAM_STALLED, Stall
from simharness.processes.faults.sockets import PROGRAM_SOCKET_FAULT, ConnectionReset
from simharness.processes.protocols.packet_reading import reading_of, requests_of
from simharness.processes.report.half_open import half_open_connections
from simharness.processes.report.program_report import is_short_stall, short_stalls
from simharness.processes.report.request_rows import request_rows
from simharness.processes.report.requests import MIN_REPEATS, describe_origin, describe_request
from simharness.processes.shared.interactions import INTERACTION, interaction_of, site_of
from simharness.processes.shared.program_events import PROCESS_KINDS, PROGRAM_DATA_LOST
from simharness.report.html.templating import template_beside
from simharness.report.story.failure_history import HistoryRow, Section
from simharness.report.story.fault_spans import FaultSpan
from simharness.report.story.influences import Influence
from simharness.report.story.record_text import ends_of
from simharness.report.story.run_report import FailedCheck, RunReport
from simharness.report.story.run_story import PageTemplate, Story
from simharness.report.story.states import SampledStates
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.scenario.checks import Event, Trace
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect, ProcessExit
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import seconds

_SIGKILL: Final = 9
_MAX_HALF_OPEN: Final = 4
_MAX_REQUESTS: Final = 2_000


class ProcessStory(Story):
    """The story of a run that has programs or executables."""

    def __init__(self, run: RunReport, only: Sequence[str] = (), *, segments: bool = False) -> None:
        _mark_injected_resets(run.messages, run.trace)
        super().__init__(run, only, segments=segments)
        self.requests = requests_of(run.messages)

    def fault_spans(self) -> list[FaultSpan]:
        """Let each stop signal last until its program exits."""
        return with_exits(super().fault_spans(), self.run.trace, self.run.end_ns)

    def listed_faults(self, end_ns: int) -> list[FaultSpan]:
        """Leave out the stalls of each peer whose own events say where it has stalled."""
        stalled = {event.host for event in self.run.trace.of_kind(PROGRAM_STALLED) if event.at_ns <= end_ns}
        faults = super().listed_faults(end_ns)
        return [fault for fault in faults if not (isinstance(fault.mutation, Stall) and fault.peer in stalled)]

    def fault_row(self, fault: FaultSpan) -> HistoryRow:
        """Name the file operation that has triggered a crash."""
        return super().fault_row(fault._replace(label=fault.label + _crash_point_suffix(self.run, fault)))

    def effect_rows(self, effects: Sequence[Event]) -> list[HistoryRow]:
        """Let many short stalls share a row."""
        summary = short_stalls(event.event for event in effects)
        if not summary:
            return super().effect_rows(effects)
        stalls = [event for event in effects if is_short_stall(event.event)]
        first = stalls[0]
        where = str(first.host) if all(event.host == first.host for event in stalls) else "peers"
        summary_row = HistoryRow(first.at_ns, first.number, where, f"({summary})", "fault", records=len(stalls))
        return [summary_row, *super().effect_rows([event for event in effects if not is_short_stall(event.event)])]

    def request_rows(self, cited: Sequence[Event], failed_ns: int) -> list[HistoryRow]:
        """Return the most relevant requests and events."""
        requests = [request for request in self.requests if request.sent_at_ns <= failed_ns]
        return request_rows(self.timeline, requests, cited, failed_ns)

    def influence_row(self, influence: Influence, failed_ns: int) -> HistoryRow:
        """Let repeated resets from one port to one peer, as from a closed port, share a row."""
        record = influence.record
        if not isinstance(record, Message) or not _is_plain_reset(record):
            return super().influence_row(influence, failed_ns)
        source, _ = ends_of(record)
        arrived = [
            message for message in self.timeline.messages if not message.lost and message.ended_at_ns <= failed_ns
        ]
        resets = [message for message in arrived if _is_plain_reset(message) and message.target == record.target]
        repeats = [message for message in resets if ends_of(message)[0] == source]
        if len(repeats) < MIN_REPEATS:
            return super().influence_row(influence, failed_ns)
        row = super().influence_row(Influence(repeats[0]), failed_ns)
        text = f"{row.text} ({len(repeats)} times, until {seconds(repeats[-1].ended_at_ns)})"
        return row._replace(where=f"{source} to {record.target}", text=text, records=len(repeats))

    def warning_rows(self, failure: FailedCheck, failed_ns: int) -> list[HistoryRow]:
        """Add the half-open connections."""
        after_all_events = len(self.run.trace.events)
        rows = super().warning_rows(failure, failed_ns)
        for connection in half_open_connections(self.run, failed_ns)[:_MAX_HALF_OPEN]:
            rows.append(
                HistoryRow(
                    connection.since_ns, after_all_events, connection.peer, connection.text, "warning", records=0
                )
            )
        return rows

    def fault_section(self, samples: SampledStates, failure: FailedCheck) -> Section:
        """Give the best rank to the first loss of data after a write. It may be far from any operation, and still be the cause."""
        section = super().fault_section(samples, failure)
        start_ns = failure.decisive_times_ns(self.run.end_ns)[0]
        losses = (event.number for event in self.run.trace.of_kind(PROGRAM_DATA_LOST) if event.at_ns >= start_ns)
        first_loss = next(losses, None)
        return section._replace(
            rows=[row._replace(rank=-1) if row.order == first_loss else row for row in section.rows]
        )

    def page_template(self) -> PageTemplate:
        """Add the list of requests."""
        values = {
            "requests": self.requests,
            "max_requests": _MAX_REQUESTS,
            "describe_origin": describe_origin,
            "describe_request": describe_request,
        }
        return PageTemplate(template_beside(__file__), values)


def choose_story(scenario: Scenario) -> type[Story]:
    """Implement the hook `story`."""
    del scenario
    return ProcessStory


def _is_plain_reset(message: Message) -> bool:
    reading = reading_of(message)
    return reading is not None and reading.is_reset and reading.requests is None


def _crash_point_suffix(run: RunReport, fault: FaultSpan) -> str:
    """Name the file operation that triggered a crash. The suffix is empty for any other fault.

    The time alone is ambiguous, because many file operations can happen at the same virtual time.
    """
    trigger_sites = [site_of(entry.after) for entry in run.trace.scenario.triggered if not entry.after.delay_ns]
    if not isinstance(fault.mutation, ProcessExit | PeerKill) or not any(
        site and site.is_file for site in trigger_sites
    ):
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


def with_exits(faults: Sequence[FaultSpan], trace: Trace, end_ns: int) -> list[FaultSpan]:
    """Return the faults of a run that ends at `end_ns`, with the span of each stop signal extended."""
    applied = trace.applied_mutations()
    return [
        _extend_to_exit(fault, applied, trace, end_ns) if fault.mutation and fault.mutation.begins_shutdown else fault
        for fault in faults
    ]


def _extend_to_exit(signal: FaultSpan, applied: Sequence[Mutation], trace: Trace, end_ns: int) -> FaultSpan:
    """Extend the span of a stop signal until the program exits, because the restart waits for the exit.

    The label also says if the program never exited, or had to be killed.
    """
    if not any(peer.id == signal.peer and peer.kind in PROCESS_KINDS for peer in trace.scenario.peers):
        return signal

    started_ns = 0  # the peer's last boot before the signal
    exit_signals: dict[int, int | None] = {}  # by the time of the exit
    for mutation in applied:
        if isinstance(mutation, PeerKill) and mutation.peer == signal.peer:
            exit_signals[mutation.at_ns] = None
        elif isinstance(mutation, PeerResurrect) and mutation.peer == signal.peer and mutation.at_ns <= signal.start_ns:
            started_ns = max(started_ns, mutation.at_ns)
    for event in trace.of_kind("ProgramEnded"):
        if event.host == signal.peer:
            exit_signals[event.at_ns] = event.event.get("signal")

    exit_ns = min((at_ns for at_ns in exit_signals if at_ns > started_ns), default=None)
    if exit_ns is None:
        return signal._replace(label=f"{signal.label}, no exit", end_ns=end_ns)
    label = signal.label
    if exit_ns > signal.start_ns and exit_signals[exit_ns] == _SIGKILL:
        label += ", then SIGKILL"
    return signal._replace(label=label, end_ns=max(signal.end_ns, exit_ns))


def _mark_injected_resets(messages: Sequence[Message], trace: Trace) -> None:
    """Mark injected resets, and the requests that they cut off, by replacing `Message.reading` in place.

    Their packets look like those of a reset that a program has sent.
    """
    hits = {
        (event.at_ns, event.host, event.event["target"])
        for event in trace.of_kind(PROGRAM_SOCKET_FAULT)
        if event.event["fault"] == ConnectionReset.kind
    }
    reset_times_ns: dict[int, int] = {}  # by connection
    for message in messages:
        reading = reading_of(message)
        if reading and reading.is_reset and (message.sent_at_ns, message.source, reading.target) in hits:
            reset_times_ns[reading.connection] = message.sent_at_ns
            message.reading = replace(reading, text="injected reset")

    for message in messages:
        reading = reading_of(message)
        if reading and reading.requests and reading.connection in reset_times_ns:
            requests = []
            for request in reading.requests:
                closed_ns, _ = request.closed or (None, "")
                requests.append(request._replace(is_reset_injected=closed_ns == reset_times_ns[reading.connection]))
            message.reading = replace(reading, requests=tuple(requests))
