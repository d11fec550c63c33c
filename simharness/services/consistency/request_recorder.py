"""Records the HTTP requests of the test peer from its packets, and can cut the test off before one of them.

A trial must leave the test function in the middle of a request, with any client, also one in C or in another process. A hook in
Python would miss those. So the request's first segment becomes a FIN: the server sees a client that closes an idle connection,
and closes it too. The client raises its usual error, which carries the function to the end of its block.
"""

import re
from dataclasses import dataclass
from typing import Final

from simharness.processes.net import segments
from simharness.processes.net.names import ADDRESS_LENGTH
from simharness.processes.net.segments import ACK, FIN, RST, SYN, TAG_LENGTH, Segment
from simharness.processes.protocols import http
from simharness.services.shared.consistency_script import HttpRequest
from simharness.simulator.hosts.host import Send, Wire
from simharness.simulator.process_formats.interactions import RequestEffect

_REFUSED: Final = (
    (re.compile(rb"[\x14-\x17]\x03[\x00-\x04]"), "TLS. Use the server's plain HTTP port, or that behind its proxy"),
    (re.compile(rb"PRI \* HTTP/2"), "HTTP/2. Use HTTP/1.1, or test gRPC with `world.faults`"),
    (re.compile(rb"GET .*\r\nupgrade: *websocket", re.IGNORECASE | re.DOTALL), "a WebSocket. Open it after the block"),
)


@dataclass
class _Stream:
    """The bytes that the test sends on one connection."""

    next_sequence: int
    unread: bytes = b""
    message: int = 0
    """The number of its latest message, among those of all connections."""
    is_http: bool = True
    is_cut: bool = False


class RequestRecorder:
    """Follows the TCP connections that the test opens. The message with the number `cut_at` and all later ones are cut off."""

    def __init__(self, cut_at: int | None) -> None:
        self.is_recording = self.has_cut = False
        self.requests: dict[int, HttpRequest] = {}
        """By the number of their message. A read that is repeated at once is polling, and counts once."""
        self.other_servers: dict[str, None] = {}
        """The peers that have got messages of another protocol."""
        self.refusal = ""
        self._cut_at = cut_at
        self._messages = 0
        self._streams: dict[tuple[int, str, int], _Stream] = {}

    def forward(self, send: Send) -> Send:
        """Return a packet of the test peer, or what is sent in its place."""
        assert send.wire is not None
        address = send.wire.payload[:ADDRESS_LENGTH]
        body = send.wire.payload[ADDRESS_LENGTH:]
        segment = segments.decode(send.wire.tag.encode() + body)
        if not isinstance(segment, Segment) or segment.flags & RST:
            return send
        key = segment.source_port, send.to, segment.target_port
        if segment.flags & (SYN | ACK) == SYN:
            self._streams[key] = _Stream(segment.sequence + 1)
        if (stream := self._streams.get(key)) is None or not (segment.data or segment.flags & FIN):
            return send
        repeated = stream.next_sequence - segments.unwrap(segment.sequence, stream.next_sequence)
        data = segment.data[max(repeated, 0) :]
        if data and self.is_recording and not stream.is_cut:
            self._read(stream, data, send.to, segment.target_port)
        if not stream.is_cut:
            stream.next_sequence += len(data)
            return send
        end = segment._replace(sequence=stream.next_sequence, flags=FIN | ACK, data=b"", padding=0)
        return Send(send.to, None, Wire(send.wire.tag, address + segments.encode(end)[TAG_LENGTH:]))

    def _read(self, stream: _Stream, data: bytes, peer: str, port: int) -> None:
        if not stream.unread:
            stream.message = self._messages = self._messages + 1
            stream.is_cut = self.has_cut = self.has_cut or stream.message == self._cut_at
            for pattern, what in _REFUSED if stream.is_http else ():
                if pattern.match(data):
                    self.refusal = f"cannot record the requests to {peer}:{port}, which use {what}"
        if stream.is_cut or not stream.is_http:
            return
        stream.unread += data
        try:
            intent, length = http.PROTOCOL.new_reader().take(stream.unread)
        except ValueError:
            stream.is_http = False
            stream.unread = b""
            self.other_servers[peer] = None
            return
        if intent is None:
            return
        if length < len(stream.unread):
            self.refusal = f"cannot record pipelined requests to {peer}:{port}. Wait for each response"
        method, path = http.method_and_path(stream.unread)
        request = HttpRequest(peer=peer, port=port, method=method, path=path, data=stream.unread)
        if (
            intent.effect is not RequestEffect.READ
            or request.data not in [last.data for last in self.requests.values()][-1:]
        ):
            self.requests[stream.message] = request
        stream.unread = b""
