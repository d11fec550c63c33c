"""Encodes packets: a tag, then a UDP or TCP header as in real networks, then the data (RFC 768, RFC 9293 section 3.1)."""

import struct
from typing import Final, NamedTuple

UDP: Final = "udp"
TCP: Final = "tcp"
TAG_LENGTH: Final = 3
IP_HEADER: Final = 20
"""Bytes of the IP header, which the encoded packet does not contain."""

FIN: Final = 1
SYN: Final = 2
RST: Final = 4
PSH: Final = 8
ACK: Final = 16

WINDOW_SHIFT: Final = 7
"""The receive window is sent in units of 128 bytes (RFC 7323 section 2)."""

_UDP_HEADER: Final = struct.Struct(">HHHH")
"""Ports, size and checksum. `Datagram.group` follows the data, because the packet has no IP header."""
_TCP_HEADER: Final = struct.Struct(">HHIIBBHHH")
_TCP_OFFSET: Final = _TCP_HEADER.size // 4 << 4
_CYCLE: Final = 1 << 32


class Datagram(NamedTuple):
    """A UDP packet."""

    source_port: int
    target_port: int
    data: bytes
    group: bytes = b""
    """The broadcast or multicast address that it was sent to, in four bytes. Empty if it was sent to one machine."""


class Segment(NamedTuple):
    """A TCP packet. `padding` is a number of zero bytes after the data. They only add to the size."""

    source_port: int
    target_port: int
    sequence: int
    acknowledgement: int
    flags: int
    window: int
    data: bytes = b""
    padding: int = 0


def encode(packet: Datagram | Segment) -> bytes:
    """Return the bytes of a packet, tag first."""
    if isinstance(packet, Datagram):
        size = _UDP_HEADER.size + len(packet.data)
        return b"udp" + _UDP_HEADER.pack(packet.source_port, packet.target_port, size, 0) + packet.data + packet.group
    header = _TCP_HEADER.pack(
        packet.source_port,
        packet.target_port,
        packet.sequence % _CYCLE,
        packet.acknowledgement % _CYCLE,
        _TCP_OFFSET,
        packet.flags,
        packet.window >> WINDOW_SHIFT,
        0,
        packet.padding,
    )
    return b"".join((b"tcp", header, packet.data, bytes(packet.padding)))


def decode(packet: bytes) -> Datagram | Segment:
    """Decode a packet.

    Raises:
        ValueError: If the tag is unknown or the header is cut off.
    """
    tag, body = packet[:TAG_LENGTH], packet[TAG_LENGTH:]
    if tag == b"udp" and len(body) >= _UDP_HEADER.size:
        source_port, target_port, size, _ = _UDP_HEADER.unpack_from(body)
        return Datagram(source_port, target_port, body[_UDP_HEADER.size : size], body[size:])
    if tag == b"tcp" and len(body) >= _TCP_HEADER.size:
        source_port, target_port, sequence, acknowledgement, _, flags, window, _, padding = _TCP_HEADER.unpack_from(
            body
        )
        data = body[_TCP_HEADER.size : len(body) - padding]
        return Segment(
            source_port, target_port, sequence, acknowledgement, flags, window << WINDOW_SHIFT, data, padding
        )
    raise ValueError(f"not a packet: it starts with {packet[:8]!r}")


def unwrap(value: int, reference: int) -> int:
    """Return the sequence number closest to `reference` whose last 32 bits are `value`."""
    return reference + (value - reference + _CYCLE // 2) % _CYCLE - _CYCLE // 2
