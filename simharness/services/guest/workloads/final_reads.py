"""Repeat one client's final reads until its member is up to date."""

import time
from collections.abc import Callable
from typing import NamedTuple

from simharness.processes.guest.unmocked import sleep
from simharness.services.guest.attempts import growing_pauses
from simharness.services.guest.workloads.connection import Connection, NoResultError


class FinalReads(NamedTuple):
    """The outcome of one client's attempts."""

    is_up_to_date: bool = False
    error: NoResultError | None = None
    """Why the last attempt got no answer."""
    has_answered: bool = False
    """Whether any attempt got one."""


def read_finally(finish: Callable[[], bool], connection: Connection, recovery_seconds: float) -> FinalReads:
    """Make attempts until one is up to date, or the time is over. `finish` makes one, through `connection`.

    Reading all that a long example has written may just take longer. So an attempt after a timeout gets twice the time,
    and the time that has sufficed for an answer stays. But a longer attempt may also have missed the recovery, so an
    ordinary attempt follows it, even at the deadline.
    """
    ordinary_seconds = connection.timeout_seconds
    deadline = time.monotonic() + recovery_seconds
    pauses = growing_pauses(recovery_seconds)
    pause = next(pauses, 0)
    reads = FinalReads()
    while True:
        timeouts = connection.timeouts
        try:
            reads = FinalReads(is_up_to_date=finish(), has_answered=True)
            ordinary_seconds = connection.timeout_seconds
        except NoResultError as error:
            reads = reads._replace(error=error)
        if reads.is_up_to_date:
            return reads
        sleep(pause)
        was_long = connection.timeout_seconds > ordinary_seconds
        factor = 2 if connection.timeouts > timeouts else 1
        longer_seconds = min(factor * connection.timeout_seconds, deadline - time.monotonic())
        connection.timeout_seconds = max(ordinary_seconds, longer_seconds)
        pause = next(pauses, 0)
        if not (pause or was_long):
            return reads
