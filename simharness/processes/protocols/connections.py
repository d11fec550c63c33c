"""Describes the packets of programs. The data of each TCP connection is put together first: a message may need several segments."""

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from operator import itemgetter
from typing import Final

from simharness.processes.net.names import ADDRESS_LENGTH
from simharness.processes.net.segments import ACK, FIN, PSH, RST, SYN, Segment, unwrap
from simharness.processes.net.segments import decode as decode_packet
from simharness.processes.net.stream import ETHERNET_DATA
from simharness.processes.protocols.exchange import Exchange
from simharness.processes.protocols.payloads import (
    DECODERS,
    Decoder,
    PayloadFrame,
    cut_frames,
    decode,
    describe_payload,
)
from simharness.processes.protocols.registry import PROTOCOLS, protocol_of
from simharness.simulator.engine.call_trace import Message, Reading, Request
from simharness.simulator.process_formats.interactions import RequestEffect

_FLAGS: Final = {RST: "resets the connection", SYN: "opens the connection", FIN: "closes the connection"}


class _Stream:
    """The data that one side of a TCP connection has sent, in the order of its bytes."""

    def __init__(self, own_decoder: Decoder | None) -> None:
        self.start: int | None = None
        """The sequence number of the first byte."""
        self.data = bytearray()
        self.frames: list[PayloadFrame] = []
        self.shows_only_frames = False
        """Whether other data is described by its size alone."""
        self.decoders = DECODERS if own_decoder is None else (own_decoder, *DECODERS)
        self._segments: list[tuple[Message, int, int, bool]] = []
        """Each with the indices of its data, and whether all of that was sent before."""
        self._sent: list[tuple[int, Message]] = []
        """The segments with new data, each with the index after that."""
        self._acknowledged = [(0, 0)]
        """How many bytes had arrived at which time."""
        self._write_ends = [0]

    def add(self, message: Message, segment: Segment) -> None:
        """Add the data of a segment."""
        start = unwrap(segment.sequence - (self.start or 0), len(self.data))
        end = start + len(segment.data)
        if self.start is None or not 0 <= start <= len(self.data):  # it belongs to an earlier connection
            return
        self._segments.append((message, start, end, end <= len(self.data)))
        if end > len(self.data):
            self._sent.append((end, message))
        self.data[start:end] = segment.data
        if end > self._write_ends[-1] and (segment.flags & PSH or len(segment.data) > ETHERNET_DATA):
            self._write_ends.append(end)

    def acknowledge(self, number: int, at_ns: int) -> None:
        """Note an acknowledgement of the other side."""
        if (
            self.start is not None
            and (count := unwrap(number - self.start, len(self.data))) > self._acknowledged[-1][0]
        ):
            self._acknowledged.append((count, at_ns))

    def last_segment(self, frame: PayloadFrame) -> Message:
        """Return the first segment with the last byte of a frame."""
        return self._sent[bisect_left(self._sent, frame.end, key=itemgetter(0))][1]

    def arrival_ns(self, frame: PayloadFrame) -> int | None:
        """Return when all of a frame had arrived; None if it never did."""
        index = bisect_left(self._acknowledged, frame.end, key=itemgetter(0))
        return self._acknowledged[index][1] if index < len(self._acknowledged) else None

    @property
    def first_segment(self) -> bytes:
        """The data of the first segment."""
        return bytes(self.data[: self._sent[0][0]]) if self._sent else b""

    def hide_credentials(self) -> None:
        """Overwrite the credentials in the data. Its length stays, because segments and frames have indices into it."""
        for pattern in filter(None, (protocol.credentials for protocol in PROTOCOLS)):
            for found in pattern.finditer(bytes(self.data)):
                self.data[found.start(1) : found.end(1)] = b"*" * len(found[1])

    def describe_segments(self) -> None:
        """Set the text of each segment with data. Messages of other binary protocols may have their length before them."""
        self.frames = sorted(
            dict.fromkeys(self.frames)
        )  # replies may be out of order, and one may answer several requests
        if not (self.frames or self.shows_only_frames) and decode(self.first_segment, self.decoders) is None:
            self.frames = cut_frames(bytes(self.data), self.decoders)
        for message, start, end, is_repeated in self._segments:
            assert message.reading is not None
            text, is_minor = self._describe(start, end)
            message.reading = message.reading._replace(
                text=f"again: {text}" if is_repeated else text,
                is_minor=is_minor and not is_repeated and not message.lost,
            )

    def _describe(self, start: int, end: int) -> tuple[str, bool]:
        """Describe the messages that a segment completes, or else the one that it has a part of.

        Return also whether the segment is minor: its messages are, or a later segment completes its part.
        """
        first = bisect_right(self.frames, start, key=lambda frame: frame.end)
        inside = self.frames[first : bisect_left(self.frames, end, key=lambda frame: frame.start)]
        if not inside:
            return (f"{end - start} bytes", False) if self.shows_only_frames else self._describe_write(start, end)
        if complete := [frame for frame in inside if frame.end <= end]:
            return "; ".join(frame.text for frame in complete), all(frame.is_minor for frame in complete)
        return f"part of {inside[0].text}", inside[0].end <= len(self.data)

    def _describe_write(self, start: int, end: int) -> tuple[str, bool]:
        """Describe a segment of a stream without frames, together with the other small segments of the same write."""
        index = bisect_left(self._write_ends, end)
        if index == len(self._write_ends):
            return describe_payload(bytes(self.data[start:end]), self.decoders), False
        first, last = min(start, self._write_ends[index - 1]), self._write_ends[index]
        text = describe_payload(bytes(self.data[first:last]), self.decoders)
        return (text, False) if end == last else (f"part of {text}", True)


