"""Collects what happened in a run, as the input for all reports, and describes single records in words.

`record_run` builds a `RunReport` by simulating a scenario with tracing switched on. `read_live_run`
builds one from the bundle (output directory) of a real-time run. The reports use these terms:

- A call is one invocation of a host, such as for a message or a timer. Its number is its index in
  `RunReport.calls`.
- A mutation is a scheduled change in a scenario. Most mutations start or end a fault.
- The evidence of a failure is the events that the failed assertion cites.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from simharness.search.program_report import failure_title, program_report
from simharness.simulator.bundle.manifest import MESSAGES
from simharness.simulator.bundle.reader import Bundle, MessageLine
from simharness.simulator.checks.claims import claim_of, explanation_of, forbids_program_failures, steps_of
from simharness.simulator.checks.post_run import evaluate
from simharness.simulator.engine.call_trace import (
    UNDECODABLE,
    CallTrace,
    HostCall,
    Message,
    decoded_content,
    read_messages,
)
from simharness.simulator.engine.execution import DEFAULT_LIMITS, Limits
from simharness.simulator.engine.records import COMMAND_ID, OPERATION
from simharness.simulator.hosts.host import Wire
from simharness.simulator.hosts.kind import JsonKind, KindRegistry
from simharness.simulator.process_formats.consistency import CHECK_BEGAN
from simharness.simulator.process_formats.program_events import PROCESS_KINDS, program_output
from simharness.simulator.run import simulate
from simharness.simulator.scenario.assertions import Evidence, Verdict
from simharness.simulator.scenario.checks import Event, Trace
from simharness.simulator.scenario.fault_ends import ends
from simharness.simulator.scenario.mutations import Mutation, PeerKill, PeerResurrect, ProcessExit, ProcessSignal
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.canonical_json import readable
from simharness.support.safe_repr import shown
from simharness.support.units import NS_PER_MS

_FAULT_LABELS: Final = {"partition": "network cut", "peer_kill": "down", "peer_pause": "paused", "peer_slow": "slow"}
_SIGKILL: Final = 9
_MAX_NAMES: Final = 4
_MAX_EVIDENCE: Final = 6
_MAX_DETAILS: Final = 300
_CallKey = tuple[str, int]
"""The host and the time of a call in a live run. A process handles only one input at a time."""

NOT_IN_TRACE: Final = -1
"""The number of a placeholder event, which stands for a snapshot or the end of the run in the evidence."""
CRASHED_RECEIVER: Final = ", and the host crashed while handling it"
MESSAGE_EVENTS: Final = ("MessageSent", "MessageReceived")
NOT_DRAWN_AS_POINTS: Final = (*MESSAGE_EVENTS, OPERATION)
"""Events that a page shows as arrows or bars. A command is a point as well."""
_RECORDED_KIND: Final = JsonKind("recorded", lambda _: None)
"""Decodes the messages of a live run, whose content the bundle stores as JSON."""


class FaultSpan(NamedTuple):
    """A mutation and how long it lasted. `peer` is None for a fault of the network."""

    label: str
    peer: str | None
    start_ns: int
    end_ns: int


class FailedCheck(NamedTuple):
    """A failed assertion. `at_ns` is None if no record shows the failure."""

    name: str
    claim: str
    """What should have held, or what went wrong, in one line."""
    at_ns: int | None
    evidence: Sequence[Event]
    note: str = ""
    steps: Sequence[tuple[int, str]] = ()
    """The time and the code of each step, if a rule or an invariant has failed."""
    report: Sequence[str] = ()
    """Further lines about a failed program, or from an assertion that provides its own explanation."""
    is_explained: bool = False
    """Whether `claim` and `report` make the fields of the evidence redundant."""

    @property
    def first_evidence(self) -> Sequence[Event]:
        """The evidence up to the time of the failure. Later events show that the same happened again."""
        return [event for event in self.evidence if self.at_ns is None or event.at_ns <= self.at_ns]


class RunReport(NamedTuple):
    """The data of a run that its page shows."""

    trace: Trace
    calls: Sequence[HostCall]
    messages: Sequence[Message]
    """All messages, in the order in which they were sent."""
    call_of: Mapping[int, int]
    """Maps an event's number to the number of the call that recorded the event."""
    failures: Sequence[FailedCheck]
    end_ns: int
    replay: str
    """The command that repeats the run."""
    snapshots: Mapping[str, Mapping[int, dict[str, Any]]] | None = None
    """The snapshots of each host by their time, if the run cannot be repeated."""

    @property
    def first_failure(self) -> FailedCheck | None:
        """The failure that happened first; failures without a time come last."""
        return min(self.failures, key=lambda failure: (failure.at_ns is None, failure.at_ns or 0), default=None)


