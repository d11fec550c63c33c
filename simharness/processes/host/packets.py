"""Carry the TCP and UDP packets of real processes as engine messages.

A peer's network stack (`processes/net/`) emits each packet as a protocol tag followed by the header
and data. The engine transports a `Wire`, which holds the tag separately. The sender's IPv4 address
is put at the start of the wire's payload, so that the receiver knows where the packet came from.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from simharness.processes.net.names import ADDRESS_LENGTH, HostNames
from simharness.processes.net.segments import TAG_LENGTH
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.hosts.host import Wire
from simharness.support.code_reference import load_reference

_TAGS: Final = ("tcp", "udp")
_IP_HEADER_BYTES: Final = 20


class Packet(msgspec.Struct, frozen=True, gc=False):
    """A packet: the address of its sender, and the bytes from the sender's network stack."""

    source: bytes
    data: bytes


class Addresses:
    """Maps between peer ids and IPv4 addresses, packed into four bytes.

    Attributes:
        of: The address of each peer.
        peer_at: The peer that has each address.
    """

    def __init__(self, peers: Iterable[str]) -> None:
        address_of = HostNames(peers).address_of
        self.of = {peer: bytes(int(part) for part in address.split(".")) for peer, address in address_of.items()}
        self.peer_at = {address: peer for peer, address in self.of.items()}


class PacketCodec:
    """Encodes a packet as the sender's address, the UDP or TCP header, and the data."""

    def encode(self, message: Any) -> Wire:
        """Encode a packet."""
        return Wire(message.data[:TAG_LENGTH].decode(), message.source + message.data[TAG_LENGTH:])

    def decode(self, wire: Wire) -> Packet:
        """Decode a packet.

        Raises:
            ValueError: If the tag is unknown or the address is cut short.
        """
        if wire.tag not in _TAGS or len(wire.payload) < ADDRESS_LENGTH:
            raise ValueError(f"not a packet: {wire.tag}")
        return Packet(wire.payload[:ADDRESS_LENGTH], wire.tag.encode() + wire.payload[ADDRESS_LENGTH:])

    def read_messages(self, messages: Sequence[Message], configs: Mapping[str, Mapping[str, Any]]) -> None:
        """Describe a run's packets for reports. A peer's `decoder` takes priority over built-in decoders."""
        from simharness.processes.protocols.connections import read_packets  # noqa: PLC0415  # slow to import, and rarely needed

        decoders = {
            peer: load_reference(config["decoder"]) for peer, config in configs.items() if config.get("decoder")
        }
        read_packets(messages, decoders)

    def frame_overhead(self, tag: str) -> int:
        """Return the size of the IP header, less the source address, which the payload already counts."""
        del tag
        return _IP_HEADER_BYTES - ADDRESS_LENGTH
