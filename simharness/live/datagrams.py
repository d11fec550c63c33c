"""The datagrams of a live run: one for each message, over UDP.

A datagram has three parts:

1. The envelope, which says where the message goes and when the simulated link delivers it.
2. The frame, `u32 big-endian tag length | tag | payload`. The tag names the message type. These are
   exactly the bytes that production would send.
3. A signature, keyed with a random secret of the run. Any local program can send to a loopback socket,
   so receivers drop datagrams with a wrong signature.
"""

import asyncio
import struct
from collections.abc import Callable
from hashlib import blake2b
from hmac import compare_digest
from socket import socket
from typing import Final, NamedTuple

from simharness.simulator.network.results import DropReason

Address = tuple[str, int]
"""IP address and port."""

MAX_DATAGRAM: Final = 65_507
"""Largest payload of a UDP datagram over IPv4, in bytes."""

_LENGTH_BYTES: Final = 4

_HEADER: Final = struct.Struct(">BHHQQ")
"""The packed envelope: the index in `REFUSALS` (or `_NO_REFUSAL`), source, target, `sent_ns` and `due_ns`."""

REFUSALS: Final[tuple[DropReason, ...]] = ("relay_queue_full", "lossy")
"""The reasons for which a relay may refuse a message."""

_NO_REFUSAL: Final = len(REFUSALS)

HEADER_BYTES: Final = _HEADER.size
KEY_BYTES: Final = 16
_SIGNATURE_BYTES: Final = 16


class Envelope(NamedTuple):
    """Source and target of a message, when it was sent, and when it arrives at the next peer or relay.

    Source and target are indices in the scenario's list of peers.
    """

    source: int
    target: int
    sent_ns: int
    due_ns: int
    refusal: DropReason | None = None
    """Why a relay refused the message. The frame is then empty, and the datagram goes back to the source."""

    def pack(self, frame: bytes) -> bytes:
        """Return the envelope followed by a frame, ready for `sign`."""
        refusal_code = _NO_REFUSAL if self.refusal is None else REFUSALS.index(self.refusal)
        return _HEADER.pack(refusal_code, self.source, self.target, self.sent_ns, self.due_ns) + frame


def unpack_envelope(datagram: bytes) -> tuple[Envelope, bytes]:
    """Split a result of `verify` into its envelope and its frame."""
    refusal_code, source, target, sent_ns, due_ns = _HEADER.unpack_from(datagram)
    refusal = None if refusal_code == _NO_REFUSAL else REFUSALS[refusal_code]
    return Envelope(source, target, sent_ns, due_ns, refusal), datagram[HEADER_BYTES:]


def sign(data: bytes, key: bytes) -> bytes:
    """Return a datagram with its signature."""
    return data + blake2b(data, key=key, digest_size=_SIGNATURE_BYTES).digest()


def verify(datagram: bytes, key: bytes) -> bytes | None:
    """Return a datagram without its signature, or None if the signature is wrong."""
    data = datagram[:-_SIGNATURE_BYTES]
    return data if compare_digest(sign(data, key), datagram) else None


def frame(tag: str, payload: bytes) -> bytes:
    """Return the frame of a message."""
    name = tag.encode()
    return b"%b%b%b" % (len(name).to_bytes(_LENGTH_BYTES, "big"), name, payload)


def unframe(data: bytes) -> tuple[str, bytes]:
    """Return tag and payload of a frame.

    Raises:
        ValueError: If it is not a frame.
    """
    start = _LENGTH_BYTES + int.from_bytes(data[:_LENGTH_BYTES], "big")
    if len(data) < start:
        raise ValueError(f"{len(data)} bytes are not a frame")
    try:
        return data[_LENGTH_BYTES:start].decode(), data[start:]
    except UnicodeDecodeError:
        raise ValueError("the tag of the frame is not UTF-8") from None


class UdpSocket(asyncio.DatagramProtocol):
    """A bound UDP socket on the running event loop. It passes each datagram to `received`."""

    def __init__(self, received: Callable[[bytes], object]) -> None:
        self._received = received
        self._transport: asyncio.DatagramTransport | None = None

    @classmethod
    async def open(cls, bound: socket, received: Callable[[bytes], object]) -> "UdpSocket":
        """Create an endpoint for a bound socket."""
        endpoint = cls(received)
        loop = asyncio.get_running_loop()
        endpoint._transport, _ = await loop.create_datagram_endpoint(lambda: endpoint, sock=bound)
        return endpoint

    def datagram_received(self, data: bytes, addr: object) -> None:  # noqa: ARG002  # a message names its sender itself
        """Pass on a datagram."""
        self._received(data)

    def error_received(self, exc: Exception) -> None:
        """Ignore the error that no socket listens at the target. The datagram is lost, as UDP allows."""

    def send(self, datagram: bytes, address: Address) -> None:
        """Send a datagram. It may be lost."""
        assert self._transport is not None
        self._transport.sendto(datagram, address)

    def close(self) -> None:
        """Close the socket."""
        assert self._transport is not None
        self._transport.close()
