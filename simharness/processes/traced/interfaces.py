"""The network interfaces of a machine, `lo` and `eth0`, as netlink (`rtnetlink(7)`) and `ioctl` (`netdevice(7)`) report them."""

import errno
import socket
import struct
from collections import deque
from typing import Final, NamedTuple

from simharness.processes.net.errors import failure
from simharness.processes.net.names import LOOPBACK, pack_address
from simharness.processes.net.open_file import READABLE, WRITABLE, OpenFile
from simharness.processes.traced.threads import Thread

_HEADER: Final = struct.Struct("IHHII")
_ERROR, _DONE, _NEW_LINK, _GET_LINK, _NEW_ADDRESS, _GET_ADDRESS = 2, 3, 16, 18, 20, 22
_IS_PART, _DUMP = 2, 0x300
_PREFIX_BITS: Final = 8
_LIST, _NAME = 0x8912, 0x8910
_REQUEST_BYTES, _NAME_BYTES = 40, 16


class _Interface(NamedTuple):
    number: int
    name: bytes
    address: bytes
    flags: int
    hardware_type: int
    hardware_address: bytes
    mtu: int


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def _socket_address(address: bytes) -> bytes:
    return struct.pack("HH4s8x", socket.AF_INET, 0, address)


class Interfaces:
    """The interfaces of the machine with this address."""

    def __init__(self, address: str) -> None:
        own = pack_address(address)
        self.all = (
            _Interface(1, b"lo", pack_address(LOOPBACK), 0x10049, 772, bytes(6), 65_536),
            _Interface(2, b"eth0", own, 0x11043, 1, b"\x02\x00" + own, 1_500),
        )

    def describe(self, kind: int, family: int) -> list[tuple[int, bytes]]:
        """Return the type and the body of each message of a netlink dump. There are no routes or neighbours to list."""
        if kind == _GET_LINK:
            return [
                (
                    _NEW_LINK,
                    struct.pack("BxHiII", 0, link.hardware_type, link.number, link.flags, 0)
                    + _attribute(3, link.name + b"\0")
                    + _attribute(4, struct.pack("I", link.mtu))
                    + _attribute(1, link.hardware_address),
                )
                for link in self.all
            ]
        if kind == _GET_ADDRESS and family in {socket.AF_UNSPEC, socket.AF_INET}:
            return [
                (
                    _NEW_ADDRESS,
                    struct.pack(
                        "BBBBI", socket.AF_INET, _PREFIX_BITS, 0x80, 254 if link.number == 1 else 0, link.number
                    )
                    + _attribute(1, link.address)
                    + _attribute(2, link.address)
                    + _attribute(3, link.name + b"\0"),
                )
                for link in self.all
            ]
        return []

    def control(self, thread: Thread, request: int, address: int) -> int:
        """Answer an `ioctl` about interfaces."""
        if request == _LIST:
            size, buffer = thread.unpack("i4xQ", address)
            entries = [
                (link.name.ljust(_NAME_BYTES, b"\0") + _socket_address(link.address)).ljust(_REQUEST_BYTES, b"\0")
                for link in self.all
            ]
            data = b"".join(entries[: size // _REQUEST_BYTES] if buffer else entries)
            if buffer:
                thread.write(buffer, data)
            thread.pack("i", address, len(data))
            return 0
        name, number = struct.unpack("16si", thread.read(address, _NAME_BYTES + 4))
        for link in self.all:
            if request == _NAME and link.number == number:
                thread.write(address, link.name + b"\0")
                return 0
            if request != _NAME and link.name == name.partition(b"\0")[0]:
                answer = {
                    0x8913: struct.pack("H", link.flags & 0xFFFF),
                    0x8915: _socket_address(link.address),
                    0x8919: _socket_address(link.address[:1] + b"\xff\xff\xff"),
                    0x891B: _socket_address(b"\xff\0\0\0"),
                    0x8921: struct.pack("i", link.mtu),
                    0x8927: struct.pack("H6s", link.hardware_type, link.hardware_address),
                    0x8933: struct.pack("i", link.number),
                }.get(request)
                if answer is None:
                    raise failure(errno.EOPNOTSUPP)
                thread.write(address + _NAME_BYTES, answer)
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
        if len(data) < _HEADER.size:
            raise failure(errno.EINVAL)
        _, kind, flags, sequence, _ = _HEADER.unpack_from(data)
        if flags & _DUMP:
            family = bytes(data[_HEADER.size :][:1]) or b"\0"
            messages = [*self._interfaces.describe(kind, family[0]), (_DONE, bytes(4))]
        else:
            messages = [(_ERROR, struct.pack("i", -errno.EOPNOTSUPP) + bytes(data[: _HEADER.size]))]
        self._answers += [
            _HEADER.pack(_HEADER.size + len(body), kind, _IS_PART, sequence, self.port) + body
            for kind, body in messages
        ]
        return len(data)

    def receive(self, *, keep: bool) -> bytes:
        """Return the next message."""
        return self._answers[0] if keep else self._answers.popleft()
