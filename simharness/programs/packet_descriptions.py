"""Describes the packets of a run. It puts the data of each TCP connection together, because a message may need several segments."""

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from itertools import takewhile
from typing import Final

from simharness.model.call_trace import Message, Reading
from simharness.programs.net.names import ADDRESS_LENGTH
from simharness.programs.net.segments import FIN, RST, SYN, Segment
from simharness.programs.net.segments import decode as decode_packet
from simharness.programs.payloads import Decoder, Frame, cut_frames, decode, describe_payload

_CYCLE: Final = 1 << 32
_FLAGS: Final = {RST: "resets the connection", SYN: "opens the connection", FIN: "closes the connection"}


class _Stream:
    """The data that one side of a TCP connection has sent, in the order of its bytes."""

    def __init__(self, start: int, decoders: Sequence[Decoder]) -> None:
        self.start = start
        """The sequence number of the first byte."""
        self._decoders = decoders
        self._data = bytearray()
        self._first_size = 0

    def add(self, segment: Segment) -> tuple[int, bool]:
        """Add the data of a segment. Return the index of its first byte, and whether all of it was sent before."""
        start = (segment.sequence - self.start) % _CYCLE
        end = start + len(segment.data)
        is_repeated = end <= len(self._data)
        self._data[start:end] = segment.data
        self._first_size = self._first_size or end
        return start, is_repeated

    @cached_property
    def _frames(self) -> Sequence[Frame]:
        """The messages of the stream, if each has its length before it. Text needs none."""
        is_readable = decode(bytes(self._data[: self._first_size]), self._decoders) is not None
        return () if is_readable else cut_frames(bytes(self._data), self._decoders)

    def describe(self, start: int, data: bytes) -> tuple[str, bool]:
        """Describe the messages that a segment completes, or else the one that it has a part of.

        Return also whether a later segment completes that one.
        """
        end = start + len(data)
        first = bisect_right(self._frames, start, key=lambda frame: frame.end)
        inside = list(takewhile(lambda frame: frame.start < end, self._frames[first:]))
        if not inside:
            return describe_payload(data, self._decoders), False
        complete = [frame.text for frame in inside if frame.end <= end]
        return "; ".join(complete) or f"part of {inside[0].text}", end < inside[0].end <= len(self._data)


def read_packets(messages: Iterable[Message], decoders_of: Mapping[str, Sequence[Decoder]]) -> None:
    """Set the `reading` of each message. `decoders_of` has the decoders for the data that each peer sends."""
    streams: dict[tuple[str, str], _Stream] = {}
    with_data: list[tuple[Message, Segment, _Stream, int, bool]] = []
    for message in messages:
        packet = decode_packet(message.wire.tag.encode() + message.wire.payload[ADDRESS_LENGTH:])
        ends = f"{message.source}:{packet.source_port}", f"{message.target}:{packet.target_port}"
        decoders = decoders_of[message.source]
        if not isinstance(packet, Segment):
            message.reading = Reading(*ends, describe_payload(packet.data, decoders))
            continue
        if packet.flags & SYN:
            streams[ends] = _Stream(packet.sequence + 1, decoders)
        text = next((text for flag, text in _FLAGS.items() if packet.flags & flag), "acknowledges")
        message.reading = Reading(*ends, text, is_minor=not packet.flags & RST)
        if packet.data and ends in streams:
            with_data.append((message, packet, streams[ends], *streams[ends].add(packet)))
    for message, packet, stream, start, is_repeated in with_data:
        ends = f"{message.source}:{packet.source_port}", f"{message.target}:{packet.target_port}"
        text, is_part = stream.describe(start, packet.data)
        message.reading = Reading(
            *ends, f"again: {text}" if is_repeated else text, is_minor=is_part and not is_repeated and not message.lost
        )
