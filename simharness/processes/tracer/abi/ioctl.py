"""Requests of `ioctl(2)`."""

from typing import Final

HEADERS: Final = ("asm/ioctls.h", "linux/sockios.h")

TIOCOUTQ: Final = 0x5411
FIONREAD: Final = 0x541B

SOCK_IOC_TYPE: Final = 0x89
SIOCGIFNAME: Final = 0x8910
SIOCGIFCONF: Final = 0x8912
SIOCGIFFLAGS: Final = 0x8913
SIOCGIFADDR: Final = 0x8915
SIOCGIFBRDADDR: Final = 0x8919
SIOCGIFNETMASK: Final = 0x891B
SIOCGIFMTU: Final = 0x8921
SIOCGIFHWADDR: Final = 0x8927
SIOCGIFINDEX: Final = 0x8933


def is_socket_request(request: int) -> bool:
    """Return whether a request is for a socket or interface. Bits 8 to 15 hold its type."""
    return request >> 8 == SOCK_IOC_TYPE


def is_terminal_request(request: int) -> bool:
    """Return whether a request has the terminal type, which includes generic ones like FIONBIO."""
    return request >> 8 == ord("T")
