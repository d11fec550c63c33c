"""Limits and use of resources (`getrlimit(2)`, `getrusage(2)`, `times(2)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import Byte, Long, Struct, ULong, c_struct

HEADERS: Final = ("sys/resource.h", "sys/times.h")

RLIM_INFINITY: Final = 2**64 - 1


@c_struct("struct rlimit", "rlim_")
class Rlimit(Struct):
    """The soft and the hard limit."""

    cur: ULong
    max: ULong


@c_struct("struct rusage", "ru_")
class Rusage(Struct):
    """CPU times and usage counters. All are left at zero, since real values differ between runs."""

    _all: Annotated[tuple[int, ...], Byte * 144] = ()


@c_struct("struct tms", "tms_")
class Tms(Struct):
    """Processor times in ticks."""

    utime: Long = 0
    stime: Long = 0
    cutime: Long = 0
    cstime: Long = 0
