"""The network interfaces of a machine, `lo` and `eth0`, as netlink (`rtnetlink(7)`) and `ioctl` (`netdevice(7)`) report them."""

import errno
import socket
from collections import deque
from typing import Final, NamedTuple

from simharness.processes.net.errors import failure
from simharness.processes.net.names import LOOPBACK, pack_address
from simharness.processes.net.open_file import READABLE, WRITABLE, OpenFile
from simharness.processes.tracer.abi.c_types import INT, UINT, USHORT, aligned
from simharness.processes.tracer.abi.inet import SockAddrIn
from simharness.processes.tracer.abi.ioctl import (
    SIOCGIFADDR,
    SIOCGIFBRDADDR,
    SIOCGIFCONF,
    SIOCGIFFLAGS,
    SIOCGIFHWADDR,
    SIOCGIFINDEX,
    SIOCGIFMTU,
    SIOCGIFNAME,
    SIOCGIFNETMASK,
)
from simharness.processes.tracer.abi.netdevice import (
    ARPHRD_ETHER,
    ARPHRD_LOOPBACK,
    IFF_BROADCAST,
    IFF_LOOPBACK,
    IFF_LOWER_UP,
    IFF_MULTICAST,
    IFF_RUNNING,
    IFF_UP,
    IfConf,
    IfReq,
)
from simharness.processes.tracer.abi.netlink import NLM_F_DUMP, NLM_F_MULTI, NLMSG_DONE, NLMSG_ERROR, NlMsgHdr
from simharness.processes.tracer.abi.rtnetlink import (
    IFA_ADDRESS,
    IFA_F_PERMANENT,
    IFA_LABEL,
    IFA_LOCAL,
    IFLA_ADDRESS,
    IFLA_IFNAME,
    IFLA_MTU,
    RT_SCOPE_HOST,
    RT_SCOPE_UNIVERSE,
    RTA_ALIGNTO,
    RTM_GETADDR,
    RTM_GETLINK,
    RTM_NEWADDR,
    RTM_NEWLINK,
    IfAddrMsg,
    IfInfoMsg,
    RtAttr,
    RtGenMsg,
)
from simharness.processes.tracer.threads import Thread

_PREFIX_BITS: Final = 8
_NETMASK: Final = b"\xff\0\0\0"
"""Both interfaces are in a network of class A."""
_IS_UP: Final = IFF_UP | IFF_RUNNING | IFF_LOWER_UP
_LOCAL_HARDWARE_PREFIX: Final = b"\x02\x00"
"""Marks an Ethernet address that no vendor has assigned. The IP address makes it unique."""
_ANSWER_AT: Final = IfReq.offset("ifindex")


class _Interface(NamedTuple):
    number: int
    name: bytes
    address: bytes
    flags: int
    hardware_type: int
    hardware_address: bytes
    mtu: int

    def link_message(self) -> bytes:
        """Return the body of its RTM_NEWLINK."""
        return (
            bytes(IfInfoMsg(type=self.hardware_type, index=self.number, flags=self.flags))
            + _attribute(IFLA_IFNAME, self.name + b"\0")
            + _attribute(IFLA_MTU, UINT.pack(self.mtu))
            + _attribute(IFLA_ADDRESS, self.hardware_address)
        )

    def address_message(self) -> bytes:
        """Return the body of its RTM_NEWADDR."""
        scope = RT_SCOPE_HOST if self.flags & IFF_LOOPBACK else RT_SCOPE_UNIVERSE
        start = IfAddrMsg(
            family=socket.AF_INET, prefixlen=_PREFIX_BITS, flags=IFA_F_PERMANENT, scope=scope, index=self.number
        )
        return (
            bytes(start)
            + _attribute(IFA_ADDRESS, self.address)
            + _attribute(IFA_LOCAL, self.address)
            + _attribute(IFA_LABEL, self.name + b"\0")
        )

    def list_entry(self) -> bytes:
        """Return its `IfReq` in the answer to SIOCGIFCONF."""
        return (self.name.ljust(_ANSWER_AT, b"\0") + _socket_address(self.address)).ljust(IfReq.SIZE, b"\0")

    def answer(self, request: int) -> bytes | None:
        """Return what an `ioctl` stores in the union of `IfReq`, or None for an unknown request."""
        return {
            SIOCGIFFLAGS: USHORT.pack(self.flags & ~IFF_LOWER_UP),  # that flag does not fit
            SIOCGIFADDR: _socket_address(self.address),
            SIOCGIFBRDADDR: _socket_address(self.address[:1] + b"\xff\xff\xff"),
            SIOCGIFNETMASK: _socket_address(_NETMASK),
            SIOCGIFMTU: INT.pack(self.mtu),
            SIOCGIFHWADDR: USHORT.pack(self.hardware_type) + self.hardware_address,
            SIOCGIFINDEX: INT.pack(self.number),
        }.get(request)


