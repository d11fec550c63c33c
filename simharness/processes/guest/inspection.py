"""The inspection of a Python process when it ends, or when the run does. It is the same in both runtimes."""

from collections.abc import Sequence
from typing import Any, Literal, NamedTuple, TypeAlias

from simharness.processes.guest import deadlocks, long_lived, unhandled, waiters
from simharness.processes.guest.failures import Failures
from simharness.processes.guest.waiters import Threads

Reason: TypeAlias = Literal["exit", "kill", "end"]
"""The process ends by itself, a fault kills it, or the run ends."""


class Inspection(NamedTuple):
    """What the end of the run shows besides failures. It is empty if only the process ends."""

    places: list[str]
    """Where threads and tasks wait."""
    holds_errors: bool
    """Whether a task or a future has an unread error. The process must then run on alone, since it may still read it."""


def inspect_process(failures: Failures, reason: Reason, threads: Threads, futures: Sequence[Any]) -> Inspection:
    """Record the failures that only the end shows: errors that no code has read, lost workers, and a deadlock."""
    if reason != "end":
        unhandled.add_unread_errors(failures, futures, is_killed=reason == "kill")
    all_waiters = threads.waiters + waiters.tasks_of(futures)
    deadlocks.add_deadlock(failures, all_waiters, is_idle=threads.is_idle)
    if reason != "end":
        return Inspection([], holds_errors=False)
    long_lived.add_lost_workers()
    return Inspection(waiters.describe(all_waiters), bool(unhandled.hold_unread_errors(failures, futures)))
