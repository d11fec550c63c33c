"""The story of a live run. It cannot be repeated, so its bundle must tell everything."""

import json
from collections.abc import Sequence
from typing import Any, Final

from simharness.bundle.manifest import MESSAGES
from simharness.bundle.reader import Bundle, MessageLine
from simharness.checks.post_run import evaluate
from simharness.model.call_trace import Call, Message
from simharness.model.checks import Event, Trace
from simharness.model.host import JsonKind, Wire
from simharness.model.safe_repr import shown
from simharness.model.scenario import Scenario
from simharness.view.run_story import RunView, failure_of

_RECORDED: Final = JsonKind("recorded", lambda _: None)
"""Reads the content of a message as its bundle has it."""


def read_live_run(bundle: Bundle, scenario: Scenario, command: str) -> RunView:
    """Return what happened in a live run. `command` runs its scenario again.

    Raises:
        InputError: If the bundle is malformed.
    """
    lines = [Event(one.line, one.virtual_time_ns, one.host_id, one.event["kind"], one.event) for one in bundle.events()]
    times: dict[int, int] = {}  # hosts take the same snapshot at slightly different times
    snapshots: dict[str, dict[int, dict[str, Any]]] = {}
    for taken in bundle.snapshots():
        at_ns = times.setdefault(taken.number, taken.virtual_time_ns)
        snapshots.setdefault(taken.host_id, {})[at_ns] = taken.snapshot
    failures = [failure_of(verdict, lines) for verdict in evaluate(bundle) if verdict.outcome == "Fail"]
    end_ns = bundle.manifest["termination"]["at_ns"]
    sent = list(bundle.messages())
    peers = {peer.id for peer in scenario.peers}
    for number, message in enumerate(sent):
        for field, peer in (("from", message.source), ("to", message.target)):
            if peer not in peers:
                raise bundle.malformed(MESSAGES, f"line {number}", f"{field}: {shown(peer)} is no peer of the scenario")
    calls, numbers = _calls(lines, sent)
    messages = [_message(line, numbers, end_ns) for line in sent]
    call_of = {line.number: numbers[line.host, line.at_ns] for line in lines if line.host is not None}
    return RunView(Trace(scenario, lines), calls, messages, call_of, failures, end_ns, command, snapshots)


def _calls(lines: Sequence[Event], sent: Sequence[MessageLine]) -> tuple[list[Call], dict[tuple[str, int], int]]:
    """Return the calls of the hosts, and the number of each by host and time: a process handles one input at a time."""
    causes: dict[tuple[str, int], list[tuple[str, int]]] = {
        (line.host, line.at_ns): [] for line in lines if line.host is not None
    }
    for one in sent:
        causes.setdefault((one.source, one.sent_at_ns), [])
        if one.outcome == "delivered" and one.at_ns is not None:
            causes.setdefault((one.target, one.at_ns), []).append((one.source, one.sent_at_ns))
    numbers = {call: number for number, call in enumerate(sorted(causes, key=lambda call: (call[1], call[0])))}
    calls: list[Call] = []
    latest: dict[str, int] = {}
    for (host, at_ns), number in numbers.items():
        after = [numbers[cause] for cause in causes[host, at_ns]]
        if host in latest:
            after.append(latest[host])
        calls.append(Call(host, at_ns, tuple(dict.fromkeys(after))))
        latest[host] = number
    return calls, numbers


def _message(line: MessageLine, numbers: dict[tuple[str, int], int], end_ns: int) -> Message:
    ended_at_ns = end_ns if line.at_ns is None else line.at_ns
    delivered = line.outcome == "delivered"
    return Message(
        source=line.source,
        target=line.target,
        wire=Wire(line.type_tag, json.dumps(line.content).encode()),
        kind=_RECORDED,
        sent_at_ns=line.sent_at_ns,
        sent_by=numbers[line.source, line.sent_at_ns],
        ended_at_ns=ended_at_ns,
        lost="" if line.outcome in ("delivered", "in_flight") else line.outcome,
        received_by=numbers.get((line.target, ended_at_ns)) if delivered else None,
    )
