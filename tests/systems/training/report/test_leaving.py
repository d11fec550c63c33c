"""Workers that end in good order, and workers without samples: the job goes on, and every step is judged."""

from typing import Any

import msgspec
import pytest

from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.network import LossBurst
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect, ProcessSignal
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import Mutation
from simharness.support.units import NS_PER_MS
from simharness.systems.training.assertions import TrainProgress
from simharness.systems.training.strategies import SIX_INVARIANTS, training_job

LEAVE_MS = 203
PROGRESS = TrainProgress(after_ns=400 * NS_PER_MS, within_ns=400 * NS_PER_MS, min_steps=5)


def run(table: dict[str, Any], *mutations: Mutation, more: tuple[Assertion, ...] = (PROGRESS,)) -> Run:
    """Play 800 ms of a job of three workers; everything that is asserted passes."""
    job = training_job({"pace_ns": 20 * NS_PER_MS, **table}, workers=3, duration_ns=800 * NS_PER_MS)
    played = simulate(msgspec.structs.replace(job, mutations=mutations, assertions=(*SIX_INVARIANTS, *more)), Kinds())
    assert [(one.kind, one.outcome, one.note) for one in played.verdicts if one.outcome != "Pass"] == []
    return played


def events(played: Run, kind: str, host: str = "") -> list[tuple[int, dict[str, Any]]]:
    """Return the records of a kind with their times, of one host if given."""
    found = [
        (record.virtual_time_ns, getattr(record, "event", {}))
        for record in played.records
        if host in ("", record.host_id)
    ]
    return [(at_ns, event) for at_ns, event in found if event.get("kind") == kind]


@pytest.mark.parametrize("policy", ["own", "reshard"])
@pytest.mark.parametrize("strategy", ["ring", "ps"])
def test_a_worker_leaves_in_good_order(strategy: str, policy: str) -> None:
    """After SIGTERM its step is committed with its part, then the others go on without waiting for its lease; it may return."""
    signal = ProcessSignal(at_ns=LEAVE_MS * NS_PER_MS, peer="w1")
    back = PeerResurrect(at_ns=500 * NS_PER_MS, peer="w1", preserve_state=False)
    played = run({"strategy": strategy, "data_policy": policy}, signal, back)
    views = [
        (at_ns, event["reason"], [name for name, _ in event["members"]]) for at_ns, event in events(played, "TrainView")
    ]
    (left_ns, _, members), *_ = [view for view in views if view[1] == "left"]
    assert members == ["w0", "w2"]
    assert left_ns - signal.at_ns < 40 * NS_PER_MS  # half a lease
    assert views[-1][2] == ["w0", "w1", "w2"]
    computed = {event["seq"] for at_ns, event in events(played, "TrainGradient", "w1") if at_ns < left_ns}
    parts = [part for _, event in events(played, "TrainCommit") for part in event["contributions"]]
    used = {seq for name, incarnation, seq, _ in parts if (name, incarnation) == ("w1", 1)}
    assert computed == used


def left_ms(played: Run) -> float:
    """Return when the others went on without w1."""
    return next(at_ns for at_ns, event in events(played, "TrainView") if len(event["members"]) == 2) / NS_PER_MS


@pytest.mark.parametrize("strategy", ["ring", "ps"])
@pytest.mark.parametrize("signal_ms", [262, 300, 330])
def test_a_step_that_outlasts_the_lease(strategy: str, signal_ms: int) -> None:
    """Steps take 120 ms, leases 80 ms: the worker stays until its step is committed with its part, and the others go on at once."""
    table = {"strategy": strategy, "pace_ns": 0, "batch_size": 3, "compute_ns_per_sample": 40 * NS_PER_MS}
    played = run(table, ProcessSignal(at_ns=signal_ms * NS_PER_MS, peer="w1"), more=())
    parts = [[part[0] for part in event["contributions"]] for _, event in events(played, "TrainCommit")]
    assert ["w1" in workers for workers in parts[:5]] == [True] * 3 + [False] * 2
    assert 370 < left_ms(played) < 385


