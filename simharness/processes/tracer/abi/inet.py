"""Addresses of IPv4 and IPv6 (`ip(7)`, `ipv6(7)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import BigEndianUShort, Byte, Struct, UInt, UShort, c_struct

HEADERS: Final = ("netinet/in.h",)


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
