"""Records which lines a Python process runs, for `coverage run` and pytest-cov.

As in coverage.py, an *arc* is a step from one line to the next. The negated first line of a function
stands for its entry or exit. The engine stores the arcs in `processes/host/measured_coverage.py`.

The package `coverage` cannot run in a peer. It would use the peer's random bytes, clocks, locks and disk, and so change the run.
It also saves its data at exit, and most peers are killed. This recorder reports each arc at once, when it first occurs.
"""

import dis
import sys
from collections.abc import Callable, Collection
from types import CodeType, FrameType
from typing import Any, Final

from simharness.processes.guest.thread_tracing import trace_function, trace_threads
from simharness.processes.shared.coverage_arc import Arc
from simharness.processes.shared.frames import CodeOrigin, SourceLine

_MONITORING: Final[Any] = getattr(sys, "monitoring", None)
_TOOL_ID: Final = 3
"""Our `sys.monitoring` tool id. `COVERAGE_ID` stays free, because the program may measure itself."""
_RESUME: Final = dis.opmap["RESUME"]
_YIELD: Final = dis.opmap["YIELD_VALUE"]
_LINE_BITS: Final = 32
"""An arc is packed into one integer, with its start line shifted by this many bits."""


class _Recorder:
    """Turns the frame events of all threads into arcs.

    A frame gets `_enter`, a `_record_arc` per line, and `_leave`; a generator repeats this on each resume.
    `_is_measured` must come before each of them, because it creates the file's entry in `_reported_arcs`.
    """

    def __init__(self, packages: Collection[str], report: Callable[[Arc], object]) -> None:
        self._packages = packages
        self._report = report
        # These hold only numbers. Other objects would make the program's garbage collector run earlier.
        self._reported_arcs: dict[str, set[int] | None] = {}
        """The reported arcs of each file; None if the file is not measured."""
        self._last_lines: dict[int, int] = {}
        """The last line of each running frame, by its address. A stack would not do, because greenlets switch stacks."""

    def _is_measured(self, code: CodeType, frame: FrameType) -> bool:
        file = code.co_filename
        if file not in self._reported_arcs:
            is_wanted = SourceLine(file, 0, "").origin is CodeOrigin.PROJECT
            is_wanted |= _module_of(frame).partition(".")[0] in self._packages
            self._reported_arcs[file] = set() if is_wanted and not file.startswith("<") else None
        return self._reported_arcs[file] is not None

    def _enter(self, frame: FrameType) -> None:
        code = frame.f_code
        offset = frame.f_lasti
        if code.co_code[offset] == _RESUME and code.co_code[offset + 1] == 0:  # `RESUME 0` starts a function
            self._last_lines[id(frame)] = -code.co_firstlineno
        else:  # a generator continues
            self._last_lines[id(frame)] = frame.f_lineno or 0

    def _record_arc(self, frame: FrameType, end: int) -> None:
        code = frame.f_code
        start = self._last_lines.get(id(frame), -code.co_firstlineno)
        self._last_lines[id(frame)] = end
        seen = self._reported_arcs[code.co_filename]
        key = (start << _LINE_BITS) + end
        if seen is not None and key not in seen:
            seen.add(key)
            self._report(Arc(code.co_filename, _module_of(frame), start, end))

    def _leave(self, frame: FrameType) -> None:
        code = frame.f_code
        # A yield is not an exit. Python versions differ in which instruction a suspended frame is at.
        if code.co_code[frame.f_lasti] not in {_YIELD, _RESUME}:
            self._record_arc(frame, -code.co_firstlineno)
        self._last_lines.pop(id(frame), None)

    def trace(self, frame: FrameType, event: str, _: object) -> Any:
        """Handle a `sys.settrace` event. Python 3.11 has no `sys.monitoring`."""
        if not self._is_measured(frame.f_code, frame):
            return None
        if event == "line":
            self._record_arc(frame, frame.f_lineno or 0)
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

        events = _MONITORING.events
        disable = _MONITORING.DISABLE
        callbacks = {
            events.LINE: callback(lambda frame: self._record_arc(frame, frame.f_lineno or 0), disable),
            **dict.fromkeys((events.PY_START, events.PY_RESUME), callback(self._enter, disable)),
            **dict.fromkeys((events.PY_RETURN, events.PY_YIELD), callback(self._leave, disable)),
            # Exception events cannot be disabled.
            events.PY_THROW: callback(self._enter, None),
            events.PY_UNWIND: callback(self._leave, None),
        }
        _MONITORING.use_tool_id(_TOOL_ID, "simharness coverage")
        for event, function in callbacks.items():
            _MONITORING.register_callback(_TOOL_ID, event, function)
        _MONITORING.set_events(_TOOL_ID, sum(callbacks))


def _module_of(frame: FrameType) -> str:
    """Return the importable name of a frame's module, even if `python -m` runs it as `__main__`."""
    name = frame.f_globals.get("__name__")
    return str(getattr(frame.f_globals.get("__spec__"), "name", name) if name == "__main__" else name)


def start(packages: Collection[str], report: Callable[[Arc], object]) -> None:
    """Report the arcs of the project's files and of these installed packages, in this process and in its forked copies."""
    recorder = _Recorder(packages, report)
    if _MONITORING is not None:
        recorder.monitor()
    else:
        trace_threads(recorder.trace)
