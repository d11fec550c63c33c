"""A job continues with a majority while faults last, and loses no step when it stops (design, section 7)."""

from collections.abc import Sequence
from itertools import combinations, pairwise
from pathlib import Path
from typing import Any, get_args

import pytest
from msgspec.structs import replace

from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect, PeerSlow, ProcessSignal
from simharness.simulator.scenario.mutations import Mutation  # noqa: TC001  # its module is loaded anyway
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.loader import loads
from simharness.systems.training.admission import Admission
from simharness.systems.training.config import STRATEGIES
from simharness.systems.training.events import TrainingEvent
from simharness.systems.training.kind import KIND_HUB
from simharness.systems.training.messages import Message, Push, Ready, StepCommit
from simharness.systems.training.strategies import SIX_INVARIANTS, progress_bound_ns, training_job
from simharness.systems.training.worker import Worker
from tests.systems.training.claims import all_claims
from tests.systems.training.jobs import job
from tests.systems.training.report.test_leaving import events
from tests.systems.training.test_recovery import steps_after
from tests.systems.training.world import World

MS = 1_000_000
CASES = Path(__file__).with_name("cases")
each_strategy = pytest.mark.parametrize("strategy", STRATEGIES)


def case(name: str, strategy: str, bug: str = "") -> Scenario:
    """Return a file of `cases/` under a strategy, with a planted bug if one is named."""
    fields = f'strategy = "{strategy}", bugs = {[bug] if bug else []}'
    return loads((CASES / f"{name}.toml").read_text("utf-8").replace('strategy = "ring"', fields), KINDS)


def passing(scenario: Scenario) -> Run:
    """Run a scenario with the six invariants added. Nothing may fail."""
    run = simulate(replace(scenario, assertions=(*SIX_INVARIANTS, *scenario.assertions)), KINDS)
    assert [(verdict.kind, verdict.note) for verdict in run.verdicts if verdict.outcome == "Fail"] == []
    return run


@each_strategy
@pytest.mark.parametrize(
    ("name", "faulty"),
    [("crash_loop", "w2"), ("hung_worker", "w2"), ("healthy_workers_evicted", "w3"), ("no_final_checkpoint", "")],
)
def test_a_reported_failure(name: str, faulty: str, strategy: str) -> None:
    """Commits are within the bound of each other, and no healthy worker is evicted."""
    scenario = case(name, strategy)
    run = passing(scenario)
    assert {event["peer"] for _, event in events(run, "TrainEvict")} <= {faulty}
    times = [0, *[at_ns for at_ns, _ in events(run, "TrainCommit")], *[scenario.duration_ns] * bool(faulty)]
    assert max(later - earlier for earlier, later in pairwise(times)) < progress_bound_ns(scenario)


@pytest.mark.parametrize(
    ("name", "bug", "strategy"),
    [
        *[("crash_loop", "INSTANT_REJOIN", strategy) for strategy in STRATEGIES],
        *[("hung_worker", "NO_STEP_DEADLINE", strategy) for strategy in STRATEGIES],
        *[("no_final_checkpoint", "LAST_STEP_UNSAVED", strategy) for strategy in STRATEGIES],
        ("healthy_workers_evicted", "ACCUSER_TRUSTED", "ring"),
    ],
)
def test_each_case_fails_with_its_bug(name: str, bug: str, strategy: str) -> None:
    assert [verdict.outcome for verdict in simulate(case(name, strategy, bug), KINDS).verdicts] == ["Fail"]


# --- the deadline -----------------------------------------------------------------------------------------------------


@each_strategy
def test_a_member_whose_results_are_lost_is_evicted(strategy: str) -> None:
    """Its heartbeats arrive and it follows the hub, but the step still waits for it."""
    world = World(job(3, strategy=strategy, pace_ns=50 * MS))
    world.cut = lambda source, _target, message: source == "w01" and isinstance(message, Ready | Push)
    world.run(600 * MS)
    all_claims(world)
    assert [record["peers"] for record in world.of("TrainOverdue")] == [["w01"]]
    assert [(record["peer"], record["why"]) for record in world.of("TrainEvict")] == [("w01", "late")]
    assert steps_after(world, 0) > 5


@each_strategy
def test_the_timeout_grows_for_a_slow_job(strategy: str) -> None:
    """All workers need more than the timeout. None is evicted, and only the first step is repeated."""
    world = World(job(3, strategy=strategy, step_timeout_ns=100 * MS, shard_sizes=[40, 40, 41]))
    for process in world.processes.values():
        if isinstance(process, Worker):
            process.slow(7_500)  # 300 ms for a batch
    world.run(1_700 * MS)
    assert not world.of("TrainEvict")
    assert {record["step"] for record in world.of("TrainOverdue")} == {0}
    assert steps_after(world, 0) == 4


@each_strategy
def test_a_needed_worker_that_hangs_is_reported_and_tried_again(strategy: str) -> None:
    """The job needs all workers. One computation hangs, and the next one does not."""
    table = {"strategy": strategy, "min_workers": 3, "pace_ns": 50 * MS}
    hang = PeerSlow(at_ns=0, peer="w1", factor_x100=100_000_000, duration_ns=100 * MS)
    run = passing(replace(training_job(table, workers=3, duration_ns=500 * MS), mutations=(hang,)))
    assert [event["peers"] for _, event in events(run, "TrainOverdue")] == [["w1"]]
    assert events(run, "TrainCommit")


