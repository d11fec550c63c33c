"""Turns the bytes of a connection into packets."""

from simharness.processes.net.segments import ACK, SYN, Segment, encode
from simharness.processes.program.kind import KIND
from simharness.processes.protocols.connections import read_packets
from simharness.processes.protocols.packet_reading import requests_of
from simharness.processes.report.requests import describe_request
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.hosts.host import Wire


def packet(segment: Segment, at_ns: int = 0) -> Message:
    """Return a packet between `a`, and `b` at port 80."""
    source, target = "ba" if segment.source_port == 80 else "ab"
    wire = Wire("tcp", bytes(4) + encode(segment)[3:])
    return Message(source=source, target=target, wire=wire, kind=KIND, sent_at_ns=at_ns, sent_by=0, ended_at_ns=at_ns)


def packets(sent: bytes, received: bytes, size: int = 1 << 20) -> list[Message]:
    """Return a connection in which all data arrives, in segments of a size."""
    start = (1 << 32) - 9  # the sequence numbers wrap around
    segments = [Segment(9, 80, start - 1, 0, SYN, 0), Segment(80, 9, start - 1, start, SYN | ACK, 0)]
    for ports, data in (((9, 80), sent), ((80, 9), received)):
        segments += [
            Segment(*ports, start + at, start, ACK, 0, data[at : at + size]) for at in range(0, len(data), size)
        ]
        segments.append(Segment(*ports[::-1], start, start + len(data), ACK, 0))
    return [*map(packet, segments)]


def described(messages: list[Message]) -> list[str]:
    """Return each request with its outcome."""
    read_packets(messages, {})
    return [*map(describe_request, requests_of(messages))]
