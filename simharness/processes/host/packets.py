"""Packets between the machines of programs, as the engine delivers them."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from simharness.processes.net.names import ADDRESS_LENGTH, HostNames
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.hosts.host import Wire
from simharness.support.code_reference import load_reference

TAG_LENGTH: Final = 3
"""Length of the tag at the start of a packet: `udp` or `tcp`."""
_TAGS: Final = ("tcp", "udp")
_IP_HEADER: Final = 20


class Packet(msgspec.Struct, frozen=True, gc=False):
    """A packet: the address of its sender, and the bytes from the sender's network stack."""

    source: bytes
    data: bytes


class Addresses:
    """Maps between peer ids and addresses of four bytes."""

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
        """Describe the packets of a run. A peer's `decoder` is tried before the built-in ones."""
        from simharness.processes.protocols.connections import read_packets  # noqa: PLC0415  # slow to import, and rarely needed

        own = {peer: load_reference(config["decoder"]) for peer, config in configs.items() if config.get("decoder")}
        read_packets(messages, own)

    def frame_overhead(self, tag: str) -> int:
        """Return the bytes of the IP header without the sender's address, because the payload already contains that address."""
        del tag
        return _IP_HEADER - ADDRESS_LENGTH
