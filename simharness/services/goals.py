"""The goals that only service tests have, and what to tell the user if no example reaches one."""

from collections.abc import Mapping
from enum import StrEnum, auto
from typing import Final

from simharness.search.coverage.goals import GoalKind


class CheckGoal(StrEnum):
    """The kinds of goals of a consistency check."""

    STATE = auto()
    """A request succeeds and changes the state."""
    REQUEST = auto()
    """One particular request, which should write, changes the state."""
    OVERLAP = auto()
    """A server handles two requests at once."""
    TRIAL = auto()
    """The check runs a trial."""


GOAL_MESSAGES: Final[Mapping[str, str]] = {
    GoalKind.READ: "the test reads the events {}, which occur in no example. Use `world.never` if they must never occur",
    GoalKind.INJECTED: "no fault was injected in any example. Put more of the work inside `world.faults`, or run more examples",
    GoalKind.WORK: (
        "no `world.faults` block had work in any example: the services that it may hit had no request, "
        "and changed no file. So no fault tested anything. Move the work into the block"
    ),
    CheckGoal.STATE: (
        "no HTTP request inside `world.check_consistency` succeeded and changed the state. Check their answers and `ignore`. "
        "State outside of `sim.postgres`, `sim.mariadb` and SQLite needs `observe=`. "
        "To test a command, start it with `world.run`"
    ),
    CheckGoal.REQUEST: (
        "{} never succeeded and changed the state, so it was not tested. Check its login and its data. "
        "If it changes other state, add `observe=`. If it need not write, list it in `allow_no_effect=`"
    ),
    CheckGoal.OVERLAP: (
        "{} answered no other request during a write, so no race was possible. Give it threads, workers or replicas, "
        "as in `gunicorn --threads 2`. If it is deployed like this, pass `races=False`"
    ),
    CheckGoal.TRIAL: (
        "`world.check_consistency` ran no trial: the first example only records the requests. Run more examples"
    ),
}
