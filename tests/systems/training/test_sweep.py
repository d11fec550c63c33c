"""The sweep of training: cases by the seed, rows, totals, and the command (training design, 17)."""

from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from sys import float_info
from typing import Any, Final

import msgspec
import pytest

from simharness import NS_PER_MS, fault
from simharness.cli.main import main
from simharness.search.draws._hypothesis import sampler
from simharness.search.judge_run import ExampleResult
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import simulate
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import load, loads
from simharness.stateful.seeded_examples import DrawnExample, property_named
from simharness.support.canonical_json import parse
from simharness.sweep.target import SweepRow, Totals
from simharness.sweep.task import Task
from simharness.systems.training import sweep
from simharness.systems.training.assertions import TrainProgress, TrainUpdateMatchesReference
from simharness.systems.training.checkers.common import JobRecord
from simharness.systems.training.checkers.update import JudgedStep, TrainUpdateMatchesReferenceChecker
from simharness.systems.training.config import STRATEGIES
from simharness.systems.training.coverage import REQUIRED
from simharness.systems.training.reference.update import Oracle, Worst
from simharness.systems.training.report.report_schema import MAX_RATIO_PPM, TrainingRow
from simharness.systems.training.report.step_table import step_of
from simharness.systems.training.strategies import training_job
from simharness.systems.training.sweep import MAX_WORKERS, MIN_SEEDS, Jobs, coverage_gaps, with_figures
from tests.cli.support import Terminal
from tests.systems.training.handwritten_jobs import job_with
from tests.systems.training.sweep_rows import row_of

KINDS: Final = Kinds()
JOBS: Final = Jobs("training", chosen={"max_workers": ["2"]})
SERVER: Final = {"strategy": "ps", "policy": "own"}
OPTIONS: Final = ("--option=training.strategy=ps", "--option=training.policy=own", "--option=training.max_workers=2")


def plain(scenario: Scenario) -> dict[str, Any]:
    """A case's scenario without what its strategy and policy are."""
    drop = ("strategy", "data_policy", "backup_workers")
    tables = [{name: value for name, value in peer.kind_config.items() if name not in drop} for peer in scenario.peers]
    found: dict[str, Any] = msgspec.to_builtins(msgspec.structs.replace(scenario, name="", peers=()))
    return found | {"tables": tables, "peers": [peer.id for peer in scenario.peers]}


@pytest.mark.parametrize("seed", [0, *[pytest.param(seed, marks=pytest.mark.slow) for seed in (1, 3, 5)]])
def test_a_seed_is_one_job_and_one_schedule(seed: int) -> None:
    """All cases have the same network, faults, batches and pace. The faults have fixed times, and end before progress is due."""
    scenarios = [JOBS.example(seed, case).scenario for case in JOBS.cases]
    tables = [scenario.peers[0].kind_config for scenario in scenarios]
    assert [{"strategy": table["strategy"], "policy": table["data_policy"]} for table in tables] == JOBS.cases
    assert len(scenarios) == 4
    assert len({str(plain(scenario)) for scenario in scenarios}) == 1
    scenario = scenarios[0]
    (progress,) = [one for one in scenario.assertions if isinstance(one, TrainProgress)]
    assert not scenario.triggered
    assert max(mutation.over_ns() for mutation in scenario.mutations) <= progress.after_ns
    assert loads(emit(scenario), KINDS) == scenario


@pytest.mark.slow
def test_a_bug_does_not_change_the_schedule() -> None:
    """Not even a bug of the ring, although the schedule is drawn with a parameter server."""
    ring = {"strategy": "ring", "policy": "own"}
    task = Task("training", ("RECIPROCAL",), ("training.strategy=ring", "training.max_workers=2"))
    target = task.load()
    assert isinstance(target, Jobs)
    sweep._schedule.cache_clear()
    with_bug = target.example(4, ring).scenario
    sweep._schedule.cache_clear()
    assert with_bug.peers[0].kind_config["bugs"] == ["RECIPROCAL"]
    assert with_bug.mutations == JOBS.example(4, ring).scenario.mutations


