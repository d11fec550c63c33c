"""Read and build the control messages of UDP sockets (`cmsg(3)`, `ip(7)`, `ipv6(7)`, `udp(7)`).

A control message goes with one datagram. In `recvmsg`, it reports a field of the IP header that the
socket has asked for with an option. In `sendmsg`, it chooses the datagram's source address, or
overrides an option. QUIC libraries use both.
"""

import _socket as real
import errno
import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from simharness.processes.net.bound_ports import ReceivedDatagram
from simharness.processes.net.errors import failure
from simharness.processes.net.names import ANY, MAPPED_PREFIX, as_ipv6, interface_index, pack_address, unpack_address
from simharness.processes.net.socket_options import OptionValues, option_numbers

_BYTE: Final = struct.Struct("B")
_SHORT: Final = struct.Struct("H")
_INT: Final = struct.Struct("i")
_IN_PKTINFO: Final = struct.Struct("i4s4s")
"""The interface index, the local address, and the destination in the IP header."""
_IN6_PKTINFO: Final = struct.Struct("16si")
"""The local address and the interface index."""


class ControlMessage(NamedTuple):
    """A control message, in the form that Python's `sendmsg` takes."""

    level: int
    kind: int
    data: bytes


class Source(NamedTuple):
    """Where a datagram must come from. A wildcard address or an index of 0 leaves that choice to the stack."""

    address: str = ANY
    interface: int = 0


class _Override(NamedTuple):
    """A control message that holds one number, and the options that it overrides."""

    options: tuple[str, ...]
    layouts: tuple[struct.Struct, ...]
    values: range


_OVERRIDES: Final = {
    "IP_TOS": _Override(("IP_TOS",), (_INT, _BYTE), range(256)),
    "IP_TTL": _Override(("IP_TTL", "IP_MULTICAST_TTL"), (_INT,), range(1, 256)),
    "IPV6_TCLASS": _Override(("IPV6_TCLASS",), (_INT,), range(-1, 256)),
    "IPV6_HOPLIMIT": _Override(("IPV6_UNICAST_HOPS",), (_INT,), range(-1, 256)),
    "UDP_SEGMENT": _Override(("UDP_SEGMENT",), (_SHORT,), range(1 << 16)),
}
_KEEP_OPTION: Final = -1
"""This value in a message means: use the socket's option."""
_NUMBERS: Final = option_numbers((*_OVERRIDES, "IP_PKTINFO", "IPV6_PKTINFO"))
_NAMES: Final = {numbers: name for name, numbers in _NUMBERS.items()}


def is_simulated(message: ControlMessage) -> bool:
    """Tell whether a socket can send this kind of message. Callers must refuse any other."""
    return (message.level, message.kind) in _NAMES


def read_control(messages: Iterable[ControlMessage], family: int, target: str) -> tuple[Source, OptionValues]:
    """Return the source and the options that these messages ask for, for a datagram to `target`.

    Each message must have passed `is_simulated`, and an IPv4 `target` has no `::ffff:` prefix. As on Linux,
    messages for the other IP version are ignored, except that IPV6_PKTINFO also applies to an IPv4 target.

    Raises:
        OSError: EINVAL for a malformed message.
    """
    source = Source()
    overrides: OptionValues = {}
    is_ipv6 = ":" in target
    for level, kind, data in messages:
        name = _NAMES[level, kind]
        if name == "IPV6_PKTINFO":
            if family == real.AF_INET6:  # it also serves for mapped IPv4 addresses
                source = _read_ipv6_source(data, is_mapped=not is_ipv6)
        elif level == (real.IPPROTO_IP if is_ipv6 else real.IPPROTO_IPV6):
            continue
        elif name == "IP_PKTINFO":
            source = _read_ipv4_source(data)
        else:
            overrides |= _read_override(_OVERRIDES[name], data)
    return source, overrides


def _read_ipv4_source(data: bytes) -> Source:
    if len(data) != _IN_PKTINFO.size:
        raise failure(errno.EINVAL)
    interface, packed, _destination = _IN_PKTINFO.unpack(data)
    return Source(unpack_address(packed), interface)


def _read_ipv6_source(data: bytes, *, is_mapped: bool) -> Source:
    if len(data) < _IN6_PKTINFO.size:
        raise failure(errno.EINVAL)
    packed, interface = _IN6_PKTINFO.unpack_from(data)
    address = real.inet_ntop(real.AF_INET6, packed)
    if address.startswith(MAPPED_PREFIX) != is_mapped:
        raise failure(errno.EINVAL)
    return Source(address.removeprefix(MAPPED_PREFIX), interface)


def _read_override(override: _Override, data: bytes) -> OptionValues:
    for layout in override.layouts:
        if len(data) == layout.size and (value := layout.unpack(data)[0]) in override.values:
            return {} if value == _KEEP_OPTION else dict.fromkeys(override.options, value)
    raise failure(errno.EINVAL)


def received_messages(datagram: ReceivedDatagram, options: OptionValues) -> tuple[ControlMessage, ...]:
    """Return the messages that a socket with these options gets with a datagram, in the order that Linux uses."""
    interface = interface_index(datagram.local_address)
    contents = {}
    if options.get("IPV6_RECVPKTINFO"):
        destination = real.inet_pton(real.AF_INET6, as_ipv6(datagram.destination))
        contents["IPV6_PKTINFO"] = _IN6_PKTINFO.pack(destination, interface)
    if ":" in datagram.destination:
        if options.get("IPV6_RECVHOPLIMIT"):
            contents["IPV6_HOPLIMIT"] = _INT.pack(datagram.hop_limit)
        if options.get("IPV6_RECVTCLASS"):
            contents["IPV6_TCLASS"] = _INT.pack(datagram.traffic_class)
    else:
        if options.get("IP_PKTINFO"):
            local = pack_address(datagram.local_address)
            contents["IP_PKTINFO"] = _IN_PKTINFO.pack(interface, local, pack_address(datagram.destination))
        if options.get("IP_RECVTTL"):
            contents["IP_TTL"] = _INT.pack(datagram.hop_limit)
        if options.get("IP_RECVTOS"):
            contents["IP_TOS"] = _BYTE.pack(datagram.traffic_class)
    return tuple([ControlMessage(*_NUMBERS[name], data) for name, data in contents.items()])


def fit_into(messages: Iterable[ControlMessage], capacity: int) -> tuple[ControlMessage, ...]:
    """Return what fits into a buffer of `capacity` bytes. As on Linux, the last message may be cut short."""
    fitting = []
    for message in messages:
        room = capacity - real.CMSG_LEN(0)
        if room < 0:
            break
        fitting.append(message._replace(data=message.data[:room]))
        capacity -= real.CMSG_SPACE(len(message.data))
    return tuple(fitting)
