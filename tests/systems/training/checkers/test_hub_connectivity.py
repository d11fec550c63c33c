"""A rollback is not needless if the hub could not hear the worker that has a later state."""

import msgspec
import pytest

from simharness import NS_PER_MS, fault
from simharness.extension import Checker
from simharness.scenario import LinkRef
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import simulate
from simharness.systems.training.assertions import TrainStepOrder
from simharness.systems.training.checkers.hub_connectivity import HubConnectivity
from simharness.systems.training.checkers.job_facts import job_of
from simharness.systems.training.strategies import HUB, training_job

TO_HUB = (LinkRef(source="w0", target=HUB),)


def judge_restart(*interruptions: fault.Mutation, bugs: tuple[str, ...] = ()) -> Checker:
    """Return the checker of a job in which `w1` loses its state, so that only `w0` has the newest one."""
    table = {"strategy": "ring", "min_workers": 1, "checkpoint_every": 1_000, "pace_ns": 40 * NS_PER_MS}
    job = training_job({**table, "bugs": list(bugs)}, workers=2, duration_ns=800 * NS_PER_MS)
    faults = (
        *interruptions,
        fault.PeerKill(at_ns=190 * NS_PER_MS, peer="w1"),
        fault.PeerResurrect(at_ns=350 * NS_PER_MS, peer="w1"),
    )
    run = simulate(msgspec.structs.replace(job, mutations=faults, assertions=(TrainStepOrder(),)), KINDS)
    (checker,) = run.evaluation.checkers
    return checker


def assert_justifies_a_rollback(*interruptions: fault.Mutation) -> None:
    checker = judge_restart(*interruptions)
    assert checker.outcome == "Pass", checker.note
    assert "1 rollbacks" in str(checker.note)


def test_a_one_way_cut_towards_the_hub_justifies_a_rollback() -> None:
    assert_justifies_a_rollback(fault.OneWayCut(at_ns=190 * NS_PER_MS, peers_a=("w0",), peers_b=(HUB,)))


def test_the_hub_still_hears_a_worker_that_it_cannot_reach() -> None:
    facts = job_of(training_job({"strategy": "ring"}, workers=2))
    assert facts is not None
    connectivity = HubConnectivity(facts)
    connectivity.follow(0, {"kind": "one_way_cut", "peers_a": [HUB], "peers_b": ["w0"]})
    assert connectivity.known_before_ns("w0", 500 * NS_PER_MS) is not None


def test_a_bandwidth_drop_justifies_a_rollback() -> None:
    drop = fault.BandwidthDrop(at_ns=190 * NS_PER_MS, links=TO_HUB, factor_x100=10**9, duration_ns=50 * NS_PER_MS)
    assert_justifies_a_rollback(drop)


@pytest.mark.parametrize("duration_ms", [1, 10_000], ids=["over", "lasting"])
def test_a_bandwidth_drop_excuses_nothing_while_heartbeats_arrive(duration_ms: int) -> None:
    """The link is nearly idle, so the drop leaves no backlog."""
    drop = fault.BandwidthDrop(at_ns=0, links=TO_HUB, factor_x100=10**5, duration_ns=duration_ms * NS_PER_MS)
    assert judge_restart(drop).outcome == "Pass"
    checker = judge_restart(drop, bugs=("EAGER_ROLLBACK",))
    assert checker.outcome == "Fail", checker.note
    assert "was heard" in str(checker.note)


@pytest.mark.parametrize(
    "silence",
    [
        fault.MessageLoss(at_ns=190 * NS_PER_MS, message_kind="HEARTBEAT", duration_ns=210 * NS_PER_MS),
        fault.MessageDelay(
            at_ns=190 * NS_PER_MS, message_kind="HEARTBEAT", duration_ns=210 * NS_PER_MS, delay_ns=500 * NS_PER_MS
        ),
    ],
)
def test_a_fault_of_heartbeats_justifies_a_rollback(silence: fault.Mutation) -> None:
    """After the silence, the hub hears the restarted worker first, because the other worker's link is slow."""
    slow = fault.RelayBuffer(at_ns=190 * NS_PER_MS, links=TO_HUB, floor_ns=300 * NS_PER_MS, duration_ns=400 * NS_PER_MS)
    assert_justifies_a_rollback(silence, slow)
