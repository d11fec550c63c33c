"""What the handler of a system call can tell the dispatcher, instead of returning the call's result."""

import enum
import errno
from typing import Final


class CallAction(enum.Enum):
    """What the dispatcher does with a system call once its handler has returned.

    A *free* call takes no virtual time and never ends the thread's time slice. Calls that read
    installed files are free, because their number depends on caches such as Python's bytecode, and
    must not affect the schedule. A handler that waits cannot make its call free.
    """

    RUN = enum.auto()
    """Let the kernel run the call unchanged. The call must not block."""
    RUN_FREE = enum.auto()
    DONE = enum.auto()
    """The handler has run or finished the call, so the thread already has its result."""
    DONE_FREE = enum.auto()
    RESTART = enum.auto()
    """The call would have blocked. The kernel retries it, unless a signal handler makes it fail."""


# These are used on every system call, and a global is several times faster than an enum attribute.
RUN: Final = CallAction.RUN
RUN_FREE: Final = CallAction.RUN_FREE
DONE: Final = CallAction.DONE
DONE_FREE: Final = CallAction.DONE_FREE
RESTART: Final = CallAction.RESTART


class NotSimulatedCallError(OSError):
    """The program used a system call, or a feature of one, that is not simulated.

    The call fails with `code`. The run fails too, unless it is configured to tolerate `what`.
    """

    def __init__(self, what: str, code: int = errno.ENOSYS) -> None:
        super().__init__(code, what)
        self.what = what
