"""The messages, faults and failures of a run, for its picture."""

from collections.abc import Iterable, Mapping, Sequence
from html import escape
from typing import Any, Final, NamedTuple

import msgspec

from simharness.checks.claims import claim_of
from simharness.model.assertions import Evidence, Verdict
from simharness.model.call_trace import UNDECODABLE, Call, CallTrace, Message, decoded_content, read_messages
from simharness.model.canonical_json import readable
from simharness.model.checks import Event, Trace
from simharness.model.execution import RUNAWAY, Limits
from simharness.model.fault_ends import LASTING, ends
from simharness.model.host import KindRegistry
from simharness.model.mutations import Mutation
from simharness.model.program_events import program_output
from simharness.model.safe_repr import printable
from simharness.model.scenario import Scenario
from simharness.run import simulate

_WORDS: Final = {"partition": "network cut", "peer_kill": "down", "peer_pause": "paused", "peer_slow": "slow"}
_MAX_NAMES: Final = 4
_MAX_EVIDENCE: Final = 6
_MAX_DETAILS: Final = 300

MESSAGE_EVENTS: Final = ("MessageSent", "MessageReceived")
NOT_DRAWN_AS_POINTS: Final = (*MESSAGE_EVENTS, "Operation")
"""Events that a page shows as arrows or bars."""


class Fault(NamedTuple):
    """A mutation and how long it lasted. `peer` is None for a fault of the network."""

    label: str
    peer: str | None
    start_ns: int
    end_ns: int


class Failure(NamedTuple):
    """A failed assertion. `at_ns` is None if no record shows the failure."""

    name: str
    claim: str
    at_ns: int | None
    evidence: Sequence[Event]

    @property
    def first_evidence(self) -> Sequence[Event]:
        """The evidence up to the time of the failure. Later lines show that the same happened again."""
        return [line for line in self.evidence if self.at_ns is None or line.at_ns <= self.at_ns]


class RunView(NamedTuple):
    """The data of a run that its page shows."""

    trace: Trace
    calls: Sequence[Call]
    messages: Sequence[Message]
    """Every message, in the order of their sending."""
    call_of: Mapping[int, int]
    """The call that recorded an event, by the number of its line."""
    failures: Sequence[Failure]
    end_ns: int
    replay: str
    """The command that repeats the run."""
    snapshots: Mapping[str, Mapping[int, dict[str, Any]]] | None = None
    """The snapshots of each host by their time, if the run cannot be repeated."""

    @property
    def first_failure(self) -> Failure | None:
        """The failure that happened first; failures without a time come last."""
        return min(self.failures, key=lambda failure: (failure.at_ns is None, failure.at_ns or 0), default=None)


def record_run(scenario: Scenario, kinds: KindRegistry, replay: str, limits: Limits = RUNAWAY) -> tuple[RunView, str]:
    """Run a scenario; return what happened, and the digest of its events.

    Raises:
        InputError: If a kind is not known.
    """
    calls = CallTrace()
    run = simulate(scenario, kinds, trace=calls, limits=limits, catch_abort=True)
    call_of = {
        number: calls.call_of_record[record.sequence]
        for number, record in enumerate(run.ordered.events)
        if record.sequence in calls.call_of_record
    }
    failures = [failure_of(verdict, run.events) for verdict in run.verdicts if verdict.outcome == "Fail"]
    end_ns = run.termination.at_ns
    if run.abort is not None:
        failures.insert(0, Failure("aborted", str(run.abort), end_ns, ()))
    messages = read_messages(calls.messages, scenario)
    return RunView(
        Trace(run.scenario, run.events), calls.calls, messages, call_of, failures, end_ns, replay
    ), run.digest


def calls_before(story: RunView) -> set[int]:
    """Return the calls that show the first failure, and all earlier ones that can have influenced them.

    That is Lamport's happens-before ("Time, Clocks, and the Ordering of Events in a Distributed System", 1978): a call follows the
    one that sent its message or set its timer, and the previous call of its host.
    """
    failure = story.first_failure
    reached = [] if failure is None else list(_last_calls(story, failure))
    found = set(reached)
    while reached:
        before = [call for call in story.calls[reached.pop()].after if call not in found]
        found.update(before)
        reached += before
    return found


