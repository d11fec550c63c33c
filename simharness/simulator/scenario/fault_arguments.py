"""Checks the fault classes and the outage limit that a user passes to `sim.faults` or `world.faults`."""

from collections.abc import Collection, Iterable
from typing import Any, Final

from simharness.simulator.scenario.mutations import Mutation
from simharness.support.errors import ArgumentError

_MAX_OUTAGE_SECONDS: Final = 86_400
_MS_PER_S: Final = 1_000


def checked_outage_ms(seconds: Any, *, where: str) -> int:
    """Validate the option `outage_seconds`, and return it in whole milliseconds.

    Raises:
        ArgumentError: If it is not a number from a millisecond to a day.
    """
    if type(seconds) not in (int, float) or not 1 <= seconds * _MS_PER_S <= _MAX_OUTAGE_SECONDS * _MS_PER_S:
        raise ArgumentError(where, f"must be a number from 0.001 to {_MAX_OUTAGE_SECONDS}, not {seconds!r}")
    return int(round(seconds * _MS_PER_S, 0))


def checked_classes(
    arguments: Iterable[object], *, offered: Collection[type[Mutation]], own_base: type[Mutation], where: str
) -> list[type[Mutation]]:
    """Validate fault classes.

    Args:
        arguments: The values that the user passed.
        offered: Our fault classes that the caller can inject.
        own_base: The base class of the user's own faults that the caller can inject.
        where: The API call to name in an error message.

    Raises:
        ArgumentError: If an argument is not such a class.
    """
    names = ", ".join(cls.__name__ for cls in offered)
    choices = f"choose from `sim.fault`: {names}, or your own subclass of {own_base.__name__}"
    classes = []
    for argument in arguments:
        if not isinstance(argument, type):
            advice = "give each kind as an argument, as in `faults(sim.fault.PeerPause, sim.fault.Restart)`"
            raise ArgumentError(where, f"{argument!r} is not a fault class; {advice}, and {choices}")
        is_own = issubclass(argument, own_base) and argument is not own_base
        if not (is_own or argument in offered):
            raise ArgumentError(where, f"cannot inject {argument.__name__}; {choices}")
        classes.append(argument)
    return classes
