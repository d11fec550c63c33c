"""Clocks and timers (`clock_gettime(2)`, `timer_settime(2)`)."""

from typing import Final

from simharness.processes.tracer.abi.c_types import Int, Long, Struct, c_struct

HEADERS: Final = ("linux/time.h",)

CLOCK_REALTIME: Final = 0
CLOCK_MONOTONIC: Final = 1
CLOCK_PROCESS_CPUTIME_ID: Final = 2
CLOCK_THREAD_CPUTIME_ID: Final = 3
CLOCK_MONOTONIC_RAW: Final = 4
CLOCK_REALTIME_COARSE: Final = 5
CLOCK_MONOTONIC_COARSE: Final = 6
CLOCK_BOOTTIME: Final = 7
CLOCK_REALTIME_ALARM: Final = 8
CLOCK_BOOTTIME_ALARM: Final = 9
CLOCK_TAI: Final = 11

TIMER_ABSTIME: Final = 1


@c_struct("struct timespec", "tv_")
class Timespec(Struct):
    """A time in seconds and nanoseconds."""

    sec: Long
    nsec: Long


@c_struct("struct timeval", "tv_")
class Timeval(Struct):
    """A time in seconds and microseconds. It has the layout of `Timespec`."""

    sec: Long
    usec: Long


@c_struct("struct itimerspec", "it_")
class ITimerSpec(Struct):
    """The period of a timer, and the time until it expires. `struct itimerval` has the same layout."""

    interval: Timespec
    value: Timespec


@c_struct("struct timezone", "tz_")
class Timezone(Struct):
    """The obsolete second result of `gettimeofday`."""

    minuteswest: Int = 0
    dsttime: Int = 0
