"""Connect a `SimulationMachine` to the generic search in `search/runner.py`.

`searchable_machine` describes a property to the search or to a sweep. `search_machine` replaces
Hypothesis' `run_state_machine_as_test`, and `test_case_of` replaces its `TestCase`.

Settings passed to one search override those of the class, which come from attributes such as
`max_examples` or from `@settings`. Machines are typed as `Any` because `machine.py` imports this
module.

This module shares four private attributes with `SimulationMachine`:

- `_judge`, set here on each instance, receives the finished example.
- `_factory`, also set here, builds a fresh machine on which the shrinker replays the rules.
- `_own_settings` stores those values of `@settings` that have no public class attribute.
- `_is_scripted` is true if the drawn scenario is the whole example, so rules only advance time.
"""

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
"""An example's time is split into at least this many steps, so that faults can come between them."""
_ATTRIBUTE_BY_SETTING: Final = {"max_examples": "max_examples", "stateful_step_count": "max_steps"}
"""The Hypothesis settings that a property stores as class attributes."""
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
    """Describe a property to the search: its settings, its limits, and how to run one example.

    Args:
        machine: A subclass of `SimulationMachine`, or the first instance that `factory` has built.
        factory: Builds a machine for each example. None calls the class.
        given: The settings of this search alone.
        options: For Hypothesis' loop of rules.

    Raises:
        SettingError: If `given` has a setting that cannot work.
    """
    cls = _class_of(machine)
    new_machine = factory or machine
    # An instance that the factory has already built serves as the first example.
    prebuilt = [] if machine is cls else [machine]
    rebuild = _named_factory(cls, new_machine)
    # Register the factory now: a known failure may refer to a machine that cannot be imported.
    reference_to(rebuild)

    def runner(judge: Judge | Keep, search_settings: SearchSettings) -> ExampleRunner:
        def build() -> Any:
            instance = prebuilt.pop() if prebuilt else new_machine()
            instance._judge = judge  # noqa: SLF001  # see the module docstring
            instance._factory = rebuild  # noqa: SLF001  # see the module docstring
            return instance

        hypothesis_settings = search_settings.hypothesis
        if machine._is_scripted:  # noqa: SLF001  # see the module docstring
            # One step starts the run, and the others only advance time.
            hypothesis_settings = settings(hypothesis_settings, stateful_step_count=1 + MIN_STEPS)
        run_steps = _hypothesis.example_runner(build, hypothesis_settings, **options)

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


def _named_factory(cls: Any, factory: Callable[[], Any]) -> "partial[Any]":
    """Wrap a factory so that it has the name of the class, by which scenario files refer to it."""
    if factory is cls:
        return partial(cls)

    def rebuild() -> Any:
        return factory()

    rebuild.__module__ = cls.__module__
    rebuild.__name__ = cls.__name__
    return partial(rebuild)


def _own_settings(machine: Any, factory: object = None, given: settings | None = None) -> OwnSettings:
    """Merge the settings that the user has chosen. `given` overrides those of the class."""
    attributes = {
        name: getattr(machine, attribute)
        for name, attribute in _ATTRIBUTE_BY_SETTING.items()
        if _is_set_by_user(machine, attribute)
    }
    search_overrides = {} if given is None else _explicit_settings(given, machine)

    def decorator_value(attribute: str) -> Any:
        """Return what a decorator such as `@seed` has stored on the factory, or else on the machine."""
        return getattr(factory, attribute, getattr(machine, attribute, None))

    return OwnSettings(
        values={**machine._own_settings, **attributes, **search_overrides},  # noqa: SLF001  # see the module docstring
        seed=decorator_value(SEED),
        reproduce_failure=decorator_value(REPRODUCE_FAILURE),
    )


def _is_set_by_user(machine: Any, attribute: str) -> bool:
    # `SimulationMachine` defines each default, so a second definition must be the user's.
    owners = dict.fromkeys((machine, *_class_of(machine).__mro__))
    definition_count = sum(attribute in owner.__dict__ for owner in owners)
    return definition_count > 1


def _explicit_settings(given: settings, machine: Any) -> dict[str, Any]:
    """Return the values that the user has changed in `given`, by setting name."""
    inherited_examples = None if "max_examples" in machine.__dict__ else machine.max_examples
    return changed_settings(given, machine.name, inherited_examples)


class _TestCaseType(type):
    """A metaclass that forwards `TestCase.settings`, which `@settings` assigns, to the machine class.

    `@settings(max_examples=5)` thus has the same effect as `max_examples = 5` in the class body.
    """

    machine: Any

    @property
    def settings(cls) -> settings:
        own = _own_settings(cls.machine)
        values: dict[str, Any] = {"deadline": None, **own.values, **sizes_of(own)}
        return settings(**values)

    @settings.setter
    def settings(cls, given: Any) -> None:
        machine = cls.machine
        changes = _explicit_settings(given, machine)
        for name, attribute in _ATTRIBUTE_BY_SETTING.items():
            if name in changes:
                setattr(machine, attribute, changes.pop(name))
        machine._own_settings = {**machine._own_settings, **changes}  # noqa: SLF001  # see the module docstring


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
