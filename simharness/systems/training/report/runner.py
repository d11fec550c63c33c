"""Run training scenarios in memory, and collect their results for the report.

Each fault schedule exists as two files, called *twins*: `X.toml` uses ring all-reduce, and
`X_ps.toml` uses a parameter server. `run_file` runs one file, and `run_pairs` runs all twins.
`invisible` runs one file with and without a planted bug, to compare the loss curves.

`simharness training` opens the files and calls these functions.
"""

from collections.abc import Callable, Mapping, Sequence
from pathlib import PurePosixPath
from typing import Any, Final, NamedTuple

import msgspec

from simharness.search.scenario_header import Header, header_of
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.overrides import bugs_switched_on
from simharness.simulator.run import simulate
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.build import Reconfigure
from simharness.simulator.scenario_files.loader import Loaded
from simharness.support.errors import InputError
from simharness.systems.training.checkers.job_facts import TrainingFacts, job_of
from simharness.systems.training.checkers.samples import orphans_in
from simharness.systems.training.config import HUB_KIND, STRATEGY_OF, WORKER_KIND, TrainingBug
from simharness.systems.training.report.allowed_events import counters
from simharness.systems.training.report.first_failure import abort_of, first_break
from simharness.systems.training.report.report_schema import Curve, Invisible, Judged, Pair, ReportedRun
from simharness.systems.training.report.step_table import marks_of, steps_of, windows_of

_SERVER_SUFFIX: Final = "_ps"
BUG_NAMES: Final = tuple(TrainingBug.__members__)
_SEED_MODULUS: Final = 1 << 64
_WEIGHTING_BUG: Final = "UNWEIGHTED_MEAN"


class File(NamedTuple):
    """A training scenario file."""

    name: str
    """The file name without its directory and `.toml`."""
    text: str
    load: Callable[[Reconfigure | None], Loaded]
    """Loads the scenario, optionally with a hook that changes each peer's configuration."""
    shown: str
    """The path to show in messages."""


def with_settings(settings: Mapping[str, Any]) -> Reconfigure:
    """Return a loader hook that overrides settings of all training peers. Lists of bugs are merged."""

    def reconfigure(kind: str, raw: Mapping[str, Any]) -> Mapping[str, Any]:
        if kind not in (WORKER_KIND, HUB_KIND):
            return raw
        config = {**raw, **settings}
        bugs = [*raw.get("bugs", []), *settings.get("bugs", [])]
        if bugs:
            config["bugs"] = list(dict.fromkeys(bugs))
        return config

    return reconfigure


def bug_settings(*bugs: str) -> dict[str, Any]:
    """Return the settings that enable planted bugs.

    They also disable the training code's own sanity checks (guards), which could abort the run
    before an invariant detects the bug.
    """
    return {"bugs": list(bugs), "guards": False}


def foreign_to(strategy: str, bugs: Sequence[str]) -> list[str]:
    """Return those of `bugs` that exist only in the other strategy (`ring` or `ps`)."""
    return [name for name in bugs if STRATEGY_OF.get(name, strategy) != strategy]


def run_file(
    file: File, kinds: KindRegistry, settings: Mapping[str, Any] | None = None, *, later_seed: int = 0
) -> ReportedRun:
    """Run a scenario file until it ends or aborts. `later_seed` is added to the seed of the file.

    Raises:
        InputError: If it is not a training job.
    """
    loaded = file.load(with_settings(settings) if settings else None)
    scenario = msgspec.structs.replace(loaded.scenario, seed=(loaded.scenario.seed + later_seed) % _SEED_MODULUS)
    facts = reference_job(file, scenario)
    header = _read_header(file)
    simulated = simulate(scenario, kinds, catch_abort=True)
    verdicts = simulated.verdicts
    events = simulated.ordered.events
    steps = steps_of(scenario, facts, events)
    marks = marks_of(events, steps)
    extra_counts = {
        "abort": sum(mark.kind == "abort" for mark in marks),
        "orphan": orphans_in(simulated.evaluation.checkers),
    }
    weight_digests = [record.event["post"][0] for record in events if record.event["kind"] == "TrainApply"]
    return ReportedRun(
        file=loaded.scenario_path,
        name=file.name,
        reproduces="" if header is None else header.reproduces,
        expected="" if header is None else header.expected,
        strategy=facts.config["strategy"],
        model=facts.config["model"],
        workers=len(facts.workers),
        seed=scenario.seed,
        bugs=bugs_switched_on(scenario),
        digest=simulated.digest,
        verdicts=tuple(map(_summarise_verdict, verdicts)),
        steps=steps,
        marks=marks,
        windows=windows_of(scenario, steps),
        counters=counters(facts, events) | {name: count for name, count in extra_counts.items() if count},
        last_weights=weight_digests[-1] if weight_digests else "",
        broken=first_break(verdicts, events),
        aborted=abort_of(simulated),
    )


