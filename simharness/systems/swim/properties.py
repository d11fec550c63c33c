"""The base class of the SWIM properties in `properties/swim/`."""

import simharness as sim
from simharness.systems.swim.assertions import SwimRulesHold
from simharness.systems.swim.strategies import with_model


class SwimProperty(sim.SimulationMachine):
    """A property that also checks every node against the protocol model (`model/`).

    A subclass declares `scenarios` and `assertions` as usual, and the model's assertion is put
    first. The model does not know which bugs are enabled, so a planted bug breaks a rule just as a
    real bug would.
    """

    def __init_subclass__(cls) -> None:
        """Switch the model on in the scenarios of the subclass, and add its assertion."""
        super().__init_subclass__()
        if "scenarios" in vars(cls):  # inherited scenarios were handled with their own class
            cls.scenarios = cls.scenarios.map(with_model)
        if SwimRulesHold() not in cls.assertions:
            cls.assertions = (SwimRulesHold(), *cls.assertions)
