"""Suspends threads of a program. Every replacement function that blocks calls `block`, and nothing else may wait."""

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


def install(scheduler: Scheduler) -> None:
    """Use `scheduler` from now on. This is called before any other code of the program."""
    _installed[:] = [scheduler]


def now_ns() -> int:
    """Return the steady virtual time of this peer in nanoseconds. It never decreases."""
    return _installed[0].now_ns()


def block(ready: Callable[[], bool], deadline_ns: int | None = None) -> bool:
    """Suspend the calling thread until `ready()` is true or the deadline has passed; return `ready()`.

    Other threads of the program run meanwhile. If none can run, the process sends its packets to the engine and waits. `ready` is
    called often and from any thread. It must be fast, must not block, and must not change anything.

    Args:
        ready: Returns whether the thread can continue.
        deadline_ns: A steady virtual time; None waits without limit.
    """
    return _installed[0].block(ready, deadline_ns)


def let_others_run() -> None:
    """Run other threads first if they can run. Call this where a program may poll in a loop without waiting."""
    block(lambda: True)


def count_poll() -> None:
    """Report a poll that needed no wait. A thread that does nothing else then sees time pass, and other threads run."""
    _installed[0].count_poll()


def wake() -> None:
    """Report that a condition may have changed. The `ready` functions of blocked threads are then called again."""
    _installed[0].wake()
