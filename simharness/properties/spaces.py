"""Scenario spaces: named numbers with ranges, and a function that builds a complete scenario from them.

Hypothesis draws and shrinks the numbers (`drawn`); a sweep derives them from a seed (`Space.scenario`). The scenario includes
faults, snapshots and duration.
"""

from collections.abc import Callable, Mapping

import msgspec
from hypothesis import strategies as st

from simharness.checks.templates import Facts
from simharness.model.rng import Root
from simharness.model.scenario import Scenario
from simharness.properties.declared_assertions import Declared, bound
from simharness.properties.number_strategies import ints, seeds

Numbers = Mapping[str, int]

Range = range | tuple[int, ...]
"""The values of one number: every step of a range, both ends included, or a list, simplest first."""


class Space(msgspec.Struct, frozen=True, kw_only=True):
    """A scenario space with its assertions."""

    name: str
    numbers: Mapping[str, Range]
    """Drawn in this order."""
    build: Callable[[Numbers], Scenario]
    """Builds a complete scenario from the numbers, without assertions. The seed is set afterwards."""
    assertions: tuple[Declared, ...] = ()

    def scenario(self, seed: int) -> Scenario:
        """Return the scenario of a seed: a pure function of the space and the seed.

        The numbers come from the stream ("mutation", 0) under the seed, one draw each; the scenario's own seed is the same.
        """
        return self.with_assertions(self.base(self.numbers_of(seed), seed))

    def numbers_of(self, seed: int) -> Numbers:
        """Return the numbers of a seed."""
        stream = Root(seed).mutation(0)
        return {name: values[stream.below(len(values))] for name, values in self.numbers.items()}

    def base(self, numbers: Numbers, seed: int) -> Scenario:
        """Return the scenario of these numbers, without assertions."""
        return msgspec.structs.replace(self.build(numbers), name=self.name, seed=seed)

    def with_assertions(self, scenario: Scenario) -> Scenario:
        """Return a complete scenario with the assertions of the space."""
        return msgspec.structs.replace(scenario, assertions=bound(self.assertions, template_facts(scenario)))


def template_facts(scenario: Scenario) -> Facts:
    """Return the facts of a complete scenario, for templates."""
    bare = msgspec.structs.replace(scenario, mutations=())
    return Facts(scenario=bare, end_ns=scenario.duration_ns, mutations=scenario.mutations)


@st.composite
def drawn(draw: st.DrawFn, space: Space) -> Scenario:
    """Return scenarios of a space, without assertions. They shrink to the first value of every number and to seed 0."""
    seed = draw(seeds())
    return space.base({name: draw(_choice(values)) for name, values in space.numbers.items()}, seed)


def _choice(values: Range) -> st.SearchStrategy[int]:
    if isinstance(values, range):
        return ints(values[0], values[-1], step=values.step)
    return st.sampled_from(values)