@pytest.mark.slow
def test_the_schedules_have_every_kind_of_fault() -> None:
    """Each fault of the property occurs, and so does the orderly stop, which only an incident has."""
    missing = {*property_named("server_under_faults").faults.kinds, fault.ProcessSignal.kind}
    for seed in range(60):
        missing -= {mutation.kind for mutation in JOBS.example(seed, SERVER).scenario.mutations}
        if not missing:
            break
    assert missing == set()


def drawn_tables(max_workers: int, count: int) -> list[Mapping[str, Any]]:
    """The `[training]` tables of some jobs of the sweep."""
    sample = sampler(sweep._varied_jobs(max_workers))
    return [job.peers[0].kind_config for seed in range(count) for job in sample(str(seed))]


@pytest.mark.slow
def test_the_jobs() -> None:
    """One to twelve workers, small jobs often; never equal batches; some empty shards."""
    tables = drawn_tables(MAX_WORKERS, 150)
    counts = [len(table["batch_size"]) for table in tables]
    assert (min(counts), max(counts)) == (1, 12)
    assert sum(count <= 5 for count in counts) > 90
    assert all(len({*table["batch_size"]}) == len(table["batch_size"]) for table in tables)
    assert any(0 in table["shard_sizes"] for table in tables)


def test_at_most_so_many_workers() -> None:
    """The option `max_workers` limits the jobs."""
    assert {len(table["batch_size"]) for table in drawn_tables(2, 20)} == {1, 2}


@pytest.mark.slow
def test_a_row_is_its_seeds() -> None:
    """The same row every time, in the form that the report reads; another order of runs changes nothing."""
    row = JOBS.row(4, SERVER)
    JOBS.row(5, {"strategy": "ring", "policy": "reshard"})
    assert JOBS.row(4, SERVER) == row
    assert row["outcome"] == "Pass"
    assert row["steps"] > 50
    read = msgspec.convert(row, TrainingRow)
    assert (read.seed, read.strategy, read.policy, read.digest) == (4, "ps", "own", row["digest"])
    assert 0 < read.ratio < 1


