"""Emulate the clocks, sleeps and timers of traced programs (*guests*) in virtual time.

Linux has three timer interfaces. All are built on `IntervalTimer`, and differ in what an expiry does:

- An alarm (`alarm`, `setitimer`) sends a fixed signal. It is stored in `ProcessTimers.alarms`.
- A POSIX timer (`timer_create`) sends a signal of the guest's choice. It is in `ProcessTimers.posix`.
- A timerfd becomes readable. It belongs to its `TimerFile`.

The dispatcher fires timers only while no thread is running. Nothing cancels the timers of a process
that has ended, so their callbacks check `process.threads`, which is then empty. `handler.py`
explains what handlers return.
"""

import errno
import signal
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.net.open_file import READABLE, OpenFile
from simharness.processes.tracer import go_runtime, signals
from simharness.processes.tracer.abi.c_types import INT, LONG, ULONG, Int, as_uint
from simharness.processes.tracer.abi.resource import Tms
from simharness.processes.tracer.abi.siginfo import (
    SI_TIMER,
    SIGEV_NONE,
    SIGEV_SIGNAL,
    SIGEV_THREAD_ID,
    SigEvent,
    TimerSigInfo,
)
from simharness.processes.tracer.abi.time import CLOCK_MONOTONIC, CLOCK_PROCESS_CPUTIME_ID, TIMER_ABSTIME, Timezone
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.threads import CallInterruptedError, HandlerResult, Thread, Wait, Waiting, signal_bit
from simharness.processes.tracer.timers import NS_PER_US, TICK_NS, IntervalTimer, check_clock, clock_ns
from simharness.support.units import NS_PER_S

_ALARM_SIGNALS: Final = {
    signal.ITIMER_REAL: signal.SIGALRM,
    signal.ITIMER_VIRTUAL: signal.SIGVTALRM,
    signal.ITIMER_PROF: signal.SIGPROF,
}
_SLACK_NS: Final = 50_000
"""Linux's default timer slack, added to every sleep. It also keeps loops of tiny sleeps cheap."""
_YIELD_NS: Final = 5_000
"""How long `sched_yield` sleeps, so that other threads run and a yield loop advances time."""


@handles("clock_gettime")
def _clock_gettime(_machine: Machine, thread: Thread, clock: Int, address: int) -> HandlerResult:
    thread.write_time(address, clock_ns(thread, clock))
    return 0


@handles("clock_getres")
def _clock_getres(_machine: Machine, thread: Thread, clock: Int, address: int) -> HandlerResult:
    check_clock(clock)
    thread.write_time(address, 1)
    return 0


@handles("gettimeofday")
def _gettimeofday(_machine: Machine, thread: Thread, address: int, zone: int) -> HandlerResult:
    thread.write_time(address, thread.scheduler.wall_ns(), NS_PER_US)
    if zone:
        Timezone().write(thread, zone)
    return 0


@handles("time")
def _time(_machine: Machine, thread: Thread, address: int) -> HandlerResult:
    seconds = thread.scheduler.wall_ns() // NS_PER_S
    LONG.store(thread, address, seconds)
    return seconds


@handles("times")
def _times(_machine: Machine, thread: Thread, address: int) -> HandlerResult:
    Tms().store(thread, address)
    return thread.scheduler.now_ns // TICK_NS


@handles("sched_yield")
def _sched_yield(_machine: Machine, thread: Thread) -> Waiting[int]:
    yield Wait(thread.scheduler.now_ns + _YIELD_NS, is_interruptible=False)
    return 0


@handles("nanosleep")
def _nanosleep(_machine: Machine, thread: Thread, duration: int, remainder_at: int) -> Waiting[int]:
    duration_ns = thread.read_time(duration)
    go_runtime.detect_monitor(thread, duration_ns)
    if thread is thread.process.go_monitor:
        yield from go_runtime.delay_monitor(thread)
    return (yield from _sleep(thread, duration_ns, remainder_at))


@handles("clock_nanosleep")
def _clock_nanosleep(
    _machine: Machine, thread: Thread, clock: Int, flags: Int, time: int, remainder_at: int
) -> HandlerResult:
    check_clock(clock)
    if flags & TIMER_ABSTIME:
        return _sleep(thread, thread.read_time(time) - clock_ns(thread, clock), 0)
    return _sleep(thread, thread.read_time(time), remainder_at)


def _sleep(thread: Thread, duration_ns: int, remainder_at: int) -> Waiting[int]:
    deadline_ns = thread.deadline_after(max(duration_ns, 0) + _SLACK_NS)
    assert deadline_ns is not None
    try:
        yield from thread.suspend(deadline_ns)
    except CallInterruptedError:
        thread.write_time(remainder_at, max(deadline_ns - _SLACK_NS - thread.scheduler.now_ns, 0))
        raise
    return 0


