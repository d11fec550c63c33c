"""A pdb that runs inside a peer and uses the engine as its terminal. `debugger.py` creates it.

Coverage and stall detection (`stall_points.py`) also use trace functions. pdb displaces those, so
we save them and restore them when the user continues.
"""

import bdb
import io
import pdb  # noqa: T100  # this is the debugger
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from types import FrameType, TracebackType
from typing import Any

from simharness.processes.shared import frames
from simharness.processes.shared.debugger_protocol import DebuggerAction, DebuggerAnswer, DebuggerRequest
from simharness.processes.shared.frames import CodeOrigin, SourceLine

Ask = Callable[[DebuggerRequest], DebuggerAnswer]
"""Sends a request to the engine, and returns its answer."""


class _Terminal(io.TextIOBase):
    """The input and the output of pdb. Output is sent with the next request."""

    def __init__(self, ask: Ask) -> None:
        self._ask = ask
        self._output: list[str] = []

    def write(self, text: str) -> int:
        self._output.append(text)
        return len(text)

    def readline(self, _size: int = -1) -> str:  # type: ignore[override]  # the base class has text too
        return self.send("prompt")

    def send(self, action: DebuggerAction) -> str:
        """Send the buffered output with a request, and return the user's input, if any."""
        text = "".join(self._output)
        self._output = []
        return self._ask(DebuggerRequest(action, text.encode("utf-8", "backslashreplace").decode())).line


class _ByFrame(dict[Any, Any]):
    """pdb's `display` expressions, keyed by frame address. Hashes assigned during a stop are forgotten afterwards."""

    def get(self, frame: Any, default: Any = None) -> Any:
        return super().get(id(frame), default)

    def __setitem__(self, frame: Any, value: Any) -> None:
        super().__setitem__(id(frame), value)


class PeerPdb(pdb.Pdb):
    """A single debugging session. It does not step into the standard library or the simulator.

    Begin with `stop_at_next_line` or `inspect_traceback`. A closed session is never reused.

    Args:
        ask: Sends a request to the engine.
        isolated: Returns a context in which our work affects neither virtual time nor object hashes.
    """

    # From Python 3.13 on, `set_trace` would stop at the next instruction, but we ignore opcode events.
    set_stepinstr = pdb.Pdb.set_step

    def __init__(self, ask: Ask, isolated: Callable[[], AbstractContextManager[None]]) -> None:
        self._isolated = isolated
        self._terminal = _Terminal(ask)
        # pdb imports readline if it can, and that installs a signal handler. None makes the import fail.
        has_readline = sys.modules.setdefault("readline", None) is not None  # type: ignore[arg-type]  # see above
        terminal: Any = self._terminal
        super().__init__(stdin=terminal, stdout=terminal, nosigint=True, readrc=False)
        if not has_readline:
            del sys.modules["readline"]
        self.displaying = _ByFrame()
        self._previous_trace = sys.gettrace()
        # Keep only traced frames: a kept frame keeps its variables alive, which could delay closing a socket.
        stack = frames.frames_of(sys._getframe(1))
        self._previous_frame_traces = [(frame, frame.f_trace) for frame in stack if frame.f_trace is not None]
        """Each traced frame with the trace function that `_close` restores."""
        self._is_closed = False
        self._first_file = ""
        """The file of the `breakpoint()`. Stepping stops there even if it looks generated, as with `python -c`."""

    def stop_at_next_line(self, frame: FrameType, header: str | None) -> None:
        """Stop as `pdb.set_trace` does."""
        self._first_file = frame.f_code.co_filename
        if header is not None:
            self.message(header)
        with self._isolated():
            bdb.Bdb.set_trace(self, frame)  # `Debugger.install` has replaced the method of `Pdb`

    def inspect_traceback(self, traceback: TracebackType) -> None:
        """Stop as `pdb.post_mortem` does."""
        with self._isolated():
            self.reset()
        self.interaction(None, traceback)
        self._close()

    def trace_dispatch(self, frame: FrameType, event: str, arg: Any) -> Any:
        """Handle a trace event. Returning None leaves the frame's trace function unchanged."""
        if self._is_closed or event == "opcode":  # stall detection has requested the opcode events
            return None
        local_function = super().trace_dispatch(frame, event, arg)
        return None if self._is_closed else local_function  # type: ignore[redundant-expr]  # `continue` has closed it

    def stop_here(self, frame: FrameType) -> bool:
        """Tell whether a step ends in a frame."""
        line = SourceLine.of(frame)
        return (line.origin < CodeOrigin.STANDARD_LIBRARY or line.file == self._first_file) and super().stop_here(frame)

    def get_stack(self, f: FrameType | None, t: TracebackType | None) -> tuple[list[tuple[FrameType, int]], int]:
        """Return the stack without the simulator's frames, and the index of the frame to show."""
        stack, index = super().get_stack(f, t)
        if f is None:  # post-mortem: show the innermost of the frames closest to the user's code
            index = min(reversed(range(len(stack))), key=lambda at: SourceLine.of(stack[at][0]).origin)
        shown = stack[index]
        stack = [item for item in stack if item is shown or SourceLine.of(item[0]).origin is not CodeOrigin.SIMULATOR]
        return stack, stack.index(shown)

    def interaction(self, frame: FrameType | None, traceback: Any) -> None:
        """Run the user's commands. Their output goes to the terminal and is not recorded as events."""
        streams = sys.stdin, sys.stdout, sys.stderr
        with self._isolated():
            sys.stdin = sys.stdout = sys.stderr = self._terminal
            try:
                super().interaction(frame, traceback)
            finally:
                sys.stdin, sys.stdout, sys.stderr = streams
            self._terminal.send("resume")

    def set_continue(self) -> None:
        """Continue, and close the session unless the user has set breakpoints."""
        super().set_continue()
        if not self.breaks:
            self._close()

    def set_quit(self) -> None:
        """End the session. The engine does not answer, and kills this process, so the program never sees a `BdbQuit`."""
        self._terminal.send("quit")

    def do_run(self, arg: str) -> None:
        """A peer cannot be restarted from here. Quit, and run the file again."""
        del arg
        self.error(self.do_run.__doc__ or "")

    do_restart = do_run

    def _close(self) -> None:
        for frame, function in self._previous_frame_traces:
            frame.f_trace = function
        sys.settrace(self._previous_trace)
        self._previous_frame_traces = []
        self._is_closed = True
