"""`sim.faults(from_ms=...)` keeps the fault rules, the nemesis and the shrinker away from the start of a run."""

import pytest
from hypothesis.stateful import rule

import simharness as sim
from simharness.stateful.seeded_examples import SeededExamples
from simharness.support.errors import ArgumentError
from tests.stateful.running import explore
from tests.stateful.test_nemesis import MS, SERVER


class _LateFaults(sim.SimulationMachine):
    scenarios = sim.meshes({SERVER: 3})
    faults = sim.faults(sim.fault.Restart, sim.fault.PeerPause, sim.fault.PeerSlow, from_ms=600)
    assertions = (sim.EventCount(event_kind="Mutation", max=1_000),)
    max_duration_ms = 1_000


@pytest.mark.slow
def test_no_fault_begins_earlier_or_follows_an_event():
    examples = SeededExamples("late", _LateFaults)
    scenarios = [examples.example(seed).scenario for seed in range(60)]
    assert not any(scenario.triggered for scenario in scenarios)
    assert min(fault.at_ns for scenario in scenarios for fault in scenario.mutations) >= 600 * MS


@pytest.mark.slow
def test_an_early_fault_of_a_user_does_not_enable_the_built_in_rules():
    class WithOwnFault(_LateFaults):
        @rule()
        def heal_early(self):
            self.inject(sim.fault.Heal(at_ns=self.now_ns))

    examples = SeededExamples("late", WithOwnFault)
    faults = [fault for seed in range(10) for fault in examples.example(seed).scenario.mutations]
    assert {fault.kind for fault in faults if fault.at_ns < 600 * MS} == {"heal"}


@pytest.mark.slow
def test_the_shrinker_moves_no_fault_earlier():
    class AnyFaultFails(_LateFaults):
        assertions = (sim.EventCount(event_kind="Mutation", max=1),)

    _, error = explore(AnyFaultFails)
    assert error.failure.scenario.mutations[0].at_ns >= 600 * MS


@pytest.mark.parametrize(("kinds", "from_ms"), [((sim.after_events("Elected"),), 5), ((), -1), ((), 0.5)])
def test_a_wrong_start_is_refused(kinds, from_ms):
    with pytest.raises(ArgumentError, match="from_ms"):
        sim.faults(*kinds, from_ms=from_ms)
