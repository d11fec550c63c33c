"""Add trials and their goals to the table `[test]`. `simharness check` loads this module, so it imports little."""

from collections.abc import Mapping
from enum import StrEnum, auto
from typing import TYPE_CHECKING, Final

from simharness.services.driver_kind import ServiceDriverKind
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.driver_kind import Driver
from simharness.simulator.scenario.scenario import Scenario

if TYPE_CHECKING:
    from simharness.simulator.engine.execution import Limits
    from simharness.simulator.rng.streams import RedrawnRoot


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


_GOAL_MESSAGES: Final[Mapping[str, str]] = {
    **ServiceDriverKind.goal_messages,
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


class _CheckDriverKind(ServiceDriverKind):
    goal_messages = _GOAL_MESSAGES

    def new(self, scenario: Scenario, kinds: KindRegistry, limits: "Limits", root: "RedrawnRoot | None") -> Driver:
        from simharness.consistency.trials import driver_for  # noqa: PLC0415  # slow to import

        return driver_for(scenario, kinds, limits, root)


DRIVER_KIND: Final = _CheckDriverKind()