@pytest.mark.parametrize(
    ("table", "latest_ms"),
    [
        ({"strategy": "ring", "pace_ns": 200 * NS_PER_MS}, 405),  # the commit of the step waits for the pace
        ({"strategy": "ps", "pace_ns": 200 * NS_PER_MS}, LEAVE_MS + 10),  # no step is open
        ({"strategy": "ps", "shard_sizes": [7, 0, 4]}, LEAVE_MS + 10),
        ({"strategy": "ring", "shard_sizes": [7, 0, 4]}, LEAVE_MS + 20),
        ({"strategy": "ring", "steps": 5}, LEAVE_MS + 10),
        ({"strategy": "ps", "steps": 5}, LEAVE_MS + 10),
    ],
)
def test_the_others_go_on_before_the_lease_is_over(table: dict[str, Any], latest_ms: int) -> None:
    """Whether the worker waits for the pace, has no samples or has nothing left to do."""
    played = run(table, ProcessSignal(at_ns=LEAVE_MS * NS_PER_MS, peer="w1"), more=())
    assert LEAVE_MS < left_ms(played) < latest_ms


@pytest.mark.parametrize("strategy", ["ring", "ps"])
def test_a_worker_that_gets_no_answer_says_that_it_ends(strategy: str) -> None:
    """Nothing from the hub reaches it: it leaves after a lease, and the others do not wait for another one."""
    deaf = LossBurst(
        at_ns=200 * NS_PER_MS,
        links=(LinkRef(source="hub", target="w1"),),
        prob_ppm=1_000_000,
        duration_ns=500 * NS_PER_MS,
    )
    played = run({"strategy": strategy}, deaf, ProcessSignal(at_ns=LEAVE_MS * NS_PER_MS, peer="w1"))
    assert left_ms(played) < LEAVE_MS + 80 + 15


@pytest.mark.parametrize("strategy", ["ring", "ps"])
@pytest.mark.parametrize("killed", [False, True])
def test_the_last_worker_with_samples_leaves(strategy: str, killed: bool) -> None:
    """The rest have nothing to train on: the job pauses instead of committing empty steps, and goes on when it is back.

    `preserve_state` makes no difference: a process that has ended, or was about to, starts anew.
    """
    signal = ProcessSignal(at_ns=LEAVE_MS * NS_PER_MS, peer="w1")
    kill = [PeerKill(at_ns=signal.at_ns + 1, peer="w1")] if killed else []
    back = PeerResurrect(at_ns=350 * NS_PER_MS, peer="w1", preserve_state=True)
    played = run({"strategy": strategy, "shard_sizes": [0, 9, 0]}, signal, *kill, back)
    assert [event["why"] for _, event in events(played, "TrainPause")] == ["no_samples"]


@pytest.mark.parametrize(
    ("back_ms", "preserve_state"), [(LEAVE_MS - 1, False), (LEAVE_MS + 1, False), (300, True), (300, False)]
)
def test_a_rollback_after_a_worker_has_left(back_ms: int, preserve_state: bool) -> None:
    """A return before the signal changes nothing, so the hub cannot count on the worker's state when all others are lost.

    A return while the worker leaves waits for its end.
    """
    signal = ProcessSignal(at_ns=LEAVE_MS * NS_PER_MS, peer="w1")
    back = PeerResurrect(at_ns=back_ms * NS_PER_MS, peer="w1", preserve_state=preserve_state)
    faults = sorted((signal, back), key=lambda fault: fault.at_ns)
    kills = [PeerKill(at_ns=350 * NS_PER_MS, peer=peer) for peer in ("w0", "w2")]
    returns = [PeerResurrect(at_ns=360 * NS_PER_MS, peer=peer) for peer in ("w0", "w2")]
    played = run({"strategy": "ring", "checkpoint_every": 1000}, *faults, *kills, *returns, more=())
    assert len(events(played, "TrainRollback")) == (back_ms < LEAVE_MS)


@pytest.mark.parametrize("strategy", ["ring", "ps"])
def test_a_worker_without_samples(strategy: str) -> None:
    """It holds the state and contributes nothing."""
    played = run({"strategy": strategy, "shard_sizes": [7, 0, 4]})
    for _, commit in events(played, "TrainCommit"):
        assert all(name != "w1" or not count for name, _, _, count in commit["contributions"])
