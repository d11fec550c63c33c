"""Even a short search of a property tries each fault kind."""

import pytest
from hypothesis import strategies as st

import simharness as sim
from simharness.search import session_options
from simharness.search.draws._hypothesis import replayed_draws, seeded_draws
from simharness.search.options import Options
from simharness.search.runner import search
from simharness.stateful.machine_search import searchable_machine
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
    with session_options.using(Options(seed=seed, examples=3)):
        result = search(searchable_machine(ManyKinds))
    assert result.injected >= {kind.kind for kind in KINDS}


def test_dictated_flags_are_replayed_from_the_choices():
    draws = seeded_draws("any")
    assert draws.dictate([True, False, True]) == [True, False, True]
    number = draws(st.integers(0, 50))
    with replayed_draws() as replay:
        replay.aim(draws.choices)
        assert (replay.dictate([False] * 3), replay(st.integers(0, 50))) == ([True, False, True], number)
