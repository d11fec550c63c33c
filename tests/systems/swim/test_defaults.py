"""A property of SWIM needs no settings."""

import pytest

import simharness as sim
from simharness.systems.swim.assertions import ConvergenceAfter, NoFlapWhileProbesOk
from tests.stateful.running import explore


@pytest.mark.slow
@pytest.mark.parametrize("examples", [3, pytest.param(40, marks=pytest.mark.nightly)])
def test_a_default_mesh_survives_the_default_faults(examples: int) -> None:
    """No peer flaps, and the views converge after the faults."""

    class Swim(sim.SimulationMachine):
        scenarios = sim.meshes("swim", peers=4)
        faults = sim.faults()
        assertions = (NoFlapWhileProbesOk.each_peer(), ConvergenceAfter.in_quiet_phase(within_ms=30_000))
        quiet_ms = 30_000
        max_examples = examples

    result, failure = explore(Swim, seed=1)
    assert failure is None
    assert result.counts.outcomes["Pass"] == 5 * result.counts.examples
