"""Parse a `faulthandler` dump, to tell the user where a process that never waits is stuck."""

import linecache
import re
from typing import Final

from simharness.processes.shared.frames import CodeOrigin, SourceLine, nearest

_FRAME: Final = re.compile(r'  File "([^"]+)", line (\d+) in (.+)')
_WAITING_FUNCTIONS: Final = ("_hand_over", "_run_and_join")
"""The scheduler functions in which all threads of a `program` wait, except for the running thread."""


def location_in(dump: str) -> str:
    """Return ` at FILE:LINE ...` for the running thread, or an empty string if it is unknown.

    If the thread is inside a library, add the line of the user's code that called the library.
    """
    for thread in dump.split("\n\n"):
        # `faulthandler` lists the innermost frame first.
        stack = [SourceLine(file, int(number), function) for file, number, function in _FRAME.findall(thread)]
        if not stack or stack[0].function in _WAITING_FUNCTIONS:
            continue
        stack = [line for line in stack if line.origin is not CodeOrigin.SIMULATOR]
        if not stack:
            return ""
        innermost = stack[0]
        caller = nearest(stack[::-1])
        if caller == innermost:
            return _format_line(innermost)
        return f"{_format_line(innermost)}, called{_format_line(caller)}"
    return ""


def _format_line(line: SourceLine) -> str:
    source = linecache.getline(line.file, line.number).strip()
    return f" at {line.file}:{line.number} in {line.function}" + (f": `{source}`" if source else "")
