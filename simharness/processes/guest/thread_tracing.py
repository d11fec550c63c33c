"""Hold the `sys.settrace` function that all threads of a process should use.

Coverage sets this function, and so does `run --debug` while it waits for its line. It is kept here
because `sys.gettrace` covers only one thread, and stall detection may have replaced it there.
"""

import sys
from typing import Any, Final

_function: Final[list[Any]] = [None]


def trace_threads(function: Any) -> None:
    """Set the trace function and apply it to the current thread. Each runtime applies it to new threads."""
    _function[0] = function
    sys.settrace(function)


def trace_function() -> Any:
    """Return the function, or None if threads need none."""
    return _function[0]
