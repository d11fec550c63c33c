"""The model sees every input of a node, and its first broken rule fails the run."""

import msgspec
import pytest

import simharness as sim
from simharness.search.shrink.signature import first_failure
from simharness.search.verdict_failure import failure_from_verdicts
from simharness.simulator.plugins.registry import KINDS
from simharness.stateful.seeded_examples import property_named
from simharness.systems.swim.assertions import SwimRulesHold
from simharness.systems.swim.messages import Ack
from simharness.systems.swim.model import lockstep
from simharness.systems.swim.model.rules import Broken, Rules
from simharness.systems.swim.model.steps import Step, Tick
from simharness.systems.swim.node import SwimNode
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import swim_cluster, with_model
from simharness.systems.swim.system import SYSTEM
from tests.systems.swim.model.lockstep import broken_rule

CLUSTER = msgspec.structs.replace(
    swim_cluster({"peers": 3, "latency_ms": 10}, duration_ms=2_000, own=lambda peer: {"names": [f"of-{peer}" * 20]}),
    assertions=(SwimRulesHold(),),
)


def test_a_pass_needs_the_model() -> None:
    """Without it nothing was checked."""
    assert sim.simulate(with_model(CLUSTER)).verdicts[0].outcome == "Pass"
    assert sim.simulate(CLUSTER).verdicts[0].outcome == "Inconclusive"
    kills = tuple(sim.fault.PeerKill(at_ns=0, peer=peer.id) for peer in CLUSTER.peers)
    nobody_runs = msgspec.structs.replace(with_model(CLUSTER), mutations=kills)
    assert sim.simulate(nobody_runs).verdicts[0].outcome == "Inconclusive"


def test_a_node_that_skips_all_ticks_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    """It causes no further step, so the host must wake the model."""
    monkeypatch.setattr(SwimNode, "idle_until_ns", lambda _: 10**15)
    assert sim.simulate(with_model(CLUSTER)).verdicts[0].outcome == "Fail"


def test_skipped_ticks_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    """The number and the time of each tick agree, although most ticks are no step."""
    ticks: list[Step] = []

    class Watching(Rules):
        def step(self, step: Step) -> None:
            if isinstance(step.input, Tick):
                ticks.append(step)

    monkeypatch.setattr(lockstep, "GROUPS", (Watching,))
    assert broken_rule(CLUSTER) is None
    assert len(ticks) < 3 * max(step.tick for step in ticks)
    assert len({step.now_ns - step.tick * 50 * sim.NS_PER_MS for step in ticks}) <= 3


def test_the_first_broken_rule_is_the_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    """The note has the rule and the decoded message. Each node reports one rule at most."""

    class NoAcks(Rules):
        def step(self, step: Step) -> None:
            if isinstance(step.input, Ack):
                raise Broken(lockstep.WireRule.GOSSIP_IS_READABLE, "silence", "an Ack")

    monkeypatch.setattr(lockstep, "GROUPS", (NoAcks,))
    run = sim.simulate(with_model(CLUSTER))
    assert run.trace.of_kind("SwimRuleBroken")[0].number < run.trace.of_kind("SwimProbeAcked")[0].number
    (verdict,) = run.verdicts
    assert verdict.outcome == "Fail"
    for part in (
        "rule GOSSIP_IS_READABLE\nrule:     The piggyback",
        "expected: silence",
        "gets Ack(sender=",
        "...of-",
        "(80 characters), owner=",
    ):
        assert part in str(verdict.note)
    assert len(run.trace.of_kind("SwimRuleBroken")) == 3
    failure = failure_from_verdicts(run.verdicts, run.records, property_name="p", scenario=run.scenario)
    assert failure is not None
    assert "broke the rule GOSSIP_IS_READABLE at " in failure.headline
    assert failure.evidence == tuple(str(verdict.note).splitlines()[1:])
    # Another rule is another failure, for a search and for the shrinker.
    first = first_failure(run.scenario, KINDS)
    assert first is not None
    assert failure.signature == str(first.signature) == "swim_rules_hold: GOSSIP_IS_READABLE"


@pytest.mark.parametrize("name", [name for name in SYSTEM.properties if name != "gossip_flap"])
def test_each_property_checks_the_model(name: str) -> None:
    """It is the first assertion, so it is the failure if another one fails at the same time.

    `gossip_flap_rules` checks the model for `gossip_flap`.
    """
    machine = property_named(name)
    assert issubclass(machine, SwimProperty)
    assert machine.assertions[0] == SwimRulesHold()
