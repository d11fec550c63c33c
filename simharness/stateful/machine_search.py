"""Describes a `SimulationMachine` to the search, with the settings of its class (ruling K16)."""

from collections.abc import Callable
from functools import partial
from types import FunctionType
from typing import Any, Final
from unittest import TestCase

from hypothesis import settings

from simharness.search.draws._hypothesis import EXAMPLES, REPRODUCE_FAILURE, SEED
from simharness.search.judge import Judge
from simharness.search.runner import search
from simharness.search.settings import OwnSettings, SearchSettings, SettingError, changed_settings, sizes_of
from simharness.simulator.engine.execution import Limits
from simharness.stateful import _hypothesis
from simharness.stateful.hypothesis_loop import ExampleRunner, Keep, SearchableProperty
from simharness.stateful.known_failure_update import update_for_property
from simharness.stateful.steps.rules_hold import reference_to
from simharness.stateful.steps.runner import tracking_checkers

MIN_STEPS: Final = 8
"""The fewest steps of time in one example. Faults come between them."""
_ATTRIBUTES: Final = {"max_examples": "max_examples", "stateful_step_count": "max_steps"}
"""The settings that are attributes of a property."""
_NO_EXAMPLES: Final = (
    "a property takes no `@example`: its steps depend on the run. "
    "Keep the scenario file of the example as a test, with `simharness_scenarios` in the pytest configuration"
)


def search_machine(machine: Any, factory: Callable[[], Any], given: settings | None, **options: Any) -> None:
    """Do the work of `run_state_machine_as_test`; see `searchable_machine` for the arguments.

    Raises:
        PropertyFailedError: If an example fails.
        SettingError: If the property has an `@example`, or a setting that cannot work.
    """
    __tracebackhide__ = True
    members = [member for owner in _class_of(machine).__mro__ for member in owner.__dict__.values()]
    functions = [member for member in members if isinstance(member, FunctionType)]
    if any(hasattr(item, EXAMPLES) for item in (factory, machine, *functions)):
        raise SettingError(f"{machine.name}: {_NO_EXAMPLES}")
    search(searchable_machine(machine, factory, given, **options))


def searchable_machine(
    machine: Any, factory: Callable[[], Any] | None = None, given: settings | None = None, **options: Any
) -> SearchableProperty:
    """Return a property as a thing to search.

    Args:
        machine: A subclass of `SimulationMachine`, or the first instance that `factory` has built.
        factory: Builds a machine for each example. None calls the class.
        given: The settings of this search alone.
        options: For Hypothesis' loop of rules.

    Raises:
        SettingError: If `given` has a setting that cannot work.
    """
    cls, new_machine = _class_of(machine), factory or machine
    unused, rebuild = [] if machine is cls else [machine], _rebuilder(cls, new_machine)
    reference_to(rebuild)  # the file of a known failure may name it, although no import can find it

    def runner(judge: Judge | Keep, search_settings: SearchSettings) -> ExampleRunner:
        def build() -> Any:
            state = unused.pop() if unused else new_machine()
            state._judge, state._factory = judge, rebuild  # noqa: SLF001  # kept for this module
            return state

        chosen = search_settings.hypothesis
        if machine._is_scripted:  # noqa: SLF001  # kept for this module
            chosen = settings(chosen, stateful_step_count=1 + MIN_STEPS)
        run_steps = _hypothesis.example_runner(build, chosen, **options)

        def run_example(data: Any) -> None:
            __tracebackhide__ = True
            with tracking_checkers():
                run_steps(data)

        return run_example

    return SearchableProperty(
        name=machine.name,
        settings=_own_settings(machine, new_machine, given),
        limits=limits_of(machine),
        runner=runner,
        faults=machine.faults,
        requires=None if machine.requires is None else tuple(machine.requires),
        class_name=cls.__name__,
        update_saved=partial(update_for_property, machine),
    )


def limits_of(machine: Any) -> Limits:
    """Return the limits of one example of a machine, or of its class."""
    return Limits(machine.max_dispatches, machine.max_pending)


def _class_of(machine: Any) -> Any:
    return machine if isinstance(machine, type) else type(machine)


def _rebuilder(cls: Any, factory: Callable[[], Any]) -> "partial[Any]":
    """Return what builds the machine again, to repeat steps. It has the name of the class."""
    if factory is cls:
        return partial(cls)

    def rebuild() -> Any:
        return factory()

    rebuild.__module__, rebuild.__name__ = cls.__module__, cls.__name__
    return partial(rebuild)


def _own_settings(machine: Any, factory: object = None, given: settings | None = None) -> OwnSettings:
    """Return the settings of a class, and above them those of one search."""
    owners = dict.fromkeys((machine, *_class_of(machine).__mro__))
    # The last owner of an attribute is `SimulationMachine`, which has its default.
    attributes = {
        name: getattr(machine, attribute)
        for name, attribute in _ATTRIBUTES.items()
        if sum(attribute in owner.__dict__ for owner in owners) > 1
    }
    of_search = {} if given is None else _changes(given, machine)

    def decorated(attribute: str) -> Any:
        return getattr(factory, attribute, getattr(machine, attribute, None))

    return OwnSettings(
        values={**machine._own_settings, **attributes, **of_search},  # noqa: SLF001  # kept for this module
        seed=decorated(SEED),
        reproduce_failure=decorated(REPRODUCE_FAILURE),
    )


def _changes(given: settings, machine: Any) -> dict[str, Any]:
    return changed_settings(given, machine.name, None if "max_examples" in machine.__dict__ else machine.max_examples)


class _TestCaseType(type):
    """Makes `TestCase.settings` a property of the class. `@settings` assigns to it."""

    machine: Any

    @property
    def settings(cls) -> settings:
        own = _own_settings(cls.machine)
        values: dict[str, Any] = {"deadline": None, **own.values, **sizes_of(own)}
        return settings(**values)

    @settings.setter
    def settings(cls, given: Any) -> None:
        machine = cls.machine
        changes = _changes(given, machine)
        for name, attribute in _ATTRIBUTES.items():
            if name in changes:
                setattr(machine, attribute, changes.pop(name))
        machine._own_settings = {**machine._own_settings, **changes}  # noqa: SLF001  # kept for this module


def test_case_of(machine: Any) -> type[TestCase]:
    """Return the `TestCase` of a property."""
    base = _hypothesis.plain_test_case(machine)
    members = {
        "machine": machine,
        "settings": None,  # only a subclass has settings that `machine` does not know
        "__module__": base.__module__,
        "__qualname__": base.__qualname__,
    }
    return _TestCaseType(base.__name__, (base,), members)  # type: ignore[return-value]  # a subclass of `base`
