"""Simulated signals, which come from the scenario, the program itself or its alarm timer.

No real signal is involved. Every signal goes through `Signals.deliver`, which leaves it pending,
ignores it, ends the program, or queues its handler for the scheduler to run in the main thread.
"""

import _signal  # type: ignore[import-not-found]  # typeshed has `signal` only
import errno
import os
import sys
from collections.abc import Callable, Iterable
from types import FrameType
from typing import Any, Final, NoReturn

from simharness.processes.program.guest.blocking import block
from simharness.processes.program.guest.scheduler import ThreadScheduler
from simharness.processes.program.guest.threads import deadline_of

_IGNORED_BY_DEFAULT: Final = (_signal.SIGCHLD, _signal.SIGCONT, _signal.SIGURG, _signal.SIGWINCH)
_UNCATCHABLE: Final = (_signal.SIGKILL, _signal.SIGSTOP)

SignalHandler = Callable[[int, Any], object] | int | None


def _run_handler(handler: Callable[[int, Any], object], signum: int) -> None:
    """Call a handler. `handled_in` looks for this frame and reads its `signum`."""
    handler(signum, sys._getframe())


def handled_in(stack: Iterable[FrameType]) -> list[int]:
    """Return the signals whose handlers run in a stack."""
    return [frame.f_locals["signum"] for frame in stack if frame.f_code is _run_handler.__code__]


