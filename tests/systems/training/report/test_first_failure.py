"""When a run broke is when a fold turned to Fail; a run that was stopped is shown up to there, with when, where and why."""

from pathlib import Path
from typing import Any, Final

import msgspec
import pytest

from simharness import NS_PER_MS
from simharness.cli.main import main
from simharness.simulator.bundle.digest import event_lines
from simharness.simulator.checks.evaluation import Evaluation
from simharness.simulator.engine.records import EventRecord, MutationRecord
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario.faults.peers import ClockOffset
from simharness.simulator.scenario.scenario import Scenario
from simharness.stateful.seeded_examples import DrawnExample
from simharness.support.canonical_json import parse
from simharness.support.errors import EngineAbort
from simharness.systems.training.events import TrainView
from simharness.systems.training.parameter_server import ServerHub
from simharness.systems.training.planted_bugs import SWEPT_BUGS, PlantedTrainingBug
from simharness.systems.training.report.first_failure import (
    GUARD_ADVICE,
    abort_of,
    advice_for,
    describe_abort,
    first_break,
)
from simharness.systems.training.report.report_schema import RunAbort
from simharness.systems.training.report.runner import run_file
from simharness.systems.training.strategies import LINK
from simharness.systems.training.sweep import Jobs, timeline
from tests.documents import ROOT
from tests.systems.training.handwritten_jobs import job_with, outage
from tests.systems.training.report.reports import KINDS, file
from tests.systems.training.sweep_rows import row_of, runs_of

SAID: Final = "aborted at 0.180920 s virtual, at w0: training-guard-hole, the ring of step 7 ended with 64 of 72 bytes"
NAMED = ["--seed", "2", "--option=training.strategy=ring", "--option=training.policy=own"]


def turned(played: Run) -> dict[int, tuple[int, int | None]]:
    """Return time and line at which each checker turned to Fail; the line is None if that was at the end of a window."""
    evaluation = Evaluation(played.scenario, str)
    found: dict[int, tuple[int, int | None]] = {}

    def look(at_ns: int, line: int | None) -> None:
        for place, checker in enumerate(evaluation.checkers):
            if checker.outcome == "Fail" and place not in found:
                found[place] = at_ns, line

    for line, record in enumerate(played.ordered.events):
        assert isinstance(record, EventRecord | MutationRecord)
        evaluation.router.event(record.virtual_time_ns, record.host_id, record.kind_tag, record.event, line)
        look(record.virtual_time_ns, line)
    evaluation.router.close(played.termination.at_ns, cut=False)
    look(played.termination.at_ns, None)
    return found


def failing(bug: PlantedTrainingBug) -> tuple[Run, tuple[Verdict, ...]]:
    """Return the first run of a search in which anything fails, and its verdicts."""
    for played in runs_of(bug):
        verdicts = played.verdicts
        if any(verdict.outcome == "Fail" for verdict in verdicts):
            return played, verdicts
    raise AssertionError(bug)


def shown(bug: PlantedTrainingBug) -> Any:
    """Return a planted bug as a parameter. The first one is fast."""
    return pytest.param(bug, id=f"{bug.name}-{bug.strategy}", marks=[] if bug is SWEPT_BUGS[0] else [pytest.mark.slow])


@pytest.mark.parametrize("bug", [shown(bug) for bug in SWEPT_BUGS if not bug.guards])
@pytest.mark.slow
@pytest.mark.nightly
def test_it_broke_when_a_fold_turned(bug: PlantedTrainingBug) -> None:
    """For every planted bug: a verdict's record is the one with which its fold turned to Fail, the headline's the earliest."""
    played, verdicts = failing(bug)
    events = played.ordered.events
    due = turned(played)
    told = {place: each.failing for place, each in enumerate(verdicts) if each.outcome == "Fail"}
    assert {place: None if found is None else found.virtual_time_ns for place, found in told.items()} == {
        place: at_ns for place, (at_ns, _) in due.items()
    }
    assert {place: "" if found is None else found.event_or_snapshot_ref for place, found in told.items()} == {
        place: "events.ndjson" if line is None else f"events.ndjson:{line}" for place, (_, line) in due.items()
    }
    at_ns, past, place = min(
        (at_ns, len(events) if line is None else line, place) for place, (at_ns, line) in due.items()
    )
    broken = first_break(verdicts, events)
    assert broken is not None
    assert (broken.at_ns, broken.invariant) == (at_ns, verdicts[place].kind)
    if past == len(events):
        made = [record.event for record in events if isinstance(record, EventRecord)]
        steps = [event["step"] for event in made if event["kind"] == "TrainCommit"]
        assert (broken.step, broken.worker) == (steps[-1] + 1 if steps else 0, "-")
    else:
        record = events[past]
        assert isinstance(record, EventRecord)
        assert (broken.at_ns, broken.worker) == (record.virtual_time_ns, record.host_id)
        assert broken.step == record.event["step"] - (record.event["kind"] == "TrainApply")