def faults_of(trace: Trace, end_ns: int) -> list[Fault]:
    """Return the faults of a run. A fault that no mutation ends lasts until the end of the run."""
    applied = [msgspec.convert(line.event["mutation"], Mutation) for line in trace.of_kind("Mutation")]
    faults = []
    for place, mutation in enumerate(applied):
        duration_ns = getattr(mutation, "duration_ns", None)
        if isinstance(mutation, LASTING):
            later = (one.at_ns for one in applied[place + 1 :] if ends(one, mutation, trace.scenario))
            fault_end_ns = next(later, end_ns)
        elif duration_ns is None:
            continue  # it ends others, or is a restart, whose kills follow as separate mutations
        else:
            fault_end_ns = mutation.at_ns + duration_ns if duration_ns else end_ns
        label = fault_label(msgspec.to_builtins(mutation))
        faults.append(Fault(label, getattr(mutation, "peer", None), mutation.at_ns, min(fault_end_ns, end_ns)))
    return faults


def fault_label(mutation: Mapping[str, Any]) -> str:
    """Return a description of a fault, with its peers, links or relay."""
    label = _WORDS.get(mutation["kind"], mutation["kind"].replace("_", " "))
    if mutation["kind"] == "partition":
        return f"{label}: {_names(mutation['peers_a'])} | {_names(mutation['peers_b'])}"
    if mutation["kind"] == "one_way_cut":
        return f"{label}: {_names(mutation['peers_a'])} to {_names(mutation['peers_b'])}"
    if "message_kind" in mutation:
        return f"{label}: {mutation['message_kind']}"
    if "peers" in mutation:
        return f"{label}: {_names(mutation['peers'])}"
    if "links" in mutation:
        legs = [f"{link['from']} to {link['to']}" for link in mutation["links"]]
        return f"{label}: {_names(legs)}"
    return f"{label}: {mutation['relay']}" if "relay" in mutation else label


def _names(names: Sequence[str]) -> str:
    more = len(names) - _MAX_NAMES
    return ", ".join(names[:_MAX_NAMES]) + (f" and {more} more" if more > 0 else "")


def failure_of(verdict: Verdict, lines: Sequence[Event]) -> Failure:
    """Return the failure of a verdict."""
    evidence = verdict.evidence_near_failure(_MAX_EVIDENCE)
    return Failure(verdict.name, claim_of(verdict), verdict.failed_at_ns, [_cited(item, lines) for item in evidence])


def _cited(item: Evidence, lines: Sequence[Event]) -> Event:
    """Return the event that a verdict cites. A snapshot, or the end of the run, appears as an event without fields."""
    file, _, number = item.event_or_snapshot_ref.partition(":")
    if number:
        return lines[int(number)]
    host, kind = (file.split("/")[1], "snapshot") if "/" in file else (None, "end of the run")
    return Event(-1, item.virtual_time_ns, host, kind, {})


def _last_calls(story: RunView, failure: Failure) -> Iterable[int]:
    """Return the calls that show a failure: those of its events, and for a snapshot the last one of its host before it."""
    found: dict[int, None] = {}
    for line in failure.first_evidence:
        if line.number in story.call_of:
            found[story.call_of[line.number]] = None
        elif line.number < 0:
            before = [
                number for number, call in enumerate(story.calls) if call.host == line.host and call.at_ns < line.at_ns
            ]
            found.update(dict.fromkeys(before[-1:]))
    return found


def tag_of(message: Message) -> str:
    """Return the type of a message without the path of its module."""
    return message.wire.tag.rpartition("::")[2]


def ends_of(message: Message) -> tuple[str, str]:
    """Return the sender and the receiver of a message, with their ports if they are known."""
    return message.reading[:2] if message.reading else (message.source, message.target)


def content_of(message: Message, peers: Sequence[str]) -> str:
    """Return the decoded message as text: that of its codec's `describe`, or else its fields."""
    if message.reading is not None:
        return _cut(message.reading.text)
    plain = decoded_content(message, peers)
    if plain is UNDECODABLE:
        return f"{len(message.wire.payload)} bytes that cannot be decoded"
    if not isinstance(plain, dict):
        return _cut(readable(plain))
    return details({name: value for name, value in plain.items() if (name, value) != ("type", message.wire.tag)})


def describe_event(line: Event) -> str:
    """Return the output of a program, or the kind and fields of another event."""
    output = program_output(line.event)
    return f"{line.kind} {details(line.event)}" if output is None else _cut(output)


def details(event: Mapping[str, Any]) -> str:
    """Return the fields of an event as `name=value` words, without its kind, shortened to a few lines."""
    return _cut(" ".join(f"{name}={readable(value)}" for name, value in event.items() if name != "kind"))


def _cut(words: str) -> str:
    return words if len(words) <= _MAX_DETAILS else f"{words[:_MAX_DETAILS]}…"


def text(value: object) -> str:
    """Return a value as text with its HTML characters escaped."""
    return escape(printable(str(value)))
