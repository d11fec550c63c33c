"""Faults in pairs hit peers that record no event, and spare clients (ruling M9)."""

import pytest

import simharness as sim
from simharness.model.mutations import Partition, Restart
from simharness.properties.seeded_examples import SeededExamples
from tests.properties.test_few_peers import Sender


class Silent(Sender):
    """Sends, and records nothing."""

    def tick(self, now_ns):
        """Send."""
        return super().tick(now_ns)[1:]


class Caller(Sender):
    """Records operations, as a client does."""

    def tick(self, now_ns):
        """Begin an operation."""
        return [sim.RecordEvent({"kind": "Operation", "id": now_ns, "type": "invoke", "call": "read", "key": "x"})]


SERVER = sim.JsonKind("tests.properties.test_fault_pairs:SERVER", Silent)
CLIENT = sim.JsonKind("tests.properties.test_fault_pairs:CLIENT", Caller)


class Paired(sim.SimulationMachine):
    """The servers are a, b and c."""

    scenarios = sim.meshes({SERVER: 3, CLIENT: 2})
    faults = sim.faults(sim.PARTITION, sim.HEAL, sim.RESTART, sim.LOSS_BURST, peers=[SERVER])
    max_duration_ms = 2_000


@pytest.mark.slow
def test_a_restart_often_comes_with_a_cut_that_spares_clients():
    """The cut begins 50 ms later, which independent faults hardly ever do."""
    examples, paired = SeededExamples("paired", Paired), 0
    for seed in range(40):
        mutations = examples.example(seed).scenario.mutations
        restarts = [fault.at_ns for fault in mutations if isinstance(fault, Restart)]
        paired += any(
            isinstance(cut, Partition)
            and cut.at_ns - 50_000_000 in restarts
            and {*cut.peers_a, *cut.peers_b} <= {"a", "b", "c"}
            for cut in mutations
        )
    assert paired >= 4


@pytest.mark.parametrize(
    "change",
    [
        {"faults": sim.faults(sim.PARTITION, sim.RESTART, events=None)},
        {"faults": sim.faults(sim.PARTITION, sim.RESTART, sim.after_events("Elected"))},
        {"faults": sim.faults(sim.LOSS_BURST, sim.RESTART)},
        {"may": lambda _self, _kind: False},
    ],
)
def test_a_property_that_limits_its_faults_has_no_pairs(change):
    assert Paired.fault_pair is not None
    assert type("Limited", (Paired,), change).fault_pair is None