def record_run(
    scenario: Scenario, kinds: KindRegistry, replay: str, limits: Limits = DEFAULT_LIMITS
) -> tuple[RunReport, str]:
    """Run a scenario; return what happened, and the digest of its events.

    Raises:
        InputError: If a kind is not known.
    """
    calls = CallTrace()
    run = simulate(scenario, kinds, call_trace=calls, limits=limits, catch_abort=True)
    call_of = {
        number: calls.call_of_record[record.sequence]
        for number, record in enumerate(run.ordered.events)
        if record.sequence in calls.call_of_record
    }
    last_calls = {(call.host, call.at_ns): number for number, call in enumerate(calls.calls)}
    for event in run.events:  # the engine records a command before the call that handles it
        if is_command(event) and event.host is not None and (event.host, event.at_ns) in last_calls:
            call_of.setdefault(event.number, last_calls[event.host, event.at_ns])
    failures = [_failed_check(verdict, run.events) for verdict in run.verdicts if verdict.outcome == "Fail"]
    end_ns = run.termination.at_ns
    if run.abort is not None:
        failures.insert(0, FailedCheck("aborted", str(run.abort), end_ns, ()))
    messages = read_messages(calls.messages, scenario)
    trace = Trace(run.scenario, run.events)
    return RunReport(trace, calls.calls, messages, call_of, failures, end_ns, replay), run.digest


def calls_before(run: RunReport) -> set[int]:
    """Return the calls that show the first failure, and all earlier ones that can have influenced them.

    That is Lamport's happens-before ("Time, Clocks, and the Ordering of Events in a Distributed System", 1978): a call follows the
    one that sent its message or set its timer, and the previous call of its host.
    """
    failure = run.first_failure
    pending = [] if failure is None else list(_last_calls(run, failure))
    calls = set(pending)
    while pending:
        causes = [call for call in run.calls[pending.pop()].after if call not in calls]
        calls.update(causes)
        pending += causes
    return calls


def faults_of(trace: Trace, end_ns: int) -> list[FaultSpan]:
    """Return the faults of a run. A fault that no mutation ends lasts until the end of the run."""
    applied = [msgspec.convert(event.event["mutation"], Mutation) for event in trace.of_kind("Mutation")]
    faults = []
    for index, mutation in enumerate(applied):
        duration_ns = getattr(mutation, "duration_ns", None)
        if mutation.is_lasting():
            end_times = (other.at_ns for other in applied[index + 1 :] if ends(other, mutation, trace.scenario))
            fault_end_ns = next(end_times, end_ns)
        elif duration_ns is None:
            continue  # the end of a fault, a command, or a restart (whose kills are separate mutations)
        elif duration_ns == 0:
            fault_end_ns = end_ns
        else:
            fault_end_ns = mutation.at_ns + duration_ns
        label = fault_label(msgspec.to_builtins(mutation))
        span = FaultSpan(label, getattr(mutation, "peer", None), mutation.at_ns, min(fault_end_ns, end_ns))
        if isinstance(mutation, ProcessSignal):
            span = _extend_to_exit(span, applied, trace, end_ns)
        faults.append(span)
    return faults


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


def fault_label(mutation: Mapping[str, Any]) -> str:
    """Return a description of a fault, with its peers, links or relay."""
    label = _FAULT_LABELS.get(mutation["kind"], mutation["kind"].replace("_", " "))
    if mutation["kind"] == "partition":
        return f"{label}: {_list_names(mutation['peers_a'])} | {_list_names(mutation['peers_b'])}"
    if mutation["kind"] == "one_way_cut":
        return f"{label}: {_list_names(mutation['peers_a'])} to {_list_names(mutation['peers_b'])}"
    if "message_kind" in mutation:
        return f"{label}: {mutation['message_kind']}"
    if "peers" in mutation:
        return f"{label}: {_list_names(mutation['peers'])}"
    if "links" in mutation:
        links = [f"{link['from']} to {link['to']}" for link in mutation["links"]]
        return f"{label}: {_list_names(links)}"
    return f"{label}: {mutation['relay']}" if "relay" in mutation else label


CRASH_LABELS: Final = (fault_label({"kind": ProcessExit.kind}), fault_label({"kind": PeerKill.kind}))


def _list_names(names: Sequence[str]) -> str:
    omitted = len(names) - _MAX_NAMES
    return ", ".join(names[:_MAX_NAMES]) + (f" and {omitted} more" if omitted > 0 else "")


