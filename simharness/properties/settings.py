"""The settings of Hypothesis for a property: those of the session's profile, and what `@settings` changes (ruling K16)."""

from typing import Any, Final, NamedTuple
from unittest import TestCase

from hypothesis import Phase, Verbosity, seed, settings
from hypothesis.errors import InvalidArgument

from simharness.properties import session_options
from simharness.properties._hypothesis import BACKEND, has_own_seed, plain_test_case

MIN_STEPS: Final = 8
"""The fewest steps of time in one example. Faults come between them."""
_ATTRIBUTES: Final = {"max_examples": "max_examples", "stateful_step_count": "max_steps"}
"""The settings that are attributes of a property."""
_REFUSED: Final = {
    "deadline": "a verdict must not depend on the speed of the machine. `max_dispatches` limits the work of an example",
    "database": "failures are kept as scenario files, in `known/` of `--sim-artefacts`. They run first in later sessions",
    "backend": "a solver cannot follow values through a simulated run",
}


class OwnSettings(NamedTuple):
    """What `@settings` has changed, apart from the attributes of the property."""

    passed_on: tuple[tuple[str, Any], ...] = ()
    shrinks: bool = True
    remembers: bool = True
    """False for `database=None`."""
    print_blob: bool = False


def machine_settings(machine: Any) -> settings:
    """Return the settings with which Hypothesis runs a subclass of `SimulationMachine`."""
    options, own = session_options.current().options, machine._own_settings  # noqa: SLF001  # kept for this module
    chosen = options.profile.options(machine.max_examples)
    chosen |= {"verbosity": Verbosity.quiet, "backend": BACKEND}
    for name, value in own.passed_on:
        chosen[name] = (*chosen[name], *value) if name == "suppress_health_check" else value
    if options.seed is not None or not own.remembers:
        chosen["database"] = None
    chosen["phases"] = [
        phase for phase in chosen["phases"] if phase not in (Phase.shrink, Phase.explain)
    ]  # see `shrinking`
    steps = 1 + MIN_STEPS if machine._is_scripted else machine.max_steps  # noqa: SLF001  # as above
    # Each failure is shrunk as it is found, which takes too long to look for more.
    return settings(**chosen, stateful_step_count=steps, print_blob=False, report_multiple_bugs=False)


def _apply(machine: Any, given: settings) -> None:
    """Take what a user has set. A `settings` object does not tell that, so it is each value that it cannot have inherited."""
    parents = settings(), machine_settings(machine)

    def is_set(name: str) -> bool:
        return all(getattr(given, name) != getattr(parent, name) for parent in parents)

    for name, reason in _REFUSED.items():
        if is_set(name) and getattr(given, name) not in (None, "hypothesis"):
            raise InvalidArgument(f"{machine.__qualname__}: a property takes no `{name}`: {reason}")
    for name, attribute in _ATTRIBUTES.items():
        if is_set(name):
            setattr(machine, attribute, getattr(given, name))
    if is_set("derandomize") and given.derandomize:
        seed(0)(machine)
    passed_on = [name for name in ("phases", "suppress_health_check", "verbosity") if is_set(name)]
    machine._own_settings = OwnSettings(  # noqa: SLF001  # as above
        passed_on=tuple([(name, getattr(given, name)) for name in passed_on]),
        shrinks=not is_set("phases") or Phase.shrink in given.phases,
        remembers=given.database is not None
        or settings().database is None
        or given.derandomize
        or given.backend == BACKEND,
        print_blob=given.print_blob and is_set("print_blob"),
    )


class _TestCaseType(type):
    """Makes `TestCase.settings` a property of the class. Hypothesis reads it there, and `@settings` assigns to it."""

    machine: Any

    @property
    def settings(cls) -> settings:
        return machine_settings(cls.machine)

    @settings.setter
    def settings(cls, given: Any) -> None:
        _apply(cls.machine, given)


def test_case_of(machine: Any) -> type[TestCase]:
    """Return the `TestCase` of a property. Its settings are computed when the test runs, because they depend on the session."""
    base = plain_test_case(machine)
    members = {
        "machine": machine,
        "settings": property(lambda _: machine_settings(machine)),
        "__module__": base.__module__,
        "__qualname__": base.__qualname__,
    }
    return _TestCaseType(base.__name__, (base,), members)  # type: ignore[return-value]  # a subclass of `base`


def remembers_failures(machine: Any) -> bool:
    """Tell whether the failures of a property run first in later sessions. As in Hypothesis, not with `@seed` or no database."""
    return machine._own_settings.remembers and not has_own_seed(machine)  # noqa: SLF001  # as above
