"""The origin of a scenario says which other scenarios could stand in its place (ruling K11).

Correct code passes every scenario that its property draws. It may fail any other: with fewer peers, a faster link or a shorter
run. So shrinking changes only what the origin is known to allow.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from simharness.model.assertions import Assertion
from simharness.model.scenario import Scenario

Choices = tuple[Any, ...]
"""The random choices from which a strategy builds a scenario. Numbers nearer to 0 give simpler ones."""


class Origin:
    """A scenario file, which allows only what its `[shrink]` table says. Properties have subclasses that can draw again."""

    choices: Choices = ()

    def start(self, scenario: Scenario) -> Scenario:
        """Return the scenario from which shrinking starts."""
        return scenario

    def redrawn(self, scenario: Scenario, choices: Choices) -> Iterator["Candidate"]:
        """Yield what other choices make of a scenario."""
        del scenario, choices
        return iter(())

    def milder(self, scenario: Scenario) -> Iterator[Scenario]:
        """Yield the scenario with one fault that is shorter, weaker or earlier, or that hits fewer links or peers."""
        del scenario
        return iter(())

    def assertions(self, scenario: Scenario) -> tuple[Assertion, ...]:
        """Return the assertions that must hold in a changed scenario. They may depend on its peers and faults."""
        return scenario.assertions

    def with_limits(self, scenario: Scenario) -> Scenario:
        """Return the scenario with the `[shrink]` table that its file needs."""
        return scenario


class Candidate(NamedTuple):
    """A scenario with its origin."""

    scenario: Scenario
    origin: Origin
