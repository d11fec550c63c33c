"""Messages of netlink (`netlink(7)`)."""

from typing import Final

from simharness.processes.tracer.abi.c_types import Struct, UInt, UShort, c_struct

HEADERS: Final = ("linux/netlink.h",)

NLMSG_ERROR: Final = 2
NLMSG_DONE: Final = 3

NLM_F_REQUEST: Final = 0x1
NLM_F_MULTI: Final = 0x2
NLM_F_DUMP: Final = 0x300


@c_struct("struct sockaddr_nl", "nl_")
class SockAddrNl(Struct):
    """The address of a netlink socket. The kernel's address has `pid` 0."""

    family: UShort
    pid: UInt
    groups: UInt = 0


@c_struct("struct nlmsghdr", "nlmsg_")
class NlMsgHdr(Struct):
    """The header of every message."""

    len: UInt
    type: UShort
    flags: UShort
    seq: UInt
    pid: UInt
