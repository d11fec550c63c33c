"""Reports each call that a program's code makes, and each turn of its loops.

Python 3.11 needs a profile function and a trace function. The first alone misses calls of other objects of C than functions,
such as `tuple(items)` or a `partial`. Newer versions get the same events from `sys.monitoring`, which can switch them off at each
location where they cannot matter.
"""

import _thread
import dis
import sys
from collections.abc import Callable, Mapping
from functools import cache
from types import BuiltinFunctionType, CodeType, FrameType, MethodDescriptorType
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
_C_FUNCTIONS: Final = (BuiltinFunctionType, MethodDescriptorType)
"""The objects of C whose calls a profile function sees."""


class Loop(NamedTuple):
    """The place to which a loop jumps back."""

    line: int
    is_while: bool
    is_empty: bool
    """Whether it only tests conditions: it stores nothing, and has no call as a statement."""


class CallListener(Protocol):
    """Receives the calls of one thread."""

    def on_event(self, frame: FrameType, event: str, value: object, /) -> None:
        """Take an event as a function for `sys.setprofile` does."""

    def before_call(self, frame: FrameType) -> None:
        """Note that a frame begins a call."""

    def after_call(self, frame: FrameType) -> None:
        """Note that the last call of a frame has returned. This may be repeated, or left out for a function of Python."""

    def after_jump_back(self, frame: FrameType, loop: Loop) -> None:
        """Note that a loop of a frame begins another turn."""


class _RunningThread(_thread._local):
    listener: CallListener | None = None


_running: Final = _RunningThread()


def running_listener() -> CallListener | None:
    """Return the listener of the running thread, if the thread is watched."""
    if _MONITORING is None and getattr(sys.getprofile(), "__self__", None) is not _running.listener:
        return None  # the program has replaced the profile function, or an exception in it has removed it
    return _running.listener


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
    """Reports calls in the files that `is_watched` accepts. Only those that `needs_starts` accepts need `call` events."""

    def __init__(self, is_watched: Callable[[str], bool], needs_starts: Callable[[str], bool]) -> None:
        self._is_watched, self._needs_starts = is_watched, needs_starts

    def start(self, listener: CallListener, stack: list[FrameType]) -> None:
        """Start to watch the running thread, which has these frames."""
        self.resume()
        _running.listener = listener
        if _MONITORING is None:
            _Tracer(listener, self._is_watched, stack)
            sys.setprofile(listener.on_event)

    def resume(self) -> None:
        """Undo `stop` with `all_threads`, for the threads that have waited since then and so are still watched."""
        if _MONITORING is None:
            return
        events = _MONITORING.events
        callbacks = {
            **dict.fromkeys((events.PY_START, events.PY_RESUME), self._on_start),
            **dict.fromkeys((events.PY_RETURN, events.PY_YIELD, events.PY_UNWIND), self._on_return),
            events.PY_THROW: self._on_throw,
            events.CALL: self._on_call,
            events.C_RETURN: self._on_c_return,
            events.C_RAISE: self._on_c_raise,
            events.JUMP: self._on_jump,
        }
        if _MONITORING.get_tool(_TOOL) is None:
            _MONITORING.use_tool_id(_TOOL, "simharness")
            for event, callback in callbacks.items():
                _MONITORING.register_callback(_TOOL, event, callback)
        _MONITORING.set_events(_TOOL, sum(callbacks))

    def stop(self, stack: list[FrameType], *, all_threads: bool) -> None:
        """Stop to watch the running thread. `all_threads` says that no other thread needs its calls either."""
        _running.listener = None
        if _MONITORING is not None:
            if all_threads:
                _MONITORING.set_events(_TOOL, 0)
            return
        sys.setprofile(None)
        if isinstance(tracer := getattr(sys.gettrace(), "__self__", None), _Tracer):
            sys.settrace(tracer.replaced)
            for frame in stack:
                frame.f_trace, frame.f_trace_opcodes = tracer.replaced, False

    def _on_start(self, code: CodeType, _offset: int) -> object:
        if not self._needs_starts(code.co_filename):
            return _MONITORING.DISABLE
        if (listener := _running.listener) is not None:
            listener.on_event(sys._getframe(1), "call", None)
        return None

    def _on_throw(self, *_: object) -> None:
        """Report a start by `throw`. Python cannot disable this event."""
        if (listener := _running.listener) is not None:
            listener.on_event(sys._getframe(1), "call", None)

    def _on_return(self, _code: CodeType, _offset: int, _value: object) -> None:
        """Report the end of any function, because its caller may be watched."""
        if (listener := _running.listener) is not None:
            listener.on_event(sys._getframe(1), "return", None)

    def _on_call(self, code: CodeType, _offset: int, called: object, _argument: object) -> object:
        if not self._is_watched(code.co_filename):
            return _MONITORING.DISABLE
        if (listener := _running.listener) is not None:
            frame = sys._getframe(1)
            if issubclass(type(called), _C_FUNCTIONS):  # `isinstance` would run the `__class__` of a proxy
                listener.on_event(frame, "c_call", None)
            listener.before_call(frame)
        return None

    def _on_jump(self, code: CodeType, source: int, target: int) -> object:
        if target > source or not self._is_watched(code.co_filename) or target not in _loop_heads(code):
            return _MONITORING.DISABLE
        if (listener := _running.listener) is not None:
            listener.after_jump_back(sys._getframe(1), _loop_heads(code)[target])
        return None

    def _on_c_return(self, _code: CodeType, _offset: int, called: object, _argument: object) -> None:
        if (listener := _running.listener) is None:
            return
        if issubclass(type(called), _C_FUNCTIONS):
            listener.on_event(sys._getframe(1), "c_return", None)
        else:
            listener.after_call(sys._getframe(1))

    def _on_c_raise(self, _code: CodeType, _offset: int, called: object, _argument: object) -> None:
        if (listener := _running.listener) is not None and issubclass(type(called), _C_FUNCTIONS):
            listener.on_event(sys._getframe(1), "c_exception", None)
