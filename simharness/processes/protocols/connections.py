"""Describe the recorded packets of a run, for reports and diagrams.

The engine records each packet as a `Message`. `read_packets` gives every message a `PacketReading`: a
line of text, and the requests that the packet completes. It works in three steps:

1. Group TCP segments into connections, and reassemble the byte stream of each direction.
2. Parse the streams into *frames* (application messages). For a known protocol, the frames come as
   *exchanges*, which pair a request with its reply.
3. Describe each segment by the frames that it overlaps.

A packet is *minor* if diagrams may omit it, like a bare acknowledgement or a driver's handshake.
"""

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.processes.net.names import ADDRESS_LENGTH
from simharness.processes.net.segments import ACK, FIN, PSH, RST, SYN, Segment, unwrap
from simharness.processes.net.segments import decode as decode_packet
from simharness.processes.net.stream import ETHERNET_DATA
from simharness.processes.protocols.exchange import Exchange
from simharness.processes.protocols.marked_wire import MarkedWire
from simharness.processes.protocols.packet_reading import PacketReading, Request, reading_of
from simharness.processes.protocols.payloads import (
    DECODERS,
    Decoder,
    PayloadFrame,
    cut_frames,
    decode,
    describe_payload,
)
from simharness.processes.protocols.registry import PROTOCOLS, protocol_of
from simharness.processes.shared.interactions import RequestEffect
from simharness.processes.shared.statement_origins import StatementOrigin
from simharness.simulator.engine.call_trace import Message
from simharness.support.secret_sources import known_secrets

_FLAG_TEXTS: Final = {RST: "resets the connection", SYN: "opens the connection", FIN: "closes the connection"}


class _DataSegment(NamedTuple):
    """A packet that carries the bytes [start, end) of a stream."""

    message: Message
    start: int
    end: int
    is_retransmission: bool


class _Arrival(NamedTuple):
    """The receiver acknowledged the stream up to the offset `end`."""

    end: int
    at_ns: int


class _OriginMark(NamedTuple):
    """The data from the offset `start` up to the next mark has this origin."""

    start: int
    origin: StatementOrigin | None


class _Description(NamedTuple):
    text: str
    is_minor: bool


