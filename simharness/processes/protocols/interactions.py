"""Turns the packets of a run into interactions, while the run goes on (ruling SV3)."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, Literal

from simharness.processes.net import segments
from simharness.processes.net.names import ADDRESS_LENGTH
from simharness.processes.net.segments import ACK, SYN, Datagram, Segment
from simharness.processes.protocols.exchange import (
    Intent,
    RequestReader,
    ServerMessage,
    TwoWayReader,
    WireProtocol,
    combined,
)
from simharness.processes.protocols.registry import protocol_of
from simharness.simulator.hosts.host import Send
from simharness.simulator.process_formats.interactions import Interaction, RequestEffect, Site

_HEAD_BYTES, _HEAD_WORDS = 64, 3
_TEXT: Final = re.compile(rb"[ -~\s]*")
_WORDS_OF_TEXT: Final = re.compile(rb"(?<![A-Za-z0-9])[A-Za-z_]{3,}(?![A-Za-z0-9])")
"""Letters next to a digit are parts of ids."""
_WORDS_OF_BINARY: Final = re.compile(rb"(?<![A-Za-z0-9])[A-Za-z][a-z_]{3,}(?![A-Za-z0-9])")
"""Stricter, because encrypted bytes often have three letters in a row."""

_Type = Literal["connect", "request", "reply"]
_End = tuple[str, int]
"""A peer and a port."""


class _Connection:
    """A TCP connection, or the datagrams between two ports. Its client is the end that has sent first."""

    def __init__(self, number: int, client: _End, first_sequence: int | None) -> None:
        self.number, self.client, self.first_sequence = number, client, first_sequence
        self._next_sequence: dict[_End, int] = {}
        self._is_new = first_sequence is not None
        self._reader: RequestReader | None = None
        self._server_reader: TwoWayReader | None = None
        self._unread, self._unread_of_server = b"", bytearray()
        self._request: Intent | None = None
        """The request that the next data of the server answers."""
        self._is_answered = False

    def new_data(self, sender: _End, segment: Segment) -> bytes:
        """Return the data of a segment that was not sent before. TCP repeats segments, and never leaves a gap."""
        if segment.flags & SYN:
            self._next_sequence.setdefault(sender, segment.sequence + 1)
        expected = self._next_sequence.get(sender)
        if expected is None or not segment.data:
            return b""
        repeated = expected - segments.unwrap(segment.sequence, expected)
        data = segment.data[repeated:] if repeated >= 0 else b""  # else it belongs to an earlier connection
        self._next_sequence[sender] = expected + len(data)
        return data

    def _use(self, protocol: WireProtocol | None) -> None:
        reader = protocol.new_reader() if protocol else None
        self._is_new, self._reader = False, reader
        self._server_reader = reader if isinstance(reader, TwoWayReader) else None

    def requests_in(self, data: bytes) -> list[Intent]:
        """Return the requests that new data of the client completes."""
        if self._is_new:
            self._use(protocol_of(sent=data))
        intents: list[Intent] = []
        self._unread += data
        try:
            while self._reader is not None and self._unread:
                intent, length = self._reader.take(self._unread)
                if not length:
                    break
                intents += [intent] if intent else []
                self._unread = self._unread[length:]
        except ValueError:
            self._use(None)
        if self._reader is None:
            intents.append(Intent(_first_words(self._unread), RequestEffect.MAY_WRITE))
            self._unread = b""
        if intents:
            waiting = [self._request] if self._request and self._reader and not self._is_answered else []
            self._request, self._is_answered = combined((*waiting, *intents)), False  # a pipeline gets one reply
        return intents

    def server_messages_in(self, parts: Sequence[bytes]) -> list[ServerMessage]:
        """Return the messages that new segments of the server complete. Without a reader, they answer the last request."""
        data, messages = b"".join(parts), list[ServerMessage]()
        if self._is_new and (protocol := protocol_of(received=data)):
            self._use(protocol)
        self._is_answered = True
        if self._server_reader is not None:
            self._unread_of_server += data
            try:
                while (
                    self._unread_of_server
                    and (taken := self._server_reader.take_from_server(self._unread_of_server))[1]
                ):
                    messages += [taken[0]] if taken[0] else []
                    del self._unread_of_server[: taken[1]]
            except ValueError:
                self._use(None)
        if self._server_reader is None:
            messages.append(
                ServerMessage("reply", self._request or Intent(_first_words(parts[0]), RequestEffect.MAY_WRITE))
            )
        return messages


def _first_words(data: bytes) -> str:
    """Return the summary of a message without a reader. Most protocols begin a message with its name."""
    head = data[:_HEAD_BYTES]
    words = _WORDS_OF_TEXT if _TEXT.fullmatch(head) else _WORDS_OF_BINARY
    return b" ".join(words.findall(head)[:_HEAD_WORDS]).decode()


class InteractionReader:
    """Follows all connections of one run. It must see each packet: a statement may be prepared long before it runs.

    Args:
        service_by_peer: The service of each replica. Another peer is a service of its own.
    """

    def __init__(self, service_by_peer: Mapping[str, str]) -> None:
        self._service_by_peer = service_by_peer
        self._connections: dict[tuple[bool, _End, _End], _Connection] = {}
        """By whether it is TCP, and its two ends in sorted order."""
        self._count = 0

    def read_turn(self, peer: str, sends: Iterable[Send]) -> Iterator[Interaction]:
        """Yield the interactions in the packets that a peer has sent in one turn."""
        new_data: dict[tuple[_Connection, _End, str], list[bytes]] = {}  # a message may need several segments
        for send in sends:
            assert send.wire is not None
            packet = segments.decode(send.wire.tag.encode() + send.wire.payload[ADDRESS_LENGTH:])
            source, target = (peer, packet.source_port), (send.to, packet.target_port)
            connection, is_opened = self._connection_of(packet, source, target)
            if connection is None:
                continue
            if is_opened and isinstance(packet, Segment):
                intent = Intent(f"port {packet.target_port}", RequestEffect.ROUTINE)
                yield self._interaction("connect", intent, connection, peer, send.to)
            if data := connection.new_data(source, packet) if isinstance(packet, Segment) else packet.data:
                new_data.setdefault((connection, source, send.to), []).append(data)
        for (connection, source, other), parts in new_data.items():
            if source == connection.client:
                for intent in connection.requests_in(b"".join(parts)):
                    yield self._interaction("request", intent, connection, peer, other)
            else:
                for type_, intent in connection.server_messages_in(parts):
                    yield self._interaction(type_, intent, connection, peer, other)

    def _connection_of(self, packet: Datagram | Segment, source: _End, target: _End) -> tuple[_Connection | None, bool]:
        """Return the connection of a packet, and whether the packet opens it."""
        key = isinstance(packet, Segment), min(source, target), max(source, target)
        known = self._connections.get(key)
        if isinstance(packet, Segment):
            sequence = packet.sequence
            # A repeated SYN has the same sequence number. With another one, a new connection has got the same port.
            opens = packet.flags & (SYN | ACK) == SYN and (known is None or known.first_sequence != sequence)
        else:
            sequence, opens = None, known is None
        if opens:
            self._count += 1
            known = self._connections[key] = _Connection(self._count, source, sequence)
        return known, opens

    def _interaction(self, type_: _Type, intent: Intent, connection: _Connection, peer: str, other: str) -> Interaction:
        service, other_service = (self._service_by_peer.get(name, name) for name in (peer, other))
        return Interaction(
            site=Site(service=service, type=type_, other=other_service, summary=intent.summary),
            peer=peer,
            other_peer=other,
            connection=connection.number,
            tcp_port=None if connection.first_sequence is None else connection.client[1],
            effect=intent.effect,
        )
