"""Report the calls and loop iterations of the code under test to a per-thread listener.

`stall_points.py` supplies the listeners, and turns these events into places where a thread can be
suspended. There are two implementations:

- From Python 3.12 on, `CallWatch` uses `sys.monitoring`. Its callbacks return `DISABLE` to switch
  an event off at locations where it cannot matter.
- Python 3.11 needs both a profile function and a trace function (`_Tracer`). A profile function
  misses loops, and calls of C objects that are not functions, such as `tuple(items)` or a `partial`.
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
"""Name prefixes of the instructions that end an assignment, a `del` or an expression statement."""
_MONITORING: Final[Any] = getattr(sys, "monitoring", None)
_TOOL_ID: Final = 4
"""An id of `sys.monitoring` that is not reserved for debuggers, coverage or profilers."""
_C_FUNCTIONS: Final = (BuiltinFunctionType, MethodDescriptorType)
"""The C callables that a profile function sees."""


class Loop(NamedTuple):
    """A loop, described by its head: the instruction to which it jumps back."""

    line: int
    is_while: bool
    is_empty: bool
    """Whether the loop only tests conditions, as a busy wait does: it has no assignment or call statement."""


class CallListener(Protocol):
    """Receives the calls of one thread, in that thread.

    When watched code calls `len(items)`, the listener gets `before_call` and the events `c_call` and
    `c_return`. For `tuple(items)` it gets only `before_call` and `after_call`. The two implementations
    differ in the order of `before_call` and `c_call`, and Python 3.11 also reports profile events for
    unwatched files. A listener must accept both.
    """

    def on_event(self, frame: FrameType, event: str, value: object, /) -> None:
        """Handle an event in the format of `sys.setprofile`."""

    def before_call(self, frame: FrameType) -> None:
        """Note that a frame begins a call."""

    def after_call(self, frame: FrameType) -> None:
        """Note that the frame's last call has returned. For a Python callee, this may be repeated or skipped."""

    def after_jump_back(self, frame: FrameType, loop: Loop) -> None:
        """Note that a loop begins another iteration."""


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
    instructions = list(dis.get_instructions(code))
    last_jump_by_head = {jump.argval: jump.offset for jump in instructions if jump.opcode in _JUMPS_BACK}
    effect_offsets = [instruction.offset for instruction in instructions if instruction.opname.startswith(_EFFECTS)]
    loops = {}
    for head, last_jump in last_jump_by_head.items():
        is_while = _opcode_at(code, head) not in _NEXT_ITEM
        has_effect = any(head <= offset < last_jump for offset in effect_offsets)
        for start, end, line in code.co_lines():
            if start <= head < end:
                loops[head] = Loop(line or 0, is_while=is_while, is_empty=not has_effect)
    return loops


def _opcode_at(code: CodeType, offset: int) -> int:
    """Return an instruction's opcode, skipping its prefixes. Bytecode alternates opcodes and arguments."""
    return next(opcode for opcode in code.co_code[offset::2] if opcode != dis.EXTENDED_ARG)


@cache
def _lines_with_calls(code: CodeType) -> frozenset[int | None]:
    opcodes = code.co_code
    return frozenset(line for start, end, line in code.co_lines() if not CALLS.isdisjoint(opcodes[start:end:2]))


class _Tracer:
    """The trace function of one thread in Python 3.11. Creating an instance installs it.

    A thread can have only one trace function, so events are forwarded to the previous function
    (`replaced`), such as the line recorder for coverage.
    """

    def __init__(self, listener: CallListener, is_watched: Callable[[str], bool], stack: list[FrameType]) -> None:
        self._listener = listener
        self._is_watched = is_watched
        self.replaced: Any = sys.gettrace()
        for frame in stack:
            frame.f_trace = self._frame_trace_function(frame)
        sys.settrace(self.on_start)

    def on_start(self, frame: FrameType, event: str, value: object) -> Any:
        if self.replaced is not None:
            self.replaced(frame, event, value)
            sys.settrace(self.on_start)  # a program may run `coverage`, whose tracer installs itself again
        return self._frame_trace_function(frame)

    def _frame_trace_function(self, frame: FrameType) -> Any:
        """Return the `f_trace` for a frame. It derives calls and jumps from opcode and line events."""
        if not self._is_watched(frame.f_code.co_filename):
            return self.replaced
        call_lines = _lines_with_calls(frame.f_code)
        opcodes = frame.f_code.co_code
        heads = _loop_heads(frame.f_code)
        frame.f_trace_lines = True
        frame.f_trace_opcodes = frame.f_lineno in call_lines
        is_calling = False  # if true, the frame's next event means that its call has ended
        last_offset = frame.f_lasti
        last_line = 0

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
                last_offset = frame.f_lasti
                last_line = frame.f_lineno
            if event != "opcode":
                if self.replaced is not None:
                    self.replaced(frame, event, value)
                # Events for single instructions are slow, so only lines with a call have them.
                frame.f_trace_opcodes = frame.f_lineno in call_lines
            elif opcodes[frame.f_lasti] in CALLS:
                is_calling = True
                self._listener.before_call(frame)

        return on_step


class CallWatch:
    """Switches the reporting on and off. Each thread calls `start` and `stop` for itself.

    Args:
        is_watched: Whether the calls and loops in a file are reported.
        needs_starts: Whether the listener needs a `call` event when a function of a file starts.
    """

    def __init__(self, is_watched: Callable[[str], bool], needs_starts: Callable[[str], bool]) -> None:
        self._is_watched = is_watched
        self._needs_starts = needs_starts

    def start(self, listener: CallListener, stack: list[FrameType]) -> None:
        """Start watching the current thread. `stack` holds the frames that are already running."""
        self.resume()
        _running.listener = listener
        if _MONITORING is None:
            _Tracer(listener, self._is_watched, stack)
            sys.setprofile(listener.on_event)

    def resume(self) -> None:
        """Switch `sys.monitoring` on. After `stop(all_threads=True)`, the other threads still have their listeners."""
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
        if _MONITORING.get_tool(_TOOL_ID) is None:
            _MONITORING.use_tool_id(_TOOL_ID, "simharness")
            for event, callback in callbacks.items():
                _MONITORING.register_callback(_TOOL_ID, event, callback)
        _MONITORING.set_events(_TOOL_ID, sum(callbacks))

    def stop(self, stack: list[FrameType], *, all_threads: bool) -> None:
        """Stop watching the current thread. Pass `all_threads` if no other thread needs events either."""
        _running.listener = None
        if _MONITORING is not None:
            if all_threads:
                _MONITORING.set_events(_TOOL_ID, 0)
            return
        sys.setprofile(None)
        if isinstance(tracer := getattr(sys.gettrace(), "__self__", None), _Tracer):
            sys.settrace(tracer.replaced)
            for frame in stack:
                frame.f_trace = tracer.replaced
                frame.f_trace_opcodes = False

    # The callbacks of `sys.monitoring` follow. Python calls them directly from the monitored code,
    # so `sys._getframe(1)` is that code's frame. `DISABLE` is permanent and affects all threads, so
    # it may depend on the location, but never on whether the running thread has a listener.

    def _on_start(self, code: CodeType, _offset: int) -> object:
        if not self._needs_starts(code.co_filename):
            return _MONITORING.DISABLE
        if (listener := _running.listener) is not None:
            listener.on_event(sys._getframe(1), "call", None)
        return None

    def _on_throw(self, *_: object) -> None:
        """Report that `throw` resumes a generator or coroutine. Python cannot disable this event."""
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