class _Stream:
    """One direction of a TCP connection, reassembled. All offsets are indices into `data`.

    Call `add` and `acknowledge` in the order in which the packets were sent. Then fill `frames` if the
    protocol is known, and finally call `describe_segments`.
    """

    def __init__(self, custom_decoder: Decoder | None) -> None:
        self.start: int | None = None
        """The sequence number of the first byte, or None until the SYN is seen."""
        self.data = bytearray()
        self.frames: list[PayloadFrame] = []
        self.shows_only_frames = False
        """Whether data outside of `frames` is shown only by its size, because it may hold credentials."""
        self.decoders = DECODERS if custom_decoder is None else (custom_decoder, *DECODERS)
        self._segments: list[_DataSegment] = []
        # These four lists are sorted by offset, for bisection.
        self._first_transmissions: list[_DataSegment] = []
        self._arrivals = [_Arrival(end=0, at_ns=0)]
        self._origin_marks = [_OriginMark(start=0, origin=None)]
        self._write_ends = [0]
        """The offsets at which a write of the sender ended (PSH), or a large segment of a bulk transfer."""

    def add(self, message: Message, segment: Segment) -> None:
        """Add the data of a segment."""
        start = unwrap(segment.sequence - (self.start or 0), len(self.data))
        end = start + len(segment.data)
        if self.start is None or not 0 <= start <= len(self.data):  # it belongs to an earlier connection
            return
        data_segment = _DataSegment(message, start, end, is_retransmission=end <= len(self.data))
        self._segments.append(data_segment)
        if not data_segment.is_retransmission:
            self._first_transmissions.append(data_segment)
        self.data[start:end] = segment.data
        if end > self._write_ends[-1] and (segment.flags & PSH or len(segment.data) > ETHERNET_DATA):
            self._write_ends.append(end)

    def add_origins(self, wire: MarkedWire) -> None:
        """Add the origins that came with a packet."""
        for sequence, origin in wire.origins:
            start = unwrap(sequence - (self.start or 0), len(self.data))
            # The copy of a duplicated packet has the same marks.
            if start >= self._origin_marks[-1].start:
                self._origin_marks.append(_OriginMark(start, origin))

    def origin_of(self, frame: PayloadFrame) -> StatementOrigin | None:
        """Return the origin of a frame's first byte."""
        index = bisect_right(self._origin_marks, frame.start, key=lambda mark: mark.start)
        return self._origin_marks[index - 1].origin

    def acknowledge(self, number: int, at_ns: int) -> None:
        """Note an acknowledgement of the other side."""
        if self.start is None:
            return
        end = unwrap(number - self.start, len(self.data))
        if end > self._arrivals[-1].end:
            self._arrivals.append(_Arrival(end, at_ns))

    def completing_packet(self, frame: PayloadFrame) -> Message:
        """Return the packet that first carried the last byte of a frame."""
        index = bisect_left(self._first_transmissions, frame.end, key=lambda segment: segment.end)
        return self._first_transmissions[index].message

    def arrival_ns(self, frame: PayloadFrame) -> int | None:
        """Return when the receiver acknowledged the whole frame, or None if it never did."""
        index = bisect_left(self._arrivals, frame.end, key=lambda arrival: arrival.end)
        return self._arrivals[index].at_ns if index < len(self._arrivals) else None

    @property
    def first_segment(self) -> bytes:
        """The data of the first segment."""
        return bytes(self.data[: self._first_transmissions[0].end]) if self._first_transmissions else b""

    def hide_credentials(self) -> None:
        """Overwrite credentials with as many asterisks, so that all offsets stay valid."""
        for pattern in filter(None, (protocol.credentials for protocol in PROTOCOLS)):
            for match in pattern.finditer(bytes(self.data)):
                self.data[match.start(1) : match.end(1)] = b"*" * len(match[1])

    def describe_segments(self) -> None:
        """Set the text of each packet that carries data."""
        # Replies may be out of order, and one reply may answer several requests.
        self.frames = sorted(dict.fromkeys(self.frames))
        if not (self.frames or self.shows_only_frames) and decode(self.first_segment, self.decoders) is None:
            # An unknown binary protocol may consist of length-prefixed messages.
            self.frames = cut_frames(bytes(self.data), self.decoders)
        self._hide_split_secrets()
        for message, start, end, is_retransmission in self._segments:
            assert message.reading is not None
            text, is_minor = self._describe(start, end)
            message.reading = replace(
                message.reading,
                text=f"again: {text}" if is_retransmission else text,
                is_minor=is_minor and not is_retransmission and not message.lost,
            )

    def _hide_split_secrets(self) -> None:
        """Overwrite each secret that spans several writes. Its pieces are shown apart, and may be too short to be masked later."""
        if self.shows_only_frames or len(self._write_ends) <= 2:  # noqa: PLR2004  # the start, and one write
            return
        for start, end, _ in known_secrets().spans(self.data.decode("latin-1")):
            if bisect_right(self._write_ends, start) < bisect_left(self._write_ends, end):
                self.data[start:end] = b"*" * (end - start)

    def _describe(self, start: int, end: int) -> _Description:
        """Describe the frames that a segment completes, or else the frame that it is part of."""
        first = bisect_right(self.frames, start, key=lambda frame: frame.end)
        stop = bisect_left(self.frames, end, key=lambda frame: frame.start)
        overlapping = self.frames[first:stop]
        if completed := [frame for frame in overlapping if frame.end <= end]:
            text = "; ".join(frame.text for frame in completed)
            return _Description(text, is_minor=all(frame.is_minor for frame in completed))
        if overlapping:
            is_completed_later = overlapping[0].end <= len(self.data)
            return _Description(f"part of {overlapping[0].text}", is_minor=is_completed_later)
        if self.shows_only_frames:
            return _Description(f"{end - start} bytes", is_minor=False)
        return self._describe_write(start, end)

    def _describe_write(self, start: int, end: int) -> _Description:
        """Describe a segment outside of any frame, by decoding the whole write that it belongs to."""
        index = bisect_left(self._write_ends, end)
        if index == len(self._write_ends):  # the rest of the write was never sent
            return _Description(describe_payload(bytes(self.data[start:end]), self.decoders), is_minor=False)
        write_start = min(start, self._write_ends[index - 1])
        write_end = self._write_ends[index]
        text = describe_payload(bytes(self.data[write_start:write_end]), self.decoders)
        if end == write_end:
            return _Description(text, is_minor=False)
        return _Description(f"part of {text}", is_minor=True)


