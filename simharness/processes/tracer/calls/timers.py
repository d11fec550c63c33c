"""Emulate the timers of traced programs (*guests*) in virtual time.

Linux has three timer interfaces. All are built on `IntervalTimer`, and differ in what an expiry does:

- An alarm (`alarm`, `setitimer`) sends a fixed signal. It is stored in `Process.timers.alarms`.
- A POSIX timer (`timer_create`) sends a signal of the guest's choice. It is in `Process.timers.posix`.
- A timerfd becomes readable. It belongs to its `TimerFile`.

The scheduler fires timers only while no thread is running. Nothing cancels the timers of a process
that has ended, so their callbacks check `process.threads`, which is then empty. `handler.py`
explains what handlers return.
"""

import errno
import signal
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from simharness.processes.net.errors import failure
from simharness.processes.net.open_file import READABLE, OpenFile
from simharness.processes.tracer.abi.c_types import INT, ULONG, Int, as_uint
from simharness.processes.tracer.abi.siginfo import (
    SI_TIMER,
    SIGEV_NONE,
    SIGEV_SIGNAL,
    SIGEV_THREAD_ID,
    SigEvent,
    TimerSigInfo,
)
from simharness.processes.tracer.abi.time import (
    CLOCK_MONOTONIC,
    CLOCK_PROCESS_CPUTIME_ID,
    TIMER_ABSTIME,
    ITimerSpec,
)
from simharness.processes.tracer.calls import signals
from simharness.processes.tracer.calls.clocks import STEADY_CLOCKS, TICK_NS, WALL_CLOCKS, check_clock, clock_ns
from simharness.processes.tracer.calls.handler import HandlerResult, handles
from simharness.processes.tracer.threads import Thread, signal_bit

if TYPE_CHECKING:
    from simharness.processes.tracer.dispatcher import SteadyTimer

_NS_PER_SECOND: Final = 1_000_000_000
_NS_PER_MICROSECOND: Final = 1_000
_VALUE_OFFSET: Final = ITimerSpec.offset("value")
_ALARM_SIGNALS: Final = {
    signal.ITIMER_REAL: signal.SIGALRM,
    signal.ITIMER_VIRTUAL: signal.SIGVTALRM,
    signal.ITIMER_PROF: signal.SIGPROF,
}


class IntervalTimer:
    """A one-shot or periodic timer that a guest controls.

    On expiry it calls `expire` with the number of elapsed periods. The callback returns whether the
    timer should keep running.
    """

    def __init__(self, thread: Thread, expire: Callable[[int], bool], clock: int = CLOCK_MONOTONIC) -> None:
        check_clock(clock)
        self._scheduler = thread.machine.scheduler
        self._expire = expire
        self.clock = clock
        self._cpu_process = None if clock in (*WALL_CLOCKS, *STEADY_CLOCKS) else thread.process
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
        return 0 if self._wakeup is None else max(self._due_ns - self._now_ns(), _NS_PER_MICROSECOND)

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


def _alarm_timer(thread: Thread, which: int = signal.ITIMER_REAL) -> IntervalTimer:
    """Return one of the process's three `setitimer` timers, creating it on first use."""
    process = thread.process
    if which not in _ALARM_SIGNALS:
        raise failure(errno.EINVAL)

    def expire(_: int) -> bool:
        if process.threads:
            signals.send(process.threads[0], _ALARM_SIGNALS[which])
        return bool(process.threads)

    clock = CLOCK_MONOTONIC if which == signal.ITIMER_REAL else CLOCK_PROCESS_CPUTIME_ID
    timer: IntervalTimer = process.timers.alarms.setdefault(which, IntervalTimer(thread, expire, clock))
    return timer


@handles("setitimer")
def _setitimer(thread: Thread, which: Int, new_at: int, old_at: int) -> HandlerResult:
    return _alarm_timer(thread, which).replace_setting(thread, new_at, old_at, unit_ns=_NS_PER_MICROSECOND)


@handles("getitimer")
def _getitimer(thread: Thread, which: Int, address: int) -> HandlerResult:
    return _alarm_timer(thread, which).store_setting(thread, address, _NS_PER_MICROSECOND)


