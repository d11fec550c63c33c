"""Validate and store socket options, for the simulated `setsockopt` and `getsockopt`.

`name_of` turns the numbers of a call into a name such as "SO_LINGER", which the other functions take.
An option that can be set is in one of three tables:

- `SIMULATED` options work as on Linux.
- `UNOBSERVABLE` options are only stored, because what they control never happens in this network.
- `ONLY_DEFAULT` options accept no value but their default.

Any other option is refused rather than silently ignored.
"""

import _socket as real
import errno
import struct
from collections.abc import Iterable
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.net.multicast import MulticastGroups
from simharness.processes.net.names import is_multicast, pack_address
from simharness.processes.net.segments import DEFAULT_HOP_LIMIT
from simharness.processes.net.tcp_options import SECOND, TcpOptions

_LEVEL_BY_PREFIX: Final = {
    "SO_": real.SOL_SOCKET,
    "TCP_": real.IPPROTO_TCP,
    "UDP_": real.IPPROTO_UDP,
    "IP_": real.IPPROTO_IP,
    "IPV6_": real.IPPROTO_IPV6,
}
_UNNAMED: Final = {
    "IP_PKTINFO": 8,
    "IP_MTU_DISCOVER": 10,
    "IP_RECVERR": 11,
    "IP_RECVTTL": 12,
    "IPV6_MTU_DISCOVER": 23,
    "IPV6_RECVERR": 25,
    "IPV6_DONTFRAG": 62,
    "UDP_SEGMENT": 103,
    "UDP_GRO": 104,
}
"""Numbers on Linux that not every Python has a name for."""
_MAX_BUFFER: Final = 212_992
_MIN_BUFFERS: Final = {"SO_SNDBUF": 4_608, "SO_RCVBUF": 2_304}
_VALID_RANGES: Final = {
    **dict.fromkeys(("TCP_KEEPIDLE", "TCP_KEEPINTVL"), range(1, 32_768)),
    "TCP_KEEPCNT": range(1, 128),
    "TCP_USER_TIMEOUT": range(1 << 31),
    "TCP_MAXSEG": range(32_768),
    "UDP_SEGMENT": range(1 << 16),
    "IP_TTL": range(1, 256),
    **dict.fromkeys(("IP_MULTICAST_TTL", "IPV6_UNICAST_HOPS", "IPV6_TCLASS"), range(256)),
    **dict.fromkeys(("IP_MTU_DISCOVER", "IPV6_MTU_DISCOVER"), range(6)),
}
_RESETTABLE: Final = ("IP_TTL", "IP_MULTICAST_TTL", "IPV6_UNICAST_HOPS", "IPV6_TCLASS")
"""The value -1 sets these options back to their defaults."""
_MODES_WITHOUT_FRAGMENTS: Final = (2, 3, 4)
"""IP_PMTUDISC_DO, IP_PMTUDISC_PROBE and IP_PMTUDISC_INTERFACE. IPv6 uses the same numbers."""
_STRUCTS: Final = {
    "SO_LINGER": struct.Struct("ii"),
    **dict.fromkeys(("SO_RCVTIMEO", "SO_SNDTIMEO"), struct.Struct("ll")),
}
_INT: Final = struct.Struct("i")

_MEMBERSHIPS: Final = ("IP_ADD_MEMBERSHIP", "IP_DROP_MEMBERSHIP")

