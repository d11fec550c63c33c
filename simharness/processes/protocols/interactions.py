"""Recognise connects, requests and replies in packets as they are sent, so that faults can target them.

Each of these is an `Interaction`. Its `Site` is the class that it belongs to: the two services and a
summary without values, such as `UPDATE orders`. The orchestrator of a service test calls
`InteractionReader.read_turn` with the packets of each *turn*, in which a peer runs until it waits.

Known protocols have a reader (see `exchange.py`). For any other protocol, the data of one turn on one
connection counts as one message. Its first words are its summary, and we assume that it may write.
"""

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
from simharness.processes.shared.interactions import Interaction, RequestEffect, Site
from simharness.simulator.hosts.host import Send

_HEAD_BYTES: Final = 64
_HEAD_WORDS: Final = 3
_TEXT: Final = re.compile(rb"[ -~\s]*")
_WORDS_OF_TEXT: Final = re.compile(rb"(?<![A-Za-z0-9])[A-Za-z_]{3,}(?![A-Za-z0-9])")
"""Letters next to a digit are parts of ids."""
_WORDS_OF_BINARY: Final = re.compile(rb"(?<![A-Za-z0-9])[A-Za-z][a-z_]{3,}(?![A-Za-z0-9])")
"""Stricter, because encrypted bytes often have three letters in a row."""

_InteractionType = Literal["connect", "request", "reply"]
_End = tuple[str, int]
"""A peer and a port."""


class _Connection:
    """A TCP connection, or the datagrams between two ports. The client is the end that sent first.

    The protocol of a TCP connection is detected from its first data. If the reader later fails, as
    after an upgrade to TLS, the protocol counts as unknown from then on.
    """

    def __init__(self, number: int, client: _End, first_sequence: int | None) -> None:
        self.number = number
        self.client = client
        self.first_sequence = first_sequence
        """The sequence number of the client's SYN, or None for UDP."""
        self._next_sequence: dict[_End, int] = {}
        self._must_detect_protocol = first_sequence is not None
        self._reader: RequestReader | None = None
        self._server_reader: TwoWayReader | None = None
        """The same object as `_reader`, if that can also parse the server's side."""
        # The bytes of each side that do not form a complete message yet.
        self._client_buffer = b""
        self._server_buffer = bytearray()
        self._last_request: Intent | None = None
        """Without a `_server_reader`, the server's next data counts as the reply to this request."""
        self._is_answered = False

    def new_data(self, sender: _End, segment: Segment) -> bytes:
        """Return a segment's data without retransmitted bytes. We see packets before any loss, so there are no gaps."""
        if segment.flags & SYN:
            self._next_sequence.setdefault(sender, segment.sequence + 1)
        expected = self._next_sequence.get(sender)
        if expected is None or not segment.data:
            return b""
        repeated_bytes = expected - segments.unwrap(segment.sequence, expected)
        if repeated_bytes < 0:  # the segment belongs to an earlier connection
            return b""
        data = segment.data[repeated_bytes:]
        self._next_sequence[sender] = expected + len(data)
        return data

    def _set_protocol(self, protocol: WireProtocol | None) -> None:
        reader = protocol.new_reader() if protocol else None
        self._must_detect_protocol = False
        self._reader = reader
        self._server_reader = reader if isinstance(reader, TwoWayReader) else None

    def requests_in(self, data: bytes) -> list[Intent]:
        """Return the requests that new data of the client completes."""
        if self._must_detect_protocol:
            self._set_protocol(protocol_of(sent=data))
        intents: list[Intent] = []
        self._client_buffer += data
        try:
            while self._reader is not None and self._client_buffer:
                intent, length = self._reader.take(self._client_buffer)
                if not length:
                    break
                if intent is not None:
                    intents.append(intent)
                self._client_buffer = self._client_buffer[length:]
        except ValueError:
            self._set_protocol(None)
        if self._reader is None:
            intents.append(Intent(_first_words(self._client_buffer), RequestEffect.MAY_WRITE))
            self._client_buffer = b""
        if intents:
            if self._last_request and self._reader and not self._is_answered:
                self._last_request = combined((self._last_request, *intents))  # pipelined requests share one reply
            else:
                self._last_request = combined(intents)
            self._is_answered = False
        return intents

    def server_messages_in(self, parts: Sequence[bytes]) -> list[ServerMessage]:
        """Return the messages that new segments of the server complete. Without a reader, they answer the last request."""
        data = b"".join(parts)
        messages = list[ServerMessage]()
        if self._must_detect_protocol and (protocol := protocol_of(received=data)):
            self._set_protocol(protocol)
        self._is_answered = True
        if self._server_reader is not None:
            self._server_buffer += data
            try:
                while self._server_buffer:
                    message, length = self._server_reader.take_from_server(self._server_buffer)
                    if not length:
                        break
                    if message is not None:
                        messages.append(message)
                    del self._server_buffer[:length]
            except ValueError:
                self._set_protocol(None)
        if self._server_reader is None:
            intent = self._last_request
            if intent is None:  # the server speaks first
                intent = Intent(_first_words(parts[0]), RequestEffect.MAY_WRITE)
            messages.append(ServerMessage("reply", intent))
        return messages


