"""Connect a `SimulationMachine` to the generic search in `search/runner.py`.

`searchable_machine` describes a property to the search or to a sweep. `test_case_of` builds the
`TestCase` that starts the search, in place of Hypothesis' own.

The settings of a subclass of that `TestCase` override those of the machine, which come from
attributes such as `max_examples` or from `@settings`. Machines are typed as `Any` because
`machine.py` imports this module.

This module uses these private members of `SimulationMachine`:

- `_new_example` prepares an instance for one example.
- `_own_fault_rules` names the built-in fault rules that the user has replaced.
- `_own_settings` stores those values of `@settings` that have no public class attribute.
- `_is_scripted` is true if the drawn scenario is the whole example, so rules only advance time.
"""

from collections.abc import Collection
from functools import partial
from types import FunctionType
from typing import Any, Final, cast
from unittest import TestCase

from hypothesis import settings

from simharness.report.failure_text import fail_test_with
from simharness.search.draws._hypothesis import EXAMPLES, REPRODUCE_FAILURE, SEED, show_statistics
from simharness.search.runner import search
from simharness.search.settings import OwnSettings, SearchSettings, SettingError, changed_settings, sizes_of
from simharness.simulator.engine.execution import Limits
from simharness.stateful import _hypothesis
from simharness.stateful.example_loop import ExampleRunner, SearchableProperty
from simharness.stateful.known_failure_update import update_for_property
from simharness.stateful.machine_example import ExampleOutcome, MachineExample
from simharness.stateful.steps.rules_hold import reference_to

MIN_STEPS: Final = 8
"""An example's time is split into at least this many steps, so that faults can come between them."""
_ATTRIBUTE_BY_SETTING: Final = {"max_examples": "max_examples", "stateful_step_count": "max_steps"}
"""The Hypothesis settings that a property stores as class attributes."""
_NO_EXAMPLES: Final = (
    "a property takes no `@example`: its steps depend on the run. "
    "Keep the scenario file of the example as a test, with `simharness_scenarios` in the pytest configuration"
)


def _search_machine(machine: Any, given: settings | None) -> None:
    """Search for a failure of a property; see `searchable_machine` for the arguments.

    Raises:
        PropertyFailedError: If an example fails.
        SettingError: If the property has an `@example`, or a setting that cannot work.
    """
    __tracebackhide__ = True
    members = [member for owner in machine.__mro__ for member in owner.__dict__.values()]
    functions = [member for member in members if isinstance(member, FunctionType)]
    if any(hasattr(item, EXAMPLES) for item in (machine, *functions)):
        raise SettingError(f"{machine.name}: {_NO_EXAMPLES}")
    failure = search(searchable_machine(machine, given))
    if failure is not None and failure.discovery.known_from:
        show_statistics([], 1, "a known failure still fails, so no example was drawn")
    fail_test_with(failure)


def searchable_machine(machine: Any, given: settings | None = None) -> SearchableProperty:
    """Describe a property to the search: its settings, its limits, and how to run one example.

    Args:
        machine: A subclass of `SimulationMachine`.
        given: The settings of this search alone.

    Raises:
        SettingError: If `given` has a setting that cannot work.
    """
    # Register the class now: a known failure may refer to a machine that cannot be imported.
    reference_to(machine)

    def runner(search_settings: SearchSettings) -> ExampleRunner:
        hypothesis_settings = search_settings.hypothesis
        if machine._is_scripted:  # noqa: SLF001  # see the module docstring
            # One step starts the run, and the others only advance time.
            hypothesis_settings = settings(hypothesis_settings, stateful_step_count=1 + MIN_STEPS)
        run_rules = _hypothesis.rule_loop(hypothesis_settings)

        def run_example(tried_kinds: Collection[str] | None, *, stops_at_failure: bool) -> ExampleOutcome | None:
            __tracebackhide__ = True
            example = machine()._new_example(tried_kinds, stops_at_failure=stops_at_failure)  # noqa: SLF001  # as above
            return cast("MachineExample", example).run(run_rules)

        return run_example

    rules = [*machine.faults.kinds, *(["after_event"] if machine.after_event else [])]
    return SearchableProperty(
        name=machine.name,
        settings=_own_settings(machine, given),
        limits=limits_of(machine),
        runner=runner,
        database_key=f"{machine.__module__}.{machine.__qualname__} {machine.name}".encode(),
        faults=machine.faults,
        requires=None if machine.requires is None else tuple(machine.requires),
        class_name=machine.__name__,
        fault_rules=tuple([name for name in rules if name not in machine._own_fault_rules]),  # noqa: SLF001  # as above
        update_saved=partial(update_for_property, machine),
    )


def limits_of(machine: Any) -> Limits:
    """Return the limits of one example of a machine, or of its class."""
    return Limits(machine.max_dispatches, machine.max_pending)


def _own_settings(machine: Any, given: settings | None = None) -> OwnSettings:
    """Merge the settings that the user has chosen. `given` overrides those of the class."""
    attributes = {
        name: getattr(machine, attribute)
        for name, attribute in _ATTRIBUTE_BY_SETTING.items()
        if _is_set_by_user(machine, attribute)
    }
    search_overrides = {} if given is None else _explicit_settings(given, machine)
    return OwnSettings(
        values={**machine._own_settings, **attributes, **search_overrides},  # noqa: SLF001  # see the module docstring
        seed=getattr(machine, SEED, None),
        reproduce_failure=getattr(machine, REPRODUCE_FAILURE, None),
    )


def _is_set_by_user(machine: Any, attribute: str) -> bool:
    # `SimulationMachine` defines each default, so a second definition must be the user's.
    definition_count = sum(attribute in owner.__dict__ for owner in machine.__mro__)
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
    """Return the `TestCase` of a property.

    It does not derive from Hypothesis' `TestCase`. Building that class would tie the default
    settings of all state machines to the profile that is loaded now.
    """

    def runTest(self: Any) -> None:  # noqa: N802  # the name in `unittest`
        __tracebackhide__ = True
        _search_machine(machine, self.settings)

    _hypothesis.mark_as_hypothesis_test(runTest)
    _hypothesis.allow_settings(machine)
    members = {
        "machine": machine,
        "runTest": runTest,
        "settings": None,  # only a subclass has settings that `machine` does not know
        "__module__": machine.__module__,
        "__qualname__": f"{machine.__qualname__}.TestCase",
    }
    return _TestCaseType(f"{machine.__name__}.TestCase", (TestCase,), members)  # type: ignore[return-value]  # a `TestCase`
