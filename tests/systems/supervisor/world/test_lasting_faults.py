"""Faults that last: each leads to progress or to a question in time (R23, R24).

`SEEDS=20 pytest tests/systems/supervisor/world/test_lasting_faults.py` runs each case on 20 seeds.
"""

import os
from collections.abc import Callable

import pytest

from simharness.systems.supervisor.config import NO_BUGS, SECOND, Bugs, SupervisorBug
from simharness.systems.supervisor.world.fault_modes import LASTING
from simharness.systems.supervisor.world.invariants import Violation
from simharness.systems.supervisor.world.lasting_faults import BOUND_S, BOUND_WITH_RESTARTS_S, NEEDS, DrivenJob
from simharness.systems.supervisor.world.params import SHAPES, Shape

pytestmark = pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "1"))))

QUESTIONS = {
    "Find": "call_stuck/find/1",
    "Start": "launch_exhausted/1/1",
    "Stop": "stop_stuck/1/1/1/1",
    "Cessation": "held/",
    **{call: f"call_stuck/{call.lower()}:1/1/1/1" for call in ("Open", "Hold", "Release", "Requeue", "ClearBit")},
}
REPEATED = [(call, mode) for call, modes in LASTING.items() for mode in modes if "call_stuck" in QUESTIONS[call]]


def launched(seed: int, shape: Shape = "slurm", bugs: Bugs = NO_BUGS) -> DrivenJob:
    """Return a job whose first object runs."""
    job = DrivenJob(shape, seed, bugs=bugs)
    job.wait(10)
    job.act([("place", 10)])
    return job


def failing(seed: int, call: str, mode: str, bugs: Bugs = NO_BUGS) -> DrivenJob:
    """Return a job that needs a call which fails from now on."""
    job = DrivenJob("slurm", seed, {"shared": call == "Cessation", "linger_ns": 0}, bugs)
    if call not in ("Start", "Open"):
        job.wait(10)
    job.fail(call, mode)
    job.act(NEEDS[call])
    return job


@pytest.mark.parametrize(("lifetime_s", "latest_s"), [(None, BOUND_S), (20, BOUND_WITH_RESTARTS_S)])
@pytest.mark.parametrize(("call", "mode"), [(call, mode) for call, modes in LASTING.items() for mode in modes])
def test_each_call_has_its_question(seed: int, call: str, mode: str, lifetime_s: int | None, latest_s: int) -> None:
    """It does not come before 180 s. Restarts do not prevent it."""
    job = failing(seed, call, mode)
    job.lifetime_s, start_ns = lifetime_s, job.world.now
    job.wait(latest_s)
    (asked,) = [one for one in job.record.escalations.values() if one.id.startswith(QUESTIONS[call])]
    assert asked.at - start_ns >= 180 * SECOND


@pytest.mark.parametrize(("call", "mode"), REPEATED)
def test_a_short_fault_raises_no_question(seed: int, call: str, mode: str) -> None:
    """The stall is recorded, and ends when the call has its effect."""
    job = failing(seed, call, mode)
    job.wait(130)
    assert job.record.stalled
    job.heal()
    job.wait(300)
    assert not job.record.stalled
    assert not [asked for asked in job.questions() if asked.startswith("call_stuck")]


def test_short_outages_do_not_add_up(seed: int) -> None:
    job = launched(seed)
    for _ in range(4):
        job.fail("Find", "fails")
        job.wait(150)
        job.heal()
        job.wait(15)
    assert not job.record.escalations


@pytest.mark.slow
@pytest.mark.parametrize("call", ["Release", "Requeue"])
def test_a_call_that_is_refused_for_ever(seed: int, call: str) -> None:
    """One question, and few tries while it is open. After the answer the call is tried again at once."""
    job = failing(seed, call, "refused")
    job.wait(3_600)
    (question,) = job.questions()
    assert len(job.record.calls) <= 30
    job.heal()
    job.play(f"0 person answer {question}")
    job.wait(40)
    assert (job.unfinished(), job.record.stalled) == (None, {})


