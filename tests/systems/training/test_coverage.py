"""Coverage counters show effects, not faults: each is zero when its effect is taken off the record."""

from collections import Counter
from collections.abc import Callable
from functools import cache
from typing import Any, Final, NamedTuple

import pytest
from msgspec.structs import replace

from simharness import NS_PER_MS, fault
from simharness.scenario import LinkRef
from simharness.simulator.engine.records import EventRecord, MutationRecord, Record
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario.scenario import Scenario
from simharness.systems.training.checkers.job_facts import job_of
from simharness.systems.training.coverage import REQUIRED, covered, missing
from simharness.systems.training.strategies import HUB, LINK
from tests.scenario_library.library import finished
from tests.systems.training.handwritten_jobs import job_with, outage
from tests.systems.training.sweep_rows import row_of

KINDS: Final = Kinds()
Effect = Callable[[dict[str, Any]], bool]


def donor_dies() -> Scenario:
    """w1 returns and asks w0 for the state. The answers are lost, and then w0 dies."""
    links = (LinkRef(source="w0", target="w1"),)
    loss = fault.LossBurst(at_ns=200 * NS_PER_MS, links=links, prob_ppm=1_000_000, duration_ns=200 * NS_PER_MS)
    return job_with("ring", [loss, *outage("w1", 100, 250), *outage("w0", 320, 480)])


def old_incarnation() -> Scenario:
    """w0 restarts again and again behind a slow link that reorders."""
    links = (LinkRef(source="w0", target=HUB),)
    delay = fault.LatencySpike(at_ns=0, links=links, factor_x100=6_000, duration_ns=400 * NS_PER_MS)
    restarts = [mutation for at_ms in range(12, 400, 24) for mutation in outage("w0", at_ms, at_ms + 12)]
    return replace(job_with("ring", [delay, *restarts]), default_link=replace(LINK, reorder_prob_ppm=300_000))


HANDWRITTEN: Final[dict[str, Callable[[], Scenario]]] = {
    "donor dies": donor_dies,
    "old incarnation": old_incarnation,
    "leaves": lambda: job_with("ring", [fault.ProcessSignal(at_ns=100 * NS_PER_MS, peer="w1")]),
    "lost timer": lambda: job_with("ring", outage("w1", 83, 95, preserve_state=True)),
    "alone": lambda: job_with("ring", outage("w1", 100, 300), workers=2, min_workers=1),
    "two parameters": lambda: job_with("ring", features=1),
}


@cache
def seen(name: str) -> Run:
    """The run of a handwritten or a shipped schedule."""
    return simulate(HANDWRITTEN[name](), KINDS) if name in HANDWRITTEN else finished(f"training/{name}.toml")


def counters(run: Run, records: list[Record]) -> Counter[str]:
    """What a run's records show."""
    facts = job_of(run.scenario)
    assert facts is not None
    return covered(facts, records)


def kind(*kinds: str, **fields: Any) -> Effect:
    """Events of a kind, with these fields."""
    return lambda event: event["kind"] in kinds and all(event.get(name) == value for name, value in fields.items())


def shrunk_view(event: dict[str, Any]) -> bool:
    """A view of one member."""
    return event["kind"] == "TrainView" and len(event["members"]) == 1


class Shown(NamedTuple):
    """A run that raises a counter, and the records that are its effect."""

    run: str
    effect: Effect