class _Connection:
    """A TCP connection. `opening` is its SYN, and `sent` and `received` are seen from the client."""

    def __init__(
        self, number: int, opening: Message, client_port: int, port: int, custom_decoders: Mapping[str, Decoder]
    ) -> None:
        self.number = number
        self.opening = opening
        self.client_port = client_port
        self.address = (opening.target, port)
        self.sent = _Stream(custom_decoders.get(opening.source))
        self.received = _Stream(custom_decoders.get(opening.target))
        self.messages: list[Message] = []
        self.closed: tuple[int, str] | None = None
        """The time and the description of the first FIN or RST."""
        self._custom_decoders = [
            custom_decoders[peer] for peer in (opening.source, opening.target) if peer in custom_decoders
        ]

    def add(self, message: Message, segment: Segment, *, is_from_client: bool) -> None:
        """Add a packet."""
        stream = self.sent if is_from_client else self.received
        reverse_stream = self.received if is_from_client else self.sent
        self.messages.append(message)
        if segment.flags & SYN and not stream.data:
            stream.start = segment.sequence + 1
        if segment.flags & (FIN | RST) and self.closed is None:
            self.closed = message.sent_at_ns, f"{message.source} {_FLAG_TEXTS[RST if segment.flags & RST else FIN]}"
        if segment.flags & ACK:
            # This includes resets: a process may read a request and die before it sends anything else.
            reverse_stream.acknowledge(segment.acknowledgement, message.sent_at_ns)
        if isinstance(message.wire, MarkedWire):
            stream.add_origins(message.wire)
        if segment.data:
            stream.add(message, segment)

    def read_exchanges(self) -> list[Exchange]:
        """Parse the streams and hide their credentials. Call this once, after adding all packets.

        There are no exchanges if the protocol is unknown. If a custom decoder understands the first
        segment, the connection is left to that decoder, unchanged.
        """
        if decode(self.sent.first_segment, self._custom_decoders) is not None:
            return []
        sent = bytes(self.sent.data)
        received = bytes(self.received.data)
        exchanges = list[Exchange]()
        self.sent.hide_credentials()
        if protocol := protocol_of(sent, received):
            self.sent.shows_only_frames = not protocol.can_upgrade
            decoders = (*self._custom_decoders, *DECODERS)
            with suppress(ValueError, struct.error, RecursionError):  # the rest is malformed, and is shown as bytes
                exchanges += protocol.exchanges(sent, received, lambda data: describe_payload(data, decoders))
        return exchanges

    def stream_of(self, exchange: Exchange) -> _Stream:
        """Return the direction that has the request of an exchange."""
        return self.received if exchange.is_from_server else self.sent

    def request_of(self, exchange: Exchange, frame: PayloadFrame) -> Request:
        """Return the request of an exchange, with its times."""
        stream = self.stream_of(exchange)
        reply = exchange.reply
        last = stream.completing_packet(frame)
        arrived_at_ns = stream.arrival_ns(frame)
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
            dialect=exchange.dialect,
            connection=self.number,
            client_port=self.client_port,
            origin=stream.origin_of(frame),
        )

    def failed_attempt(self) -> tuple[Request, ...]:
        """Return the attempt to connect, if the server has not accepted it."""
        if self.received.start is not None:
            return ()
        opening = self.opening
        text = f"connect to port {self.address[1]}"
        attempt = Request(
            opening.source, opening.target, opening.sent_at_ns, text, RequestEffect.ROUTINE, connection=self.number
        )
        if self.closed is None:
            return (attempt,)
        refused_ns, _ = self.closed
        return (attempt._replace(reply="refused", is_error=True, arrived_at_ns=refused_ns, replied_at_ns=refused_ns),)

    def add_exchange(self, exchange: Exchange, transaction: int) -> None:
        """Add an exchange's frames to the streams, and attach its request to the packet that completes it."""
        is_minor = False
        if frame := exchange.request:
            stream = self.stream_of(exchange)
            request = self.request_of(exchange, frame)._replace(transaction=transaction)
            _add_requests(stream.completing_packet(frame), (request,))
            is_minor = request.effect is RequestEffect.ROUTINE and not request.has_failed
            text = f"tx{transaction} {frame.text}" if transaction else frame.text
            stream.frames.append(frame._replace(text=text, is_minor=is_minor))
        if reply := exchange.reply:
            self.received.frames.append(reply._replace(is_minor=is_minor or reply.is_minor))


