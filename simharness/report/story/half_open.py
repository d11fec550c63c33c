"""Finds half-open connections: one end is gone, and the other has not learned of it.

A machine that loses its power sends no FIN, and a cut of the network can lose one. The other end then waits until it times
out, or forever. No error and no message shows this, so a report must say it.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from simharness.report.story.requests import abbreviated, requests_of, without_columns
from simharness.report.story.run_report import RunReport
from simharness.simulator.engine.call_trace import Message, Reading, Request


class HalfOpen(NamedTuple):
    """Connections of a peer whose other end is gone."""

    peer: str
    since_ns: int
    text: str


class _Packet(NamedTuple):
    message: Message
    reading: Reading


def half_open_connections(run: RunReport, failed_ns: int) -> list[HalfOpen]:
    """Return the connections that are half-open at a failure. Those with a waiting request or an open transaction come first."""
    connections: dict[int, list[_Packet]] = {}
    for message in run.messages:
        # A peer that gives up at the time of the failure has waited until then.
        if message.reading is not None and message.reading.connection and message.sent_at_ns < failed_ns:
            connections.setdefault(message.reading.connection, []).append(_Packet(message, message.reading))
    stops = [
        (event.at_ns, mutation["peer"])
        for event in run.trace.of_kind("Mutation")
        if (mutation := event.event["mutation"])["kind"] in ("peer_kill", "process_exit")
        and event.at_ns < failed_ns
        and not mutation.get("only_child")
    ]
    found = Counter(half for packets in connections.values() for half in _half_open(packets, stops, failed_ns))
    return [
        half._replace(text=half.text + (f" ({count} connections)" if count > 1 else ""))
        for (_, half), count in sorted(found.items())
    ]


def _half_open(
    packets: Sequence[_Packet], stops: Sequence[tuple[int, str]], failed_ns: int
) -> Iterator[tuple[bool, HalfOpen]]:
    """Yield a connection if it is half-open, after a flag that says whether it is idle."""
    opening = packets[0]
    client, server = opening.message.source, opening.message.target
    for peer, other in ((client, server), (server, client)):
        heard = [packet for packet in packets if packet.message.source == other and not packet.message.lost]
        gone_ns = _end_of(other, packets, stops)
        is_told = any(packet.reading.is_closing for packet in heard)
        if heard and gone_ns is not None and not is_told and _end_of(peer, packets, stops) is None:
            waits = _waiting(packets, client, failed_ns, is_client=peer == client)
            name = f"to {opening.reading.target}" if peer == client else f"from {client}"
            text = f"the other end of its connection {name} is gone; at the failure, {peer} {waits or 'still holds it open'}"
            yield not waits, HalfOpen(peer, gone_ns, text)


def _end_of(peer: str, packets: Sequence[_Packet], stops: Sequence[tuple[int, str]]) -> int | None:
    """Return when a peer closed its end of a connection, or was stopped; None if it still has that end."""
    sent = [packet for packet in packets if packet.message.source == peer]
    if not sent:
        return None
    closed = [packet.message.sent_at_ns for packet in sent if packet.reading.is_closing]
    stopped = [at_ns for at_ns, name in stops if name == peer and at_ns >= sent[0].message.sent_at_ns]
    return min([*closed, *stopped], default=None)


def _waiting(packets: Sequence[_Packet], client: str, failed_ns: int, *, is_client: bool) -> str:
    """Return what the remaining end waits for; an empty text if the protocol does not tell."""
    requests = requests_of(packet.message for packet in packets if packet.message.source == client)  # no deliveries
    if is_client:
        waiting = [one for one in requests if one.replied_at_ns is None or one.replied_at_ns > failed_ns]
        return f"still waits for the reply to {_text_of(waiting[0])}" if waiting else ""
    last = next((one for one in reversed(requests) if one.arrived_at_ns is not None), None)
    if last is not None and last.keeps_locks:
        return f"still waits for the end of tx{last.transaction}, and keeps its locks"
    return f"still serves {_text_of(last)}" if last is not None and last.has_failed and not last.reply else ""


def _text_of(request: Request) -> str:
    return abbreviated(without_columns(request.text))
