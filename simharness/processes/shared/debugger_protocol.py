"""The messages between a debugger in a peer and the engine, which has the terminal. Each request gets one answer."""

from typing import Literal

import msgspec

DebuggerAction = Literal["at_breakpoint", "at_line", "at_error", "prompt", "resume", "quit"]
"""The `at_*` actions ask whether to open a debugger, `prompt` asks for input, and `resume` and `quit` end a stop."""


class DebuggerRequest(msgspec.Struct, array_like=True, frozen=True):
    """A request from `guest/debugger.py`. The peer blocks until the engine answers."""

    action: DebuggerAction
    text: str = ""
    """The signature for `at_error`, the place for `at_breakpoint`; else what the debugger has printed."""


class DebuggerAnswer(msgspec.Struct, array_like=True, frozen=True):
    """The answer of the engine."""

    is_open: bool = False
    """Whether the debugger is open. If so, the peer has no wall time limit until its next request."""
    line: str = ""
    """What the user has typed, with its line break. Empty at the end of the input."""
