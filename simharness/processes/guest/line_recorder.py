"""Records which lines a Python process runs, for `coverage run` and pytest-cov.

`support/run_context/measured_coverage.py` stores them.

The package `coverage` cannot run in a peer. It would use the peer's random bytes, clocks, locks and disk, and so change the run.
It also saves its data at exit, and most peers are killed. This recorder reports each arc at once, when it first occurs.
"""

import dis
import sys
from collections.abc import Callable, Collection
from types import CodeType, FrameType
from typing import Any, Final

from simharness.processes.guest.thread_tracing import trace_function, trace_threads
from simharness.processes.shared.frames import CodeOrigin, SourceLine
from simharness.support.run_context.coverage_arc import Arc

_MONITORING: Final[Any] = getattr(sys, "monitoring", None)
_TOOL: Final = 3
"""An id of `sys.monitoring`. That for coverage stays free, because the program may measure itself."""
_RESUME, _YIELD = dis.opmap["RESUME"], dis.opmap["YIELD_VALUE"]
_LINE_BITS: Final = 32


class _Recorder:
    """Follows the frames of all threads."""

    def __init__(self, packages: Collection[str], report: Callable[[Arc], object]) -> None:
        self._packages, self._report = packages, report
        # These hold only numbers. Other objects would make the program's garbage collector run earlier.
        self._seen: dict[str, set[int] | None] = {}
        """The reported arcs of each file; None if the file is not measured."""
        self._lines: dict[int, int] = {}
        """The last line of each running frame, by its address. A stack would not do, because greenlets switch stacks."""

    def _is_measured(self, code: CodeType, frame: FrameType) -> bool:
        file = code.co_filename
        if file not in self._seen:
            is_wanted = SourceLine(file, 0, "").origin is CodeOrigin.PROJECT
            is_wanted |= _module_of(frame).partition(".")[0] in self._packages
            self._seen[file] = set() if is_wanted and not file.startswith("<") else None
        return self._seen[file] is not None

    def _enter(self, frame: FrameType) -> None:
        code, index = frame.f_code, frame.f_lasti
        is_start = code.co_code[index] == _RESUME and not code.co_code[index + 1]  # else a generator continues
        self._lines[id(frame)] = -code.co_firstlineno if is_start else frame.f_lineno or 0

    def _step(self, frame: FrameType, end: int) -> None:
        code = frame.f_code
        start, self._lines[id(frame)] = self._lines.get(id(frame), -code.co_firstlineno), end
        seen, key = self._seen[code.co_filename], (start << _LINE_BITS) + end
        if seen is not None and key not in seen:
            seen.add(key)
            self._report(Arc(code.co_filename, _module_of(frame), start, end))

    def _leave(self, frame: FrameType) -> None:
        code = frame.f_code
        if code.co_code[frame.f_lasti] not in {_YIELD, _RESUME}:  # versions differ in where a suspended frame is
            self._step(frame, -code.co_firstlineno)
        self._lines.pop(id(frame), None)

    def trace(self, frame: FrameType, event: str, _: object) -> Any:
        """Be the trace function of threads and frames in Python 3.11."""
        if not self._is_measured(frame.f_code, frame):
            return None
        if event == "line":
            self._step(frame, frame.f_lineno or 0)
        elif event == "call":
            self._enter(frame)
        elif event == "return":
            self._leave(frame)
        return trace_function()

    def monitor(self) -> None:
        """Receive the events of `sys.monitoring`. They cover all threads, and cost nothing in files that are not measured."""

        def callback(action: Callable[[FrameType], object], when_unmeasured: object) -> Callable[..., object]:
            def on_event(code: CodeType, *_: object) -> object:
                frame = sys._getframe(1)
                return action(frame) if self._is_measured(code, frame) else when_unmeasured

            return on_event

        events, disable = _MONITORING.events, _MONITORING.DISABLE
        callbacks = {
            events.LINE: callback(lambda frame: self._step(frame, frame.f_lineno or 0), disable),
            **dict.fromkeys((events.PY_START, events.PY_RESUME), callback(self._enter, disable)),
            **dict.fromkeys((events.PY_RETURN, events.PY_YIELD), callback(self._leave, disable)),
            # Python does not allow to disable the events of exceptions.
            events.PY_THROW: callback(self._enter, None),
            events.PY_UNWIND: callback(self._leave, None),
        }
        _MONITORING.use_tool_id(_TOOL, "simharness coverage")
        for event, function in callbacks.items():
            _MONITORING.register_callback(_TOOL, event, function)
        _MONITORING.set_events(_TOOL, sum(callbacks))


def _module_of(frame: FrameType) -> str:
    """Return the name by which the module of a frame is imported, also if `python -m` runs it."""
    name = frame.f_globals.get("__name__")
    return str(getattr(frame.f_globals.get("__spec__"), "name", name) if name == "__main__" else name)


def start(packages: Collection[str], report: Callable[[Arc], object]) -> None:
    """Report the arcs of the project's files and of these installed packages, in this process and in its forked copies."""
    recorder = _Recorder(packages, report)
    if _MONITORING is not None:
        recorder.monitor()
    else:
        trace_threads(recorder.trace)
