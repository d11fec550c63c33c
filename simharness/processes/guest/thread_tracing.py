"""The trace function that each thread of a process needs: that of coverage, or the one that waits for the line of `run --debug`.

The search for stalls replaces the trace functions of threads. It gets this one here, to pass events on and to restore it.
"""

import sys
from typing import Any, Final

_function: Final[list[Any]] = [None]


def trace_threads(function: Any) -> None:
    """Trace the running thread. Each runtime gives the function to new threads in its own way."""
    _function[0] = function
    sys.settrace(function)


def trace_function() -> Any:
    """Return the function, or None if threads need none."""
    return _function[0]
