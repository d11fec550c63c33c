"""Simulated name resolution: `getaddrinfo` and the related functions of `_socket`.

`sockets.py` installs these functions. Host names are peer ids, which the network stack maps to IPv4
addresses; IPv6 callers get IPv4-mapped addresses. No DNS packets are sent, but a DNS fault can
delay a lookup or make it fail.
"""

import _socket as real
from collections.abc import Callable
from typing import Any, Final

from simharness.processes.net.names import (
    ANY,
    ANY6,
    ANY_OF_BOTH,
    BROADCAST,
    LOOPBACK,
    LOOPBACK6,
    MAPPED_PREFIX,
    WILDCARDS,
    as_ipv6,
    is_address,
    is_loopback,
)
from simharness.processes.net.stream import Endpoint
from simharness.processes.program.guest.blocking import block, now_ns
from simharness.processes.program.guest.kernel import KERNEL

_SERVICES: Final = {"ssh": 22, "smtp": 25, "domain": 53, "http": 80, "imap": 143, "https": 443}
_PROTOCOLS: Final = {"icmp": 1, "tcp": 6, "udp": 17}
_MAX_PORT: Final = 65_535
_UNKNOWN_NAME: Final = "Name or service not known"
_SOCKET_TYPES: Final = (
    (int(real.SOCK_STREAM), _PROTOCOLS["tcp"]),
    (int(real.SOCK_DGRAM), _PROTOCOLS["udp"]),
    (int(real.SOCK_RAW), 0),
)
"""The socket types that `getaddrinfo` offers, each with its protocol number."""
# Values of `h_errno`.
_HOST_NOT_FOUND: Final = 1
_TRY_AGAIN: Final = 2


def address_of(host: str | bytes, family: int = real.AF_INET) -> str:
    """Resolve a host to its first address. This also replaces `gethostbyname`."""
    return _resolve_host(host, family)[0]


def _resolve_host(host: str | bytes, family: int = real.AF_INET) -> list[str]:
    """Resolve a name or numeric address. Results are IPv4, except for the IPv6 loopback and wildcard.

    Raises:
        socket.gaierror: If no machine has this name, or if a fault hits the lookup.
    """
    name = host.decode() if isinstance(host, bytes | bytearray) else host
    if name == "<broadcast>":
        return [BROADCAST]
    if family != real.AF_INET and name in {ANY_OF_BOTH, ANY6, LOOPBACK6}:
        return [as_ipv6(name)]
    if family == real.AF_INET6 and name.lower() == "localhost":
        return [LOOPBACK6]
    addresses = KERNEL.stack.names.resolve(name.removeprefix(MAPPED_PREFIX))
    if not addresses:
        KERNEL.stack.names.note_unknown(name)
        raise real.gaierror(real.EAI_NONAME, f"{_UNKNOWN_NAME}: {name!r} is neither a peer id nor an address")
    if not _is_numeric(name):
        _apply_dns_faults(name, addresses[0])
    return addresses


def _is_numeric(host: str | bytes) -> bool:
    name = host if isinstance(host, str) else host.decode()
    return name in {*WILDCARDS, LOOPBACK6} or is_address(name.removeprefix(MAPPED_PREFIX))


def _apply_dns_faults(query: str, address: str) -> None:
    """Wait or fail as the active DNS faults demand. Local addresses are exempt, as if in /etc/hosts."""
    if address not in {*WILDCARDS, KERNEL.stack.address} and not is_loopback(address):
        # As on Linux, socket timeouts do not apply to this wait.
        delay_ns, fails = KERNEL.socket_faults.look_up(query, now_ns())
        if delay_ns:
            block(lambda: False, now_ns() + delay_ns)
        if fails:
            raise real.gaierror(real.EAI_AGAIN, "Temporary failure in name resolution")


def _reverse_lookup(address: str) -> str | None:
    """Return the name of an address, or None if it has none.

    Raises:
        socket.gaierror: If a fault hits the lookup.
    """
    _apply_dns_faults(address, address)
    return "localhost" if address in {LOOPBACK, LOOPBACK6} else KERNEL.stack.names.peer_at.get(address)


def endpoint(address: Any, family: int) -> Endpoint:
    """Resolve the (host, port) argument of `bind`, `connect` or `sendto`. Extra IPv6 fields are ignored.

    Raises:
        TypeError: If it is not such a pair.
        OverflowError: If the port is out of range.
    """
    if not isinstance(address, tuple) or len(address) not in {2, 3, 4} or not isinstance(address[1], int):
        raise TypeError(f"AF_INET address must be a pair (host, port), not {address!r:.80}")
    host, port, *_ = address
    if not 0 <= port <= _MAX_PORT:
        raise OverflowError("port must be 0-65535.")
    return Endpoint(address_of(host, family) if host else ANY, port)


