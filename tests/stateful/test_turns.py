"""Even a short search of a property tries each fault kind."""

import pytest

import simharness as sim
from tests.stateful.running import explore
from tests.stateful.test_nemesis import SERVER

KINDS = (
    *(sim.fault.Partition, sim.fault.OneWayCut, sim.fault.Restart, sim.fault.PeerPause),
    *(sim.fault.LatencySpike, sim.fault.LossBurst, sim.fault.DuplicateBurst, sim.fault.RelayBuffer),
)


class ManyKinds(sim.SimulationMachine):
    scenarios = sim.meshes({SERVER: 3})
    faults = sim.faults(*KINDS, sim.fault.Heal, duration_ms=sim.ints(100, 400))
    max_duration_ms = 3_000


@pytest.mark.parametrize("seed", range(3))
def test_three_examples_inject_each_kind(seed):
    result, _ = explore(ManyKinds, seed=seed, examples=3)
    assert result.injected >= {kind.kind for kind in KINDS}