@handles("alarm")
def _alarm(thread: Thread, seconds: Int) -> HandlerResult:
    timer = _alarm_timer(thread)
    left_ns = timer.left_ns()
    timer.set(as_uint(seconds) * _NS_PER_SECOND, 0)
    if left_ns == 0:
        return 0
    # Linux rounds to the nearest second, but 0 would mean that no alarm was set.
    return max((left_ns + _NS_PER_SECOND // 2) // _NS_PER_SECOND, 1)


@handles("timer_create")
def _timer_create(thread: Thread, clock: Int, event_at: int, address: int) -> HandlerResult:
    process = thread.process
    address_space = thread.process.address_space
    timer_id = process.timers.lowest_free_id()
    default_event = SigEvent(value=timer_id, signo=signal.SIGALRM, notify=SIGEV_SIGNAL)
    event = SigEvent.read(thread, event_at) if event_at else default_event
    target = thread.machine.processes.thread(event.notify_thread_id) if event.notify == SIGEV_THREAD_ID else None

    def expire(periods: int) -> bool:
        # A new address space means that the process has called `execve`, which ends POSIX timers.
        if not process.threads or process.address_space is not address_space or (target and target.has_ended):
            return False
        if event.notify == SIGEV_NONE:
            return True
        # A timer has at most one signal pending. Further expiries count as overruns.
        receiver = target or process.threads[0]
        masks = receiver.signal_masks()
        was_last_sender = process.timers.last_senders.get(event.signo) is timer
        if was_last_sender and (masks.own | masks.shared) & signal_bit(event.signo):
            timer.overruns += periods
        else:
            process.timers.last_senders[event.signo] = timer
            timer.overruns = periods - 1
            info = TimerSigInfo(
                signo=event.signo, code=SI_TIMER, tid=timer_id, overrun=timer.overruns, value=event.value
            )
            signals.send(receiver, event.signo, bytes(info), to_process=target is None)
        return True

    timer = process.timers.posix[timer_id] = IntervalTimer(thread, expire, clock)
    INT.store(thread, address, timer_id)
    return 0


def _posix_timer(thread: Thread, timer_id: int) -> IntervalTimer:
    timer: IntervalTimer | None = thread.process.timers.posix.get(timer_id)
    if timer is None:
        raise failure(errno.EINVAL)
    return timer


@handles("timer_settime")
def _timer_settime(thread: Thread, timer_id: Int, flags: Int, new_at: int, old_at: int) -> HandlerResult:
    return _posix_timer(thread, timer_id).replace_setting(thread, new_at, old_at, flags)


@handles("timer_gettime")
def _timer_gettime(thread: Thread, timer_id: Int, address: int) -> HandlerResult:
    return _posix_timer(thread, timer_id).store_setting(thread, address)


@handles("timer_getoverrun")
def _timer_getoverrun(thread: Thread, timer_id: Int) -> HandlerResult:
    return _posix_timer(thread, timer_id).overruns


@handles("timer_delete")
def _timer_delete(thread: Thread, timer_id: Int) -> HandlerResult:
    _posix_timer(thread, timer_id).set(0, 0)
    del thread.process.timers.posix[timer_id]
    return 0


class TimerFile(OpenFile):
    """A timerfd. It is readable when it has expired."""

    def __init__(self, thread: Thread, clock: int) -> None:
        super().__init__()
        self.timer = IntervalTimer(thread, self._expire, clock)
        self.expirations = 0
        """Expiries since the timer was last read or set."""
        self._total_expirations = 0

    def _expire(self, periods: int) -> bool:
        self.expirations += periods
        self._total_expirations += periods
        self.on_ready()
        return True

    def progress(self) -> tuple[int, int]:
        """Return the input and output counters. Every expiry counts as new input."""
        return self._total_expirations, 0

    def readiness(self) -> int:
        """Return whether it is readable."""
        return READABLE if self.expirations else 0

    def read(self, size: int) -> bytes:
        """Return the number of unread expiries as a 64-bit integer, and reset it."""
        if size < ULONG.size:
            raise failure(errno.EINVAL)
        count = self.expirations
        self.expirations = 0
        return ULONG.pack(count)

    def close(self) -> None:
        """Stop the timer."""
        self.timer.set(0, 0)


@handles("timerfd_create")
def _timerfd_create(thread: Thread, clock: Int, flags: Int) -> HandlerResult:
    return thread.machine.virtual_files.open(thread, TimerFile(thread, clock), flags)


@handles("timerfd_settime", "timerfd_gettime")
def _timerfd(thread: Thread, descriptor: Int, flags_or_address: int, new_at: int, old_at: int) -> HandlerResult:
    virtual = thread.machine.virtual_files.find(thread, descriptor)
    if virtual is None or not isinstance(virtual.file, TimerFile):
        raise failure(errno.EINVAL)
    if thread.call_name == "timerfd_gettime":
        return virtual.file.timer.store_setting(thread, flags_or_address)
    virtual.file.expirations = 0
    virtual.show(thread, descriptor)
    return virtual.file.timer.replace_setting(thread, new_at, old_at, flags_or_address)
