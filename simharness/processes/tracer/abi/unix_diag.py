"""Netlink messages that query the state of a Unix socket (`sock_diag(7)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import Byte, Struct, UChar, UInt, UShort, c_struct

HEADERS: Final = ("linux/netlink.h", "linux/sock_diag.h", "linux/unix_diag.h")

NETLINK_SOCK_DIAG: Final = 4
SOCK_DIAG_BY_FAMILY: Final = 20

UDIAG_SHOW_VFS: Final = 0x2
UDIAG_SHOW_PEER: Final = 0x4
UDIAG_SHOW_RQLEN: Final = 0x10

UNIX_DIAG_VFS: Final = 1
UNIX_DIAG_PEER: Final = 2
UNIX_DIAG_RQLEN: Final = 4
UNIX_DIAG_SHUTDOWN: Final = 6


@c_struct("struct unix_diag_req")
class UnixDiagReq(Struct):
    """A query for the socket with a given inode. A cookie with all bits set matches any socket."""

    sdiag_family: UChar
    udiag_states: UInt = 0
    udiag_ino: UInt
    udiag_show: UInt
    udiag_cookie: Annotated[tuple[int, ...], Byte * 8]


@c_struct("struct unix_diag_msg")
class UnixDiagMsg(Struct):
    """The header of the reply, which is followed by attributes."""

    _fields: Annotated[tuple[int, ...], Byte * 16] = ()


@c_struct("struct nlattr", "nla_")
class NlAttr(Struct):
    """An attribute header. Attributes are aligned to 4 bytes."""

    len: UShort
    type: UShort


@c_struct("struct unix_diag_vfs", "udiag_vfs_")
class UnixDiagVfs(Struct):
    """The file to which a socket is bound."""

    ino: UInt
    dev: UInt


@c_struct("struct unix_diag_rqlen", "udiag_")
class UnixDiagRqlen(Struct):
    """A listener's pending connections and backlog, or another socket's unread and unsent bytes."""

    rqueue: UInt
    wqueue: UInt