SIMULATED: Final = (
    "SO_REUSEADDR",
    "SO_REUSEPORT",
    "SO_BROADCAST",
    "SO_KEEPALIVE",
    "TCP_NODELAY",
    "TCP_CORK",
    "IPV6_V6ONLY",
    "IP_TOS",
    "IPV6_DONTFRAG",
    *("IP_PKTINFO", "IP_RECVTOS", "IP_RECVTTL"),
    *("IPV6_RECVPKTINFO", "IPV6_RECVTCLASS", "IPV6_RECVHOPLIMIT"),
    "IP_MULTICAST_LOOP",
    "IP_MULTICAST_IF",
    *_MEMBERSHIPS,
    *_MIN_BUFFERS,
    *_VALID_RANGES,
    *_STRUCTS,
)
UNOBSERVABLE: Final = {
    "links have no priorities": ("SO_PRIORITY",),
    "datagrams are never coalesced": ("UDP_GRO",),
    "no ICMP message arrives": ("IP_RECVERR", "IPV6_RECVERR"),
    "no acknowledgement is delayed": ("TCP_QUICKACK",),
    "urgent data is refused": ("SO_OOBINLINE",),
    "an IPv6 group is refused as an address": (
        "IPV6_JOIN_GROUP",
        "IPV6_LEAVE_GROUP",
        "IPV6_MULTICAST_IF",
        "IPV6_MULTICAST_HOPS",
        "IPV6_MULTICAST_LOOP",
    ),
}
"""Grouped by the reason why they have no effect. docs/reference/programs.md has the same table."""
ONLY_DEFAULT: Final = {"TCP_DEFER_ACCEPT": 0, "TCP_LINGER2": 60, "TCP_SYNCNT": 6, "TCP_WINDOW_CLAMP": 0}
"""These are needed because Celery's AMQP client reads each TCP option and writes the same value back."""
_ONLY_STORED: Final = (*[name for names in UNOBSERVABLE.values() for name in names], *ONLY_DEFAULT)
_READ_ONLY: Final = ("SO_TYPE", "SO_ERROR", "SO_ACCEPTCONN", "SO_DOMAIN", "SO_PROTOCOL")


def option_numbers(names: Iterable[str]) -> dict[str, tuple[int, int]]:
    """Return the level and the number of each of these options or control messages that this platform defines."""
    numbers = {}
    # On macOS, a number of `_UNNAMED` may mean another option. That one comes later, so it wins in a reverse lookup.
    for name in sorted(names, key=lambda name: hasattr(real, name)):
        number = getattr(real, name, _UNNAMED.get(name))
        if number is not None:
            prefix = name.partition("_")[0] + "_"
            numbers[name] = int(_LEVEL_BY_PREFIX[prefix]), number
    return numbers


_NAMES: Final = {numbers: name for name, numbers in option_numbers((*SIMULATED, *_ONLY_STORED, *_READ_ONLY)).items()}
_DEFAULTS: Final[dict[str, int | bytes]] = {
    **dict.fromkeys(_MIN_BUFFERS, _MAX_BUFFER),
    **{name: bytes(layout.size) for name, layout in _STRUCTS.items()},
    **dict.fromkeys(("IP_MULTICAST_LOOP", "IPV6_MULTICAST_LOOP", "IP_MULTICAST_TTL", "IPV6_MULTICAST_HOPS"), 1),
    **dict.fromkeys(("IP_TTL", "IPV6_UNICAST_HOPS"), DEFAULT_HOP_LIMIT),
    **dict.fromkeys(("IP_MTU_DISCOVER", "IPV6_MTU_DISCOVER"), 1),  # IP_PMTUDISC_WANT
    "TCP_KEEPIDLE": TcpOptions().keepalive_idle_ns // SECOND,
    "TCP_KEEPINTVL": TcpOptions().keepalive_interval_ns // SECOND,
    "TCP_KEEPCNT": TcpOptions().keepalive_probes,
    "TCP_MAXSEG": 536,
    **ONLY_DEFAULT,
}
OptionValues = dict[str, int | bytes]
"""The options that a program has set, by name."""


class UnknownOptionError(Exception):
    """An option that is not simulated. A socket refuses it with ENOPROTOOPT, as a kernel that lacks it does."""

    def __init__(self, option: str) -> None:
        super().__init__(f"the socket option {option} is not simulated. Do without it")
        self.option = option


def name_of(level: int, option: int, value: int | bytes | None = None) -> str:
    """Return the name of an option that a program reads, or sets to `value`.

    Raises:
        UnknownOptionError: If no table has it, or if it cannot have this value.
    """
    name = _NAMES.get((level, option))
    if name is None:
        prefixes = tuple([prefix for prefix, number in _LEVEL_BY_PREFIX.items() if number == level])
        matching_names = [name for name in dir(real) if name.startswith(prefixes) and getattr(real, name) == option]
        text = matching_names[0] if matching_names else f"{option} of level {level}"
        raise UnknownOptionError(text)
    if name in ONLY_DEFAULT and value is not None and _as_int(value) != ONLY_DEFAULT[name]:
        raise UnknownOptionError(name)
    return name


