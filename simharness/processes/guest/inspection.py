"""Check a Python process for failures that only show when the process or the run ends.

Both runtimes call `inspect_process` with their threads. If the process is ending, its unread errors
are final. If only the run is ending, the program might still have read them, so the caller lets it
run on without a network before they count.
"""

import os
from collections.abc import Sequence
from typing import Any, Literal, NamedTuple, TypeAlias

from simharness.processes.guest import deadlocks, long_lived, unhandled, waiters
from simharness.processes.guest.failures import Failures
from simharness.processes.guest.waiters import Threads
from simharness.processes.shared.sdk_output import SDK_DEVICE, SDK_VARIABLE, VARIABLE_CHANGED

Reason: TypeAlias = Literal["exit", "kill", "end"]
"""The process ends by itself, a fault kills it, or the run ends."""


class Inspection(NamedTuple):
    """The state of a process at the end of the run. It is empty for the reasons `exit` and `kill`."""

    places: list[str]
    """Where threads and tasks wait."""
    holds_errors: bool
    """Whether a task or future has an unread error, so that the process must run on."""


def inspect_process(failures: Failures, reason: Reason, threads: Threads, futures: Sequence[Any]) -> Inspection:
    """Record the failures that only the end shows: errors that no code has read, lost workers, and a deadlock."""
    if os.environ.get(SDK_VARIABLE, SDK_DEVICE) != SDK_DEVICE:
        failures.add(SDK_VARIABLE, VARIABLE_CHANGED)
    if reason != "end":
        unhandled.add_unread_errors(failures, futures, is_killed=reason == "kill")
    all_waiters = threads.waiters + waiters.tasks_of(futures)
    deadlocks.add_deadlock(failures, all_waiters, is_idle=threads.is_idle)
    if reason != "end":
        return Inspection([], holds_errors=False)
    long_lived.add_lost_workers()
    places = waiters.describe(all_waiters)
    unread_errors = unhandled.hold_unread_errors(failures, futures)
    return Inspection(places, holds_errors=bool(unread_errors))
