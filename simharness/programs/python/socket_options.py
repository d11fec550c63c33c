"""The options of sockets. An option that no table here names is refused (ruling NW2)."""

import _socket as real
import errno
import struct
from typing import Final

from simharness.programs.net.tcp_options import SECOND, TcpOptions
from simharness.programs.python.kernel import failure
from simharness.programs.python.refusals import NotSimulatedError

_PREFIXES: Final = {
    "SO_": real.SOL_SOCKET,
    "TCP_": real.IPPROTO_TCP,
    "IP_": real.IPPROTO_IP,
    "IPV6_": real.IPPROTO_IPV6,
}
_UNNAMED: Final = {"IP_RECVERR": 11, "IPV6_RECVERR": 25}
"""Numbers on Linux that not every Python has a name for."""
_MAX_BUFFER: Final = 212_992
_MIN_BUFFERS: Final = {"SO_SNDBUF": 4_608, "SO_RCVBUF": 2_304}
_RANGES: Final = {
    **dict.fromkeys(("TCP_KEEPIDLE", "TCP_KEEPINTVL"), range(1, 32_768)),
    "TCP_KEEPCNT": range(1, 128),
    "TCP_USER_TIMEOUT": range(1 << 31),
    "TCP_MAXSEG": range(32_768),
}
_STRUCTS: Final = {
    "SO_LINGER": struct.Struct("ii"),
    **dict.fromkeys(("SO_RCVTIMEO", "SO_SNDTIMEO"), struct.Struct("ll")),
}
_INT: Final = struct.Struct("i")

SIMULATED: Final = (
    *("SO_REUSEADDR", "SO_REUSEPORT", "SO_BROADCAST", "SO_KEEPALIVE", "IPV6_RECVPKTINFO"),
    *("IP_MULTICAST_LOOP", "IPV6_MULTICAST_LOOP", *_MIN_BUFFERS, *_RANGES, *_STRUCTS),
)
WITHOUT_EFFECT: Final = (
    # Data and acknowledgements are never held back.
    *("TCP_NODELAY", "TCP_QUICKACK", "TCP_CORK", "TCP_NOTSENT_LOWAT"),
    # The network has no routers, priorities, ICMP or urgent data.
    *(
        "IP_TTL",
        "IP_TOS",
        "SO_PRIORITY",
        "IPV6_TCLASS",
        "IPV6_UNICAST_HOPS",
        "IP_RECVERR",
        "IPV6_RECVERR",
        "SO_OOBINLINE",
    ),
    # A machine has one interface and one address, and is a member of every group.
    *("IPV6_V6ONLY", "IP_MULTICAST_IF", "IP_MULTICAST_TTL", "IP_ADD_MEMBERSHIP", "IP_DROP_MEMBERSHIP"),
    *("IPV6_MULTICAST_IF", "IPV6_MULTICAST_HOPS", "IPV6_JOIN_GROUP", "IPV6_LEAVE_GROUP"),
)
"""Options about things that the simulated network lacks. docs/own_service.md lists them."""

_NAMES: Final = {
    (int(level), number): name
    for name in (*SIMULATED, *WITHOUT_EFFECT, "SO_TYPE", "SO_ERROR", "SO_ACCEPTCONN", "SO_DOMAIN", "SO_PROTOCOL")
    for prefix, level in _PREFIXES.items()
    if name.startswith(prefix) and (number := getattr(real, name, _UNNAMED.get(name))) is not None
}
_DEFAULTS: Final[dict[str, int | bytes]] = {
    **dict.fromkeys(_MIN_BUFFERS, _MAX_BUFFER),
    **{name: bytes(layout.size) for name, layout in _STRUCTS.items()},
    **dict.fromkeys(("IP_MULTICAST_LOOP", "IPV6_MULTICAST_LOOP", "IP_MULTICAST_TTL", "IPV6_MULTICAST_HOPS"), 1),
    **dict.fromkeys(("IP_TTL", "IPV6_UNICAST_HOPS"), 64),
    "TCP_KEEPIDLE": TcpOptions().keepalive_idle_ns // SECOND,
    "TCP_KEEPINTVL": TcpOptions().keepalive_interval_ns // SECOND,
    "TCP_KEEPCNT": TcpOptions().keepalive_probes,
    "TCP_MAXSEG": 536,
}
Options = dict[str, int | bytes]
"""The options that a program has set, by name."""


def name_of(level: int, option: int) -> str:
    """Return the name of an option.

    Raises:
        NotSimulatedError: ENOPROTOOPT, as from a kernel that lacks the option.
    """
    name = _NAMES.get((level, option))
    if name is None:
        prefixes = tuple([prefix for prefix, number in _PREFIXES.items() if number == level])
        known = [name for name, number in vars(real).items() if name.startswith(prefixes) and number == option]
        text = known[0] if known else f"{option} of level {level}"
        raise NotSimulatedError(errno.ENOPROTOOPT, f"the socket option {text} is not simulated. Do without it")
    return name


def checked(name: str, value: int | bytes) -> int | bytes:
    """Return the value that Linux stores for an option.

    Raises:
        OSError: EINVAL, or ENOPROTOOPT if the option can only be read.
    """
    if name in WITHOUT_EFFECT:
        return value
    if name not in SIMULATED:
        raise failure(errno.ENOPROTOOPT)
    if name in _STRUCTS:
        if isinstance(value, int) or len(value) < _STRUCTS[name].size:
            raise failure(errno.EINVAL)
        return value[: _STRUCTS[name].size]
    number = int(value) if isinstance(value, int) else _INT.unpack_from(value.ljust(_INT.size, b"\0"))[0]
    if name in _RANGES and number not in _RANGES[name]:
        raise failure(errno.EINVAL)
    # Linux doubles the size of a buffer, to have room for its own data.
    return max(2 * min(number, _MAX_BUFFER), _MIN_BUFFERS[name]) if name in _MIN_BUFFERS else number


def value_of(options: Options, name: str) -> int | bytes:
    """Return the value of an option, or its default."""
    return options.get(name, _DEFAULTS.get(name, 0))


def pair_of(options: Options, name: str) -> tuple[int, ...]:
    """Return the two numbers of a timeout or of SO_LINGER."""
    return _STRUCTS[name].unpack(bytes(value_of(options, name)))


def tcp_options(options: Options) -> TcpOptions:
    """Return the options that concern a connection."""
    return TcpOptions(
        send_buffer=int(options.get("SO_SNDBUF", 0)),
        receive_buffer=int(options.get("SO_RCVBUF", 0)),
        max_segment=int(options.get("TCP_MAXSEG", 0)),
        user_timeout_ns=int(options.get("TCP_USER_TIMEOUT", 0)) * SECOND // 1_000,
        keeps_alive=bool(options.get("SO_KEEPALIVE")),
        keepalive_idle_ns=int(value_of(options, "TCP_KEEPIDLE")) * SECOND,
        keepalive_interval_ns=int(value_of(options, "TCP_KEEPINTVL")) * SECOND,
        keepalive_probes=int(value_of(options, "TCP_KEEPCNT")),
    )
