"""What a handler returns when it has no result for its call."""

import enum
from typing import Final


class CallAction(enum.Enum):
    """What happens to a call after its handler.

    A *free* call takes no virtual time and ends no time slice. Calls that read installed files are free, because their number
    depends on caches, such as Python's bytecode. Only a handler that does not wait can make its call free.
    """

    RUN = enum.auto()
    """The kernel runs the call as it is. It must not block."""
    RUN_FREE = enum.auto()
    DONE = enum.auto()
    """The handler has run or finished the call, so the thread already has its result."""
    DONE_FREE = enum.auto()
    RESTART = enum.auto()
    """The call would have blocked. The kernel makes it again, or fails it with EINTR if a signal handler runs first."""


# Each call needs one of these, and a global is several times faster than an attribute of an enum.
RUN: Final = CallAction.RUN
RUN_FREE: Final = CallAction.RUN_FREE
DONE: Final = CallAction.DONE
DONE_FREE: Final = CallAction.DONE_FREE
RESTART: Final = CallAction.RESTART
