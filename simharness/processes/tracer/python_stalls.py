"""Decide at which lines of Python code a thread stalls. `guest/guest_stalls.py` is the other side.

A *stall fault* delays threads to expose races. A *stall point* is a line at which that can happen,
and a thread *visits* the point each time it gets there. `machine.stalls` counts the visits and
picks those that stall, so it must see every visit exactly once, in order.

1. When a fault starts, `begin` signals the processes, which start watching their threads.
2. A thread reports a `visit`. If the fault strikes there, the thread calls `stall` and sleeps.
3. When no fault is left, the answer to `visit` tells the process to stop watching.

Requests are slow, so visits that cannot stall are *batched*: the thread lists their point numbers
in a buffer (`shared/visit_batch.py`). The dispatcher calls `open_batch` before it resumes a thread,
and `close_batch` before it handles the next stop, which keeps all visits in order.
"""

from typing import NamedTuple

import msgspec

from simharness.processes.faults.delays import PROGRAM_STALLED
from simharness.processes.shared.stall_faults import StallHit  # noqa: TC001  # it is loaded anyway
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.shared import visit_batch
from simharness.processes.tracer.signals import call_guest
from simharness.processes.tracer.threads import Thread


class _StallPoint(NamedTuple):
    """The arguments of `StallFaults.visit_line`."""

    line: str
    is_own: bool
    is_concurrent: bool


class LineStalls:
    """The stall points of one machine. Processes call the methods marked "Request" through `python_guests.py`."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._pending_stalls: dict[Thread, StallHit] = {}
        """The stall that `visit` has chosen for a thread, until the thread calls `stall`."""
        self._points: list[_StallPoint] = []
        """The stall points, by their numbers in a `VisitBatch`."""
        self._valid_numbers: dict[_StallPoint, int] = {}
        """The points numbered since the latest fault began, which are the tail of `_points`.

        No active fault targets their lines, so their visits may be batched.
        """

    def begin(self) -> None:
        """Tell each instrumented process that a stall fault has begun.

        Until a process has handled the signal, it stalls at system calls instead of at source
        lines.
        """
        self._valid_numbers.clear()
        for process in self._machine.processes.alive:
            if not process.stalls_itself:
                call_guest(process)

    def visit(
        self, thread: Thread, line: str, is_own: bool, is_concurrent: bool, batch: int
    ) -> tuple[int | None, int | None]:
        """Request: count a visit to a stall point. `batch` is the address of the `VisitBatch`.

        Return a pair:

        - The maximum length of the stall to make here, 0 for no stall, or None if all faults have
          ended.
        - The point's number for batches, or None if the next visit needs a request too.
        """
        if not self._machine.may_stall:
            thread.process.stalls_itself = False
            return None, None
        thread.process.visit_batch = batch
        number = self._assign_point_number(_StallPoint(line, is_own, is_concurrent))
        if (hit := self._machine.stalls.visit_line(line, is_own=is_own, is_concurrent=is_concurrent)) is None:
            return 0, number
        self._pending_stalls[thread] = hit
        return hit.fault.fault.delay_ns, number

    def stall(self, thread: Thread, fields: dict[str, str], loop_timers_ns: list[int] | None) -> int:
        """Request: record the stall that `visit` announced, and return its length.

        If an event loop stalls, `loop_timers_ns` has the deadlines of the loop's timers.
        """
        scheduler = self._machine.scheduler
        hit = self._pending_stalls.pop(thread)
        if loop_timers_ns is None:
            delay_ns = hit.fault.length_ns(scheduler.timers_ns(), needs_timer=False)
        else:
            delay_ns = hit.fault.length_ns([at_ns - scheduler.now_ns for at_ns in loop_timers_ns], needs_timer=True)
        self._machine.log.add(PROGRAM_STALLED, **fields, nth=hit.nth, delay_ns=delay_ns)
        return delay_ns

    def visited_lines(self, _thread: Thread) -> object:
        """Request: return `StallFaults.lines` as plain values."""
        return msgspec.to_builtins([*self._machine.stalls.lines.values()])

    def open_batch(self, thread: Thread) -> bool:
        """Tell a thread that is about to run how many visits it may batch (see `visit_batch.py`).

        Return whether it may batch any. If so, call `close_batch` at the thread's next stop.
        """
        if not thread.process.visit_batch:
            return False
        limit = visit_batch.MAX_VISITS
        for active in self._machine.stalls.active:
            limit = active.safe_visits(limit)
        first_valid = len(self._points) - len(self._valid_numbers)
        try:
            thread.write(thread.process.visit_batch, visit_batch.HEADER.pack(0, limit, first_valid))
        except OSError:  # the process was killed, which resuming it reports
            return False
        return limit > 0

    def close_batch(self, thread: Thread) -> None:
        """Count the visits that a thread has listed since `open_batch`."""
        try:
            memory = thread.read(thread.process.visit_batch, visit_batch.SIZE)
            thread.write(thread.process.visit_batch, bytes(visit_batch.HEADER.size))
        except OSError:  # it was killed from outside, which aborts the run
            return
        for number in visit_batch.listed_points(memory):
            line, is_own, is_concurrent = self._points[number]
            hit = self._machine.stalls.visit_line(line, is_own=is_own, is_concurrent=is_concurrent)
            assert hit is None, line

    def _assign_point_number(self, point: _StallPoint) -> int | None:
        """Return the point's number for batches, or None if an active fault targets its line."""
        if point not in self._valid_numbers:
            if any(active.fault.line == point.line for active in self._machine.stalls.active):
                return None
            self._valid_numbers[point] = len(self._points)
            self._points.append(point)
        return self._valid_numbers[point]