class Signals:
    """Replacements for the functions of `_signal`, and for `os.kill`. Handlers run in the main thread."""

    end: Callable[[int], NoReturn]
    """Ends the program because of a signal. `Program` sets this attribute."""

    def __init__(self, scheduler: ThreadScheduler) -> None:
        self._scheduler = scheduler
        self.pid = 1
        """The program's process id."""
        self._handlers: dict[int, SignalHandler] = {
            _signal.SIGINT: _signal.default_int_handler,
            _signal.SIGPIPE: _signal.SIG_IGN,
        }
        self._wakeup_descriptor = -1
        """The descriptor from `set_wakeup_fd`, or -1 for none."""
        self._delivery_count = 0
        self._masks: dict[int, frozenset[int]] = {}
        """Signal masks by thread id, for threads that set one. Only the main thread's mask has an effect."""
        self._awaited: list[frozenset[int]] = []
        """The signal set of each `sigwait` in progress."""
        self._pending: set[int] = set()
        """Signals that arrived while blocked or awaited, and have not been consumed."""
        self._alarm_ns: int | None = None
        """The monotonic time of the next SIGALRM, or None if the timer is off."""
        self._alarm_generation = 0
        """Incremented by each `setitimer`, which tells the previous timer's thread to exit."""
        self._alarm_interval_s = 0.0

    def deliver(self, signum: int) -> None:
        """Deliver a signal to the program. Its handler runs when the main thread next starts or ends a wait."""
        if signum not in _UNCATCHABLE and any(signum in held for held in (self._main_mask, *self._awaited)):
            self._pending.add(signum)
            return
        self._delivery_count += 1
        handler = self._handlers.get(signum, _signal.SIG_DFL)
        if signum in _UNCATCHABLE or handler in {_signal.SIG_DFL, None}:
            if signum not in _IGNORED_BY_DEFAULT:
                self.end(signum)
        elif callable(handler):
            self._queue_handler(handler, signum)

    def _queue_handler(self, handler: Callable[[int, Any], object], signum: int) -> None:
        if self._wakeup_descriptor >= 0:
            os.write(self._wakeup_descriptor, bytes((signum,)))
        self._scheduler.interrupts.append(lambda: _run_handler(handler, signum))

    def interrupt_main(self, signum: int = _signal.SIGINT, /) -> None:
        """Queue the signal's Python handler, if any. No signal is sent, so masks and default actions do not apply."""
        if not 0 < signum < _signal.NSIG:
            raise ValueError("signal number out of range")
        handler = self.getsignal(signum)
        if callable(handler):
            self._queue_handler(handler, signum)

    def signal(self, signum: int, handler: SignalHandler) -> SignalHandler:
        """Set the handler of a signal, and return the previous one."""
        if self._scheduler.current is not self._scheduler.main:
            raise ValueError("signal only works in main thread of the main interpreter")
        if signum in _UNCATCHABLE:
            raise OSError(errno.EINVAL, "Invalid argument")
        if not callable(handler) and handler not in {_signal.SIG_DFL, _signal.SIG_IGN}:
            raise TypeError("signal handler must be signal.SIG_IGN, signal.SIG_DFL, or a callable object")
        previous = self.getsignal(signum)
        self._handlers[int(signum)] = handler
        return previous

    def getsignal(self, signum: int) -> SignalHandler:
        """Return the handler of a signal."""
        return self._handlers.get(signum, _signal.SIG_DFL)

    def set_wakeup_fd(self, fd: int, *, warn_on_full_buffer: bool = True) -> int:
        """Write the number of each signal to this descriptor. Return the previous descriptor."""
        del warn_on_full_buffer
        previous = self._wakeup_descriptor
        self._wakeup_descriptor = fd
        return previous

    def raise_signal(self, signum: int) -> None:
        """Send a signal to the program itself."""
        self.deliver(signum)
        self._scheduler.run_interrupts()

    def kill(self, pid: int, signum: int) -> None:
        """Send a signal to a process. The program is the only process of this machine."""
        if pid not in {self.pid, 0, -self.pid}:
            raise ProcessLookupError(errno.ESRCH, "No such process")
        if signum:  # signal 0 only checks that the process exists
            self.raise_signal(signum)

    def pthread_kill(self, thread: int, signum: int) -> None:
        """Send a signal to a thread. The main thread handles it, as always in Python."""
        del thread
        if signum:
            self.raise_signal(signum)

    def pause(self) -> None:
        """Wait for a signal."""
        previous = self._delivery_count
        block(lambda: self._delivery_count != previous)

    @property
    def _main_mask(self) -> frozenset[int]:
        return self._masks.get(self._scheduler.main.ident, frozenset())

    def pthread_sigmask(self, how: int, mask: Iterable[int]) -> set[int]:
        """Change the blocked signals of this thread, and return the previous ones."""
        thread = self._scheduler.current.ident
        signals = frozenset(mask)
        previous = self._masks.get(thread, self._main_mask)
        masks = {
            _signal.SIG_BLOCK: previous | signals,
            _signal.SIG_UNBLOCK: previous - signals,
            _signal.SIG_SETMASK: signals,
        }
        if how not in masks:
            raise OSError(errno.EINVAL, "Invalid argument")
        self._masks[thread] = masks[how]
        for signum in sorted(self._pending - self._main_mask):
            self._pending.discard(signum)
            self.raise_signal(signum)
        return set(previous)

    def sigpending(self) -> set[int]:
        """Return the signals that arrived while they were blocked."""
        return set(self._pending)

    def sigwait(self, sigset: Iterable[int], timeout: float | None = None) -> int | None:
        """Wait for one of these signals and return it, or None after `timeout` seconds."""
        wanted = frozenset(sigset)
        self._awaited.append(wanted)
        try:
            if not block(lambda: bool(self._pending & wanted), deadline_of(self._scheduler, timeout)):
                return None
        finally:
            self._awaited.remove(wanted)
        signum = min(self._pending & wanted)
        self._pending.remove(signum)
        return signum

    def sigtimedwait(self, sigset: Iterable[int], timeout: float | None = None) -> Any:
        """Wait like `sigwait`, and return a `struct_siginfo`."""
        signum = self.sigwait(sigset, timeout)
        if signum is None:
            return None
        sender_pid = 1
        return _signal.struct_siginfo((int(signum), 0, 0, sender_pid, 0, 0, 0))

    sigwaitinfo = sigtimedwait

    def alarm(self, seconds: int) -> int:
        """Schedule SIGALRM. Return the seconds that remained of the previous alarm, rounded up."""
        remaining_s, _ = self.setitimer(_signal.ITIMER_REAL, seconds)
        return -int(-remaining_s // 1)

    def setitimer(self, which: int, seconds: float, interval: float = 0.0) -> tuple[float, float]:
        """Send SIGALRM after the given number of seconds, then at each interval."""
        if which != _signal.ITIMER_REAL:
            raise OSError(errno.EINVAL, "Invalid argument: only ITIMER_REAL is simulated")
        previous = self.getitimer(which)
        self._alarm_generation += 1
        self._alarm_ns = None
        self._alarm_interval_s = interval
        if seconds:
            generation = self._alarm_generation
            self._alarm_ns = deadline_of(self._scheduler, seconds)
            self._scheduler.start_thread(lambda: self._run_alarm(generation))
        return previous

    def getitimer(self, which: int) -> tuple[float, float]:
        """Return the seconds until SIGALRM, and the interval."""
        del which
        remaining_ns = 0 if self._alarm_ns is None else max(self._alarm_ns - self._scheduler.now_ns(), 0)
        return remaining_ns / 1_000_000_000, self._alarm_interval_s

    def _run_alarm(self, generation: int) -> None:
        """Run the timer's thread: deliver SIGALRM at each deadline until the timer ends or is replaced."""
        while self._alarm_ns is not None:
            is_replaced = block(lambda: self._alarm_generation != generation, self._alarm_ns)
            if is_replaced:
                return
            self._alarm_ns = deadline_of(self._scheduler, self._alarm_interval_s) if self._alarm_interval_s else None
            self.deliver(_signal.SIGALRM)


_REPLACED: Final = (
    *("signal", "getsignal", "set_wakeup_fd", "raise_signal", "pthread_kill", "pause", "alarm", "setitimer"),
    *("getitimer", "pthread_sigmask", "sigpending", "sigwait", "sigtimedwait", "sigwaitinfo"),
)


def install(signals: Signals) -> None:
    """Replace `os.kill`, `_thread.interrupt_main` and the functions of `_signal`, which the module `signal` uses."""
    for name in _REPLACED:
        if hasattr(_signal, name):
            setattr(_signal, name, getattr(signals, name))
    _signal.siginterrupt = lambda signum, flag: None  # noqa: ARG005  # the signature of the original
    os.kill = signals.kill
    os.killpg = signals.kill
    # `threads.install` has replaced the module, so a top-level import would give the original.
    vars(sys.modules["_thread"])["interrupt_main"] = signals.interrupt_main