def test_a_part_of_an_earlier_step_breaks_the_later_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """A hub that keeps the parts of step 0: step 1 broke, at its commit; step 0, of which the evidence tells as well, was right."""
    opened = ServerHub._open_step

    def kept(self: ServerHub, now_ns: int) -> None:
        parts = getattr(self, "_pushes", {})
        opened(self, now_ns)
        self._pushes = parts

    monkeypatch.setattr(ServerHub, "_open_step", kept)
    found = run_file(file("clean_own_ps"), KINDS)
    assert found.broken is not None
    assert (found.broken.step, found.broken.worker) == (1, "hub")
    assert 0.02e9 < found.broken.at_ns < 0.05e9
    assert "step 1" in found.broken.note
    first = next(
        judged for judged in found.verdicts if judged.outcome == "Fail" and judged.kind == found.broken.invariant
    )
    assert (first.at_ns, first.reference) == (found.broken.at_ns, found.broken.reference)


# --- stopped ---------------------------------------------------------------------------------------------------------


def guarded(*, guards: bool = True) -> Scenario:
    """A job whose chunks lose their tail: the guard of production stops it when it sees so."""
    model = {"model": "mlp", "features": 2, "hidden": 2}
    shares = {"shard_sizes": [9, 15, 0], "batch_size": [1, 4, 3]}
    times = {"pace_ns": 15 * NS_PER_MS, "compute_ns_per_sample": 200_000}
    table: dict[str, Any] = {**model, **shares, **times, "bugs": ["CHUNK_TAIL_LOST"], "guards": guards}
    job = job_with("ring", outage("w1", 100, 233), **table)
    return msgspec.structs.replace(job, seed=2, default_link=msgspec.structs.replace(LINK, latency_ns=300_000))


@pytest.mark.slow
def test_a_stopped_run_keeps_its_records() -> None:
    """What was played until the abort is what a run without guards does until then; an invariant's say is open at most."""
    played = simulate(guarded(), KINDS, catch_abort=True)
    abort = abort_of(played)
    assert abort is not None
    with pytest.raises(EngineAbort) as raised:
        simulate(guarded(), KINDS)
    assert (abort.rule, abort.host, abort.detail) == (raised.value.rule, raised.value.host_id, raised.value.detail)
    assert played.termination.reason == "aborted"
    assert abort.at_ns == played.termination.at_ns >= played.records[-1].virtual_time_ns
    free = simulate(guarded(guards=False), KINDS)
    held = list(event_lines(played.records))
    assert len(held) > 100
    assert held == list(event_lines(free.records))[: len(held)]
    assert all(verdict.outcome != "Pass" for verdict in played.verdicts)
    whole = simulate(guarded(guards=False), KINDS, catch_abort=True)
    assert (abort_of(whole), whole.digest) == (None, free.digest)


def test_a_row_of_a_stopped_run() -> None:
    """Abort, first in words; then what came until then: steps, counters, and the digest of the records that there are."""
    played = simulate(guarded(), KINDS, catch_abort=True)
    row = row_of(played)
    commits = sum(
        record.event["kind"] == "TrainCommit" for record in played.ordered.events if isinstance(record, EventRecord)
    )
    assert (row["outcome"], row["failed"], row["steps"]) == ("Abort", ["training-guard-hole"], commits)
    assert commits == 7
    assert row["digest"] == played.digest != ""
    assert row["counters"]["uneven step"] > 0
    assert row["notes"] == [SAID]
    assert row["error"] == {
        "rule": "training-guard-hole",
        "host": "w0",
        "at_ns": 180920020,
        "detail": "the ring of step 7 ended with 64 of 72 bytes",
    }


