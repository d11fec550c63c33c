"""Finds half-open connections: one end is gone, and the other has not learned of it.

A machine that loses power sends no FIN, and a partition can drop a FIN. The surviving end then waits
until it times out, or forever. No error or message reveals this, so the failure history points it out.

The input is the run's TCP packets. A packet's reading has the number of its connection (0 for a
datagram), and `is_closing` for a FIN or a reset. A connection is half-open at a peer if:

1. the remote end has closed the connection or crashed,
2. the peer itself has done neither, and
3. the peer has received packets from the remote end, but no closing packet.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from simharness.processes.protocols.packet_reading import (
    PacketReading,
    Request,
    reading_of,
    requests_of,
    without_columns,
)
from simharness.processes.report.requests import abbreviated
from simharness.report.story.run_report import RunReport
from simharness.simulator.engine.call_trace import Message

_IDLE: Final = "still holds it open"


class HalfOpen(NamedTuple):
    """A warning that `peer` holds a connection whose other end disappeared at `since_ns`."""

    peer: str
    since_ns: int
    text: str


class _Finding(NamedTuple):
    """A half-open connection. The field order makes idle connections sort last."""

    is_idle: bool
    warning: HalfOpen


class _Crash(NamedTuple):
    at_ns: int
    peer: str


class _Packet(NamedTuple):
    message: Message
    reading: PacketReading


def half_open_connections(run: RunReport, failed_ns: int) -> list[HalfOpen]:
    """Return the connections that are half-open at the time of a failure, with duplicates merged.

    Connections with a pending request or an open transaction come first.
    """
    connections: dict[int, list[_Packet]] = {}
    for message in run.messages:
        reading = reading_of(message)
        # A peer that gives up at the time of the failure has waited until then.
        if reading is not None and reading.connection and message.sent_at_ns < failed_ns:
            connections.setdefault(reading.connection, []).append(_Packet(message, reading))
    crashes = list(_crashes_before(run, failed_ns))
    findings: Counter[_Finding] = Counter()
    for packets in connections.values():
        findings.update(_check_connection(packets, crashes, failed_ns))

    warnings = []
    for finding, count in sorted(findings.items()):
        warning = finding.warning
        if count > 1:
            warning = warning._replace(text=f"{warning.text} ({count} connections)")
        warnings.append(warning)
    return warnings


def _crashes_before(run: RunReport, failed_ns: int) -> Iterator[_Crash]:
    for event in run.trace.of_kind("Mutation"):
        mutation = event.event["mutation"]
        ends_peer = mutation["kind"] in ("peer_kill", "process_exit") and not mutation.get("only_child")
        if ends_peer and event.at_ns < failed_ns:
            yield _Crash(event.at_ns, mutation["peer"])


def _check_connection(packets: Sequence[_Packet], crashes: Sequence[_Crash], failed_ns: int) -> Iterator[_Finding]:
    """Yield a finding if the connection with these packets is half-open at either end."""
    opening = packets[0]
    client = opening.message.source
    server = opening.message.target
    for peer, remote in ((client, server), (server, client)):
        gone_ns = _closed_at_ns(remote, packets, crashes)
        if gone_ns is None or _closed_at_ns(peer, packets, crashes) is not None:
            continue
        received = [packet for packet in packets if packet.message.source == remote and not packet.message.lost]
        if not received or any(packet.reading.is_closing for packet in received):
            continue  # the peer never saw the connection open, or knows that it is closed

        # An AMQP broker's deliveries are requests too, but only the client's requests matter here.
        requests = requests_of(packet.message for packet in packets if packet.message.source == client)
        if peer == client:
            direction = f"to {opening.reading.target}"
            activity = _client_activity(requests, failed_ns)
        else:
            direction = f"from {client}"
            activity = _server_activity(requests)
        text = f"the other end of its connection {direction} is gone; at the failure, {peer} {activity}"
        yield _Finding(activity == _IDLE, HalfOpen(peer, gone_ns, text))


def _closed_at_ns(peer: str, packets: Sequence[_Packet], crashes: Sequence[_Crash]) -> int | None:
    """Return when a peer closed its end of a connection or crashed, or None if it did neither."""
    sent = [packet for packet in packets if packet.message.source == peer]
    if not sent:
        return None
    opened_ns = sent[0].message.sent_at_ns
    close_times = [packet.message.sent_at_ns for packet in sent if packet.reading.is_closing]
    crash_times = [crash.at_ns for crash in crashes if crash.peer == peer and crash.at_ns >= opened_ns]
    return min(close_times + crash_times, default=None)


def _client_activity(requests: Sequence[Request], failed_ns: int) -> str:
    for request in requests:
        if request.replied_at_ns is None or request.replied_at_ns > failed_ns:
            return f"still waits for the reply to {_text_of(request)}"
    return _IDLE


def _server_activity(requests: Sequence[Request]) -> str:
    arrived = [request for request in requests if request.arrived_at_ns is not None]
    if not arrived:
        return _IDLE
    last = arrived[-1]
    if last.keeps_locks:
        return f"still waits for the end of tx{last.transaction}, and keeps its locks"
    if last.has_failed and not last.reply:
        return f"still serves {_text_of(last)}"
    return _IDLE


def _text_of(request: Request) -> str:
    return abbreviated(without_columns(request.text))
