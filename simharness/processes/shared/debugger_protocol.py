"""The messages between a debugger in a peer and the engine, which has the terminal. Each request gets one answer."""

from typing import Literal

import msgspec

DebuggerAction = Literal["at_breakpoint", "at_line", "at_error", "prompt", "resume", "quit"]
"""The first three ask whether a debugger opens. `prompt` asks for a line. With the last two the debugger closes."""


class DebuggerRequest(msgspec.Struct, array_like=True, frozen=True):
    """A request in the middle of a turn."""

    action: DebuggerAction
    text: str = ""
    """The signature for `at_error`, the place for `at_breakpoint`; else what the debugger has printed."""


class DebuggerAnswer(msgspec.Struct, array_like=True, frozen=True):
    """The answer of the engine."""

    is_open: bool = False
    """Whether the debugger is open now. Until its next request, the turn then has no limit of real time."""
    line: str = ""
    """What the user has typed, with its line break. Empty at the end of the input."""