def _failed_check(verdict: Verdict, events: Sequence[Event]) -> FailedCheck:
    """Convert a failing verdict, using the most specific description that is available."""
    steps = steps_of(verdict)
    at_ns = verdict.failed_at_ns
    evidence = [_cited_event(item, events) for item in verdict.evidence_near_failure(_MAX_EVIDENCE)]
    if steps:  # for a stateful property, show the commands of the last step and their answers
        last_step_ns, _ = steps[-1]
        recent = [event for event in events if is_command(event) and last_step_ns <= event.at_ns <= at_ns]
        evidence = recent[-_MAX_EVIDENCE:]
    failed = FailedCheck(verdict.name, claim_of(verdict), at_ns, evidence, verdict.note or "", steps)
    if lines := explanation_of(verdict):
        return failed._replace(claim=lines[0], note="", report=lines[1:], is_explained=True)
    if forbids_program_failures(verdict.parameters) and evidence and (title := failure_title(evidence[0].event)):
        # The threads of a consistency check are idle at the end, so the brief report is enough.
        is_trial = any(event.kind == CHECK_BEGAN for event in events)
        report = program_report(((event.host, event.event) for event in events), is_brief=is_trial)
        return failed._replace(claim=f"{evidence[0].host} fails: {_shorten(title)}", report=report)
    return failed


def _cited_event(item: Evidence, events: Sequence[Event]) -> Event:
    """Return the event that a verdict cites. A snapshot, or the end of the run, appears as an event without fields."""
    file, _, number = item.event_or_snapshot_ref.partition(":")
    if number:
        return events[int(number)]
    if "/" in file:  # snapshots/<host>/...
        host = file.split("/")[1]
        return Event(NOT_IN_TRACE, item.virtual_time_ns, host, "snapshot", {})
    return Event(NOT_IN_TRACE, item.virtual_time_ns, None, "end of the run", {})


def _last_calls(run: RunReport, failure: FailedCheck) -> Iterable[int]:
    """Return the calls that recorded the evidence. For a snapshot, this is its host's preceding call."""
    if failure.steps:  # a step may have read any host
        return _last_call_by_host(run, until_ns=failure.at_ns or 0).values()
    calls = []
    for event in failure.first_evidence:
        if event.number in run.call_of:
            calls.append(run.call_of[event.number])
        elif event.number == NOT_IN_TRACE and event.host is not None:
            preceding = _last_call_by_host(run, until_ns=event.at_ns - 1)
            if event.host in preceding:
                calls.append(preceding[event.host])
    return calls


def _last_call_by_host(run: RunReport, until_ns: int) -> dict[str, int]:
    return {call.host: number for number, call in enumerate(run.calls) if call.at_ns <= until_ns}


def tag_of(message: Message) -> str:
    """Return the type of a message without the path of its module."""
    return message.wire.tag.rpartition("::")[2]


def ends_of(message: Message) -> tuple[str, str]:
    """Return the sender and the receiver of a message, with their ports if they are known."""
    if message.reading:
        return message.reading.source, message.reading.target
    return message.source, message.target


def content_of(message: Message, peers: Sequence[str]) -> str:
    """Describe the content of a message, using its codec's description if there is one."""
    if message.reading is not None:
        return _shorten(message.reading.text)
    content = decoded_content(message, peers)
    if content is UNDECODABLE:
        return f"{len(message.wire.payload)} bytes that cannot be decoded"
    if not isinstance(content, dict):
        return _shorten(readable(content))
    return details({name: value for name, value in content.items() if (name, value) != ("type", message.wire.tag)})


def is_command(event: Event) -> bool:
    """Tell whether an event is a command or its answer."""
    return event.kind == OPERATION and str(event.event.get("id")).startswith(COMMAND_ID)


def describe_event(event: Event) -> str:
    """Return the output of a program, a command, an answer, or the kind and fields of another event."""
    if is_command(event):
        fields = event.event
        if fields.get("type") == "invoke":
            given = [repr(fields[name]) for name in ("key", "argument") if fields.get(name) is not None]
            return _shorten(f"{fields.get('call')}({', '.join(given)}), {fields['id']}")
        result = "" if fields.get("result") is None else f" {fields['result']!r}"
        return _shorten(f"{fields.get('type')}{result}, {fields['id']}")
    output = failure_title(event.event) or program_output(event.event)
    return f"{event.kind} {details(event.event)}" if output is None else _shorten(output)


def details(event: Mapping[str, Any]) -> str:
    """Return the fields of an event as `name=value` words, without its kind, shortened to a few lines."""
    return _shorten(" ".join(f"{name}={readable(value)}" for name, value in event.items() if name != "kind"))


