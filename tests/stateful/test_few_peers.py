"""Properties with one peer, or one peer of each kind: faults after events are aimed at peers and links that exist."""

import pytest

import simharness as sim
from simharness.report.vacuity_text import describe_missed_goals
from simharness.search.coverage.goals import GoalKind
from tests.stateful.running import explore


class Sender:
    """Sends a message to every other peer, and records that."""

    def __init__(self, context):
        self.others = [peer.id for peer in context.peers if peer.id != context.host_id]

    def tick(self, now_ns):
        """Send."""
        return [
            sim.host.RecordEvent({"kind": "Sent"}),
            *(sim.host.Send(peer, {"kind": "hello"}) for peer in self.others),
        ]

    def recv(self, message, now_ns):
        """Ignore the message."""
        return []


SERVER = sim.JsonKind("tests.stateful.test_few_peers:SERVER", Sender, event_kinds=["Sent"])
CLIENT = sim.JsonKind("tests.stateful.test_few_peers:CLIENT", Sender, event_kinds=["Sent"])
FAULTS = (sim.fault.Restart, sim.fault.PeerPause, sim.fault.Partition, sim.fault.LossBurst)


class Few(sim.SimulationMachine):
    """Holds always. The scenario file of each example is run again."""

    assertions = (sim.EventCount(event_kind="Sent", max=100_000),)
    max_duration_ms = 2_000
    max_examples = 60


class Alone(Few):
    scenarios = sim.meshes({SERVER: 1})
    faults = sim.faults(*FAULTS)


class OneOfEach(Few):
    scenarios = sim.meshes({SERVER: 1, CLIENT: 1})
    faults = sim.faults(*FAULTS)


class OnlyTheServer(Few):
    scenarios = sim.meshes({SERVER: 1, CLIENT: 2})
    faults = sim.faults(*FAULTS, peers=[SERVER])


@pytest.mark.parametrize("machine", [Alone, OneOfEach, OnlyTheServer])
@pytest.mark.slow
def test_faults_after_events_have_a_target(machine):
    """Otherwise, the scenario file of an example would be refused."""
    stats, error = explore(machine, twice=True)
    assert error is None
    assert stats.counters["restart"]


@pytest.mark.parametrize(("peers", "has_links"), [(1, False), (2, True)])
@pytest.mark.slow
def test_the_default_faults_suit_the_scenario(peers, has_links):
    """Kinds that cannot apply are not drawn, and do not make the property vacuous."""
    attributes = {"scenarios": sim.meshes({SERVER: peers}), "faults": sim.faults(), "max_examples": 40}
    stats, error = explore(type("Default", (Few,), attributes))
    assert (error, describe_missed_goals(stats.goals)) == (None, [])
    assert stats.counters["restart"]
    faults = {goal.subject for goal in stats.goals if goal.kind == GoalKind.FAULT}
    assert ("partition" in faults) is has_links
    assert not {"relay_kill", "peer_slow", "clock_offset"} & faults