EFFECTS: Final = {
    "uneven step": Shown("clean_own", kind("TrainCommit")),
    "epoch end": Shown("clean_own", kind("TrainCommit")),
    "abort during scatter": Shown("death_mid_reduce", kind("TrainView", reason="member_lost")),
    "abort during gather": Shown("hub_crash", kind("Delivered", type_tag="CHUNK")),
    "death after READY or PUSH": Shown("death_after_ready", kind("TrainCommit", step=18)),
    "commit learnt from VIEW": Shown("hub_isolated", kind("Delivered", type_tag="VIEW")),
    "donor transfer": Shown("death_and_rejoin", kind("TrainInstall")),
    "transfer with donor death": Shown("donor dies", kind("TrainInstall")),
    "eviction by suspicion": Shown("pair_cut", kind("TrainEvict")),
    "stale chunk refused": Shown("lossy", kind("TrainReject")),
    "stale push refused": Shown("paused_worker_ps", kind("TrainReject")),
    "duplicate push refused": Shown("lossy_ps", kind("TrainReject", why="duplicate")),
    "old incarnation refused": Shown("old incarnation", kind("TrainReject", why="old_incarnation")),
    "worker left in good order": Shown("leaves", kind("TrainView", reason="left")),
    "backup dropped": Shown("straggler_backup_ps", kind("TrainCommit")),
    "backup starvation rule used": Shown("straggler_backup_ps", kind("TrainCommit")),
    "pause": Shown("hub_isolated", kind("TrainPause")),
    "wake from peer_pause": Shown(
        "paused_worker", kind("TrainGradient", "TrainApply", "TrainInstall", "TrainReject", "TrainCheckpoint")
    ),
    "compute deadline taken by a tick": Shown("lost timer", kind("TrainGradient")),
    "computation slowed": Shown("straggler", kind("TrainGradient")),
    "clock shifted across a lease": Shown("wrong_clocks", kind("TrainPause")),
    "hub restart": Shown("hub_crash", kind("TrainView", reason="start")),
    "rollback": Shown("total_loss", kind("TrainRollback")),
    "rollback over an epoch end": Shown("hub_crash_ps", kind("TrainRollback")),
    "view of one member": Shown("alone", shrunk_view),
    "P < N": Shown("two parameters", kind("TrainCommit")),
    "gradient reused": Shown("death_mid_reduce", kind("TrainGradient")),
    "empty contribution": Shown("clean_own", kind("TrainCommit")),
    "commit applied late": Shown("paused_worker", kind("TrainApply")),
    "dead branch": Shown("dead_branch", kind("TrainApply")),
    "trained again": Shown("total_loss", kind("TrainRollback")),
}
FURTHER: Final = (
    "gradient reused",
    "empty contribution",
    "commit applied late",
    "dead branch",
    "trained again",
)
"""Counters that a batch need not raise. Each shows one of the entries of "deliberately not violations" (section 15)."""
JUDGED: Final = ("discriminating step", "orphan")
"""What an invariant counts."""


def test_every_counter_has_a_suppression() -> None:
    """None is left out."""
    assert {*EFFECTS, *JUDGED} == {*REQUIRED, *FURTHER}


@pytest.mark.parametrize("name", EFFECTS)
@pytest.mark.slow
def test_no_effect_no_count(name: str) -> None:
    """The run raises the counter; the same records without its effect do not, though all faults are there."""
    shown = EFFECTS[name]
    run = seen(shown.run)
    events: list[Record] = list(run.ordered.events)
    assert counters(run, events)[name] > 0
    left = [record for record in events if isinstance(record, MutationRecord) or not shown.effect(event_of(record))]
    assert len(left) < len(events)
    assert counters(run, left)[name] == 0


def event_of(record: Record) -> dict[str, Any]:
    """The event of a record."""
    assert isinstance(record, EventRecord)
    return record.event


@pytest.mark.slow
def test_faults_alone_count_nothing() -> None:
    """The storm's mutations without what they did raise no counter."""
    for name in ("storm", "storm_ps"):
        run = seen(name)
        faults: list[Record] = [record for record in run.ordered.events if isinstance(record, MutationRecord)]
        assert faults
        assert not counters(run, faults)


@pytest.mark.slow
def test_discriminating_steps_and_orphans_are_counted() -> None:
    """A step discriminates if a wrong weighting would show; orphans need the absence of a worker."""
    assert row_of(seen("clean_own"))["counters"].get("orphan", 0) == 0
    row = row_of(seen("one_death"))
    assert row["counters"]["orphan"] > 0
    assert row["counters"]["discriminating step"] == row["discriminating"] > 10
    alone = simulate(job_with("ps", workers=1), KINDS)
    commits = [record.event for record in alone.ordered.events if isinstance(record, EventRecord)]
    short = sum(event["kind"] == "TrainCommit" and event["count"] < 4 for event in commits)
    row = row_of(alone)
    assert row["outcome"] == "Pass"
    assert 0 < row["discriminating"] <= short, "a lone worker can only divide by the size of a full batch"


def test_missing_names_what_a_strategy_lacks() -> None:
    """A batch with a zero names the counter, of its own strategy only."""
    full = dict.fromkeys(REQUIRED, 1)
    assert missing(full, "ring") == missing(full, "ps") == ()
    assert missing(full | {"donor transfer": 0, "backup dropped": 0}, "ring") == ("donor transfer",)
    assert missing(full | {"donor transfer": 0, "backup dropped": 0}, "ps") == ("backup dropped",)