def _attribute(kind: int, value: bytes) -> bytes:
    header = RtAttr(len=RtAttr.SIZE + len(value), type=kind)
    return (bytes(header) + value).ljust(aligned(header.len, RTA_ALIGNTO), b"\0")


def _socket_address(address: bytes) -> bytes:
    return bytes(SockAddrIn(family=socket.AF_INET, port=0, addr=tuple(address)))


class Interfaces:
    """The interfaces of the machine with this address."""

    def __init__(self, address: str) -> None:
        own = pack_address(address)
        self.all = (
            _Interface(
                number=1,
                name=b"lo",
                address=pack_address(LOOPBACK),
                flags=_IS_UP | IFF_LOOPBACK,
                hardware_type=ARPHRD_LOOPBACK,
                hardware_address=b"\0\0\0\0\0\0",
                mtu=65_536,
            ),
            _Interface(
                number=2,
                name=b"eth0",
                address=own,
                flags=_IS_UP | IFF_BROADCAST | IFF_MULTICAST,
                hardware_type=ARPHRD_ETHER,
                hardware_address=_LOCAL_HARDWARE_PREFIX + own,
                mtu=1_500,
            ),
        )

    def describe(self, kind: int, family: int) -> list[tuple[int, bytes]]:
        """Return the type and the body of each message of a netlink dump. There are no routes or neighbours to list."""
        if kind == RTM_GETLINK:
            return [(RTM_NEWLINK, link.link_message()) for link in self.all]
        if kind == RTM_GETADDR and family in {socket.AF_UNSPEC, socket.AF_INET}:
            return [(RTM_NEWADDR, link.address_message()) for link in self.all]
        return []

    def control(self, thread: Thread, request: int, address: int) -> int:
        """Answer an `ioctl` about interfaces."""
        if request == SIOCGIFCONF:
            buffer, entries = IfConf.read(thread, address), [link.list_entry() for link in self.all]
            # Without a buffer, the guest only asks for the size.
            data = b"".join(entries[: buffer.len // IfReq.SIZE] if buffer.buf else entries)
            if buffer.buf:
                thread.write(buffer.buf, data)
            buffer.len = len(data)
            buffer.write(thread, address)
            return 0
        wanted = IfReq.read(thread, address)
        for link in self.all:
            if request == SIOCGIFNAME and link.number == wanted.ifindex:
                thread.write(address, link.name + b"\0")
                return 0
            if request != SIOCGIFNAME and link.name == wanted.name:
                if (answer := link.answer(request)) is None:
                    raise failure(errno.EOPNOTSUPP)
                thread.write(address + _ANSWER_AT, answer)
                return 0
        raise failure(errno.ENODEV)


class NetlinkSocket(OpenFile):
    """Answers requests for dumps. The interfaces never change, so a subscriber gets nothing."""

    def __init__(self, interfaces: Interfaces, port: int) -> None:
        super().__init__()
        self._interfaces, self.port = interfaces, port
        self._answers: deque[bytes] = deque()

    def readiness(self) -> int:
        """Return the readiness flags."""
        return WRITABLE | (READABLE if self._answers else 0)

    def write(self, data: memoryview) -> int:
        """Take one request."""
        if len(data) < NlMsgHdr.SIZE:
            raise failure(errno.EINVAL)
        request = NlMsgHdr.unpack(bytes(data))
        if request.flags & NLM_F_DUMP:
            family = RtGenMsg.unpack(bytes(data[NlMsgHdr.SIZE :])).family
            messages = [*self._interfaces.describe(request.type, family), (NLMSG_DONE, INT.pack(0))]
        else:
            messages = [(NLMSG_ERROR, INT.pack(-errno.EOPNOTSUPP) + bytes(request))]
        self._answers += [
            bytes(NlMsgHdr(len=NlMsgHdr.SIZE + len(body), type=kind, flags=NLM_F_MULTI, seq=request.seq, pid=self.port))
            + body
            for kind, body in messages
        ]
        return len(data)

    def receive(self, *, keep: bool) -> bytes:
        """Return the next message."""
        return self._answers[0] if keep else self._answers.popleft()
