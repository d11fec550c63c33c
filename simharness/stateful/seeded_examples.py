"""Generate a property's examples without judging them, for sweeps and for `@given` tests.

A sweep runs many seeds, and needs the same example for the same seed. A property's rules choose
their faults while the simulation runs, so drawing an example means running it. The finished run is
returned with the scenario, so that the sweep can reuse it.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from types import FunctionType, MappingProxyType
from typing import Any, Final, NamedTuple

from hypothesis import strategies as st

from simharness.search.coverage.goals import Goal
from simharness.search.judge_run import Example
from simharness.search.shrink.origin import Origin
from simharness.simulator.engine.execution import DEFAULT_LIMITS, Limits
from simharness.simulator.plugins import registry
from simharness.simulator.scenario.scenario import Scenario
from simharness.stateful.machine import SimulationMachine
from simharness.stateful.machine_search import searchable_machine
from simharness.support.code_reference import load_reference, reference_of
from simharness.support.errors import ArgumentError, InputError, SimharnessError, choose
from simharness.support.interrupts import is_interrupt, runner_exceptions
from simharness.support.process_state import side_effects_limited
from simharness.support.safe_repr import describe_exception

SEPARATOR: Final = "::"
"""Separates file and class in the id of a test."""


class DrawnExample(NamedTuple):
    """A scenario that a sweep has drawn, with what is needed to judge and shrink it."""

    scenario: Scenario
    limits: Limits = DEFAULT_LIMITS
    goals: Mapping[Goal, bool] = MappingProxyType({})
    """The coverage goals of an example that has not run yet. Otherwise they are in `ran`."""
    ran: Example | None = None
    """The finished run, if drawing the example required running it."""
    origin: Callable[[], Origin] = Origin
    """Builds the shrinker's description of the example. It is only called after a failure."""


@contextmanager
def code_of_user(name: str, seed: int, what: str = "a strategy or rule of the property") -> Iterator[None]:
    """Run a block of the user's code, and report its exceptions as errors that name the test and seed."""
    with runner_exceptions():  # a sweep cannot skip, even if pytest has started it
        try:
            with side_effects_limited():
                yield
        except BaseException as error:  # `SystemExit` included: a rule must not end the command
            if isinstance(error, SimharnessError) or is_interrupt(error):
                raise
            rule = f"{what} raised {describe_exception(error)}"
            raise ArgumentError(f"{name}, seed {seed}", rule) from error


class SeededExamples:
    """The examples of a property, by seed."""

    def __init__(self, name: str, machine: type[SimulationMachine]) -> None:
        self.name = name
        self.test = searchable_machine(machine)

    def example(self, seed: int) -> DrawnExample:
        """Run an example and return it, with the faults that the rules of the property have injected.

        Raises:
            InputError: If the strategies of the property reject everything, or one of them raises an error.
        """
        with code_of_user(self.name, seed):
            example, origin, _ = self.test.swept_outcome(seed)
        return DrawnExample(example.run.scenario, example.limits, ran=example, origin=origin)


def property_named(name: str) -> type[SimulationMachine]:
    """Load the property that a plugin has registered under `name`.

    Raises:
        InputError: If there is none, or if it cannot be loaded.
    """
    plugin = registry.plugin_with("properties", choose(name, registry.names("properties"), what="property"))
    assert plugin is not None
    machine = load_reference(plugin.properties[name], field=f"property {name}")
    if not (isinstance(machine, type) and issubclass(machine, SimulationMachine)):
        problem = "must be a subclass of SimulationMachine"
        raise InputError(file=plugin.properties[name], field=f"property {name}", rule=problem)
    return machine


def examples_of(target: str, test: Any) -> SeededExamples:
    """Return the examples of the object that a test id names.

    Raises:
        InputError: If it names no property.
    """
    machine = getattr(test, "machine", test)
    if not (isinstance(machine, type) and issubclass(machine, SimulationMachine)):
        raise InputError(
            file=target,
            field="TARGET",
            rule="is not a property; name a subclass of SimulationMachine",
        )
    # Scenario files refer to checks by name, so refuse a function that has no such reference.
    for assertion in machine.assertions:
        if isinstance(assertion, FunctionType):
            try:
                reference_of(assertion)
            except TypeError as error:
                raise ArgumentError(f"{target}.assertions", str(error)) from None
    return SeededExamples(target, machine)


def scenarios(machine: type[SimulationMachine]) -> st.SearchStrategy[Scenario]:
    """Return a strategy for a property's complete scenarios, including its rules' faults. Use it with `@given`.

    Example:
        >>> @given(sim.strategies.scenarios(Store))
        ... def test_a_run_is_deterministic(scenario):
        ...     assert sim.simulate(scenario).digest == sim.simulate(scenario).digest
    """
    return searchable_machine(machine).outcomes().map(lambda outcome: outcome.example.run.scenario)