@pytest.mark.slow
def test_the_emitted_file_is_the_run(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Section 17: `--emit` writes a file whose run has the row's digest; `--trace` shows faults and steps."""
    file = tmp_path / "case.toml"
    named = ["sweep", "training", "--seed", "4", *OPTIONS]
    assert main([*named, "--trace", "--emit", str(file)]) == 0
    out = capsys.readouterr().out
    row = JOBS.row(4, SERVER)
    assert row["replay"] == f"simharness {' '.join(named)} --trace"
    assert out.count("TrainCommit") >= row["steps"]
    played = simulate(load(file, KINDS).scenario, KINDS)
    assert f" {played.scenario.mutations[0].kind} " in out
    assert played.digest == row["digest"]


@pytest.mark.slow
def test_the_command_counts_and_goes_on(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Of few seeds coverage is not asked; a sweep that was stopped goes on from its rows and ends in the same file."""
    whole, parts = tmp_path / "whole.ndjson", tmp_path / "parts.ndjson"
    common = ["sweep", "training", "--jobs", "1", *OPTIONS]
    assert main([*common, "--seeds", "4..6", "--out", str(whole)]) == 0
    assert "coverage     not checked: that needs 200 seeds" in capsys.readouterr().out
    assert main([*common, "--seeds", "4..5", "--out", str(parts)]) == 0
    assert main([*common, "--seeds", "4..6", "--out", str(parts), "--json"]) == 0
    assert main([*common, "--seeds", "4..6", "--out", str(parts), "--twice"]) == 2  # these rows ran once
    assert parts.read_bytes() == whole.read_bytes()
    header, *lines = whole.read_bytes().splitlines(keepends=True)
    assert [parse(line)["seed"] for line in lines] == [4, 5]
    whole.write_bytes(header + lines[0].replace(b'"digest":"', b'"digest":"0'))
    assert main([*common, "--seeds", "4..6", "--out", str(whole)]) == 2


@pytest.mark.parametrize(
    "options",
    [
        ("training", "--trace"),
        ("training", "--option=training.strategy=star"),
        ("training", "--option=training.max_workers=13"),
        ("training", "--bug", "ONE_STEP_REFUTE"),
        ("training", "--option", "swim.profile=production"),
        ("gossip_flap", "--option=training.strategy=ring"),
    ],
)
def test_wrong_options(options: tuple[str, ...]) -> None:
    """What would do nothing, or is no name, is bad input."""
    assert main(["sweep", *options, "--seed", "1"]) == 2


def faked(strategy: str, **fields: Any) -> SweepRow:
    """A row of a good run."""
    row = {"seed": 1, "case": {"strategy": strategy, "policy": "own"}, "outcome": "Pass", "digest": "d", "workers": 3}
    row |= {"steps": 10, "discriminating": 4, "rollbacks": 1, "ratio_ppm": 5, "counters": dict.fromkeys(REQUIRED, 1)}
    return with_figures(row | fields)


def test_coverage() -> None:
    """Each strategy must reach each required counter, and four of five runs with several workers must discriminate."""
    totals = Totals(faked(strategy) for strategy in STRATEGIES for _ in range(4))
    for row in (faked("ring", discriminating=0), faked("ring", discriminating=0, workers=1, ratio_ppm=7)):
        totals.add(row)
        assert coverage_gaps(totals) == []
    for _ in range(2):
        totals.add(faked("ps", discriminating=0))
    assert coverage_gaps(totals) == ["8 of 11 runs with several workers discriminate, at least 80 % must"]
    assert (totals.sums["steps"], totals.sums["rollbacks"], totals.maxima) == (120, 12, {"ratio_ppm": 7})
    lacking = faked("ps", counters=dict.fromkeys(REQUIRED, 1) | {"rollback": 0})
    assert coverage_gaps(Totals([faked("ring"), lacking])) == ["no rollback (ps)"]


@pytest.mark.parametrize(
    ("seeds", "fields", "code", "headline"),
    [
        (MIN_SEEDS, {}, 0, "clean"),
        (MIN_SEEDS - 1, {"discriminating": 0}, 0, "clean"),
        (MIN_SEEDS, {"discriminating": 0}, 3, "inconclusive"),
        (2, {"outcome": "Inconclusive"}, 3, "inconclusive"),
        (MIN_SEEDS, {"outcome": "Fail", "failed": ["train_weights"]}, 1, "violation"),
    ],
)
def test_coverage_is_required_of_enough_seeds(
    simharness: Terminal, monkeypatch: pytest.MonkeyPatch, *, seeds: int, fields: SweepRow, code: int, headline: str
) -> None:
    """The first word says that a sweep is inconclusive, and another line says why."""
    monkeypatch.setattr(
        Jobs, "row", lambda _, seed, case, **__: faked(case["strategy"], seed=seed, case=case, **fields)
    )
    monkeypatch.setattr(Jobs, "draw", lambda *_: DrawnExample(job_with("ps")))
    said = simharness("sweep", "training", "--seeds", f"0..{seeds}", "--jobs", "1")
    assert (said.code, said.out.split()[0]) == (code, headline)
    assert ("uncovered    0 of 800 runs with several" in said.out) == (code == 3 and seeds == MIN_SEEDS)


def test_an_emitted_case_is_written_over(simharness: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    """The same command may run again."""
    monkeypatch.setattr(Jobs, "row", lambda _, seed, case, **__: faked(case["strategy"], seed=seed, case=case))
    monkeypatch.setattr(Jobs, "draw", lambda *_: DrawnExample(job_with("ps")))
    for _ in range(2):
        assert simharness("sweep", "training", "--seed", "4", *OPTIONS, "--emit", "new/case.toml").code == 0
    assert Path("new/case.toml").read_text("utf-8").startswith("# Seed 4 of training, ps, own.\n")


@pytest.mark.slow
def test_a_bug_is_switched_on(simharness: Terminal) -> None:
    """As in any other sweep. The file of the failing run has it."""
    said = simharness("sweep", "training", "--seed", "4", *OPTIONS, "--bug", "float32_wire", "--json")
    assert said.code in (1, 4)
    assert simharness(*said.json["first_failing"]["replay"].split()[1:]).code == said.code


@pytest.mark.slow
def test_a_gross_bug_is_a_row(simharness: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    """A wrong weighting is off by more millionths than 64 bits hold. The row has the maximum, and the sweep resumes from it."""
    wrong = job_with("ps", workers=2, batch_size=[2, 5], bugs=["UNWEIGHTED_MEAN"], guards=False)
    monkeypatch.setattr(Jobs, "draw", lambda *_: DrawnExample(wrong))
    ratios = [step.worst.ratio_ppm for step in update_steps(wrong)]
    assert max(ratios) > 2**64
    words = ["sweep", "training", "--seed", "3", *OPTIONS, "--out", "rows"]
    assert simharness(*words).out.startswith("violation")
    written = Path("rows").read_bytes()
    row = parse(written.splitlines()[1])
    assert (row["outcome"], row["failed"][0]) == ("Fail", "train_update_matches_reference")
    assert msgspec.convert({**row}, TrainingRow).ratio_words == "at least 9.22e+12"
    assert simharness(*words, "--json").json["maxima"]["ratio_ppm"] == MAX_RATIO_PPM == 2**63 - 1
    assert Path("rows").read_bytes() == written


def update_steps(scenario: Scenario) -> tuple[JudgedStep, ...]:
    """The steps of a run as invariant 1 judged them."""
    played = simulate(scenario, KINDS)
    folds = played.evaluation.checkers
    (fold,) = [one for one in folds if isinstance(one, TrainUpdateMatchesReferenceChecker)]
    return fold.steps


def test_a_tolerance_below_the_normal_range_makes_a_ratio_all_the_same() -> None:
    """Where the right step is no step, a wrong one is more tolerances off than a float holds: the report shows the largest."""
    (first, *_) = update_steps(job_with("ps", workers=2))
    far = first._replace(worst=Worst("weights", 0, 2**1100, 1))
    assert step_of(far, 0.0).ratio == float_info.max
    assert step_of(first, 0.0).ratio == first.worst.ratio_ppm / 1_000_000


INFINITE, NO_NUMBER, WHOLE = "000000000000f07f", "000000000000f87f", "000000000000f03f"


@pytest.mark.slow
@pytest.mark.parametrize("vector", [INFINITE, NO_NUMBER, "", "00", WHOLE * 99], ids=lambda text: text[-16:])
def test_vectors_that_are_no_state_are_a_row(vector: str) -> None:
    """Infinite, no numbers, too few or too many: invariant 1 says so."""
    played = simulate(job_with("ps", workers=2), KINDS)
    for record in played.ordered.events:
        if isinstance(record, EventRecord) and record.event["kind"] == "TrainApply":
            count = len(record.event["weights"]) // 16 if vector in (INFINITE, NO_NUMBER) else 1
            record.event["weights"] = vector * count
    row = row_of(played)  # the second run does not have the changed events
    assert (row["outcome"], row["failed"][0]) == ("Diverged", "train_update_matches_reference")


@pytest.mark.parametrize(("unjudged", "outcome"), [((), "Pass"), ((3,), "Inconclusive"), ((1, 2, 3), "Inconclusive")])
def test_an_undecided_weighting_passes_if_all_steps_were_judged(
    unjudged: tuple[int, ...], outcome: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A run without a discriminating step passes, unless a step or another assertion is undecided too."""
    judge = Oracle.judge
    on_apply = TrainUpdateMatchesReferenceChecker._on_apply

    def hide_previous_state(checker: TrainUpdateMatchesReferenceChecker, record: JobRecord) -> None:
        if record.step in unjudged:
            record.event = {**record.event, "pre": None}
        on_apply(checker, record)

    monkeypatch.setattr(Oracle, "judge", lambda *args: (judge(*args)[0], False))
    monkeypatch.setattr(TrainUpdateMatchesReferenceChecker, "_on_apply", hide_previous_state)
    job = training_job({"strategy": "ps", "steps": 3, "batch_size": [2, 3]}, workers=2, duration_ns=300 * NS_PER_MS)
    progress = TrainProgress(after_ns=0, within_ns=job.duration_ns, min_steps=1)
    run = simulate(msgspec.structs.replace(job, assertions=(progress, TrainUpdateMatchesReference())), KINDS)
    other, update = run.verdicts
    assert update.outcome == "Inconclusive"
    undecided = msgspec.structs.replace(other, outcome="Inconclusive")
    for verdicts, expected in ((run.verdicts, outcome), ((undecided, update), "Inconclusive")):
        assert JOBS.result_fields(run, ExampleResult(verdicts, Counter(), {}, None))["outcome"] == expected
