"""A small report of real runs with made-up figures beside them, and scenario files by name. Each file is run once a session."""

from functools import cache
from pathlib import Path

import msgspec

from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.loader import load
from simharness.sweep.planted_bugs import BugRow
from simharness.systems.training.report.report_schema import (
    Bench,
    Cell,
    Crossover,
    Disagreement,
    Finding,
    Pair,
    Report,
    ReportedRun,
    TrainingRow,
)
from simharness.systems.training.report.runner import File, bug_settings, invisible, run_file
from tests.documents import ROOT

KINDS = Kinds()
SCENARIOS = ROOT / "scenarios" / "training"


def file(name: str) -> File:
    path = SCENARIOS / f"{name}.toml"
    return File(
        name, path.read_text("utf-8"), lambda reconfigure: load(path, KINDS, reconfigure=reconfigure), str(path)
    )


@cache
def run(name: str, *bugs: str) -> ReportedRun:
    return run_file(file(name), KINDS, bug_settings(*bugs) if bugs else None)


def pair(name: str, *bugs: str, ring: str = "") -> Pair:
    return Pair(name=name, ring=run(ring or name, *bugs), ps=run(f"{name}_ps", *bugs))


@cache
def bench() -> Bench:
    whats = ("ring", "server, private links", "server behind one NIC")
    cells = [
        Cell(tag=tag, what=what, workers=n, parameters=p, value=4 + n * k, unit="ms")
        for tag, k in (("assumed", 0.1), ("simulated", 0.12))
        for what in whats
        for p in (1_000, 100_000)
        for n in (1, 2, 4)
    ]
    speedups = [
        Cell(tag=tag, what="ring", workers=n, parameters=100_000, value=0.8 * n, unit="x")
        for tag in ("assumed", "simulated")
        for n in (1, 2, 4)
    ]
    about = {"workers": 4, "parameters": 100_000}
    disagreements = [
        Disagreement(
            what="ring",
            one=4.4,
            one_tag="assumed",
            other=4.48,
            other_tag="simulated",
            unit="ms",
            explanation="a commit",
            **about,
        ),
    ]
    crossovers = [Crossover(workers=n, textbook=10.0 * n, assumed=100.0 * n, simulated=101.0 * n) for n in (2, 4)]
    return Bench(
        assumptions="<little> & known",
        cells=tuple(cells),
        speedups=tuple(speedups),
        disagreements=tuple(disagreements),
        crossovers=tuple(crossovers),
    )


def sweep_rows() -> tuple[TrainingRow, ...]:
    """The rows of a small sweep, one pair of them failed."""
    return tuple(
        [
            TrainingRow(
                seed=400 * seed,
                workers=1 + seed % 3,
                strategy=strategy,
                policy="own",
                outcome="Fail" if seed == 3 else "Pass",
                steps=100,
                discriminating=40,
                rollbacks=1,
                ratio_ppm=500_000,
                digest="d",
                replay=f"simharness sweep training --seed {400 * seed} --option=training.strategy={strategy} --trace",
                failed=("train_weights",) if seed == 3 else (),
                counters={},
            )
            for seed in range(5)
            for strategy in ("ring", "ps")
        ]
    )


@cache
def small() -> Report:
    """Clean, with a death, and with a wrong weighting."""
    finding = Finding(
        title="One & <all>",
        about="cost_model",
        found="f",
        effect="e",
        fix="x",
        test="tests/x.py",
    )
    misleading = msgspec.structs.replace(finding, title="Two", confidently_wrong=True, wrong_conclusion="w")
    return Report(
        version="0.0",
        quick=True,
        pairs=(
            pair("clean_own"),
            pair("one_death"),
            Pair(name="wrong", ring=run("clean_own", "UNWEIGHTED_MEAN"), ps=run("clean_own_ps", "UNWEIGHTED_MEAN")),
        ),
        invisible=(invisible(file("clean_own"), "linear", KINDS, others=1),),
        sweep=sweep_rows(),
        bugs=(BugRow(system="training", bug="DUP_PUSH", found=True, by="train_weights", runs=1, size=0),),
        bench=bench(),
        findings=(misleading, finding),
    )


def without_a_step(report: Report) -> Report:
    """The same, but for one step of the first run."""
    first, *others = report.pairs
    ring = msgspec.structs.replace(first.ring, steps=first.ring.steps[:-1])
    return msgspec.structs.replace(report, pairs=(msgspec.structs.replace(first, ring=ring), *others))


def index(report: Report, place: Path) -> Path:
    """Write the page, and return where."""
    from simharness.systems.training.report.page import page

    target = place / "index.html"
    target.write_text(page(report), "utf-8")
    return target
