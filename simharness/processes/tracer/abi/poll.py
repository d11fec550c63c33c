"""Waiting for descriptors (`poll(2)`)."""

from typing import Final

from simharness.processes.tracer.abi.c_types import Int, Struct, UShort, c_struct

HEADERS: Final = ("poll.h",)


@c_struct("struct pollfd")
class PollFd(Struct):
    """A descriptor to wait for. A negative one is ignored."""

    fd: Int
    events: UShort
    revents: UShort
