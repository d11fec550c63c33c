"""A bug that needs two faults: an old answer is delayed until its addressee has restarted."""

from itertools import pairwise

import pytest

import simharness as sim
from simharness.stateful.seeded_examples import SeededExamples

LEASE_NS = 1_000_000_000


class Server:
    """Lends a lock for a second. A server that has restarted waits until the leases of the earlier process are over."""

    def __init__(self, context):
        self.holder, self.until_ns = None, context.clock.now_ns + (LEASE_NS if context.instance else 0)

    def recv(self, message, now_ns):
        """Grant the lock if it is free, and extend the lease of its holder."""
        if not isinstance(message, sim.host.Received) or message.message["kind"] != "acquire":
            return []
        asker = message.message["from"]
        if self.holder != asker and now_ns < self.until_ns:
            return []
        self.holder, self.until_ns = asker, now_ns + LEASE_NS
        return [
            sim.host.RecordEvent({"kind": "Granted", "to": asker}),
            sim.host.Send(asker, {"kind": "granted", "round": message.message["round"]}),
        ]


class Worker:
    """Asks for the lock in rounds. A lease counts from the first request of its round, which is on the safe side."""

    def __init__(self, context):
        self.id, self.server = context.host_id, context.peers[0].id
        self.round = 0  # the bug: a restarted worker numbers its rounds as the earlier process did
        self.since_ns, self.asked_ns, self.next_ns = None, 0, 0

    def tick(self, now_ns):
        """Ask, again every 200 ms. Without an answer for a second, begin a new round."""
        if now_ns < self.next_ns:
            return []
        if self.since_ns is None or now_ns >= self.since_ns + LEASE_NS:
            self.since_ns, self.round = now_ns, 1 - self.round
        elif now_ns < self.asked_ns + 200_000_000:
            return []
        self.asked_ns = now_ns
        return [sim.host.Send(self.server, {"kind": "acquire", "from": self.id, "round": self.round})]

    def recv(self, message, now_ns):
        """Hold the lock if the answer belongs to this round."""
        if (
            not isinstance(message, sim.host.Received)
            or self.since_ns is None
            or message.message["round"] != self.round
        ):
            return []
        until_ns, self.since_ns = self.since_ns + LEASE_NS, None
        self.next_ns = until_ns + 500_000_000
        return [sim.host.RecordEvent({"kind": "Held", "until_ns": until_ns})] if now_ns < until_ns else []


KIND = sim.JsonKind(
    "tests.stateful.test_two_faults:KIND",
    lambda context: (Server if context.host_id == context.peers[0].id else Worker)(context),
    event_kinds=["Held", "Granted"],
)


@sim.check
def one_holder(run):
    """One worker at most holds the lock."""
    held = [line for line in run.events if line.kind == "Held"]
    broken = [
        line for before, line in pairwise(held) if line.host != before.host and line.at_ns < before.event["until_ns"]
    ]
    return sim.CheckResult(len(held), broken)


class OneHolder(sim.SimulationMachine):
    """Whatever fails, one worker at most holds the lock."""

    scenarios = sim.meshes(KIND, peers=sim.ints(3, 4), link=sim.links(latency_ms=sim.ints(5, 50), occupancy="wire"))
    faults = sim.faults(
        sim.fault.Partition,
        sim.fault.Heal,
        sim.fault.Restart,
        sim.fault.PeerPause,
        sim.fault.MessageDelay,
        sim.fault.MessageLoss,
    )
    assertions = (one_holder,)
    max_duration_ms = 10_000


@pytest.mark.slow
def test_a_late_answer_reaches_the_next_process():
    """About one example in two hundred finds it."""
    examples = SeededExamples("one_holder", OneHolder)
    runs = (examples.example(seed).ran.run for seed in range(2_000))
    assert any(verdict.outcome == "Fail" for run in runs for verdict in run.verdicts)
