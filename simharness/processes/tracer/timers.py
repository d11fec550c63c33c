"""The clocks that a traced program (a *guest*) can read, and the timers that it can set on them.

Wall clocks show the machine's time of day, steady clocks show the scheduler's time, and CPU-time
clocks count the virtual time for which the process has run.
"""

import errno
from collections.abc import Callable
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.time import (
    CLOCK_BOOTTIME,
    CLOCK_BOOTTIME_ALARM,
    CLOCK_MONOTONIC,
    CLOCK_MONOTONIC_COARSE,
    CLOCK_MONOTONIC_RAW,
    CLOCK_PROCESS_CPUTIME_ID,
    CLOCK_REALTIME,
    CLOCK_REALTIME_ALARM,
    CLOCK_REALTIME_COARSE,
    CLOCK_TAI,
    CLOCK_THREAD_CPUTIME_ID,
    TIMER_ABSTIME,
    ITimerSpec,
)
from simharness.processes.tracer.threads import SteadyTimer, Thread

NS_PER_US: Final = 1_000
TICK_NS: Final = 10_000_000
"""The unit of `times` and of `/proc`. Linux fixes it at 100 Hz."""
_WALL_CLOCKS: Final = (CLOCK_REALTIME, CLOCK_REALTIME_COARSE, CLOCK_REALTIME_ALARM, CLOCK_TAI)
_STEADY_CLOCKS: Final = (
    CLOCK_MONOTONIC,
    CLOCK_MONOTONIC_RAW,
    CLOCK_MONOTONIC_COARSE,
    CLOCK_BOOTTIME,
    CLOCK_BOOTTIME_ALARM,
)
_KNOWN_CLOCKS: Final = frozenset((*_WALL_CLOCKS, *_STEADY_CLOCKS, CLOCK_PROCESS_CPUTIME_ID, CLOCK_THREAD_CPUTIME_ID))
_VALUE_OFFSET: Final = ITimerSpec.offset("value")


def check_clock(clock: int) -> None:
    """Raise EINVAL for an unknown clock. A negative id names the CPU-time clock of a process or thread."""
    if clock >= 0 and clock not in _KNOWN_CLOCKS:
        raise failure(errno.EINVAL)


def clock_ns(thread: Thread, clock: int) -> int:
    """Return the time of a clock. Each CPU-time clock counts all threads of the caller."""
    if clock in _WALL_CLOCKS:
        return thread.scheduler.wall_ns()
    scheduler = thread.scheduler
    if clock in _STEADY_CLOCKS:
        return scheduler.now_ns
    check_clock(clock)
    return scheduler.processor_time_ns(thread.process)


class IntervalTimer:
    """A one-shot or periodic timer that a guest controls.

    On expiry it calls `expire` with the number of elapsed periods. The callback returns whether the
    timer should keep running.
    """

    def __init__(self, thread: Thread, expire: Callable[[int], bool], clock: int = CLOCK_MONOTONIC) -> None:
        check_clock(clock)
        self._scheduler = thread.scheduler
        self._expire = expire
        self.clock = clock
        self._cpu_process = None if clock in (*_WALL_CLOCKS, *_STEADY_CLOCKS) else thread.process
        """The process whose CPU time is measured, or None if the timer runs on the scheduler's time."""
        self._wakeup: SteadyTimer | None = None
        """The scheduled call of `_fire`. None while the timer is disarmed."""
        self._due_ns = 0
        """The next expiry, on the clock of `_now_ns`."""
        self._interval_ns = 0
        """0 for a one-shot timer."""
        self.overruns = 0
        """The result of `timer_getoverrun`, maintained by a POSIX timer's callback."""

    def _now_ns(self) -> int:
        return (
            self._scheduler.now_ns
            if self._cpu_process is None
            else self._scheduler.processor_time_ns(self._cpu_process)
        )

    def left_ns(self) -> int:
        """Return the time until the next expiry. It is 0 only if the timer is disarmed."""
        return 0 if self._wakeup is None else max(self._due_ns - self._now_ns(), NS_PER_US)

    def set(self, first_ns: int, interval_ns: int) -> None:
        """Arm the timer to expire after `first_ns` and then periodically. A `first_ns` of 0 disarms it."""
        if self._wakeup is not None:
            self._wakeup.action = None  # cancels the scheduled call
        self._wakeup = self._scheduler.set_timer(self._scheduler.now_ns + first_ns, self._fire) if first_ns else None
        self._due_ns = self._now_ns() + first_ns
        self._interval_ns = interval_ns

    def _fire(self) -> None:
        late_ns = self._now_ns() - self._due_ns
        interval_ns = self._interval_ns
        self._wakeup = None
        if self._cpu_process is not None and late_ns < 0:
            # The process was idle for part of the time, so check again later. Like Linux, check at
            # most once per tick.
            if self._cpu_process.threads:
                self._wakeup = self._scheduler.set_timer(self._scheduler.now_ns + max(-late_ns, TICK_NS), self._fire)
            return
        missed_periods = late_ns // interval_ns if interval_ns else 0
        keeps_running = self._expire(1 + missed_periods)
        if keeps_running and interval_ns:
            self.set(interval_ns - late_ns % interval_ns, interval_ns)

    def store_setting(self, thread: Thread, address: int, unit_ns: int = 1) -> int:
        """Write the interval and the remaining time to the guest, and return the call's result.

        `unit_ns` is 1 for a `struct itimerspec`, and 1,000 for a `struct itimerval`.
        """
        if address:
            thread.write_time(address, self._interval_ns, unit_ns)
            thread.write_time(address + _VALUE_OFFSET, self.left_ns(), unit_ns)
        return 0

    def replace_setting(self, thread: Thread, new_at: int, old_at: int, flags: int = 0, unit_ns: int = 1) -> int:
        """Apply the setting at `new_at`, store the old one at `old_at`, and return the call's result."""
        interval_ns = thread.read_time(new_at, unit_ns)
        first_ns = thread.read_time(new_at + _VALUE_OFFSET, unit_ns)
        self.store_setting(thread, old_at, unit_ns)
        if first_ns and flags & TIMER_ABSTIME:
            # A deadline in the past must fire at once, whereas 0 would disarm the timer.
            first_ns = max(first_ns - clock_ns(thread, self.clock), 1)
        self.set(first_ns, interval_ns)
        return 0


class ProcessTimers:
    """The timers that signal one process, none of which `fork` inherits."""

    def __init__(self) -> None:
        self.alarms: dict[int, IntervalTimer] = {}
        """The `setitimer` timers, by type, such as ITIMER_REAL."""
        self.posix: dict[int, IntervalTimer] = {}
        """The `timer_create` timers, by id."""
        self.last_senders: dict[int, IntervalTimer] = {}
        """For each signal, the POSIX timer that sent it last. That timer may have been deleted since."""

    def lowest_free_id(self) -> int:
        """Return the id for a new POSIX timer."""
        return next(timer_id for timer_id in range(len(self.posix) + 1) if timer_id not in self.posix)

    def is_any_armed(self) -> bool:
        """Return whether any timer is still going to expire."""
        return any(timer.left_ns() for timer in (*self.alarms.values(), *self.posix.values()))

    def drop_posix_timers(self) -> None:
        """Keep only the alarms, as `execve` does."""
        self.posix.clear()
        self.last_senders.clear()