def _first_words(data: bytes) -> str:
    """Summarise a message of an unknown protocol. Most protocols begin a message with its name."""
    head = data[:_HEAD_BYTES]
    words = _WORDS_OF_TEXT if _TEXT.fullmatch(head) else _WORDS_OF_BINARY
    return b" ".join(words.findall(head)[:_HEAD_WORDS]).decode()


class InteractionReader:
    """Follows all connections of one run. It must see each packet: a statement may be prepared long before it runs.

    Args:
        service_by_peer: The service of each replica. A peer that is not listed is its own service.
    """

    def __init__(self, service_by_peer: Mapping[str, str]) -> None:
        self._service_by_peer = service_by_peer
        self._connections: dict[tuple[bool, _End, _End], _Connection] = {}
        """The latest connection for each key (is TCP, lower end, higher end)."""
        self._connection_count = 0

    def read_turn(self, peer: str, sends: Iterable[Send]) -> Iterator[Interaction]:
        """Yield the interactions in the packets that a peer has sent in one turn."""
        new_data: dict[tuple[_Connection, _End, str], list[bytes]] = {}  # a message may need several segments
        for send in sends:
            assert send.wire is not None
            packet = segments.decode(send.wire.tag.encode() + send.wire.payload[ADDRESS_LENGTH:])
            source = (peer, packet.source_port)
            target = (send.to, packet.target_port)
            connection, is_opened = self._connection_of(packet, source, target)
            if connection is None:
                continue
            if is_opened and isinstance(packet, Segment):
                intent = Intent(f"port {packet.target_port}", RequestEffect.ROUTINE)
                yield self._interaction("connect", intent, connection, peer, send.to)
            data = connection.new_data(source, packet) if isinstance(packet, Segment) else packet.data
            if data:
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
        connection = self._connections.get(key)
        if isinstance(packet, Segment):
            sequence = packet.sequence
            # A retransmitted SYN has the same sequence number. A different number means that the port was reused.
            opens = packet.flags & (SYN | ACK) == SYN and (connection is None or connection.first_sequence != sequence)
        else:
            sequence = None
            opens = connection is None
        if opens:
            self._connection_count += 1
            connection = self._connections[key] = _Connection(self._connection_count, source, sequence)
        return connection, opens

    def _interaction(
        self, type_: _InteractionType, intent: Intent, connection: _Connection, peer: str, other: str
    ) -> Interaction:
        service, other_service = (self._service_by_peer.get(name, name) for name in (peer, other))
        return Interaction(
            site=Site(service=service, type=type_, other=other_service, summary=intent.summary),
            peer=peer,
            other_peer=other,
            connection=connection.number,
            tcp_port=None if connection.first_sequence is None else connection.client[1],
            effect=intent.effect,
            tables=intent.tables,
            is_uncommitted=intent.is_uncommitted,
        )
