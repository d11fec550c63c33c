"""Stall the threads of a peer's Python process at lines of code, to expose races.

The base class watches running code and calls `visit` at each *stall point*, a place where a thread
may be delayed. This module asks the tracer (`python_stalls.py`) whether to stall there, and sleeps
if so. The tracer decides because all processes of a peer share one stall fault.
"""

import asyncio
import ctypes
import sys
import threading
from time import monotonic_ns, sleep
from types import FrameType
from typing import Any, Final

from simharness.processes.guest import stall_points, waiters
from simharness.processes.guest.hooks import before
from simharness.processes.guest.stall_gate import STALL_GATE
from simharness.processes.guest.thread_tracing import trace_function
from simharness.processes.shared import frames
from simharness.processes.shared.frames import SourceLine
from simharness.processes.tracer.shared.guest_script import request
from simharness.processes.tracer.shared.visit_batch import VisitBatch

_NS_PER_SECOND: Final = 1_000_000_000
_LINE_EVENT: Final = 2
"""`PyTrace_LINE` of the C API."""
_TRACE_FUNCTION: Final = ctypes.PYFUNCTYPE(
    ctypes.c_int, ctypes.c_void_p, ctypes.py_object, ctypes.c_int, ctypes.c_void_p
)


class GuestStalls(stall_points.StallPoints):
    """Watches the threads of one process while a stall fault is active.

    The tracer signals the start of a fault, which leads to `begin`. Watching ends when the tracer
    answers a `visit` by saying that no fault is left, and may begin again later. With preemption,
    threads stay watched between faults too.
    """

    def __init__(self) -> None:
        super().__init__()
        self._is_active = False
        self._watches_loops = False
        self._preempts = False
        self._positions_at_begin: dict[int, tuple[FrameType, SourceLine]] = {}
        """By thread ident, where each thread was at `begin`. The entry is removed when it runs again."""
        self._c_trace_function = _TRACE_FUNCTION(self._on_first_event_in_c)
        self._batch = VisitBatch()
        self._point_numbers: dict[bool, dict[str, int | None]] = {False: {}, True: {}}
        """The tracer's number for each point (see `VisitBatch`), indexed by `[is_concurrent][label]`."""

    def begin(self, interrupted: FrameType | None) -> None:
        """Start watching all threads. `interrupted` is the frame that the tracer's signal interrupted.

        A thread can only start watching itself, so each gets `_on_first_event` as a temporary trace
        function.
        """
        if not self._watches_loops:
            self._watches_loops = True
            self.watch_loops()
        self._is_active = True
        innermost_frames = {**sys._current_frames(), threading.get_ident(): interrupted}
        self._positions_at_begin = {
            ident: (frame, SourceLine.of(frame)) for ident, frame in innermost_frames.items() if frame
        }
        for frame, _ in self._positions_at_begin.values():
            frame.f_trace = self._on_first_event
            frame.f_trace_opcodes = True
        if sys.version_info >= (3, 12):
            threading.settrace_all_threads(self._on_first_event)
            return
        # Python 3.11 can set the trace function of another running thread only through the C API.
        threading.settrace(self._on_first_event)
        c_api = ctypes.PyDLL(None)
        for function in (
            c_api.PyInterpreterState_Get,
            c_api.PyInterpreterState_ThreadHead,
            c_api.PyThreadState_Next,
        ):
            function.restype = ctypes.c_void_p
        thread_state = c_api.PyInterpreterState_ThreadHead(ctypes.c_void_p(c_api.PyInterpreterState_Get()))
        while thread_state:
            c_api._PyEval_SetTrace(ctypes.c_void_p(thread_state), self._c_trace_function, None)
            thread_state = c_api.PyThreadState_Next(ctypes.c_void_p(thread_state))

    def _on_first_event_in_c(self, _argument: object, frame: FrameType, event: int, _value: object) -> int:
        self._on_first_event(frame, "line" if event == _LINE_EVENT else "", None)
        return 0

    def _on_first_event(self, frame: FrameType, event: str, _value: object) -> None:
        """Start watching the current thread, once it has left the handler of the tracer's signal."""
        stack = frames.frames_of(frame)
        if any(outer.f_code.co_qualname == "PythonProcess._on_signal" for outer in stack):
            return
        sys.settrace(trace_function())
        # Pass on the event that the regular trace function has missed.
        if event == "line" and (record := trace_function()):
            record(frame, event, None)
        caller, line = self._positions_at_begin.pop(threading.get_ident(), (None, None))
        if caller is not None:
            caller.f_trace = trace_function()
            caller.f_trace_opcodes = False
        self.start_watching(stack)
        # A profile function misses the return of a call that began before it was installed, so visit
        # that point here.
        if line is not None and caller is frame and stall_points.is_program(line.file):
            self.visit(line, profiled=frame)

    def begin_preemption(self) -> None:
        """Start watching all threads as soon as the program starts a second thread."""
        before(threading.Thread, "start", self._before_thread_start)

    def _before_thread_start(self, *_: object) -> None:
        self._preempts = True
        threading.settrace(self._on_first_event)
        if stall_points.can_start_watching():
            self.start_watching(frames.frames_of(sys._getframe(1)))

    def preempts(self) -> bool:
        """Tell whether `begin_preemption` is in effect."""
        return self._preempts

    def now_ns(self) -> int:
        """Return the machine's monotonic time, without advancing it."""
        return int(request("now_ns"))

    def sleep(self, duration_ns: int) -> None:
        """Suspend the running thread."""
        sleep(duration_ns / _NS_PER_SECOND)

    def may_stall(self) -> bool:
        """Return whether a stall fault was active when the tracer last reported."""
        return self._is_active

    def visited_lines(self) -> object:
        """Return the visited lines of the whole peer, including its other processes."""
        return request("visited_lines")

    def visit(self, line: SourceLine, *, loop: Any = None, profiled: FrameType | None = None) -> None:
        """Report a stall point to the tracer, and sleep if the tracer injects a stall there."""
        if not STALL_GATE.is_open or (self._preempts and not self._is_active):
            return
        is_only_thread = len(threading._active) == 1  # type: ignore[attr-defined]  # `active_count` would take a lock
        # If the only thread runs an asyncio loop, the loop's own stall points are enough.
        if loop is None and is_only_thread and isinstance(asyncio._get_running_loop(), asyncio.BaseEventLoop):
            return
        label = stall_points.label_of(line)
        is_concurrent = loop is not None or not is_only_thread
        numbers = self._point_numbers[is_concurrent]
        if self._batch.add(numbers.get(label)):
            return
        longest_ns, numbers[label] = request("visit", label, line.is_own, is_concurrent, self._batch.address)
        if longest_ns is None:  # All stall faults have ended.
            self._is_active = False
            if not self._preempts:
                threading.settrace(trace_function())
                self.stop_watching(frames.frames_of(sys._getframe(1)), all_threads=True)
        elif longest_ns:
            timers_ns = None if loop is None else stall_points.timers_of(loop, monotonic_ns() + longest_ns)
            # `current_thread` might call a mocked `get_ident`, so it is only the fallback for
            # greenlets and for threads started by C code.
            thread = vars(threading)["_active"].get(threading.get_ident()) or threading.current_thread()
            name = waiters.name_of("thread" if loop is None else "the event loop of thread", thread.name)
            delay_ns = request("stall", {"thread": name, "line": label, "code": line.quoted()}, timers_ns)
            stall_points.store_locals(profiled)
            self.sleep(delay_ns)
