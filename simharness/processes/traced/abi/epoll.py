"""Sets of watched files (`epoll(7)`)."""

from typing import Annotated, Final

from simharness.processes.traced.abi.c_types import Byte, Struct, UInt, c_struct

HEADERS: Final = ("sys/epoll.h",)

EPOLL_CTL_ADD: Final = 1
EPOLL_CTL_MOD: Final = 3


@c_struct("struct epoll_event")
class EpollEvent(Struct):
    """Events, and a value of the guest's choice. On x86-64 there is no padding between them."""

    events: UInt
    data: Annotated[tuple[int, ...], Byte * 8]