def _resolve_port(service: Any) -> int:
    if service is None:
        return 0
    text = service.decode() if isinstance(service, bytes) else str(service)
    if text in _SERVICES:
        return _SERVICES[text]
    if text.isascii() and text.isdigit():
        return int(text)
    raise real.gaierror(real.EAI_SERVICE, "Servname not supported for ai_socktype")


def getaddrinfo(host: Any, port: Any, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0) -> list[Any]:
    """Resolve a host and a service. The result is for IPv6 only if the family or the host asks for it."""
    if family not in {real.AF_UNSPEC, real.AF_INET, real.AF_INET6}:
        raise real.gaierror(real.EAI_FAMILY, "ai_family not supported")
    is_ipv6 = family == real.AF_INET6
    if not is_ipv6 and host is not None:
        name = host if isinstance(host, str) else host.decode()
        is_ipv6 = ":" in name
    if flags & real.AI_NUMERICHOST and host is not None and not _is_numeric(host):
        raise real.gaierror(real.EAI_NONAME, _UNKNOWN_NAME)
    if flags & real.AI_NUMERICSERV and isinstance(port, str | bytes) and port and not port.isdigit():
        raise real.gaierror(real.EAI_NONAME, _UNKNOWN_NAME)

    result_family = int(real.AF_INET6 if is_ipv6 else real.AF_INET)
    default_host = ANY if flags & real.AI_PASSIVE else "localhost"
    addresses = _resolve_host(default_host if host is None else host, result_family)
    port_number = _resolve_port(port)
    canonical_name = str(host) if flags & real.AI_CANONNAME else ""
    results = []
    for address in addresses:
        sockaddr = (as_ipv6(address), port_number, 0, 0) if is_ipv6 else (address, port_number)
        for socket_type, protocol in _SOCKET_TYPES:
            if type in {0, socket_type} and proto in {0, protocol}:
                results.append((result_family, socket_type, protocol, canonical_name, sockaddr))
    return results


def gethostname() -> str:
    """Return the id of this peer."""
    return KERNEL.stack.peer


def gethostbyname_ex(host: str, /) -> tuple[str, list[str], list[str]]:
    """Return name, aliases and addresses of a host."""
    return host, [], _resolve_host(host)


def gethostbyaddr(host: str, /) -> tuple[str, list[str], list[str]]:
    """Return name, aliases and addresses of the machine with an address.

    Raises:
        socket.herror: If no machine has the address, or if a fault hits the lookup.
    """
    address = address_of(host, real.AF_UNSPEC)
    try:
        name = _reverse_lookup(address)
    except real.gaierror:
        raise real.herror(_TRY_AGAIN, "Host name lookup failure") from None
    if name is None:
        raise real.herror(_HOST_NOT_FOUND, "Unknown host")
    return name, [], [address]


def getnameinfo(address: tuple[Any, ...], flags: int, /) -> tuple[str, str]:
    """Return host name and service of an address."""
    host = address_of(address[0], real.AF_UNSPEC)
    name = None if flags & real.NI_NUMERICHOST else _reverse_lookup(host)
    if name is None and flags & real.NI_NAMEREQD:
        raise real.gaierror(real.EAI_NONAME, _UNKNOWN_NAME)
    return name or host, str(address[1])


def getservbyname(name: str, protocol: str = "tcp", /) -> int:
    """Return the port of a well-known service."""
    del protocol
    if name not in _SERVICES:
        raise OSError("service/proto not found")
    return _SERVICES[name]


def getservbyport(port: int, protocol: str = "tcp", /) -> str:
    """Return the well-known service of a port."""
    del protocol
    for name, number in _SERVICES.items():
        if number == port:
            return name
    raise OSError("port/proto not found")


def getprotobyname(name: str, /) -> int:
    """Return the number of a protocol."""
    if name not in _PROTOCOLS:
        raise OSError("protocol not found")
    return _PROTOCOLS[name]


def if_nameindex() -> list[tuple[int, str]]:
    """Return the network interfaces."""
    return [(1, "lo"), (2, "eth0")]


def functions() -> dict[str, Callable[..., Any]]:
    """Return the functions by their names in `_socket`."""
    members = (
        *(getaddrinfo, gethostname, gethostbyname_ex, gethostbyaddr, getnameinfo),
        *(getservbyname, getservbyport, getprotobyname, if_nameindex),
    )
    return {function.__name__: function for function in members} | {"gethostbyname": address_of}