class _Connection:
    """Both directions of a TCP connection, from its first packet on."""

    def __init__(self, number: int, opening: Message, port: int, own_decoders: Mapping[str, Decoder]) -> None:
        self.number, self.opening, self.address = number, opening, (opening.target, port)
        self.sent, self.received = _Stream(own_decoders.get(opening.source)), _Stream(own_decoders.get(opening.target))
        self.messages: list[Message] = []
        self.closed: tuple[int, str] | None = None
        self._own_decoders = [own_decoders[peer] for peer in (opening.source, opening.target) if peer in own_decoders]

    def add(self, message: Message, segment: Segment, *, is_from_client: bool) -> None:
        """Add a packet."""
        own, other = (self.sent, self.received) if is_from_client else (self.received, self.sent)
        self.messages.append(message)
        if segment.flags & SYN and not own.data:
            own.start = segment.sequence + 1
        if segment.flags & (FIN | RST) and self.closed is None:
            self.closed = message.sent_at_ns, f"{message.source} {_FLAGS[RST if segment.flags & RST else FIN]}"
        if (
            segment.flags & ACK
        ):  # also of a reset: a process may die after it has read a request, before any other packet
            other.acknowledge(segment.acknowledgement, message.sent_at_ns)
        if segment.data:
            own.add(message, segment)

    def read_exchanges(self) -> list[Exchange]:
        """Return the requests and replies, if the protocol is known, and hide credentials. A peer's own decoder comes first."""
        if decode(self.sent.first_segment, self._own_decoders) is not None:
            return []
        sent, received, exchanges = bytes(self.sent.data), bytes(self.received.data), list[Exchange]()
        self.sent.hide_credentials()
        if protocol := protocol_of(sent, received):
            self.sent.shows_only_frames = not protocol.can_upgrade
            decoders = (*self._own_decoders, *DECODERS)
            with suppress(ValueError, struct.error, RecursionError):  # the rest is malformed, and is shown as bytes
                exchanges += protocol.exchanges(sent, received, lambda data: describe_payload(data, decoders))
        return exchanges

    def stream_of(self, exchange: Exchange) -> _Stream:
        """Return the direction that has the request of an exchange."""
        return self.received if exchange.is_from_server else self.sent

    def request_of(self, exchange: Exchange, frame: PayloadFrame) -> Request:
        """Return the request of an exchange, with its times."""
        stream, reply = self.stream_of(exchange), exchange.reply
        last, arrived_at_ns = stream.last_segment(frame), stream.arrival_ns(frame)
        replied_at_ns = self.received.arrival_ns(reply) if reply else None
        return Request(
            client=last.source,
            server=last.target,
            sent_at_ns=last.sent_at_ns,
            text=frame.text,
            effect=exchange.effect,
            reply=reply.text if reply else "",
            is_error=exchange.is_error,
            transaction=exchange.transaction,
            arrived_at_ns=arrived_at_ns,
            replied_at_ns=replied_at_ns if exchange.expects_reply else arrived_at_ns,
            closed=self.closed,
            touches=exchange.touches,
            keeps_locks=exchange.keeps_locks,
            connection=self.number,
        )

    def failed_attempt(self) -> tuple[Request, ...]:
        """Return the attempt to connect, if the server has not accepted it."""
        if self.received.start is not None:
            return ()
        opening, text = self.opening, f"connect to port {self.address[1]}"
        attempt = Request(
            opening.source, opening.target, opening.sent_at_ns, text, RequestEffect.ROUTINE, connection=self.number
        )
        if self.closed is None:
            return (attempt,)
        return (
            attempt._replace(
                reply="refused", is_error=True, arrived_at_ns=self.closed[0], replied_at_ns=self.closed[0]
            ),
        )


