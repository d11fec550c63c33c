"""Properties over a `Space`: each example runs one complete scenario of the space, including its faults."""

from typing import ClassVar, Final

import msgspec
from hypothesis import strategies as st
from hypothesis.stateful import initialize

from simharness.model.mutations import kind_of
from simharness.model.units import NS_PER_S
from simharness.properties.machine import ONE_IN_TWENTY, Base, SimulationMachine, bases
from simharness.properties.origins import SpaceOrigin
from simharness.properties.spaces import Space, drawn
from simharness.properties.vacuity import EFFECT

_STEP_NS: Final = NS_PER_S
"""The interval, in virtual time, at which a run is checked for failures. A failing example ends early."""


class SpaceMachine(SimulationMachine):
    """A property whose examples are the scenarios of a space. There are no fault rules; only the numbers shrink."""

    space: ClassVar[Space]
    max_duration_ms = 0
    max_steps = 1

    def __init_subclass__(cls) -> None:
        """Take name, scenarios and assertions from the space."""
        cls.name, cls.scenarios = cls.space.name, drawn(cls.space)
        cls.assertions = cls.space.assertions
        super().__init_subclass__()

    @initialize(base=st.runner().flatmap(lambda machine: bases(machine.scenarios)), again=ONE_IN_TWENTY)
    def begin(self, *, base: Base, again: bool) -> None:
        """Run a scenario to its end, or until an assertion fails."""
        scenario = base.scenario
        bare = msgspec.structs.replace(scenario, mutations=())
        super().begin(base=Base(bare, base.choices), enabled=tuple(map(kind_of, scenario.mutations)), again=again)
        self._goals |= {EFFECT: False} if scenario.mutations else {}
        for mutation in scenario.mutations:
            self._play_until(mutation.at_ns)
            self.inject(mutation)
        self._play_until(scenario.duration_ns)

    def origin(self) -> SpaceOrigin:
        """Return what this property could have drawn in place of the example: the scenarios of other numbers."""
        return SpaceOrigin(scenarios=self.scenarios, declared=self.assertions, choices=self._base.choices)

    def _play_until(self, at_ns: int) -> None:
        while self.now_ns < at_ns:
            self._guarded(lambda: self.run.advance(min(self.now_ns + _STEP_NS, at_ns)))
            self.assertions_hold()
