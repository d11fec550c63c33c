"""Stalls the threads of a Python command at lines of code. The tracer decides, so all processes of a peer share one fault."""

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

_NS: Final = 1_000_000_000
_LINE_EVENT: Final = 2
"""`PyTrace_LINE` of the C API."""
_TRACE_FUNCTION: Final = ctypes.PYFUNCTYPE(
    ctypes.c_int, ctypes.c_void_p, ctypes.py_object, ctypes.c_int, ctypes.c_void_p
)


class GuestStalls(stall_points.StallPoints):
    """The stalls of one process. Until `begin` or `begin_preemption`, nothing is watched."""

    def __init__(self) -> None:
        super().__init__()
        self._is_active = self._watches_loops = self._preempts = False
        self._in_calls: dict[int, tuple[FrameType, SourceLine]] = {}
        """Where each thread was at `begin`, until it runs again."""
        self._c_function = _TRACE_FUNCTION(self._on_first_event_in_c)
        self._batch = VisitBatch()
        self._numbers: dict[bool, dict[str, int | None]] = {False: {}, True: {}}
        """The tracer's number of each point, by whether it runs beside other threads or tasks, and by its label."""

    def begin(self, interrupted: FrameType | None) -> None:
        """Watch all threads. Each must start its own watch, so it gets a trace function that does so at its first event."""
        if not self._watches_loops:
            self._watches_loops = True
            self.watch_loops()
        self._is_active = True
        innermost = {**sys._current_frames(), threading.get_ident(): interrupted}
        self._in_calls = {ident: (frame, SourceLine.of(frame)) for ident, frame in innermost.items() if frame}
        for frame, _ in self._in_calls.values():
            frame.f_trace, frame.f_trace_opcodes = self._on_first_event, True
        if sys.version_info >= (3, 12):
            threading.settrace_all_threads(self._on_first_event)
            return
        threading.settrace(self._on_first_event)
        python = ctypes.PyDLL(None)
        for function in (
            python.PyInterpreterState_Get,
            python.PyInterpreterState_ThreadHead,
            python.PyThreadState_Next,
        ):
            function.restype = ctypes.c_void_p
        state = python.PyInterpreterState_ThreadHead(ctypes.c_void_p(python.PyInterpreterState_Get()))
        while state:
            python._PyEval_SetTrace(ctypes.c_void_p(state), self._c_function, None)
            state = python.PyThreadState_Next(ctypes.c_void_p(state))

    def _on_first_event_in_c(self, _argument: object, frame: FrameType, event: int, _value: object) -> int:
        self._on_first_event(frame, "line" if event == _LINE_EVENT else "", None)
        return 0

    def _on_first_event(self, frame: FrameType, event: str, _value: object) -> None:
        stack = frames.frames_of(frame)
        if any(outer.f_code.co_qualname == "PythonProcess._on_signal" for outer in stack):
            return
        sys.settrace(trace_function())
        if event == "line" and (record := trace_function()):  # this function has got it instead
            record(frame, event, None)
        caller, line = self._in_calls.pop(threading.get_ident(), (None, None))
        if caller is not None:
            caller.f_trace, caller.f_trace_opcodes = trace_function(), False
        self.start_watching(stack)
        # No profile function is told of the end of a call that has begun without it.
        if line is not None and caller is frame and stall_points.is_program(line.file):
            self.visit(line, profiled=frame)

    def begin_preemption(self) -> None:
        """Watch all threads from the start of the second one on."""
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
        """Return the steady time."""
        return int(request("now_ns"))

    def sleep(self, duration_ns: int) -> None:
        """Suspend the running thread."""
        sleep(duration_ns / _NS)

    def may_stall(self) -> bool:
        """Tell whether a fault lasted at the last point."""
        return self._is_active

    def visited_lines(self) -> object:
        """Ask the tracer, which also has the lines of child processes."""
        return request("visited_lines")

    def visit(self, line: SourceLine, *, loop: Any = None, profiled: FrameType | None = None) -> None:
        """Tell the tracer. If the only thread runs an event loop of asyncio, the stalls of the loop are enough."""
        if not STALL_GATE.is_open or (self._preempts and not self._is_active):
            return
        is_single = len(threading._active) == 1  # type: ignore[attr-defined]  # `active_count` would take a lock
        if loop is None and is_single and isinstance(asyncio._get_running_loop(), asyncio.BaseEventLoop):
            return
        label = stall_points.label_of(line)
        is_concurrent = loop is not None or not is_single
        numbers = self._numbers[is_concurrent]
        if self._batch.add(numbers.get(label)):
            return
        longest_ns, numbers[label] = request("visit", label, line.is_own, is_concurrent, self._batch.address)
        if longest_ns is None:
            self._is_active = False
            if not self._preempts:
                threading.settrace(trace_function())
                self.stop_watching(frames.frames_of(sys._getframe(1)), all_threads=True)
        elif longest_ns:
            timers_ns = None if loop is None else stall_points.timers_of(loop, monotonic_ns() + longest_ns)
            # `current_thread` would call a mock of `get_ident`. Only greenlets and threads of C code need it.
            thread = vars(threading)["_active"].get(threading.get_ident()) or threading.current_thread()
            name = waiters.name_of("thread" if loop is None else "the event loop of thread", thread.name)
            delay_ns = request("stall", {"thread": name, "line": label, "code": line.quoted()}, timers_ns)
            stall_points.store_locals(profiled)
            self.sleep(delay_ns)
