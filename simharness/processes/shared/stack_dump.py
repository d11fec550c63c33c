"""Read a `faulthandler` dump, to tell the user where a Python process is stuck."""

import linecache
import re
from collections.abc import Iterable
from typing import Final

from simharness.processes.shared.frames import CodeOrigin, SourceLine, nearest
from simharness.support.own_package import is_harness_file

_FRAME: Final = re.compile(r'  File "([^"]+)", line (\d+) in (.+)')
_WAITING_FUNCTIONS: Final = ("_hand_over", "_run_and_join")
"""The scheduler functions in which all threads of a `program` wait, except for the running thread."""


def with_tasks(dump: str, places: Iterable[str]) -> str:
    """Return a dump without our own frames and the threads' addresses.

    The thread of an event loop says nothing about its tasks, so those among the `places` of an inspection follow.
    """
    threads = [
        [frame[0] for frame in _FRAME.finditer(thread) if not is_harness_file(frame[1])]
        for thread in dump.split("\n\n")
    ]
    blocks = [
        [f"Thread {number} (most recent call first):", *frames]
        for number, frames in enumerate(filter(None, threads), 1)
    ]
    blocks.append([place for place in places if place.startswith("task ")])
    return "\n\n".join("\n".join(block) for block in blocks if block) + "\n"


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
