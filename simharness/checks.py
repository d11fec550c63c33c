"""Built-in assertions, verdicts, and consistency checks of a recorded history.

The most common names, such as `sim.check` and `sim.linearizable`, are at the top level.

Example:
    >>> class SequentialStore(Store):
    ...     assertions = (sim.checks.sequentially_consistent,)
"""

from simharness.simulator.checks.bounds import MessageSizeBounded as MessageSizeBounded
from simharness.simulator.checks.bounds import RelayQueueDepthBounded as RelayQueueDepthBounded
from simharness.simulator.checks.counts import EventRate as EventRate
from simharness.simulator.checks.histories.isolation import is_isolated as is_isolated
from simharness.simulator.checks.histories.judgement import Judgement as Judgement
from simharness.simulator.checks.histories.linearizability import is_linearizable as is_linearizable
from simharness.simulator.checks.histories.linearizability import (
    is_sequentially_consistent as is_sequentially_consistent,
)
from simharness.simulator.checks.histories.models import Model as Model
from simharness.simulator.checks.histories.operations import Operation as Operation
from simharness.simulator.checks.histories.run_checks import sequentially_consistent as sequentially_consistent
from simharness.simulator.checks.named_check import with_parameters as with_parameters
from simharness.simulator.scenario.assertions import Verdict as Verdict
