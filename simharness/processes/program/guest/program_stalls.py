"""Stalls the threads and event loops of a program. The process decides by itself, because it is the only one of its peer."""

import asyncio
import sys
import threading
from collections.abc import Sequence
from types import FrameType
from typing import Any

import msgspec

from simharness.processes.guest import waiters
from simharness.processes.guest.call_watch import running_listener
from simharness.processes.guest.stall_gate import STALL_GATE
from simharness.processes.guest.stall_points import StallPoints, can_start_watching, label_of, store_locals, timers_of
from simharness.processes.program.guest.scheduler import ThreadScheduler
from simharness.processes.shared import frames
from simharness.processes.shared.event_log import EventLog
from simharness.processes.shared.frames import SourceLine
from simharness.processes.shared.stall_faults import StallFaults
from simharness.simulator.process_formats.program_events import PROGRAM_STALLED
from simharness.simulator.scenario.mutations import Stall


class ProgramStalls(StallPoints):
    """The stalls of one process. Until the first fault or `begin_preemption`, nothing is watched."""

    def __init__(self, scheduler: ThreadScheduler, log: EventLog, faults: StallFaults) -> None:
        super().__init__()
        self._scheduler, self._log, self._faults = scheduler, log, faults
        self._watches_loops = self._wants_preemption = False

    def add(self, faults: Sequence[Stall], origin_ns: int) -> None:
        """Begin faults. `origin_ns` is the steady time at the start of the run."""
        if not self._watches_loops:
            self._watches_loops = True
            self._scheduler.on_resume = self.watch_thread
            self.watch_loops()
        self._calls.resume()
        for fault in faults:
            self._faults.add(fault, origin_ns)

    def begin_preemption(self) -> None:
        """Watch the threads whenever there are two."""
        self._wants_preemption, self._scheduler.on_resume = True, self.watch_thread

    def preempts(self) -> bool:
        """Tell whether `begin_preemption` is in effect."""
        return self._wants_preemption and self._scheduler.thread_count > 1

    def now_ns(self) -> int:
        """Return the steady time."""
        return self._scheduler.now_ns()

    def sleep(self, duration_ns: int) -> None:
        """Suspend the running thread."""
        self._scheduler.block(lambda: False, self.now_ns() + duration_ns)

    def _is_active(self) -> bool:
        lasts = self._faults.is_active(self._scheduler.time_source.now_ns)
        return lasts and STALL_GATE.is_open and not self._log.is_closed

    def watch_thread(self) -> None:
        """Start or stop to watch the running thread. If the only thread runs an event loop, the stalls of the loop are enough."""
        is_wanted = self._is_active() and (self._scheduler.thread_count > 1 or asyncio._get_running_loop() is None)
        is_wanted |= self.preempts()
        if is_wanted and can_start_watching():
            self.start_watching(frames.frames_of(sys._getframe(1)))  # with this frame, the list would be in a cycle
        elif not is_wanted and running_listener() is not None:
            self.stop_watching(frames.frames_of(sys._getframe(1)), all_threads=not self._faults.active)

    def may_stall(self) -> bool:
        """Tell whether a fault has begun and was not seen to end."""
        return bool(self._faults.active)

    def visited_lines(self) -> object:
        """Return `StallFaults.lines` as plain values."""
        return msgspec.to_builtins([*self._faults.lines.values()])

    def visit(self, line: SourceLine, *, loop: Any = None, profiled: FrameType | None = None) -> None:
        """Stall the running thread here if a fault says so."""
        if not self._is_active():
            return
        label = label_of(line)
        is_concurrent = loop is not None or self._scheduler.thread_count > 1
        if (hit := self._faults.visit_line(label, is_own=line.is_own, is_concurrent=is_concurrent)) is None:
            return
        now_ns = self._scheduler.now_ns()
        if loop is None:
            timers_ns = [thread.deadline_ns or now_ns for thread in self._scheduler.waiting]
        else:
            timers_ns = timers_of(loop, now_ns + hit.fault.fault.delay_ns)
        delay_ns = hit.fault.length_ns((at_ns - now_ns for at_ns in timers_ns), needs_timer=loop is not None)
        names = {thread.ident: thread.name for thread in threading.enumerate()}
        ident = self._scheduler.current.ident
        thread = waiters.name_of("thread" if loop is None else "the event loop of thread", names.get(ident, ident))
        self._log.add(PROGRAM_STALLED, thread=thread, line=label, nth=hit.nth, delay_ns=delay_ns, code=line.quoted())
        store_locals(profiled)
        self._scheduler.stall(now_ns + delay_ns)
