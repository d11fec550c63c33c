"""Whether two processes share an object of the kernel (`kcmp(2)`)."""

from typing import Final

from simharness.processes.tracer.abi.c_types import Struct, UInt, c_struct

HEADERS: Final = ("linux/kcmp.h",)

KCMP_FILE: Final = 0
KCMP_EPOLL_TFD: Final = 7


@c_struct("struct kcmp_epoll_slot")
class KcmpEpollSlot(Struct):
    """Identifies an epoll item by its set, its descriptor, and its index among items with that number."""

    efd: UInt
    tfd: UInt
    toff: UInt