# --- admission --------------------------------------------------------------------------------------------------------


def test_the_hold_off_doubles_up_to_a_limit_and_is_forgotten() -> None:
    """The first failure here is a crash, which has no hold-off."""
    admission, now_ns, waits = Admission(10), 0, []
    for pause_ns in (0, 0, 0, 0, 0, 0, 0, 640):
        now_ns += pause_ns
        admission.hold_off(0, now_ns, crashed=not waits)
        waits.append(next(wait for wait in range(1_000) if not admission.is_held_off(0, now_ns + wait)))
        now_ns += waits[-1]
    assert waits == [0, 20, 40, 80, 160, 320, 320, 10]


@each_strategy
def test_a_repeated_offender_returns_later_each_time(strategy: str) -> None:
    """The times between an eviction and the next view with the worker grow."""
    views = events(passing(case("hung_worker", strategy)), "TrainView")
    absences = [back_ns - out_ns for (out_ns, view), (back_ns, _) in pairwise(views) if len(view["members"]) == 2]
    assert len(absences) >= 3
    assert all(absence_ns >= 200 * MS << number for number, absence_ns in enumerate(absences))


def majority(workers: Sequence[int]) -> bool:
    """Tell whether these are most of five workers."""
    return len(workers) >= 3


def test_a_worker_that_is_held_off_is_admitted_only_if_needed() -> None:
    """A hold-off does not apply to a worker that the job needs."""
    admission = Admission(10)
    for worker in (0, 1):
        admission.hold_off(worker, 0, crashed=False)
    assert admission.choose(range(5), (), majority, 1) == [2, 3, 4]
    assert admission.choose(range(4), (), majority, 1) == [0, 2, 3]


@pytest.mark.parametrize("faulty", list(combinations(range(5), 2)), ids=str)
def test_every_order_of_reports_ends_in_a_healthy_view(faulty: tuple[int, int]) -> None:
    """Two of five workers break any one of their links in each view, after false reports about all others."""

    def longest(reports: list[tuple[int, ...]], seen: dict[Any, int]) -> int:
        admission = Admission(0)
        for report in [*[(worker,) for worker in range(5) if worker not in faulty], *reports]:
            admission.blame([report])
        members = admission.choose(range(5), faulty, majority, 0)
        links = [link for link in combinations(members, 2) if set(link) & set(faulty)]
        assert not set(links) & set(reports)
        key = frozenset(reports)
        if key not in seen:
            seen[key] = max([1 + longest([*reports, link], seen) for link in links], default=0)
        return seen[key]

    assert 0 < longest([], {}) <= 7  # the links of two workers among five


# --- stops ------------------------------------------------------------------------------------------------------------


@each_strategy
@pytest.mark.parametrize("hub_too", [False, True])
@pytest.mark.parametrize("bugs", [[], ["STOP_UNSAVED"]], ids=str)
def test_an_orderly_stop_is_saved(strategy: str, bugs: list[str], hub_too: bool) -> None:
    """After SIGTERM and a restart of all machines, the job continues at the step where it stopped."""
    table = {"strategy": strategy, "pace_ns": 40 * MS, "checkpoint_every": 1_000, "bugs": bugs}
    peers = ("w0", "w1", "w2", "hub")
    faults: list[Mutation] = [ProcessSignal(at_ns=130 * MS, peer=peer) for peer in peers[: 3 + hub_too]]
    faults += [PeerKill(at_ns=300 * MS, peer=peer) for peer in peers]
    faults += [PeerResurrect(at_ns=310 * MS, peer=peer) for peer in peers]
    run = passing(replace(training_job(table, workers=3, duration_ns=700 * MS), mutations=tuple(faults)))
    assert len(events(run, "TrainRollback")) == len(bugs)
    assert events(run, "TrainCommit")[-1][0] > 600 * MS


def test_a_worker_stays_until_it_has_the_last_commit() -> None:
    """The commit is lost once, and the only worker still saves its step."""
    world = World(job(1, pace_ns=50 * MS, checkpoint_every=1_000))
    world.run(120 * MS)
    worker, lost = world.processes["w00"], list[Message]()

    def cut(_source: str, _target: str, message: Message) -> bool:
        if isinstance(message, StepCommit) and not lost:
            lost.append(message)
            return True
        return worker.left

    world.cut = cut
    worker.leave(world.now_ns)
    world.run(250 * MS)
    assert [record["step"] for record in world.of("TrainCheckpoint")] == [len(world.of("TrainCommit"))] == [3]


def test_a_new_process_that_stops_keeps_the_checkpoint() -> None:
    """It has only state 0 in memory."""
    faults: tuple[Mutation, ...] = (
        *(PeerKill(at_ns=150 * MS, peer="hub"), PeerKill(at_ns=150 * MS, peer="w0")),
        *(PeerResurrect(at_ns=160 * MS, peer="w0"), ProcessSignal(at_ns=170 * MS, peer="w0")),
    )
    scenario = training_job({"strategy": "ring", "pace_ns": 20 * MS}, workers=1, duration_ns=300 * MS)
    assert [event["step"] for _, event in events(passing(replace(scenario, mutations=faults)), "TrainCheckpoint")] == [
        5
    ]


def test_the_kinds_declare_every_event() -> None:
    """Otherwise a misspelt name in "no rollback" would pass."""
    assert KIND_HUB.event_kinds == tuple([event.__name__ for event in get_args(TrainingEvent)])
