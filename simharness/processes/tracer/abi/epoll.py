"""Constants for `epoll(7)`. `EpollEvent` varies by architecture; see `native.py`."""

from typing import Final

HEADERS: Final = ("sys/epoll.h",)

EPOLL_CTL_ADD: Final = 1
EPOLL_CTL_MOD: Final = 3
EPOLLEXCLUSIVE: Final = 1 << 28