def _shorten(text: str) -> str:
    return text if len(text) <= _MAX_DETAILS else f"{text[:_MAX_DETAILS]}…"


def describe_message(message: Message, peers: Sequence[str]) -> str:
    """Return the type, the route, the outcome and the content of a message."""
    route = " to ".join(ends_of(message)) + "".join(f" by {relay}" for relay in dict(message.stops))
    outcome = f"arrived {seconds(message.ended_at_ns)}{CRASHED_RECEIVER if message.crashed_receiver else ''}"
    if message.lost:
        outcome = f"lost at {seconds(message.ended_at_ns)}: {message.lost.replace('_', ' ')}"
    elif message.received_by is None:
        outcome = "still in flight at the end"
    return (
        f"{tag_of(message)} from {route}, sent {seconds(message.sent_at_ns)}, {outcome}: {content_of(message, peers)}"
    )


def seconds(at_ns: int) -> str:
    """Return a virtual time in seconds, rounded down to milliseconds."""
    ms = at_ns // NS_PER_MS
    return f"{ms // 1000}.{ms % 1000:03} s"


def read_live_run(bundle: Bundle, scenario: Scenario, command: str) -> RunReport:
    """Build the report of a live run from its bundle. `command` is the command line that reruns the scenario.

    Raises:
        InputError: If the bundle is malformed.
    """
    events = [
        Event(line.line, line.virtual_time_ns, line.host_id, line.event["kind"], line.event) for line in bundle.events()
    ]
    times: dict[int, int] = {}  # hosts take the same snapshot at slightly different times
    snapshots: dict[str, dict[int, dict[str, Any]]] = {}
    for snapshot in bundle.snapshots():
        at_ns = times.setdefault(snapshot.number, snapshot.virtual_time_ns)
        snapshots.setdefault(snapshot.host_id, {})[at_ns] = snapshot.snapshot
    failures = [_failed_check(verdict, events) for verdict in evaluate(bundle) if verdict.outcome == "Fail"]
    end_ns = bundle.manifest["termination"]["at_ns"]
    sent = list(bundle.messages())
    peers = {peer.id for peer in scenario.peers}
    for number, message in enumerate(sent):
        for field, peer in (("from", message.source), ("to", message.target)):
            if peer not in peers:
                raise bundle.malformed(
                    MESSAGES, f"line {number}", f"{field}: {shown(peer)} is not a peer of the scenario"
                )
    calls, numbers = _live_calls(events, sent)
    messages = [_live_message(line, numbers, end_ns) for line in sent]
    call_of = {event.number: numbers[event.host, event.at_ns] for event in events if event.host is not None}
    return RunReport(Trace(scenario, events), calls, messages, call_of, failures, end_ns, command, snapshots)


def _live_calls(events: Sequence[Event], sent: Sequence[MessageLine]) -> tuple[list[HostCall], dict[_CallKey, int]]:
    """Reconstruct the calls of a live run and their causal order. Also return the number of each call."""
    causes: dict[_CallKey, list[_CallKey]] = {
        (event.host, event.at_ns): [] for event in events if event.host is not None
    }
    for message in sent:
        causes.setdefault((message.source, message.sent_at_ns), [])
        if message.outcome == "delivered" and message.at_ns is not None:
            causes.setdefault((message.target, message.at_ns), []).append((message.source, message.sent_at_ns))
    chronological = sorted((at_ns, host) for host, at_ns in causes)
    numbers = {(host, at_ns): number for number, (at_ns, host) in enumerate(chronological)}
    calls: list[HostCall] = []
    latest: dict[str, int] = {}
    for (host, at_ns), number in numbers.items():
        after = [numbers[cause] for cause in causes[host, at_ns]]
        if host in latest:
            after.append(latest[host])
        calls.append(HostCall(host, at_ns, tuple(dict.fromkeys(after))))
        latest[host] = number
    return calls, numbers


def _live_message(line: MessageLine, numbers: Mapping[_CallKey, int], end_ns: int) -> Message:
    ended_at_ns = end_ns if line.at_ns is None else line.at_ns
    delivered = line.outcome == "delivered"
    return Message(
        source=line.source,
        target=line.target,
        wire=Wire(line.type_tag, json.dumps(line.content).encode()),
        kind=_RECORDED_KIND,
        sent_at_ns=line.sent_at_ns,
        sent_by=numbers[line.source, line.sent_at_ns],
        ended_at_ns=ended_at_ns,
        lost="" if line.outcome in ("delivered", "in_flight") else line.outcome,
        received_by=numbers.get((line.target, ended_at_ns)) if delivered else None,
    )
