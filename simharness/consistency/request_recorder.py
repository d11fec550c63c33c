"""Record the HTTP requests of the test peer from its packets, and cut the test off before one of them.

A trial must leave the test function in the middle of a request, with any client, even one in C or in
another process. A hook in Python would miss those. So the request's first segment becomes a FIN: the
server sees a client that closes an idle connection, and closes it too. The client raises its usual
error, which carries the function to the end of its block.

A *message* is a request of any protocol. Messages are numbered from 1, across all connections.
"""

import re
from dataclasses import dataclass
from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.consistency.script import HttpRequest
from simharness.processes.net import segments
from simharness.processes.net.names import ADDRESS_LENGTH
from simharness.processes.net.segments import ACK, FIN, RST, SYN, TAG_LENGTH, Segment
from simharness.processes.protocols import http
from simharness.processes.shared.interactions import RequestEffect
from simharness.simulator.hosts.host import Send, Wire

_UNSUPPORTED: Final = (
    (re.compile(rb"[\x14-\x17]\x03[\x00-\x04]"), "TLS. Use the server's plain HTTP port, or that behind its proxy"),
    (re.compile(rb"PRI \* HTTP/2"), "HTTP/2. Use HTTP/1.1, or test gRPC with `world.faults`"),
    (re.compile(rb"GET .*\r\nupgrade: *websocket", re.IGNORECASE | re.DOTALL), "a WebSocket. Open it after the block"),
)
"""Patterns for the start of a message that cannot be replayed, each with its name and remedy."""


class _Endpoints(NamedTuple):
    client_port: int
    server: str
    server_port: int


@dataclass
class _Connection:
    """A TCP connection that the test has opened."""

    next_sent: int
    """The sequence number of the test's next new byte."""
    next_received: int = 0
    """The same for the server."""
    unfinished_request: bytes = b""
    message: int = 0
    """The number of its latest message."""
    is_http: bool = True
    is_cut: bool = False


class RequestRecorder:
    """Follows the TCP connections that the test opens. It must see all their packets, but records only while `is_recording`.

    Args:
        cut_at: The number of the first message to cut off. All later messages are cut off too.
    """

    def __init__(self, cut_at: int | None) -> None:
        self.is_recording = False
        self.has_cut = False
        self.requests: dict[int, HttpRequest] = {}
        """By the number of their message. A read that is repeated at once is polling, and counts once."""
        self.other_servers: dict[str, None] = {}
        """The peers that have got messages of another protocol."""
        self.refusal = ""
        """Why a message cannot be replayed, if there is such a message."""
        self._cut_at = cut_at
        self._message_count = 0
        self._connections: dict[_Endpoints, _Connection] = {}

    def from_test(self, send: Send) -> Send:
        """Return a packet of the test peer, or what is sent in its place."""
        segment = _segment_of(send)
        if segment is None:
            return send
        endpoints = _Endpoints(segment.source_port, send.to, segment.target_port)
        if segment.flags & (SYN | ACK) == SYN:
            self._connections[endpoints] = _Connection(segment.sequence + 1)
        connection = self._connections.get(endpoints)
        if connection is None or not (segment.data or segment.flags & FIN):
            return send

        data = _new_data(segment, connection.next_sent)
        if data and self.is_recording and not connection.is_cut:
            if not connection.unfinished_request:
                self._begin_message(connection, endpoints, data)
            if connection.is_http and not connection.is_cut:
                self._read_request(connection, endpoints, data)
        if connection.is_cut:
            return _as_fin(send, segment, connection.next_sent)
        connection.next_sent += len(data)
        return send

    def to_test(self, server: str, send: Send) -> None:
        """Take note of a packet for the test peer, which may be part of a response."""
        segment = _segment_of(send)
        if segment is None:
            return
        connection = self._connections.get(_Endpoints(segment.target_port, server, segment.source_port))
        if connection is None:
            return
        if segment.flags & SYN:
            connection.next_received = segment.sequence + 1
        data = _new_data(segment, connection.next_received)
        connection.next_received += len(data)
        request = self.requests.get(connection.message)
        if data and request and self.is_recording:
            self.requests[connection.message] = replace(request, response=request.response + data)

    def _begin_message(self, connection: _Connection, endpoints: _Endpoints, data: bytes) -> None:
        self._message_count += 1
        connection.message = self._message_count
        if connection.message == self._cut_at:
            self.has_cut = True
        connection.is_cut = self.has_cut
        for pattern, protocol in _UNSUPPORTED:
            if connection.is_http and pattern.match(data):
                address = f"{endpoints.server}:{endpoints.server_port}"
                self.refusal = f"cannot record the requests to {address}, which use {protocol}"

    def _read_request(self, connection: _Connection, endpoints: _Endpoints, data: bytes) -> None:
        _, server, port = endpoints
        received = connection.unfinished_request + data
        connection.unfinished_request = b""
        try:
            intent, length = http.PROTOCOL.new_reader().take(received)
        except ValueError:
            connection.is_http = False
            self.other_servers[server] = None
            return
        if intent is None:
            connection.unfinished_request = received
            return
        if length < len(received):
            self.refusal = f"cannot record pipelined requests to {server}:{port}. Wait for each response"

        previous = next(reversed(self.requests.values()), None)
        is_poll = intent.effect is RequestEffect.READ and previous is not None and previous.data == received
        if not is_poll:
            method, path = http.method_and_path(received)
            request = HttpRequest(peer=server, port=port, method=method, path=path, data=received)
            self.requests[connection.message] = request


def _segment_of(send: Send) -> Segment | None:
    """Return the TCP segment in a packet, or None for a datagram or a reset."""
    assert send.wire is not None
    segment = segments.decode(send.wire.tag.encode() + send.wire.payload[ADDRESS_LENGTH:])
    if isinstance(segment, Segment) and not segment.flags & RST:
        return segment
    return None


def _new_data(segment: Segment, next_sequence: int) -> bytes:
    """Return a segment's data without retransmitted bytes."""
    repeated = next_sequence - segments.unwrap(segment.sequence, next_sequence)
    return segment.data[max(repeated, 0) :]


def _as_fin(send: Send, segment: Segment, sequence: int) -> Send:
    assert send.wire is not None
    fin = segment._replace(sequence=sequence, flags=FIN | ACK, data=b"", padding=0)
    address = send.wire.payload[:ADDRESS_LENGTH]
    return Send(send.to, None, Wire(send.wire.tag, address + segments.encode(fin)[TAG_LENGTH:]))