@pytest.mark.parametrize("shape", SHAPES)
def test_a_cancel_needs_no_listing(seed: int, shape: Shape) -> None:
    """The object is stopped at once. Only a Find can show that, so the operator is asked and the job stays open."""
    job = launched(seed, shape)
    job.fail("Find", "fails")
    job.act([("cancel", 40)])
    assert job.canonical is not None
    assert job.canonical.cause == "stopped"
    job.wait(160)
    assert (job.questions(), job.record.cleanup_completed) == (["call_stuck/find/1"], False)
    job.heal()
    job.wait(60)
    assert job.record.settled


def test_a_cancel_stops_an_object_that_the_listing_omits(seed: int) -> None:
    job = launched(seed)
    assert job.canonical is not None
    job.canonical.visible_at = 1 << 62
    job.act([("cancel", 40)])
    assert job.canonical.cause == "stopped"


def test_an_end_that_no_listing_shows(seed: int) -> None:
    job = launched(seed)
    job.fail("Find", "fails")
    job.act([("complete", 200)])
    assert job.questions() == ["call_stuck/find/1"]


@pytest.mark.parametrize("loss", ["preempt", "lose"])
def test_progress_renews_the_retries(seed: int, loss: str) -> None:
    """Six executions publish checkpoints. Then four in a row end before their first one, and the job fails."""
    job = DrivenJob("slurm", seed, {"linger_ns": 0})
    job.wait(10)
    job.act([("place", 70), (loss, 20)] * 6 + [("place", 1), (loss, 20)] * 3)
    assert (job.unfinished(), len(job.record.submissions)) == (None, 10)
    job.act([("place", 1), (loss, 20)])
    assert job.record.outcome is not None
    assert job.record.outcome.cause == "recovery_exhausted"


@pytest.mark.parametrize("shape", SHAPES)
def test_the_last_retry_makes_progress(seed: int, shape: Shape) -> None:
    job = DrivenJob(shape, seed, {"linger_ns": 0})
    job.wait(10)
    job.act([("place", 1), ("preempt", 20)] * 3 + [("place", 70), ("preempt", 20)])
    assert (job.unfinished(), len(job.record.submissions)) == (None, 5)


@pytest.mark.parametrize("tried_s", [0, 10])
def test_a_requeue_outlasts_a_hold(seed: int, tried_s: int) -> None:
    """The hold comes before the first call, or after a call that was lost. The job is requeued once, after the release."""
    job = launched(seed)
    job.fail("Requeue", "dropped")
    job.act([("requeue", tried_s), ("hold", 0)])
    job.heal()
    job.wait(60)
    assert job.canonical is not None
    assert job.canonical.runs == 0
    job.act([("release", 10), ("place", 100)])
    assert (job.canonical.runs, job.canonical.state) == (1, "running")


def _after(*actions: tuple[str, int], fault: tuple[str, str] | None = None) -> Callable[[int, Bugs], DrivenJob]:
    def play(seed: int, bugs: Bugs) -> DrivenJob:
        job = launched(seed, bugs=bugs)
        if fault is not None:
            job.fail(*fault)
        job.act(actions)
        return job

    return play


@pytest.mark.parametrize(
    ("bug", "play"),
    [
        ("SILENT_WITHOUT_LISTING", _after(fault=("Find", "fails"))),
        ("STOP_NEEDS_LISTING", _after(("cancel", 0), fault=("Find", "fails"))),
        ("REPEATS_IN_SILENCE", _after(("requeue", 0), fault=("Requeue", "refused"))),
        ("REQUEUE_FORGOTTEN", _after(("requeue", 0), fault=("Requeue", "dropped"))),
        ("HOLD_ENDS_REQUEUE", _after(("requeue", 0), ("hold", 30), ("release", 0))),
        ("PROGRESS_IGNORED", _after(*[("place", 70), ("preempt", 20)] * 4)),
    ],
)
def test_liveness_finds_the_planted_bug(seed: int, bug: str, play: Callable[[int, Bugs], DrivenJob]) -> None:
    """The world's count of calls or the bound in seconds finds it, whichever comes first."""
    play(seed, NO_BUGS).check_liveness()
    with pytest.raises((Violation, AssertionError), match=r"invariant L|still waits for"):
        play(seed, frozenset({SupervisorBug(bug)})).check_liveness()
