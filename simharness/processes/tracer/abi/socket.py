"""Messages, addresses and options of all sockets (`socket(7)`, `unix(7)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import Byte, Int, Pointer, Struct, UInt, ULong, UShort, c_struct

HEADERS: Final = ("sys/socket.h", "sys/un.h")

# The module `socket` has most of these flags, but as a slow `IntFlag`.
MSG_OOB: Final = 0x1
MSG_PEEK: Final = 0x2
MSG_CTRUNC: Final = 0x8
MSG_TRUNC: Final = 0x20
MSG_DONTWAIT: Final = 0x40
MSG_WAITALL: Final = 0x100
MSG_ERRQUEUE: Final = 0x2000
MSG_NOSIGNAL: Final = 0x4000
MSG_FASTOPEN: Final = 0x2000_0000

SOCK_TYPE_MASK: Final = 0xF
"""The other bits of the type of a socket are flags, such as SOCK_CLOEXEC."""

SO_PASSCRED: Final = 16
SO_TIMESTAMP_OLD: Final = 29
SO_PEERSEC: Final = 31
SO_PASSSEC: Final = 34
SO_TIMESTAMPNS_OLD: Final = 35
SO_TIMESTAMPING_OLD: Final = 37
SO_PEEK_OFF: Final = 42
SO_COOKIE: Final = 57
SO_PEERGROUPS: Final = 59
SO_TIMESTAMP_NEW: Final = 63
SO_TIMESTAMPNS_NEW: Final = 64
SO_TIMESTAMPING_NEW: Final = 65
SO_NETNS_COOKIE: Final = 71
SO_PASSPIDFD: Final = 76
SO_PEERPIDFD: Final = 77


@c_struct("struct sockaddr", "sa_")
class SockAddr(Struct):
    """An address of any family."""

    family: UShort
    data: Annotated[tuple[int, ...], Byte * 14] = ()


@c_struct("struct sockaddr_storage", "ss_")
class SockAddrStorage(Struct):
    """A buffer large enough for an address of any family."""

    family: UShort
    _rest: Annotated[tuple[int, ...], Byte * 126] = ()


@c_struct("struct sockaddr_un", "sun_")
class SockAddrUn(Struct):
    """A Unix socket address, which may end right after the path. Abstract names start with a zero byte."""

    family: UShort
    path: Annotated[tuple[int, ...], Byte * 108]


@c_struct("struct iovec", "iov_")
class IoVec(Struct):
    """One buffer."""

    base: Pointer
    len: ULong


@c_struct("struct msghdr", "msg_")
class MsgHdr(Struct):
    """A message: an address, an array of `IoVec`, and control messages."""

    name: Pointer
    namelen: UInt
    iov: Pointer
    iovlen: ULong
    control: Pointer
    controllen: ULong
    flags: Int


@c_struct("struct mmsghdr", "msg_")
class MMsgHdr(Struct):
    """A message of `sendmmsg` or `recvmmsg`, and how many of its bytes were transferred."""

    hdr: MsgHdr
    len: UInt


@c_struct("struct cmsghdr", "cmsg_")
class CMsgHdr(Struct):
    """A control message header. Messages are aligned to the size of a `long`."""

    len: ULong
    level: Int
    type: Int


@c_struct("struct ucred")
class Ucred(Struct):
    """The value of SO_PEERCRED."""

    pid: Int
    uid: UInt
    gid: UInt
