"""Addresses and control messages of IPv4 and IPv6 (`ip(7)`, `ipv6(7)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import BigEndianUShort, Byte, Struct, UInt, UShort, c_struct

HEADERS: Final = ("netinet/in.h",)

IP_TOS: Final = 1
IP_TTL: Final = 2
IP_PKTINFO: Final = 8
IPV6_PKTINFO: Final = 50
IPV6_HOPLIMIT: Final = 52
IPV6_TCLASS: Final = 67


@c_struct("struct sockaddr_in", "sin_")
class SockAddrIn(Struct):
    """An IPv4 address with a port."""

    family: UShort
    port: BigEndianUShort
    addr: Annotated[tuple[int, ...], Byte * 4]
    zero: Annotated[tuple[int, ...], Byte * 8] = ()


@c_struct("struct sockaddr_in6", "sin6_")
class SockAddrIn6(Struct):
    """An IPv6 address with a port."""

    family: UShort
    port: BigEndianUShort
    flowinfo: UInt = 0
    addr: Annotated[tuple[int, ...], Byte * 16]
    scope_id: UInt = 0


@c_struct("struct in6_pktinfo", "ipi6_")
class In6PktInfo(Struct):
    """The address that a datagram was sent to."""

    addr: Annotated[tuple[int, ...], Byte * 16]
    ifindex: UInt = 0
