"""Track the IPv4 multicast groups that the sockets of a machine have joined (RFC 1112, ip(7)).

A machine has two interfaces: loopback, and its link to the other peers. `socket_options.py` passes on
the raw `setsockopt` requests, and `stack.py` asks whether an incoming datagram has any members.
"""

import errno
import struct
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.net.names import (
    ADDRESS_LENGTH,
    ANY,
    ETHERNET_INDEX,
    LOOPBACK,
    LOOPBACK_INDEX,
    is_loopback,
    is_multicast,
    unpack_address,
)

_ALL_HOSTS: Final = "224.0.0.1"
_REQUEST: Final = struct.Struct("4s4si")
"""`ip_mreqn`: a group, and the address and the index of an interface. `ip_mreq` lacks the index."""


class MulticastGroups:
    """The memberships of one machine. An interface is named by its address."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._members: dict[object, list[tuple[str, str]]] = {}
        """The (group, interface) pairs that each socket has joined."""

    def has(self, group: str, interface: str) -> bool:
        """Tell whether an interface receives a group. As on Linux, all sockets do once one has joined."""
        return group == _ALL_HOSTS or any((group, interface) in joined for joined in self._members.values())

    def change(self, socket: object, request: bytes, *, joins: bool) -> None:
        """Let a socket join or leave a group.

        Raises:
            OSError: EINVAL or ENODEV for a bad request, EADDRINUSE for joining twice, or EADDRNOTAVAIL
                for leaving a group that the socket has not joined.
        """
        group = unpack_address(request)
        if len(request) < 2 * ADDRESS_LENGTH or not is_multicast(group):
            raise failure(errno.EINVAL)
        membership = group, self.interface_of(request, errno.ENODEV if joins else errno.EADDRNOTAVAIL)
        joined = self._members.setdefault(socket, [])
        if joins:
            if membership in joined:
                raise failure(errno.EADDRINUSE)
            joined.append(membership)
        else:
            if membership not in joined:
                raise failure(errno.EADDRNOTAVAIL)
            joined.remove(membership)

    def leave_all(self, socket: object) -> None:
        """End the memberships of a socket that is closed."""
        self._members.pop(socket, None)

    def interface_of(self, request: bytes, code: int) -> str:
        """Return the interface that an address, an `ip_mreq` or an `ip_mreqn` names.

        Raises:
            OSError: `code`, if the machine has no such interface.
        """
        if len(request) < 2 * ADDRESS_LENGTH:  # a bare address: put an empty group before it
            request = bytes(ADDRESS_LENGTH) + request
        _, packed, index = _REQUEST.unpack_from(request.ljust(_REQUEST.size, b"\0"))
        # An index takes precedence over the address, unless it is 0.
        address = {0: unpack_address(packed), LOOPBACK_INDEX: LOOPBACK, ETHERNET_INDEX: self._address}.get(index, "")
        if is_loopback(address):
            return LOOPBACK
        if address not in {ANY, self._address}:
            raise failure(code)
        return self._address
