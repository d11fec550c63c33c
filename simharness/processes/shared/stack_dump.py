"""Finds the line at which a Python process is stuck, in the output of `faulthandler`."""

import linecache
import re
from typing import Final

from simharness.processes.shared.frames import CodeOrigin, SourceLine, nearest

_FRAME: Final = re.compile(r'  File "([^"]+)", line (\d+) in (.+)')


def location_in(dump: str) -> str:
    """Return ` at FILE:LINE ...` for the thread that is running, or an empty text. In a library, add the line that calls it."""
    for thread in dump.split("\n\n"):
        stack = [SourceLine(file, int(number), function) for file, number, function in _FRAME.findall(thread)]
        if stack and stack[0].function != "_hand_over":  # the other threads of a `program` wait there
            stack = [line for line in stack if line.origin is not CodeOrigin.SIMULATOR]
            return ", called".join(map(_quoted, dict.fromkeys([stack[0], nearest(stack[::-1])]))) if stack else ""
    return ""


def _quoted(line: SourceLine) -> str:
    source = linecache.getline(line.file, line.number).strip()
    return f" at {line.file}:{line.number} in {line.function}" + (f": `{source}`" if source else "")
