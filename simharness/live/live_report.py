"""Builds the `RunReport` of a live (real-time) run from its bundle, the run's output directory.

Reports follow causes through host calls: single invocations of a host, for a message or a timer. A
simulated run is repeated to trace those calls, but a live run cannot be repeated. So we infer them:
everything that a host did with the same timestamp belongs to one call. Each call follows the host's
previous call, and the calls that sent the messages which it received.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from simharness.report.story.run_report import RunReport, failed_checks
from simharness.simulator.bundle.manifest import MESSAGES
from simharness.simulator.bundle.reader import Bundle, MessageLine
from simharness.simulator.checks.post_run import evaluate
from simharness.simulator.engine.call_trace import HostCall, Message
from simharness.simulator.hosts.host import Wire
from simharness.simulator.hosts.kind import JsonKind
from simharness.simulator.scenario.checks import Event, Trace
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.safe_repr import shown

_CallKey = tuple[str, int]
"""The host and the time of a call in a live run. A process handles only one input at a time."""
_RECORDED_KIND: Final = JsonKind("recorded", lambda _: None)
"""Decodes the messages of a live run, whose content the bundle stores as JSON."""


def read_live_run(bundle: Bundle, scenario: Scenario, command: str) -> RunReport:
    """Build the report of a live run from its bundle. `command` is the command line that reruns the scenario.

    Raises:
        InputError: If the bundle is malformed.
    """
    events = [
        Event(line.line, line.virtual_time_ns, line.host_id, line.event["kind"], line.event) for line in bundle.events()
    ]
    snapshots = _read_snapshots(bundle)
    trace = Trace(scenario, events)
    failures = failed_checks(trace, evaluate(bundle))
    end_ns = bundle.manifest["termination"]["at_ns"]
    sent = list(bundle.messages())
    _check_peers(sent, scenario, bundle)
    calls, call_numbers = _live_calls(events, sent)
    messages = [_live_message(line, call_numbers, end_ns) for line in sent]
    call_of = {event.number: call_numbers[event.host, event.at_ns] for event in events if event.host is not None}
    return RunReport(trace, calls, messages, call_of, failures, end_ns, command, snapshots)


def _read_snapshots(bundle: Bundle) -> dict[str, dict[int, dict[str, Any]]]:
    """Return the state snapshots by host and time, with one common time for each snapshot number."""
    times: dict[int, int] = {}  # hosts take the same snapshot at slightly different times
    snapshots: dict[str, dict[int, dict[str, Any]]] = {}
    for snapshot in bundle.snapshots():
        at_ns = times.setdefault(snapshot.number, snapshot.virtual_time_ns)
        snapshots.setdefault(snapshot.host_id, {})[at_ns] = snapshot.snapshot
    return snapshots


def _check_peers(sent: Sequence[MessageLine], scenario: Scenario, bundle: Bundle) -> None:
    peers = {peer.id for peer in scenario.peers}
    for number, message in enumerate(sent):
        for field, peer in (("from", message.source), ("to", message.target)):
            if peer not in peers:
                raise bundle.malformed(
                    MESSAGES, f"line {number}", f"{field}: {shown(peer)} is not a peer of the scenario"
                )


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
    call_numbers = {(host, at_ns): number for number, (at_ns, host) in enumerate(chronological)}
    calls: list[HostCall] = []
    latest: dict[str, int] = {}
    for (host, at_ns), number in call_numbers.items():
        after = [call_numbers[cause] for cause in causes[host, at_ns]]
        if host in latest:
            after.append(latest[host])
        calls.append(HostCall(host, at_ns, tuple(dict.fromkeys(after))))
        latest[host] = number
    return calls, call_numbers


def _live_message(line: MessageLine, call_numbers: Mapping[_CallKey, int], end_ns: int) -> Message:
    ended_at_ns = end_ns if line.at_ns is None else line.at_ns
    delivered = line.outcome == "delivered"
    return Message(
        source=line.source,
        target=line.target,
        wire=Wire(line.type_tag, json.dumps(line.content).encode()),
        kind=_RECORDED_KIND,
        sent_at_ns=line.sent_at_ns,
        sent_by=call_numbers[line.source, line.sent_at_ns],
        ended_at_ns=ended_at_ns,
        lost="" if line.outcome in ("delivered", "in_flight") else line.outcome,
        received_by=call_numbers.get((line.target, ended_at_ns)) if delivered else None,
    )
