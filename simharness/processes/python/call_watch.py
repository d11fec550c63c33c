"""Reports each call that a program's code makes, and each turn of its loops.

A profile function sees calls of functions only. It misses those of other objects of C, such as `tuple(items)` or a `partial`.
"""

import dis
import sys
from collections.abc import Callable, Mapping
from functools import cache
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple, Protocol

CALLS: Final = frozenset(code for name, code in dis.opmap.items() if name in {"CALL", "CALL_KW", "CALL_FUNCTION_EX"})
_JUMPS_BACK: Final = frozenset(
    code for name, code in dis.opmap.items() if "JUMP_BACKWARD" in name and name != "JUMP_BACKWARD_NO_INTERRUPT"
)
"""The instructions that repeat a loop. CPython can switch threads there, but not in the hidden loop of an `await`."""
_NEXT_ITEM: Final = (dis.opmap["FOR_ITER"], dis.opmap["GET_ANEXT"])
"""The first instructions of `for` and `async for`."""
_EFFECTS: Final = ("STORE_", "DELETE_", "POP_TOP")
"""How the names of the instructions begin that end an assignment, a `del`, or an expression that is a statement."""
_MONITORING: Final[Any] = getattr(sys, "monitoring", None)
_TOOL: Final = 4
"""An id of `sys.monitoring` that is not reserved for debuggers, coverage or profilers."""


class Loop(NamedTuple):
    """The place to which a loop jumps back."""

    line: int
    is_while: bool
    is_empty: bool
    """Whether it only tests conditions: it stores nothing, and has no call as a statement."""


class CallListener(Protocol):
    """Receives the calls of one thread."""

    def before_call(self, frame: FrameType) -> None:
        """Note that a frame begins a call."""

    def after_call(self, frame: FrameType) -> None:
        """Note that the last call of a frame has returned. This may be repeated, or left out for a function of Python."""

    def after_jump_back(self, frame: FrameType, loop: Loop) -> None:
        """Note that a loop of a frame begins another turn."""


@cache
def _loop_heads(code: CodeType) -> Mapping[int, Loop]:
    """Return the loops, by the offset of the instruction to which they jump back."""
    steps = list(dis.get_instructions(code))
    last_jumps = {step.argval: step.offset for step in steps if step.opcode in _JUMPS_BACK}
    effects = [step.offset for step in steps if step.opname.startswith(_EFFECTS)]
    return {
        head: Loop(line or 0, _opcode_at(code, head) not in _NEXT_ITEM, not any(head <= at < jump for at in effects))
        for head, jump in last_jumps.items()
        for start, end, line in code.co_lines()
        if start <= head < end
    }


def _opcode_at(code: CodeType, offset: int) -> int:
    return next(opcode for opcode in code.co_code[offset::2] if opcode != dis.EXTENDED_ARG)


@cache
def _lines_with_calls(code: CodeType) -> frozenset[int | None]:
    opcodes = code.co_code
    return frozenset(line for start, end, line in code.co_lines() if not CALLS.isdisjoint(opcodes[start:end:2]))


class _Tracer:
    """The trace function of a thread in Python 3.11. It passes events on to the one that it replaces, such as the line recorder."""

    def __init__(self, listener: CallListener, is_watched: Callable[[str], bool], stack: list[FrameType]) -> None:
        self._listener, self._is_watched = listener, is_watched
        self.replaced: Any = sys.gettrace()
        for frame in stack:
            frame.f_trace = self._local_function(frame)
        sys.settrace(self.on_start)

    def on_start(self, frame: FrameType, event: str, value: object) -> Any:
        if self.replaced is not None:
            self.replaced(frame, event, value)
            sys.settrace(self.on_start)  # a program may run `coverage`, whose tracer installs itself again
        return self._local_function(frame)

    def _local_function(self, frame: FrameType) -> Any:
        if not self._is_watched(frame.f_code.co_filename):
            return self.replaced
        lines, opcodes = _lines_with_calls(frame.f_code), frame.f_code.co_code
        frame.f_trace_lines, frame.f_trace_opcodes = True, frame.f_lineno in lines
        is_calling, heads = False, _loop_heads(frame.f_code)
        last_offset, last_line = frame.f_lasti, 0

        def on_step(frame: FrameType, event: str, value: object) -> None:
            nonlocal is_calling, last_offset, last_line
            if is_calling:
                is_calling = False
                if event != "exception":
                    self._listener.after_call(frame)
            if heads and event == "line":
                # There is no event for a jump. But only a jump back reports an earlier instruction, or the same line again.
                if frame.f_lasti in heads and (frame.f_lasti <= last_offset or frame.f_lineno == last_line):
                    self._listener.after_jump_back(frame, heads[frame.f_lasti])
                last_offset, last_line = frame.f_lasti, frame.f_lineno
            if event != "opcode":
                if self.replaced is not None:
                    self.replaced(frame, event, value)
                # Events for single instructions are slow, so only lines with a call have them.
                frame.f_trace_opcodes = frame.f_lineno in lines
            elif opcodes[frame.f_lasti] in CALLS:
                is_calling = True
                self._listener.before_call(frame)

        return on_step


class CallWatch:
    """Reports calls in the files that `is_watched` accepts. `listener` returns that of the running thread, if it has one."""

    def __init__(self, is_watched: Callable[[str], bool], listener: Callable[[], CallListener | None]) -> None:
        self._is_watched, self._listener = is_watched, listener

    def start(self, listener: CallListener, stack: list[FrameType]) -> None:
        """Start to watch the running thread, which has these frames."""
        if _MONITORING is None:
            _Tracer(listener, self._is_watched, stack)
        self.resume()

    def resume(self) -> None:
        """Undo `stop` with `all_threads`, for the threads that have waited since then and so are still watched."""
        if _MONITORING is None:
            return
        events = _MONITORING.events
        if _MONITORING.get_tool(_TOOL) is None:
            _MONITORING.use_tool_id(_TOOL, "simharness")
            _MONITORING.register_callback(_TOOL, events.CALL, self._on_call)
            _MONITORING.register_callback(_TOOL, events.C_RETURN, self._on_return)
            _MONITORING.register_callback(_TOOL, events.JUMP, self._on_jump)
        _MONITORING.set_events(_TOOL, events.CALL | events.JUMP)

    def stop(self, stack: list[FrameType], *, all_threads: bool) -> None:
        """Stop to watch the running thread. `all_threads` says that no other thread needs its calls either."""
        if _MONITORING is not None:
            if all_threads:
                _MONITORING.set_events(_TOOL, 0)
        elif isinstance(tracer := getattr(sys.gettrace(), "__self__", None), _Tracer):
            sys.settrace(tracer.replaced)
            for frame in stack:
                frame.f_trace, frame.f_trace_opcodes = tracer.replaced, False

    def _on_call(self, code: CodeType, *_: object) -> object:
        if not self._is_watched(code.co_filename):
            return _MONITORING.DISABLE
        if (listener := self._listener()) is not None:
            listener.before_call(sys._getframe(1))
        return None

    def _on_jump(self, code: CodeType, source: int, target: int) -> object:
        if target > source or not self._is_watched(code.co_filename) or target not in _loop_heads(code):
            return _MONITORING.DISABLE
        if (listener := self._listener()) is not None:
            listener.after_jump_back(sys._getframe(1), _loop_heads(code)[target])
        return None

    def _on_return(self, *_: object) -> None:
        if (listener := self._listener()) is not None:
            listener.after_call(sys._getframe(1))
