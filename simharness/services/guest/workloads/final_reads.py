"""Repeat one client's final reads until its member is up to date."""

import time
from collections.abc import Callable

from simharness.processes.guest.unmocked import sleep
from simharness.services.guest.attempts import growing_pauses
from simharness.services.guest.workloads.connection import Connection, NoResultError

ReadOutcome = bool | NoResultError
"""Whether the member is up to date, or why it has given no answer."""


def read_finally(finish: Callable[[], bool], connection: Connection, recovery_seconds: float) -> ReadOutcome:
    """Return the outcome of the last attempt. `finish` makes one, through `connection`.

    Reading all that a long example has written may just take longer, so an attempt after a timeout gets twice the time.
    But a long attempt may also have missed the recovery, so an ordinary attempt follows it, even at the deadline.
    """
    usual_seconds = connection.timeout_seconds
    deadline = time.monotonic() + recovery_seconds
    pauses = growing_pauses(recovery_seconds)
    pause = next(pauses, 0)
    outcome: ReadOutcome
    while True:
        timeouts = connection.timeouts
        try:
            outcome = finish()
        except NoResultError as error:
            outcome = error
        if outcome is True:
            break
        sleep(pause)
        was_long = connection.timeout_seconds > usual_seconds
        factor = 2 if connection.timeouts > timeouts else 1
        longer_seconds = min(factor * connection.timeout_seconds, deadline - time.monotonic())
        connection.timeout_seconds = max(usual_seconds, longer_seconds)
        pause = next(pauses, 0)
        if not (pause or was_long):
            break
    connection.timeout_seconds = usual_seconds
    return outcome