def read_packets(messages: Iterable[Message], custom_decoders: Mapping[str, Decoder]) -> None:
    """Set the `reading` of each message. `custom_decoders` maps peers to their `decoder` setting, if any."""
    connections = {connection: connection.read_exchanges() for connection in _connections(messages, custom_decoders)}
    known_servers = {connection.address for connection, exchanges in connections.items() if exchanges}
    transaction_numbers = _number_transactions(connections)
    for connection, exchanges in connections.items():
        # A connection without data, such as a refused one, is recognised by its server's address.
        if exchanges or (connection.address in known_servers and not connection.sent.data):
            for message in connection.messages:
                _add_requests(message, ())  # replaces None, which stands for an unknown protocol
            _add_requests(connection.opening, connection.failed_attempt())
        for exchange in exchanges:
            connection.add_exchange(exchange, transaction_numbers.get((connection, exchange.transaction), 0))
        connection.sent.describe_segments()
        connection.received.describe_segments()


def _number_transactions(connections: Mapping[_Connection, list[Exchange]]) -> dict[tuple[_Connection, int], int]:
    """Map each connection's own transaction numbers to numbers for the whole run, ordered by start time."""
    sort_keys = {}
    for connection, exchanges in connections.items():
        for exchange in reversed(exchanges):  # so that the first request of a transaction wins
            if exchange.transaction and exchange.request:
                sent_at_ns = connection.sent.completing_packet(exchange.request).sent_at_ns
                sort_keys[connection, exchange.transaction] = (sent_at_ns, exchange.transaction)
    in_order = sorted(sort_keys, key=lambda transaction: sort_keys[transaction])
    return {transaction: number for number, transaction in enumerate(in_order, 1)}


def _add_requests(message: Message, requests: Sequence[Request]) -> None:
    reading = reading_of(message)
    assert reading is not None
    message.reading = replace(reading, requests=(*(reading.requests or ()), *requests))


def _connections(messages: Iterable[Message], custom_decoders: Mapping[str, Decoder]) -> list[_Connection]:
    """Group segments into connections. Give each message a first `reading`, which is final for datagrams."""
    current: dict[tuple[str, str], _Connection] = {}  # the latest connection for each (client, server)
    connections: list[_Connection] = []
    for message in messages:
        packet = decode_packet(message.wire.tag.encode() + message.wire.payload[ADDRESS_LENGTH:])
        ends = f"{message.source}:{packet.source_port}", f"{message.target}:{packet.target_port}"
        if not isinstance(packet, Segment):
            custom_decoder = custom_decoders.get(message.source)
            decoders = (custom_decoder, *DECODERS) if custom_decoder else DECODERS
            message.reading = PacketReading(*ends, describe_payload(packet.data, decoders))
            continue
        text = next((text for flag, text in _FLAG_TEXTS.items() if packet.flags & flag), "acknowledges")
        is_reset = bool(packet.flags & RST)
        message.reading = PacketReading(*ends, text, is_minor=not is_reset, is_reset=is_reset)
        is_opening = packet.flags & (SYN | ACK) == SYN
        # A retransmitted SYN has the same sequence number. A different number means that the port was reused.
        if is_opening and (ends not in current or current[ends].sent.start != packet.sequence + 1):
            number = len(connections) + 1
            connections.append(_Connection(number, message, packet.source_port, packet.target_port, custom_decoders))
            current[ends] = connections[-1]
        if connection := current.get(ends) or current.get((ends[1], ends[0])):
            is_closing = bool(packet.flags & (FIN | RST))
            message.reading = replace(message.reading, connection=connection.number, is_closing=is_closing)
            connection.add(message, packet, is_from_client=ends in current)
    return connections