def set_option(socket: object, options: OptionValues, name: str, value: int | bytes, groups: MulticastGroups) -> None:
    """Store an option in `options`, or apply a multicast membership of `socket` to `groups`.

    Raises:
        OSError: If Linux refuses the value, or ENOPROTOOPT if the option can only be read.
    """
    if name not in (*_MEMBERSHIPS, "IP_MULTICAST_IF"):
        options[name] = _validate_value(name, value)
        return
    request = _INT.pack(value) if isinstance(value, int) else value
    if name in _MEMBERSHIPS:
        groups.change(socket, request, joins=name == "IP_ADD_MEMBERSHIP")
    elif any(request):
        options[name] = pack_address(groups.interface_of(request, errno.EADDRNOTAVAIL))
    else:  # all zeros select the default interface
        options[name] = 0


def _validate_value(name: str, value: int | bytes) -> int | bytes:
    """Return the value that Linux stores for an option."""
    if name in _ONLY_STORED:
        return value
    if name not in SIMULATED:
        raise failure(errno.ENOPROTOOPT)
    if name in _STRUCTS:
        if isinstance(value, int) or len(value) < _STRUCTS[name].size:
            raise failure(errno.EINVAL)
        return value[: _STRUCTS[name].size]
    number = _as_int(value)
    if name in _RESETTABLE and number == -1:
        return _DEFAULTS.get(name, 0)
    if name == "IP_TOS":
        return number % 256
    if name in _VALID_RANGES and number not in _VALID_RANGES[name]:
        raise failure(errno.EINVAL)
    if name in _MIN_BUFFERS:
        # Linux doubles the requested size, to leave room for its bookkeeping.
        return max(2 * min(number, _MAX_BUFFER), _MIN_BUFFERS[name])
    return number


def _as_int(value: int | bytes) -> int:
    return int(value if isinstance(value, int) else _INT.unpack_from(value.ljust(_INT.size, b"\0"))[0])


def value_of(options: OptionValues, name: str) -> int | bytes:
    """Return the value of an option, or its default."""
    return options.get(name, _DEFAULTS.get(name, 0))


def pair_of(options: OptionValues, name: str) -> tuple[int, ...]:
    """Return (seconds, microseconds) for a timeout, or (is on, seconds) for SO_LINGER."""
    return _STRUCTS[name].unpack(bytes(value_of(options, name)))


def traffic_class_to(address: str, options: OptionValues) -> int:
    """Return the traffic class of a datagram to this address."""
    return int(value_of(options, "IPV6_TCLASS" if ":" in address else "IP_TOS"))


def hop_limit_to(address: str, options: OptionValues) -> int:
    """Return the hop limit of a datagram to this address."""
    if ":" in address:
        return int(value_of(options, "IPV6_UNICAST_HOPS"))
    return int(value_of(options, "IP_MULTICAST_TTL" if is_multicast(address) else "IP_TTL"))


def may_fragment_to(address: str, options: OptionValues) -> bool:
    """Tell whether a datagram to this address may be larger than the MTU."""
    if ":" in address:
        return options.get("IPV6_MTU_DISCOVER") not in _MODES_WITHOUT_FRAGMENTS and not options.get("IPV6_DONTFRAG")
    return options.get("IP_MTU_DISCOVER") not in _MODES_WITHOUT_FRAGMENTS


def tcp_options(options: OptionValues) -> TcpOptions:
    """Return the options that concern a connection."""
    return TcpOptions(
        send_buffer=int(options.get("SO_SNDBUF", 0)),
        receive_buffer=int(options.get("SO_RCVBUF", 0)),
        max_segment=int(options.get("TCP_MAXSEG", 0)),
        is_corked=bool(options.get("TCP_CORK")),
        no_delay=bool(options.get("TCP_NODELAY")),
        user_timeout_ns=int(options.get("TCP_USER_TIMEOUT", 0)) * SECOND // 1_000,
        keeps_alive=bool(options.get("SO_KEEPALIVE")),
        keepalive_idle_ns=int(value_of(options, "TCP_KEEPIDLE")) * SECOND,
        keepalive_interval_ns=int(value_of(options, "TCP_KEEPINTVL")) * SECOND,
        keepalive_probes=int(value_of(options, "TCP_KEEPCNT")),
    )