def _alarm_timer(machine: Machine, thread: Thread, which: int = signal.ITIMER_REAL) -> IntervalTimer:
    """Return one of the process's three `setitimer` timers, creating it on first use."""
    process = thread.process
    if which not in _ALARM_SIGNALS:
        raise failure(errno.EINVAL)

    def expire(_: int) -> bool:
        if process.threads:
            signals.send(process.threads[0], _ALARM_SIGNALS[which])
        return bool(process.threads)

    clock = CLOCK_MONOTONIC if which == signal.ITIMER_REAL else CLOCK_PROCESS_CPUTIME_ID
    return machine.timers[process].alarms.setdefault(which, IntervalTimer(thread, expire, clock))


@handles("setitimer")
def _setitimer(machine: Machine, thread: Thread, which: Int, new_at: int, old_at: int) -> HandlerResult:
    return _alarm_timer(machine, thread, which).replace_setting(thread, new_at, old_at, unit_ns=NS_PER_US)


@handles("getitimer")
def _getitimer(machine: Machine, thread: Thread, which: Int, address: int) -> HandlerResult:
    return _alarm_timer(machine, thread, which).store_setting(thread, address, NS_PER_US)


@handles("alarm")
def _alarm(machine: Machine, thread: Thread, seconds: Int) -> HandlerResult:
    timer = _alarm_timer(machine, thread)
    left_ns = timer.left_ns()
    timer.set(as_uint(seconds) * NS_PER_S, 0)
    if left_ns == 0:
        return 0
    # Linux rounds to the nearest second, but 0 would mean that no alarm was set.
    return max((left_ns + NS_PER_S // 2) // NS_PER_S, 1)


@handles("timer_create")
def _timer_create(machine: Machine, thread: Thread, clock: Int, event_at: int, address: int) -> HandlerResult:
    process = thread.process
    address_space = thread.process.address_space
    timers = machine.timers[process]
    timer_id = timers.lowest_free_id()
    default_event = SigEvent(value=timer_id, signo=signal.SIGALRM, notify=SIGEV_SIGNAL)
    event = SigEvent.read(thread, event_at) if event_at else default_event
    target = machine.processes.thread(event.notify_thread_id) if event.notify == SIGEV_THREAD_ID else None

    def expire(periods: int) -> bool:
        # A new address space means that the process has called `execve`, which ends POSIX timers.
        if not process.threads or process.address_space is not address_space or (target and target.has_ended):
            return False
        if event.notify == SIGEV_NONE:
            return True
        # A timer has at most one signal pending. Further expiries count as overruns.
        receiver = target or process.threads[0]
        masks = receiver.signal_masks()
        was_last_sender = timers.last_senders.get(event.signo) is timer
        if was_last_sender and (masks.own | masks.shared) & signal_bit(event.signo):
            timer.overruns += periods
        else:
            timers.last_senders[event.signo] = timer
            timer.overruns = periods - 1
            info = TimerSigInfo(
                signo=event.signo, code=SI_TIMER, tid=timer_id, overrun=timer.overruns, value=event.value
            )
            signals.send(receiver, event.signo, bytes(info), to_process=target is None)
        return True

    timer = timers.posix[timer_id] = IntervalTimer(thread, expire, clock)
    INT.store(thread, address, timer_id)
    return 0


def _posix_timer(machine: Machine, thread: Thread, timer_id: int) -> IntervalTimer:
    timer = machine.timers[thread.process].posix.get(timer_id)
    if timer is None:
        raise failure(errno.EINVAL)
    return timer


@handles("timer_settime")
def _timer_settime(
    machine: Machine, thread: Thread, timer_id: Int, flags: Int, new_at: int, old_at: int
) -> HandlerResult:
    return _posix_timer(machine, thread, timer_id).replace_setting(thread, new_at, old_at, flags)


@handles("timer_gettime")
def _timer_gettime(machine: Machine, thread: Thread, timer_id: Int, address: int) -> HandlerResult:
    return _posix_timer(machine, thread, timer_id).store_setting(thread, address)


@handles("timer_getoverrun")
def _timer_getoverrun(machine: Machine, thread: Thread, timer_id: Int) -> HandlerResult:
    return _posix_timer(machine, thread, timer_id).overruns


@handles("timer_delete")
def _timer_delete(machine: Machine, thread: Thread, timer_id: Int) -> HandlerResult:
    _posix_timer(machine, thread, timer_id).set(0, 0)
    del machine.timers[thread.process].posix[timer_id]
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
def _timerfd_create(machine: Machine, thread: Thread, clock: Int, flags: Int) -> HandlerResult:
    return machine.virtual_files.open(thread, TimerFile(thread, clock), flags)


@handles("timerfd_settime", "timerfd_gettime")
def _timerfd(
    machine: Machine, thread: Thread, descriptor: Int, flags_or_address: int, new_at: int, old_at: int
) -> HandlerResult:
    virtual = machine.virtual_files.find(thread, descriptor)
    if virtual is None or not isinstance(virtual.file, TimerFile):
        raise failure(errno.EINVAL)
    if thread.call_name == "timerfd_gettime":
        return virtual.file.timer.store_setting(thread, flags_or_address)
    virtual.file.expirations = 0
    virtual.show(thread, descriptor)
    return virtual.file.timer.replace_setting(thread, new_at, old_at, flags_or_address)
