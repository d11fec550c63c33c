"""The interface through which simulated locks, sockets and sleeps wait in virtual time.

Only one thread of a program runs at a time, so a real blocking call would hang the whole process.
Replacement functions must call `block` instead. The functions here forward to the process's
`ThreadScheduler`, so that their callers need no reference to it.
"""

from collections.abc import Callable
from typing import Protocol


class Scheduler(Protocol):
    """Runs one thread of the program at a time. Returns control to the engine when no thread can run."""

    def now_ns(self) -> int:
        """Return the steady virtual time of this peer."""

    def block(self, ready: Callable[[], bool], deadline_ns: int | None) -> bool:
        """See `block` of this module."""

    def count_poll(self) -> None:
        """See `count_poll` of this module."""

    def wake(self) -> None:
        """See `wake` of this module."""


_installed: list[Scheduler] = []
"""Holds exactly one scheduler after `install`."""


def install(scheduler: Scheduler) -> None:
    """Use `scheduler` from now on. This is called before any other code of the program."""
    _installed[:] = [scheduler]


def now_ns() -> int:
    """Return the peer's steady (monotonic) virtual time."""
    return _installed[0].now_ns()


def block(ready: Callable[[], bool], deadline_ns: int | None = None) -> bool:
    """Suspend the calling thread until `ready()` is true or the deadline has passed; return `ready()`.

    Other threads run meanwhile. If none can, the process sends its packets to the engine and waits.
    `ready` is called often and from any thread, so it must be fast, must not block, and must be safe
    to repeat.

    Args:
        ready: Returns whether the thread can continue.
        deadline_ns: A steady virtual time; None waits without limit.
    """
    return _installed[0].block(ready, deadline_ns)


def let_others_run() -> None:
    """Run other threads first if they can run. Call this where a program may poll in a loop without waiting."""
    block(lambda: True)


def count_poll() -> None:
    """Report a poll that did not wait. After many such polls, time advances and other threads run."""
    _installed[0].count_poll()


def wake() -> None:
    """Report a change that may unblock another thread. With a random thread order, this may switch threads."""
    _installed[0].wake()
