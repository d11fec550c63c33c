"""Each registered assertion of the core and of the plugins has tests."""

from simharness.processes.faults.stalls_occur import StallsOccur
from simharness.simulator.checks.applies import Applies
from simharness.stateful.steps.rules_hold import RulesHold
from simharness.systems.supervisor.assertions import SupervisorInvariantsHold, SupervisorSettlesWithin
from simharness.systems.swim.assertions import SwimRulesHold
from simharness.systems.training.assertions import TRAINING_INVARIANTS
from tests.simulator.checks.registered import ASSERTION_TYPES
from tests.simulator.checks.strategies import OF_KIND


def test_the_strategies_cover_the_catalogue() -> None:
    """No kind of §10.1 is left out; those of training, of the supervisor, of rules and of SWIM's model have tests of their own."""
    of_supervisor = (SupervisorInvariantsHold, SupervisorSettlesWithin)
    of_files = (RulesHold, StallsOccur, Applies)
    assert {*OF_KIND, *TRAINING_INVARIANTS, *of_supervisor, *of_files, SwimRulesHold} == set(ASSERTION_TYPES)