def test_the_time_is_virtual_whatever_the_clock_of_the_host_shows() -> None:
    """A host whose clock is a second ahead reports its own time; the run stopped when it did."""
    scenario = guarded()
    ahead = tuple([ClockOffset(at_ns=0, peer=peer.id, offset_ns=1_000_000_000) for peer in scenario.peers])
    found = abort_of(
        simulate(msgspec.structs.replace(scenario, mutations=(*ahead, *scenario.mutations)), KINDS, catch_abort=True)
    )
    assert found is not None
    assert found.at_ns < 1_000_000_000


def test_in_words() -> None:
    """Without a host as well; how to go on only from a guard of production."""
    said = describe_abort(
        RunAbort(rule="dispatch-budget", host=None, at_ns=1_500_000_000, detail="5 dispatches used up")
    )
    assert said == "aborted at 1.500000 s virtual: dispatch-budget, 5 dispatches used up"
    assert advice_for(["dispatch-budget", "train_weights"]) == ""
    assert advice_for(["host-raised", "training-guard-ready"]) == GUARD_ADVICE


@pytest.mark.slow
def test_the_timeline_ends_with_the_abort() -> None:
    """Every record up to there, then when, where and by which rule."""
    lines = list(timeline(simulate(guarded(), KINDS, catch_abort=True)))
    assert sum("TrainCommit" in line for line in lines) == 7
    assert lines[-1].split(maxsplit=4)[:4] == ["0.180920", "s", "w0", "Abort"]
    assert "rule=training-guard-hole detail=the ring of step 7 ended with 64 of 72 bytes" in lines[-1]
    assert lines[:-1] == list(timeline(simulate(guarded(guards=False), KINDS)))[: len(lines) - 1]


@pytest.mark.slow
def test_the_command_goes_where_the_sweep_sends_you(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The sweep names the abort in words and how to go on; its `--trace` line shows the run; its file is judged without guards."""
    monkeypatch.setattr(Jobs, "draw", lambda *_: DrawnExample(guarded()))
    monkeypatch.chdir(tmp_path)
    case = tmp_path / "case.toml"
    assert main(["sweep", "training", *NAMED, "--trace", "--emit", str(case)]) == 4
    out = capsys.readouterr().out
    assert " Abort  " in out.partition("\nabort        training, 1 seed")[0].splitlines()[-1]
    assert f"first        seed 2, ring, own: {SAID}" in out
    assert f"trace        simharness sweep training {' '.join(NAMED)} --trace" in out
    assert f"to go on     {GUARD_ADVICE}" in out

    clean = str(ROOT / "scenarios" / "training" / "clean_own.toml")
    assert main(["training", "scenarios", str(case), clean]) == 4
    said = capsys.readouterr()
    head, stopped_at, passed, further = said.out.splitlines()[1:]
    assert said.err.splitlines() == [f"simharness: {case}", f"simharness: {clean}"]
    assert head.split()[:4] == ["Abort", "case", "ring", "??????"]
    assert stopped_at.strip() == SAID
    assert passed.split()[:4] == ["Pass", "clean_own", "ring", "++++++"]
    assert further == f"to go on     {GUARD_ADVICE}"
    assert main(["training", "scenarios", str(case), "--json"]) == 4
    (found,) = parse(capsys.readouterr().out.encode())["runs"]
    assert (found["outcome"], found["aborted"]["at_ns"], found["steps"]) == ("Abort", 180920020, 7)
    case.write_text(case.read_text("utf-8").replace("guards = true", "guards = false"))
    assert main(["training", "scenarios", str(case)]) == 1
    assert "broke at step 7, " in capsys.readouterr().out


@pytest.mark.slow
def test_a_record_that_no_bundle_takes_is_an_abort(monkeypatch: pytest.MonkeyPatch) -> None:
    """A float in an event stops the run at once. The row says so, and the sweep goes on."""
    plain = TrainView.record

    def marred(self: TrainView) -> dict[str, Any]:
        return plain(self) | {"load": 0.5}

    monkeypatch.setattr(TrainView, "record", marred)
    row = Jobs("training").row(2, {"strategy": "ring", "policy": "own"})
    assert (row["outcome"], row["failed"][0]) == ("Abort", "unwritable-event")
    assert row["notes"][0].endswith("unwritable-event, load: float 0.5 is not JSON without floats")
    assert row["steps"] == 0
