"""Whether two processes share an object of the kernel (`kcmp(2)`)."""

from typing import Final

from simharness.processes.tracer.abi.c_types import Struct, UInt, c_struct

HEADERS: Final = ("linux/kcmp.h",)

KCMP_FILE: Final = 0
KCMP_EPOLL_TFD: Final = 7


@c_struct("struct kcmp_epoll_slot")
class KcmpEpollSlot(Struct):
    """An item of an `epoll` set: the set, the watched descriptor, and which of the items with that number it is."""

    efd: UInt
    tfd: UInt
    toff: UInt