def read_packets(messages: Iterable[Message], own_decoders: Mapping[str, Decoder]) -> None:
    """Set the `reading` of each message. `own_decoders` has the setting `decoder` of the peers that have one."""
    connections = {connection: connection.read_exchanges() for connection in _connections(messages, own_decoders)}
    services = {connection.address for connection, exchanges in connections.items() if exchanges}
    begins = {
        (connection, exchange.transaction): connection.sent.last_segment(exchange.request).sent_at_ns
        for connection, exchanges in connections.items()
        for exchange in reversed(exchanges)
        if exchange.transaction and exchange.request
    }
    numbers = {key: number for number, key in enumerate(sorted(begins, key=lambda key: (begins[key], key[1])), 1)}
    for connection, exchanges in connections.items():
        if exchanges or (connection.address in services and not connection.sent.data):
            for message in connection.messages:
                _add_requests(message, ())
            _add_requests(connection.opening, connection.failed_attempt())
        for exchange in exchanges:
            number, is_minor = numbers.get((connection, exchange.transaction), 0), False
            if frame := exchange.request:
                request = connection.request_of(exchange, frame)._replace(transaction=number)
                _add_requests(connection.stream_of(exchange).last_segment(frame), (request,))
                is_minor = request.effect is RequestEffect.ROUTINE and not request.has_failed
                text = f"tx{number} {frame.text}" if number else frame.text
                connection.stream_of(exchange).frames.append(frame._replace(text=text, is_minor=is_minor))
            if exchange.reply:
                connection.received.frames.append(exchange.reply._replace(is_minor=is_minor or exchange.reply.is_minor))
        connection.sent.describe_segments()
        connection.received.describe_segments()


def _add_requests(message: Message, requests: Sequence[Request]) -> None:
    assert message.reading is not None
    message.reading = message.reading._replace(requests=(*(message.reading.requests or ()), *requests))


def _connections(messages: Iterable[Message], own_decoders: Mapping[str, Decoder]) -> list[_Connection]:
    """Describe datagrams and the flags of segments. Return the connections."""
    current: dict[tuple[str, str], _Connection] = {}
    connections: list[_Connection] = []
    for message in messages:
        packet = decode_packet(message.wire.tag.encode() + message.wire.payload[ADDRESS_LENGTH:])
        ends = f"{message.source}:{packet.source_port}", f"{message.target}:{packet.target_port}"
        if not isinstance(packet, Segment):
            own = own_decoders.get(message.source)
            message.reading = Reading(*ends, describe_payload(packet.data, (own, *DECODERS) if own else DECODERS))
            continue
        text = next((text for flag, text in _FLAGS.items() if packet.flags & flag), "acknowledges")
        message.reading = Reading(*ends, text, is_minor=not packet.flags & RST)
        is_opening = packet.flags & (SYN | ACK) == SYN
        if is_opening and (ends not in current or current[ends].sent.start != packet.sequence + 1):
            connections.append(_Connection(len(connections) + 1, message, packet.target_port, own_decoders))
            current[ends] = connections[-1]
        if connection := current.get(ends) or current.get((ends[1], ends[0])):
            is_closing = bool(packet.flags & (FIN | RST))
            message.reading = message.reading._replace(connection=connection.number, is_closing=is_closing)
            connection.add(message, packet, is_from_client=ends in current)
    return connections
