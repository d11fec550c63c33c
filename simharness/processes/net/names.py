"""Host names and IP addresses in the simulated network. Addresses are strings.

Each peer (a simulated machine) has an address in 10.0.0.0/8. The address is a hash of the peer's name,
so that removing one peer from a scenario does not renumber the others.
"""

import hashlib
import re
from collections import Counter
from collections.abc import Iterable
from typing import Final

LOOPBACK: Final = "127.0.0.1"
ADDRESS_LENGTH: Final = 4
ANY: Final = "0.0.0.0"  # noqa: S104  # the wildcard address, compared with and never bound on a real machine
LOOPBACK6: Final = "::1"
"""The only IPv6 address of a machine. IPv6 sockets reach all other addresses as mapped IPv4 addresses (RFC 4291)."""
ANY_OF_BOTH: Final = "::"
"""The wildcard address of an IPv6 socket that also accepts IPv4."""
ANY6: Final = "::0"
"""The wildcard with IPV6_V6ONLY. It is the same address, spelled differently so that we can tell them apart."""
WILDCARDS: Final = (ANY, ANY6, ANY_OF_BOTH)
MAPPED_PREFIX: Final = "::ffff:"
BROADCAST: Final = "255.255.255.255"
LOOPBACK_INDEX: Final = 1
ETHERNET_INDEX: Final = 2
"""The numbers of a machine's two interfaces."""
LOOPBACK_MTU: Final = 65_536
ETHERNET_MTU: Final = 1_500
_REPLICA_SUFFIX: Final = re.compile(r"(?<=.)-[0-9]+$")
_MULTICAST_FIRST_BYTES: Final = range(224, 240)
_FIRST_ADDRESS: Final = 10 << 24
_ADDRESS_COUNT: Final = 1 << 24
_MAX_UNKNOWN: Final = 8


class HostNames:
    """Maps between peer ids and addresses."""

    def __init__(self, peers: Iterable[str]) -> None:
        self.address_of: dict[str, str] = {}
        self.peer_at: dict[str, str] = {}
        self._lookup_counts: Counter[str] = Counter()
        self.unknown: tuple[str, ...] = ()
        """The first few names that `note_unknown` has got."""
        for peer in sorted(peers):
            number = int.from_bytes(hashlib.sha256(peer.encode()).digest()[:3], "big")
            # Skip collisions, and addresses that end in .0 or .255.
            while number % 256 in {0, 255} or _peer_address(number) in self.peer_at:
                number = (number + 1) % _ADDRESS_COUNT
            self.address_of[peer] = _peer_address(number)
            self.peer_at[_peer_address(number)] = peer

    def resolve(self, host: str) -> list[str]:
        """Return the addresses of a name, or [] if it is unknown. An IPv4 address resolves to itself.

        A service name such as `api` resolves to its replicas `api-1`, `api-2` and so on. As with
        round-robin DNS, each lookup rotates the list by one.
        """
        addresses = self._addresses(host)
        first = self._lookup_counts[host] % (len(addresses) or 1)
        self._lookup_counts[host] += 1
        return addresses[first:] + addresses[:first]

    def note_unknown(self, host: str) -> None:
        """Remember that a lookup has found no such name. That may explain a failed start."""
        if host not in self.unknown and len(self.unknown) < _MAX_UNKNOWN:
            self.unknown += (host,)

    def knows(self, host: str) -> bool:
        """Tell whether a name has an address."""
        return bool(self._addresses(host))

    def _addresses(self, host: str) -> list[str]:
        if host in self.address_of:
            return [self.address_of[host]]
        if is_address(host):
            return [host]
        name = host.lower()
        if name == "localhost":
            return [LOOPBACK]
        for peer, address in self.address_of.items():
            if peer.lower() == name:
                return [address]
        return [address for peer, address in self.address_of.items() if service_of(peer).lower() == name]


def service_of(peer: str) -> str:
    """Return the name of a peer without the number of a replica: `api` for `api-2`."""
    return _REPLICA_SUFFIX.sub("", peer)


def is_address(host: str) -> bool:
    """Return whether `host` is an IPv4 address in four decimal parts."""
    parts = host.split(".")
    return len(parts) == ADDRESS_LENGTH and all(
        part.isascii() and part.isdigit() and int(part) in range(256) for part in parts
    )


def as_ipv6(address: str) -> str:
    """Return an address as an IPv6 socket shows it."""
    if address in {ANY, ANY6}:
        return ANY_OF_BOTH
    return address if ":" in address else MAPPED_PREFIX + address


def format_endpoint(address: str, port: int) -> str:
    """Return an address and a port as URLs have them."""
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def is_loopback(address: str) -> bool:
    """Return whether `address` is an IPv4 or IPv6 loopback address."""
    return address.startswith("127.") or address == LOOPBACK6


def interface_index(address: str) -> int:
    """Return the number of the interface that has, or leads to, this address."""
    return LOOPBACK_INDEX if is_loopback(address) else ETHERNET_INDEX


def receivers_of(address: str) -> tuple[str, str, str]:
    """Return the bound addresses that receive what is sent to `address`, the most specific first."""
    return address, ANY6 if ":" in address else ANY, ANY_OF_BOTH


def overlap(first: str, second: str) -> bool:
    """Return whether two bound addresses can receive the same packet."""
    return first in receivers_of(second) or second in receivers_of(first)


def is_multicast(address: str) -> bool:
    """Return whether `address` is an IPv4 multicast address."""
    return ":" not in address and int(address.partition(".")[0]) in _MULTICAST_FIRST_BYTES


def is_to_all(address: str) -> bool:
    """Return whether a datagram to `address` goes to every machine."""
    return address == BROADCAST or is_multicast(address)


def pack_address(address: str) -> bytes:
    """Return the four bytes of an IPv4 address."""
    return bytes(map(int, address.split(".")))


def unpack_address(data: bytes) -> str:
    """Return the IPv4 address in the first four bytes."""
    return ".".join(map(str, data[:ADDRESS_LENGTH]))


def _peer_address(number: int) -> str:
    return unpack_address((_FIRST_ADDRESS + number).to_bytes(ADDRESS_LENGTH, "big"))
