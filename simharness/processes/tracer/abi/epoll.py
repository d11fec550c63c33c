"""Sets of watched files (`epoll(7)`). `EpollEvent` depends on the processor."""

from typing import Final

HEADERS: Final = ("sys/epoll.h",)

EPOLL_CTL_ADD: Final = 1
EPOLL_CTL_MOD: Final = 3
