"""Apply `stall` faults to a program: pause one thread or event loop at a source line to expose races.

The base class, `StallPoints`, *watches* threads with profiling hooks and calls `visit` at each line
where a real thread could be preempted. `StallFaults` decides whether a visit stalls, and for how
long. This module connects both to the thread scheduler. A program is its peer's only process, so
the decision needs no other process. All times are on the peer's steady (monotonic) clock.
"""

import asyncio
import sys
import threading
from collections.abc import Sequence
from types import FrameType
from typing import Any

import msgspec

from simharness.processes.faults.delays import PROGRAM_STALLED, Stall
from simharness.processes.guest import waiters
from simharness.processes.guest.call_watch import running_listener
from simharness.processes.guest.stall_gate import STALL_GATE
from simharness.processes.guest.stall_points import StallPoints, can_start_watching, label_of, store_locals, timers_of
from simharness.processes.program.guest.scheduler import ThreadScheduler
from simharness.processes.shared import frames
from simharness.processes.shared.event_log import EventLog
from simharness.processes.shared.frames import SourceLine
from simharness.processes.shared.stall_faults import StallFaults


class ProgramStalls(StallPoints):
    """Stalls the threads of one process.

    Watching slows code down, so it starts only after `add` or `begin_preemption`. From then on, the
    scheduler calls `watch_thread` in each thread that resumes, to turn that thread's hooks on or off.
    """

    def __init__(self, scheduler: ThreadScheduler, log: EventLog, faults: StallFaults) -> None:
        super().__init__()
        self._scheduler = scheduler
        self._log = log
        self._faults = faults
        self._watches_loops = False
        self._wants_preemption = False

    def add(self, faults: Sequence[Stall], origin_ns: int) -> None:
        """Activate stall faults. `origin_ns` is the steady time at the start of the run."""
        if not self._watches_loops:
            self._watches_loops = True
            self._scheduler.on_resume = self.watch_thread
            self.watch_loops()
        self._calls.resume()
        for fault in faults:
            self._faults.add(fault, origin_ns)

    def begin_preemption(self) -> None:
        """Preempt spinning threads from now on, even without a fault."""
        self._wants_preemption = True
        self._scheduler.on_resume = self.watch_thread

    def preempts(self) -> bool:
        """Return whether preemption was requested and there is another thread to switch to."""
        return self._wants_preemption and self._scheduler.thread_count > 1

    def now_ns(self) -> int:
        """Return the steady time."""
        return self._scheduler.now_ns()

    def sleep(self, duration_ns: int) -> None:
        """Suspend the running thread."""
        self._scheduler.block(lambda: False, self.now_ns() + duration_ns)

    def _is_active(self) -> bool:
        has_fault = self._faults.is_active(self._scheduler.time_source.now_ns)
        return has_fault and STALL_GATE.is_open and not self._log.is_closed

    def watch_thread(self) -> None:
        """Start or stop watching the running thread, as needed."""
        # If the only thread runs an event loop, stalling the loop is enough.
        should_watch = self._is_active() and (self._scheduler.thread_count > 1 or asyncio._get_running_loop() is None)
        should_watch |= self.preempts()
        if should_watch and can_start_watching():
            # Leave out this frame, which would form a reference cycle with the list.
            self.start_watching(frames.frames_of(sys._getframe(1)))
        elif not should_watch and running_listener() is not None:
            self.stop_watching(frames.frames_of(sys._getframe(1)), all_threads=not self._faults.active)

    def may_stall(self) -> bool:
        """Return whether a fault might be active. This quick check ignores the time."""
        return bool(self._faults.active)

    def visited_lines(self) -> object:
        """Return `StallFaults.lines` as plain values."""
        return msgspec.to_builtins([*self._faults.lines.values()])

    def visit(self, line: SourceLine, *, loop: Any = None, profiled: FrameType | None = None) -> None:
        """Stall the running thread at `line` if a fault strikes there.

        Args:
            line: The source line that the thread has reached.
            loop: The event loop, if the stall point belongs to a loop.
            profiled: The frame whose profiling hook is running, if any. See `store_locals`.
        """
        if not self._is_active():
            return
        label = label_of(line)
        is_concurrent = loop is not None or self._scheduler.thread_count > 1
        hit = self._faults.visit_line(label, is_own=line.is_own, is_concurrent=is_concurrent)
        if hit is None:
            return

        # The length of the stall depends on the timers that could expire during it.
        now_ns = self._scheduler.now_ns()
        if loop is None:
            timers_ns = [thread.deadline_ns or now_ns for thread in self._scheduler.waiting]
        else:
            timers_ns = timers_of(loop, now_ns + hit.fault.fault.delay_ns)
        delay_ns = hit.fault.length_ns((at_ns - now_ns for at_ns in timers_ns), needs_timer=loop is not None)

        thread_names = {thread.ident: thread.name for thread in threading.enumerate()}
        ident = self._scheduler.current.ident
        thread = waiters.name_of(
            "thread" if loop is None else "the event loop of thread", thread_names.get(ident, ident)
        )
        self._log.add(PROGRAM_STALLED, thread=thread, line=label, nth=hit.nth, delay_ns=delay_ns, code=line.quoted())
        store_locals(profiled)
        self._scheduler.stall(now_ns + delay_ns)
