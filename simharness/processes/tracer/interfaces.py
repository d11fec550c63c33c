"""Describe a simulated machine's two network interfaces, `lo` and `eth0`.

Programs list interfaces to find their own address, either through netlink (`rtnetlink(7)`) or
through `ioctl` (`netdevice(7)`). The system call handlers pass both kinds of query to this module,
so that the host's interfaces stay hidden.
"""

import errno
import socket
from collections import deque
from typing import Final, NamedTuple

from simharness.processes.net.errors import failure
from simharness.processes.net.names import (
    ETHERNET_INDEX,
    ETHERNET_MTU,
    LOOPBACK,
    LOOPBACK_INDEX,
    LOOPBACK_MTU,
    pack_address,
)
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
_UP_FLAGS: Final = IFF_UP | IFF_RUNNING | IFF_LOWER_UP
_LOCAL_HARDWARE_PREFIX: Final = b"\x02\x00"
"""Marks an Ethernet address that no vendor has assigned. The IP address makes it unique."""
_IFREQ_UNION_OFFSET: Final = IfReq.offset("ifindex")


class _Interface(NamedTuple):
    number: int
    name: bytes
    address: bytes
    flags: int
    hardware_type: int
    hardware_address: bytes
    mtu: int

    def link_message(self) -> bytes:
        """Return the body of the interface's RTM_NEWLINK message."""
        header = IfInfoMsg(type=self.hardware_type, index=self.number, flags=self.flags)
        return (
            bytes(header)
            + _attribute(IFLA_IFNAME, self.name + b"\0")
            + _attribute(IFLA_MTU, UINT.pack(self.mtu))
            + _attribute(IFLA_ADDRESS, self.hardware_address)
        )

    def address_message(self) -> bytes:
        """Return the body of the interface's RTM_NEWADDR message."""
        scope = RT_SCOPE_HOST if self.flags & IFF_LOOPBACK else RT_SCOPE_UNIVERSE
        header = IfAddrMsg(
            family=socket.AF_INET, prefixlen=_PREFIX_BITS, flags=IFA_F_PERMANENT, scope=scope, index=self.number
        )
        return (
            bytes(header)
            + _attribute(IFA_ADDRESS, self.address)
            + _attribute(IFA_LOCAL, self.address)
            + _attribute(IFA_LABEL, self.name + b"\0")
        )

    def list_entry(self) -> bytes:
        """Return the interface's `IfReq` in the answer to SIOCGIFCONF."""
        return (self.name.ljust(_IFREQ_UNION_OFFSET, b"\0") + _socket_address(self.address)).ljust(IfReq.SIZE, b"\0")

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
        packed_address = pack_address(address)
        self.all = (
            _Interface(
                number=LOOPBACK_INDEX,
                name=b"lo",
                address=pack_address(LOOPBACK),
                flags=_UP_FLAGS | IFF_LOOPBACK,
                hardware_type=ARPHRD_LOOPBACK,
                hardware_address=b"\0\0\0\0\0\0",
                mtu=LOOPBACK_MTU,
            ),
            _Interface(
                number=ETHERNET_INDEX,
                name=b"eth0",
                address=packed_address,
                flags=_UP_FLAGS | IFF_BROADCAST | IFF_MULTICAST,
                hardware_type=ARPHRD_ETHER,
                hardware_address=_LOCAL_HARDWARE_PREFIX + packed_address,
                mtu=ETHERNET_MTU,
            ),
        )

    def describe(self, kind: int, family: int) -> list[tuple[int, bytes]]:
        """Return the type and the body of each message of a netlink dump.

        There are no routes or neighbours to list.
        """
        if kind == RTM_GETLINK:
            return [(RTM_NEWLINK, interface.link_message()) for interface in self.all]
        if kind == RTM_GETADDR and family in {socket.AF_UNSPEC, socket.AF_INET}:
            return [(RTM_NEWADDR, interface.address_message()) for interface in self.all]
        return []

    def control(self, thread: Thread, request: int, address: int) -> int:
        """Answer an `ioctl` about interfaces, whose argument is at `address` in the guest's memory."""
        if request == SIOCGIFCONF:
            buffer = IfConf.read(thread, address)
            entries = [interface.list_entry() for interface in self.all]
            # Without a buffer, the guest only asks for the size.
            data = b"".join(entries[: buffer.len // IfReq.SIZE] if buffer.buf else entries)
            if buffer.buf:
                thread.write(buffer.buf, data)
            buffer.len = len(data)
            buffer.write(thread, address)
            return 0
        query = IfReq.read(thread, address)
        for interface in self.all:
            if request == SIOCGIFNAME and interface.number == query.ifindex:
                thread.write(address, interface.name + b"\0")
                return 0
            if request != SIOCGIFNAME and interface.name == query.name:
                if (answer := interface.answer(request)) is None:
                    raise failure(errno.EOPNOTSUPP)
                thread.write(address + _IFREQ_UNION_OFFSET, answer)
                return 0
        raise failure(errno.ENODEV)


class NetlinkSocket(OpenFile):
    """A netlink socket that answers dump requests. It sends no notifications, as nothing changes."""

    def __init__(self, interfaces: Interfaces, port: int) -> None:
        super().__init__()
        self._interfaces = interfaces
        self.port = port
        self._answers: deque[bytes] = deque()

    def readiness(self) -> int:
        """Return the readiness flags."""
        return WRITABLE | (READABLE if self._answers else 0)

    def write(self, data: memoryview) -> int:
        """Handle one request, and queue the messages that answer it."""
        if len(data) < NlMsgHdr.SIZE:
            raise failure(errno.EINVAL)
        request = NlMsgHdr.unpack(bytes(data))
        if request.flags & NLM_F_DUMP:
            family = RtGenMsg.unpack(bytes(data[NlMsgHdr.SIZE :])).family
            messages = [*self._interfaces.describe(request.type, family), (NLMSG_DONE, INT.pack(0))]
        else:
            messages = [(NLMSG_ERROR, INT.pack(-errno.EOPNOTSUPP) + bytes(request))]
        for kind, body in messages:
            header = NlMsgHdr(
                len=NlMsgHdr.SIZE + len(body), type=kind, flags=NLM_F_MULTI, seq=request.seq, pid=self.port
            )
            self._answers.append(bytes(header) + body)
        return len(data)

    def receive(self, *, keep: bool) -> bytes:
        """Return the next message, which must exist. With `keep`, leave it in the queue."""
        return self._answers[0] if keep else self._answers.popleft()
