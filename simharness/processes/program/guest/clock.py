"""Give a program virtual time by replacing the clock functions of `time`, `datetime` and `os`.

The scheduler keeps three clocks: wall time, monotonic time since boot, and CPU time. Each reading
is reported to it (`count_reading`) and takes a little virtual time, so that a loop that waits for a
deadline by reading the clock eventually ends.
"""

import os
import resource
import time
from time import struct_time
from typing import Any, Final

from simharness.processes.guest.type_entries import replace_in_type
from simharness.processes.program.guest.blocking import block
from simharness.processes.program.guest.scheduler import ThreadScheduler

_NS_PER_S: Final = 1_000_000_000
_RUSAGE_COUNTERS: Final = 14
"""The number of fields in `struct_rusage` after the user and system times."""
_WALL_CLOCKS: Final = (0, 5, 11)
"""`CLOCK_REALTIME`, `CLOCK_REALTIME_COARSE` and `CLOCK_TAI` of Linux."""
_real_localtime = time.localtime
_real_gmtime = time.gmtime
_real_strftime = time.strftime
_real_asctime = time.asctime


class VirtualClock:
    """Replacements for the standard functions of the same names."""

    def __init__(self, scheduler: ThreadScheduler) -> None:
        self._scheduler = scheduler

    def time_ns(self) -> int:
        """Return wall time in nanoseconds."""
        self._scheduler.count_reading()
        return self._scheduler.wall_ns()

    def time(self) -> float:
        """Return wall time in seconds."""
        return self.time_ns() / _NS_PER_S

    def time_in_c(self) -> float:
        """Return wall time to a callback from C. Never switch threads, as the C code may hold a real lock."""
        self._scheduler.count_round()
        return self._scheduler.wall_ns() / _NS_PER_S

    def monotonic_ns(self) -> int:
        """Return the time since the boot of the machine in nanoseconds."""
        self._scheduler.count_reading()
        return self._scheduler.now_ns()

    def monotonic(self) -> float:
        """Return the time since the boot of the machine in seconds."""
        return self.monotonic_ns() / _NS_PER_S

    def process_time_ns(self) -> int:
        """Return the process's CPU time in nanoseconds."""
        self._scheduler.count_reading()
        return self._scheduler.processor_ns

    def process_time(self) -> float:
        """Return the process's CPU time in seconds."""
        return self.process_time_ns() / _NS_PER_S

    def clock_gettime_ns(self, clock: int) -> int:
        """Return the time of a POSIX clock in nanoseconds."""
        if clock in (time.CLOCK_PROCESS_CPUTIME_ID, time.CLOCK_THREAD_CPUTIME_ID):
            return self.process_time_ns()
        return self.time_ns() if clock in _WALL_CLOCKS else self.monotonic_ns()

    def clock_gettime(self, clock: int) -> float:
        """Return the time of a POSIX clock in seconds."""
        return self.clock_gettime_ns(clock) / _NS_PER_S

    def times(self) -> os.times_result:
        """Return the time for which the process has run, as `os.times` does."""
        return os.times_result((self.process_time(), 0.0, 0.0, 0.0, self.monotonic()))

    def getrusage(self, who: int) -> resource.struct_rusage:
        """Return the process's resource usage, in which everything but the user CPU time is zero."""
        del who
        return resource.struct_rusage((self.process_time(), 0.0, *[0] * _RUSAGE_COUNTERS))

    def sleep(self, seconds: float) -> None:
        """Suspend the running thread."""
        if seconds < 0:
            raise ValueError("sleep length must be non-negative")
        duration_ns = -int(-seconds * _NS_PER_S // 1)  # rounded up
        block(_never, self._scheduler.now_ns() + duration_ns)

    def localtime(self, seconds: float | None = None) -> struct_time:
        """Return local time; the time zone is UTC, unless `env` sets `TZ`."""
        return _real_localtime(self.time() if seconds is None else seconds)

    def gmtime(self, seconds: float | None = None) -> struct_time:
        """Return UTC."""
        return _real_gmtime(self.time() if seconds is None else seconds)

    def ctime(self, seconds: float | None = None) -> str:
        """Return local time as text."""
        return _real_asctime(self.localtime(seconds))

    def asctime(self, parts: Any = None) -> str:
        """Return a time as text."""
        return _real_asctime(self.localtime() if parts is None else parts)

    def strftime(self, pattern: str, parts: Any = None) -> str:
        """Return a time as text in the given format."""
        return _real_strftime(pattern, self.localtime() if parts is None else parts)


def _never() -> bool:
    return False


_ALIASES: Final = (("monotonic", "perf_counter"), ("process_time", "thread_time"))
_WALL_AND_SLEEP: Final = ("time", "time_ns", "clock_gettime", "clock_gettime_ns", "sleep")
_CALENDAR: Final = ("localtime", "gmtime", "ctime", "asctime", "strftime")


def install(clock: VirtualClock) -> None:
    """Replace the functions of `time`, `os.times` and `resource.getrusage`.

    Bound methods are used, because a plain function would become a method when a class stores it.
    """
    for method, alias in _ALIASES:
        for name in (method, alias):
            setattr(time, name, getattr(clock, method))
            setattr(time, f"{name}_ns", getattr(clock, f"{method}_ns"))
    for name in (*_WALL_AND_SLEEP, *_CALENDAR):
        setattr(time, name, getattr(clock, name))
    os.times = clock.times
    resource.getrusage = clock.getrusage


def install_datetime(clock: VirtualClock) -> None:
    """Replace `now`, `utcnow` and `today`, which read the real clock in C."""
    import datetime as dt  # noqa: PLC0415  # only after the module `time` is virtual

    def now(cls: type[dt.datetime], tz: dt.tzinfo | None = None) -> dt.datetime:
        seconds, rest_ns = divmod(clock.time_ns(), _NS_PER_S)
        return cls.fromtimestamp(seconds, tz).replace(microsecond=rest_ns // 1000)

    def utcnow(cls: type[dt.datetime]) -> dt.datetime:
        return now(cls, dt.UTC).replace(tzinfo=None)

    def today(cls: type[dt.date]) -> dt.date:
        return cls.fromtimestamp(clock.time_ns() // _NS_PER_S)

    methods = {"now": classmethod(now), "utcnow": classmethod(utcnow), "today": classmethod(now)}
    replace_in_type(dt.datetime, methods)
    replace_in_type(dt.date, {"today": classmethod(today)})