def reference_job(file: File, scenario: Scenario) -> TrainingFacts:
    """Return the facts about a scenario's training job.

    Raises:
        InputError: If there is no such job, or its model has no exact reference to check against.
    """
    facts = job_of(scenario)
    if facts is None or not facts.checked:
        raise InputError(file=file.shown, field="peers", rule="is not a training job of a model with a reference")
    return facts


def _read_header(file: File) -> Header | None:
    """Parse a file's opening comment, or return None. Only the shipped scenarios must have one."""
    try:
        return header_of(file.text, file=file.shown)
    except InputError:
        return None


def _summarise_verdict(verdict: Verdict) -> Judged:
    evidence = verdict.evidence[-1] if verdict.evidence else None
    return Judged(
        kind=verdict.kind,
        outcome=verdict.outcome,
        note=verdict.note or "",
        at_ns=None if evidence is None else evidence.virtual_time_ns,
        reference=None if evidence is None else evidence.event_or_snapshot_ref,
    )


def pair_names(files: Mapping[str, File]) -> list[tuple[str, str, str]]:
    """Return (schedule name, ring file, server file) for each pair. `files` is keyed by `File.name`.

    A server file without a twin is paired with the ring twin of the file that it extends.

    Raises:
        InputError: If a file has no counterpart.
    """
    pairs = []
    for name, file in files.items():
        if not name.endswith(_SERVER_SUFFIX):
            if name + _SERVER_SUFFIX not in files:
                raise InputError(
                    file=file.shown, field="(name)", rule=f"{name}{_SERVER_SUFFIX}.toml, its twin, is missing"
                )
            continue
        ring = _find_ring_twin(name, file, files)
        pairs.append((name.removesuffix(_SERVER_SUFFIX), ring, name))
    return pairs


def _find_ring_twin(name: str, file: File, files: Mapping[str, File]) -> str:
    ring_name = name.removesuffix(_SERVER_SUFFIX)
    if ring_name in files:
        return ring_name
    header = _read_header(file)
    if header is None:
        raise InputError(file=file.shown, field="(name)", rule=f"{ring_name}.toml, its twin, is missing")
    base = PurePosixPath(header.extends).stem.removesuffix(_SERVER_SUFFIX)
    if base not in files:
        raise InputError(file=file.shown, field="# extends", rule=f"{base}.toml is not a scenario at hand")
    return base


def run_pairs(files: Mapping[str, File], kinds: KindRegistry, *, progress: Callable[[str], object]) -> tuple[Pair, ...]:
    """Run all pairs, reusing the run of a shared ring file. `progress` receives each file's name."""
    runs_by_file: dict[str, ReportedRun] = {}
    pairs = []
    for name, ring, ps in sorted(pair_names(files)):
        for file_name in (ring, ps):
            if file_name not in runs_by_file:
                progress(file_name)
                runs_by_file[file_name] = run_file(files[file_name], kinds)
        pairs.append(Pair(name=name, ring=runs_by_file[ring], ps=runs_by_file[ps]))
    return tuple(pairs)


def invisible(file: File, model: str, kinds: KindRegistry, *, others: int) -> Invisible:
    """Measure whether a gradient-weighting bug is visible in the loss curve of `model`.

    The scenario runs without and with the bug, and then without it for `others` further seeds.
    """
    settings = {"model": model, "hidden": 4}
    clean = run_file(file, kinds, settings)
    wrong = run_file(file, kinds, {**settings, **bug_settings(_WEIGHTING_BUG)})
    runs = [run_file(file, kinds, settings, later_seed=number) for number in range(1, others + 1)]
    difference, at_step = _largest_loss_difference(clean, wrong)
    noise = [_largest_loss_difference(clean, run) for run in runs]
    largest_noise, _ = max(noise, default=(0.0, 0))
    return Invisible(
        model=model,
        clean=clean,
        wrong=wrong,
        largest_difference=difference,
        at_step=at_step,
        others=tuple(Curve(seed=run.seed, losses=tuple(step.loss for step in run.steps)) for run in runs),
        largest_noise=largest_noise,
    )


def _largest_loss_difference(clean: ReportedRun, other: ReportedRun) -> tuple[float, int]:
    """Return the largest difference in loss, relative to `clean`, and the step at which it occurs."""
    differences = []
    for clean_step, other_step in zip(clean.steps, other.steps, strict=False):
        if clean_step.loss:
            difference = abs(clean_step.loss - other_step.loss) / clean_step.loss
            differences.append((difference, clean_step.step))
    return max(differences, default=(0.0, 0))
