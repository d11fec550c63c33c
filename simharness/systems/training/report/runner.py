"""Runs scenarios for a report: each file once, in memory, twins `X` and `X_ps` beside each other (training design, 16)."""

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

SERVER: Final = "_ps"
BUG_NAMES: Final = tuple(TrainingBug.__members__)
_SEEDS: Final = 1 << 64
_WEIGHTING: Final = "UNWEIGHTED_MEAN"


class File(NamedTuple):
    """A scenario file of training: its bare name, its text, how to load it with other settings, and what errors call it."""

    name: str
    text: str
    load: Callable[[Reconfigure | None], Loaded]
    shown: str


def with_settings(settings: Mapping[str, Any]) -> Reconfigure:
    """Return what puts settings into the tables of all training peers; bugs are added to those that are there."""

    def changed(kind: str, raw: Mapping[str, Any]) -> Mapping[str, Any]:
        if kind not in (WORKER_KIND, HUB_KIND):
            return raw
        named = list(dict.fromkeys([*raw.get("bugs", []), *settings.get("bugs", [])]))
        return {**raw, **settings, **({"bugs": named} if named else {})}

    return changed


def bug_settings(*bugs: str) -> dict[str, Any]:
    """Return the settings that switch bugs on and guards off: what is wrong is then for an invariant to see."""
    return {"bugs": list(bugs), "guards": False}


def foreign_to(strategy: str, bugs: Sequence[str]) -> list[str]:
    """Return the bugs that a strategy has no code for."""
    return [name for name in bugs if STRATEGY_OF.get(name, strategy) != strategy]


def run_file(
    file: File, kinds: KindRegistry, settings: Mapping[str, Any] | None = None, *, later_seed: int = 0
) -> ReportedRun:
    """Run a scenario file until it ends or aborts. `later_seed` is added to the seed of the file.

    Raises:
        InputError: If it is not a training job.
    """
    loaded = file.load(with_settings(settings) if settings else None)
    scenario = msgspec.structs.replace(loaded.scenario, seed=(loaded.scenario.seed + later_seed) % _SEEDS)
    facts = reference_job(file, scenario)
    header = _header(file)
    simulated = simulate(scenario, kinds, catch_abort=True)
    digest, abort = simulated.digest, abort_of(simulated)
    verdicts = simulated.verdicts
    events = simulated.ordered.events
    steps = steps_of(scenario, facts, events)
    marks = marks_of(events, steps)
    more = {"abort": sum(mark.kind == "abort" for mark in marks), "orphan": orphans_in(simulated.evaluation.checkers)}
    applied = [record.event["post"][0] for record in events if record.event["kind"] == "TrainApply"]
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
        digest=digest,
        verdicts=tuple(map(_summarise_verdict, verdicts)),
        steps=steps,
        marks=marks,
        windows=windows_of(scenario, steps),
        counters=counters(facts, events) | {name: count for name, count in more.items() if count},
        last_weights=applied[-1] if applied else "",
        broken=first_break(verdicts, simulated.ordered.events),
        aborted=abort,
    )


def reference_job(file: File, scenario: Scenario) -> TrainingFacts:
    """Return what a scenario's training job is.

    Raises:
        InputError: If it is none.
    """
    facts = job_of(scenario)
    if facts is None or not facts.checked:
        raise InputError(file=file.shown, field="peers", rule="is not a training job of a model with a reference")
    return facts


def _header(file: File) -> Header | None:
    """Return the lines that a shipped file opens with. Others need none (docs/reference/scenario.md)."""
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
    """Return (name, ring file, server file) of each schedule, given the files by their bare names.

    A server file without a ring file of its name is paired with the ring of the file that it extends.

    Raises:
        InputError: If a file has no counterpart.
    """
    pairs = []
    for name, file in files.items():
        if not name.endswith(SERVER):
            if name + SERVER not in files:
                raise InputError(file=file.shown, field="(name)", rule=f"{name}{SERVER}.toml, its twin, is missing")
            continue
        ring = _ring_of(name, file, files)
        pairs.append((name.removesuffix(SERVER), ring, name))
    return pairs


def _ring_of(name: str, file: File, files: Mapping[str, File]) -> str:
    own = name.removesuffix(SERVER)
    if own in files:
        return own
    header = _header(file)
    if header is None:
        raise InputError(file=file.shown, field="(name)", rule=f"{own}.toml, its twin, is missing")
    base = PurePosixPath(header.extends).stem.removesuffix(SERVER)
    if base not in files:
        raise InputError(file=file.shown, field="# extends", rule=f"{base}.toml is not a scenario at hand")
    return base


def run_pairs(files: Mapping[str, File], kinds: KindRegistry, *, progress: Callable[[str], object]) -> tuple[Pair, ...]:
    """Run every schedule under both strategies, each file once. `progress` is called with the name of what runs next."""
    done: dict[str, ReportedRun] = {}
    pairs = []
    for name, *both in sorted(pair_names(files)):
        for each in both:
            if each not in done:
                progress(each)
                done[each] = run_file(files[each], kinds)
        ring, ps = both
        pairs.append(Pair(name=name, ring=done[ring], ps=done[ps]))
    return tuple(pairs)


def invisible(file: File, model: str, kinds: KindRegistry, *, others: int) -> Invisible:
    """Run a schedule with a model, again with the mean of the workers' means, unweighted, and clean under so many other seeds."""
    settings = {"model": model, "hidden": 4}
    clean = run_file(file, kinds, settings)
    wrong = run_file(file, kinds, {**settings, **bug_settings(_WEIGHTING)})
    runs = [run_file(file, kinds, settings, later_seed=number) for number in range(1, others + 1)]
    difference, at_step = _apart(clean, wrong)
    return Invisible(
        model=model,
        clean=clean,
        wrong=wrong,
        largest_difference=difference,
        at_step=at_step,
        others=tuple([Curve(seed=run.seed, losses=tuple([step.loss for step in run.steps])) for run in runs]),
        largest_noise=max([_apart(clean, run)[0] for run in runs], default=0.0),
    )


def _apart(clean: ReportedRun, other: ReportedRun) -> tuple[float, int]:
    """Return the largest difference of two losses at one step, relative to the clean one, and the step."""
    return max(
        [
            (abs(first.loss - two.loss) / first.loss, first.step)
            for first, two in zip(clean.steps, other.steps, strict=False)
            if first.loss
        ],
        default=(0.0, 0),
    )
