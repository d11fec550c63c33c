"""The netlink messages about interfaces and their addresses (`rtnetlink(7)`)."""

from typing import Final

from simharness.processes.tracer.abi.c_types import Int, Struct, UChar, UInt, UShort, c_struct

HEADERS: Final = ("linux/rtnetlink.h",)

RTM_NEWLINK: Final = 16
RTM_GETLINK: Final = 18
RTM_NEWADDR: Final = 20
RTM_GETADDR: Final = 22

RTA_ALIGNTO: Final = 4
IFLA_ADDRESS: Final = 1
IFLA_IFNAME: Final = 3
IFLA_MTU: Final = 4
IFA_ADDRESS: Final = 1
IFA_LOCAL: Final = 2
IFA_LABEL: Final = 3

IFA_F_PERMANENT: Final = 0x80
RT_SCOPE_UNIVERSE: Final = 0
RT_SCOPE_HOST: Final = 254


@c_struct("struct rtgenmsg", "rtgen_")
class RtGenMsg(Struct):
    """The common prefix of all request bodies."""

    family: UChar


@c_struct("struct rtattr", "rta_")
class RtAttr(Struct):
    """An attribute header, which is followed by the value."""

    len: UShort
    type: UShort


@c_struct("struct ifinfomsg", "ifi_")
class IfInfoMsg(Struct):
    """Describes an interface. Attributes follow."""

    family: UChar = 0
    type: UShort
    index: Int
    flags: UInt
    change: UInt = 0


@c_struct("struct ifaddrmsg", "ifa_")
class IfAddrMsg(Struct):
    """Describes an address. Attributes follow."""

    family: UChar
    prefixlen: UChar
    flags: UChar
    scope: UChar
    index: UInt
