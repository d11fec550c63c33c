"""A whole run in the formats of other tools: Chrome's trace events for Perfetto, and logs with vector clocks for ShiViz.

Perfetto: https://perfetto.dev/docs/getting-started/other-formats. ShiViz: https://bestchai.bitbucket.io/shiviz.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final

from simharness.model import canonical_json
from simharness.model.records import ENGINE_EVENTS
from simharness.model.safe_repr import printable
from simharness.view.run_view import MESSAGE_EVENTS, RunView, content_of, details, faults_of, tag_of

SHIVIZ_PATTERN: Final = r"(?<host>\S*) (?<clock>{.*})\n(?<event>.*)"
"""The first line of a log for ShiViz: how its lines are to be read."""
_PROCESS_ID: Final = 1
"""The process id of the run. Its threads are the peers and relays."""
_MAX_SLICE_NS: Final = 1_000
"""The longest slice that stands for a call. Calls take no virtual time, but arrows connect only slices."""


_SHOWN_AS_MESSAGES: Final = frozenset({*ENGINE_EVENTS, *MESSAGE_EVENTS})


def chrome_trace(run: RunView) -> str:
    """Return the run as Chrome trace JSON: a thread for each peer, a slice for each call, a flow for each message."""
    scenario = run.trace.scenario
    lanes = [*(peer.id for peer in scenario.peers), *(relay.id for relay in scenario.relays)]
    threads = {lane: number for number, lane in enumerate(lanes, 1)}
    events = [_event("M", 0, 0, "process_name", args={"name": scenario.name})]
    for lane, thread in threads.items():
        events.append(_event("M", 0, thread, "thread_name", args={"name": lane}))
        events.append(_event("M", 0, thread, "thread_sort_index", args={"sort_index": thread}))
    events += _slices(run, threads)
    events += _flows(run, threads)
    for event in run.trace.events:
        if event.host is not None and event.kind not in _SHOWN_AS_MESSAGES:
            events.append(_event("i", event.at_ns, threads[event.host], event.kind, s="t", args=dict(event.event)))
    for number, fault in enumerate(faults_of(run.trace, run.end_ns)):
        name = fault.label if fault.peer is None else f"{fault.peer}: {fault.label}"
        ends = (("b", fault.start_ns), ("e", fault.end_ns))
        events += [_event(phase, at_ns, 0, name, cat="fault", id=number) for phase, at_ns in ends]
    events += [
        _event("i", failure.at_ns, 0, f"broken: {failure.claim}", s="g")
        for failure in run.failures
        if failure.at_ns is not None
    ]
    return (
        canonical_json.compact({"traceEvents": events, "otherData": {"written by": "simharness view"}}).decode() + "\n"
    )


def _event(phase: str, at_ns: int, thread: int, name: str, **fields: Any) -> dict[str, Any]:
    return {"ph": phase, "ts": at_ns / 1_000, "pid": _PROCESS_ID, "tid": thread, "name": printable(name)} | fields


def _slices(run: RunView, threads: dict[str, int]) -> Iterator[dict[str, Any]]:
    """Yield a slice for the calls of each host at one time. It ends before the next one, because slices must not overlap."""
    names: dict[tuple[str, int], str] = {}
    for call, description in zip(run.calls, _descriptions(run), strict=True):
        names[call.host, call.at_ns] = (
            f"{names[call.host, call.at_ns]}; {description}" if (call.host, call.at_ns) in names else description
        )
    next_ns: dict[str, int] = {}
    for (host, at_ns), description in reversed(names.items()):
        length_ns = min(_MAX_SLICE_NS, next_ns.get(host, at_ns + _MAX_SLICE_NS) - at_ns)
        next_ns[host] = at_ns
        yield _event("X", at_ns, threads[host], description, dur=length_ns / 1_000)


def _flows(run: RunView, threads: dict[str, int]) -> Iterator[dict[str, Any]]:
    """Yield the messages as flows, the lost ones as points, and how many are on their way."""
    members = [peer.id for peer in run.trace.scenario.peers]
    changes: dict[int, int] = defaultdict(int)
    for number, message in enumerate(run.messages):
        name, source, target = tag_of(message), threads[message.source], threads[message.target]
        changes[message.sent_at_ns] += 1
        changes[message.ended_at_ns] -= 1
        if message.received_by is not None:
            args = {"content": content_of(message, members)}
            yield _event("s", message.sent_at_ns, source, name, cat="message", id=number, args=args)
            yield _event("f", message.ended_at_ns, target, name, cat="message", id=number, bp="e")
        elif message.lost:
            yield _event("i", message.ended_at_ns, source, f"{name} to {message.target} lost: {message.lost}", s="t")
    in_flight = 0
    for at_ns, change in sorted(changes.items()):
        in_flight += change
        yield _event("C", at_ns, 0, "messages on their way", args={"messages": in_flight})


def shiviz_log(run: RunView) -> str:
    """Return the run as a log for ShiViz: two lines for each call, its host with its vector clock, and what happened."""
    lines = [SHIVIZ_PATTERN, ""]
    clocks: list[dict[str, int]] = []
    for call, description in zip(run.calls, _descriptions(run), strict=True):
        clock: dict[str, int] = {}
        for cause in call.after:
            for host, count in clocks[cause].items():
                clock[host] = max(count, clock.get(host, 0))
        clock[call.host] = clock.get(call.host, 0) + 1
        clocks.append(clock)
        lines += [f"{call.host} {canonical_json.compact(clock).decode()}", description]
    return "\n".join(lines) + "\n"


def _descriptions(run: RunView) -> list[str]:
    """Return what happened in each call: the received message, the events, the sent messages."""
    parts: list[list[str]] = [[] for _ in run.calls]
    for message in run.messages:
        if message.received_by is not None:
            parts[message.received_by].append(f"receives {tag_of(message)} from {message.source}")
    for event in run.trace.events:
        if event.number in run.call_of and event.kind not in _SHOWN_AS_MESSAGES:
            parts[run.call_of[event.number]].append(f"{event.kind} {details(event.event)}".strip())
    for message in run.messages:
        if message.sent_by >= 0:
            lost = f", lost: {message.lost}" if message.lost else ""
            parts[message.sent_by].append(f"sends {tag_of(message)} to {message.target}{lost}")
    return [printable("; ".join(phrases)) or "timer" for phrases in parts]
