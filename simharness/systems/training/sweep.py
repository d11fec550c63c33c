"""The target of `simharness sweep training`, which runs many seeded training jobs under faults.

Each seed gives one example of the property `server_under_faults`: a job, and the faults that its rules
have injected. These are replayed once per case, which is a combination of training strategy and data
policy. Each run is summarised in a row, and the rows' totals show whether the sweep reached every
situation that `coverage` requires.

A step discriminates if wrongly weighted gradients would have changed its result detectably. A run
without such a step says nothing about weighting, so the sweep limits the share of those runs.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from functools import cache, lru_cache
from types import MappingProxyType
from typing import Any, Final

import msgspec
from hypothesis import strategies as st

from simharness import fault
from simharness.search import session_options
from simharness.search.judge_run import ExampleResult
from simharness.search.options import Options
from simharness.simulator.engine.records import MutationRecord
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.stateful.seeded_examples import DrawnExample, SeededExamples, property_named
from simharness.support.process_state import rare_collections
from simharness.support.units import NS_PER_MS, NS_PER_S
from simharness.sweep.scenario_targets import ExampleTarget
from simharness.sweep.target import Case, SweepRow, Totals
from simharness.systems.training.assertions import TrainUpdateMatchesReference
from simharness.systems.training.checkers.job_facts import job_of
from simharness.systems.training.checkers.samples import orphans_in
from simharness.systems.training.checkers.update import TrainUpdateMatchesReferenceChecker
from simharness.systems.training.config import POLICIES, STRATEGIES
from simharness.systems.training.coverage import covered, missing
from simharness.systems.training.kind import require_numpy
from simharness.systems.training.kind_config import default_shard_sizes
from simharness.systems.training.report.first_failure import abort_of, advice_for, describe_abort
from simharness.systems.training.report.report_schema import MAX_RATIO_PPM
from simharness.systems.training.strategies import training_job, training_jobs, with_incidents

MIN_DISCRIMINATING_PERCENT: Final = 80
"""The share of the runs with several workers that must have a discriminating step."""

MIN_SEEDS: Final = 200
"""Coverage is required from this many seeds on. Smaller sweeps miss rare events by chance."""

_WORKER_COUNT_WEIGHTS: Final = (6, 12, 14, 14, 10, 6, 4, 3, 2, 2, 2, 2)
"""The relative frequency of jobs with 1, 2, ... workers. Large rings are costly: messages grow as N**2."""
MAX_WORKERS: Final = len(_WORKER_COUNT_WEIGHTS)

_FAULT_GROUPS: Final[tuple[tuple[type[Mutation], ...], ...]] = (
    (fault.Partition, fault.Heal, fault.LossBurst),
    (fault.ClockOffset, fault.ClockDrift, fault.PeerSlow),
    (fault.PeerKill, fault.PeerResurrect, fault.Restart, fault.LatencySpike, fault.DuplicateBurst),
)
"""Every second seed has only the faults of one group. Among all kinds, a plan seldom takes the mild ones."""

_UPDATE_ASSERTION: Final = kind_of(TrainUpdateMatchesReference())
_OMITTED_FIELDS: Final = (
    "kind",
    "weights",
    "momentum",
    "consumed",
    "pre",
    "post",
    "digests",
    "digest",
    "base",
    "candidates",
)
"""Fields of events that a trace leaves out."""


@st.composite
def _varied_jobs(draw: st.DrawFn, max_workers: int) -> Scenario:
    """Generate jobs of a parameter server, with more variety in size, speed and shards than the property has."""
    weights = enumerate(_WORKER_COUNT_WEIGHTS[:max_workers], start=1)
    workers = draw(st.sampled_from([count for count, weight in weights for _ in range(weight)]))
    shard_sizes = default_shard_sizes(workers, None)
    # One shard in eight is empty, but never all of them.
    some_empty = [size if draw(st.sampled_from(range(8))) else 0 for size in shard_sizes]
    config = {
        "pace_ns": draw(st.sampled_from((15, 25, 25, 40))) * NS_PER_MS,
        "compute_ns_per_sample": draw(st.sampled_from((200_000, 1_000_000))),
        "min_workers": draw(st.sampled_from((1, workers // 2 + 1, workers // 2 + 1))),
        "shard_sizes": some_empty if any(some_empty) else shard_sizes,
    }
    job = draw(training_jobs(strategy="ps", workers=workers, config=config))
    latency_ns = draw(st.sampled_from((300_000, 500_000, 1_000_000)))
    return msgspec.structs.replace(job, default_link=msgspec.structs.replace(job.default_link, latency_ns=latency_ns))


@cache
def _examples(max_workers: int, group: tuple[type[Mutation], ...]) -> SeededExamples:
    """Return longer examples of the property, with varied jobs. An empty `group` allows all of its faults."""
    machine = property_named("server_under_faults")
    jobs = _varied_jobs(max_workers)
    kinds = tuple([fault_class.kind for fault_class in group]) or machine.faults.kinds
    attributes = {
        "scenarios": jobs | with_incidents(jobs),
        "faults": msgspec.structs.replace(machine.faults, kinds=kinds),
        "max_duration_ms": 2_500,
        "max_steps": 100,
    }
    return SeededExamples("training", type("Training", (machine,), attributes))


@lru_cache(maxsize=1)
def _schedule(seed: int, max_workers: int) -> Scenario:
    """Return the job and faults that all cases of a seed share. Drawing them takes a run.

    That run has no planted bugs, because a bug could abort it, or exist only in a ring.
    """
    group = _FAULT_GROUPS[seed // 2 % len(_FAULT_GROUPS)] if seed % 2 else ()
    with session_options.using(Options()):
        return _examples(max_workers, group).example(seed).scenario


class Jobs(ExampleTarget):
    """Training jobs under faults. The six invariants judge each run, and so does the progress after the last fault."""

    case_options = MappingProxyType({"strategy": STRATEGIES, "policy": POLICIES})
    options = MappingProxyType({"max_workers": tuple(map(str, range(MAX_WORKERS, 0, -1)))})
    coverage_from_seeds = MIN_SEEDS

    def check(self) -> None:
        """Check that numpy is installed, and that the requested bugs exist under each strategy."""
        require_numpy()
        with self._using_overrides():
            for case in self.cases:
                training_job({"strategy": case["strategy"]}, workers=2)

    def draw(self, seed: int, case: Case) -> DrawnExample:
        """Return the job and the schedule of a seed."""
        scenario = _schedule(seed, int(self.settings["max_workers"]))
        table = {**scenario.peers[0].kind_config, "strategy": case["strategy"], "data_policy": case["policy"]}
        if case["strategy"] == "ring":
            table["backup_workers"] = 0
        peers = training_job(table, workers=len(scenario.peers) - 1).peers
        name = f"training_{seed}_{case['strategy']}_{case['policy']}"
        return DrawnExample(msgspec.structs.replace(scenario, name=name, peers=peers))

    @rare_collections()
    def row(self, seed: int, case: Case, *, twice: bool = False) -> SweepRow:
        """Run one job. The row also has the fields of the report's `TrainingRow`."""
        replay = self.sweep_command(seed, case, "--trace")
        return with_figures({**super().row(seed, case, twice=twice), **case, "replay": replay})

    def result_fields(self, run: Run, result: ExampleResult) -> SweepRow:
        """Return the run's result together with the job's figures, even if the run was aborted."""
        row = super().result_fields(run, result) | figures_of(run)
        # Drop the generic coverage fields: `coverage_gaps` judges the sweep by the job's own counters.
        for field in ("verdicts", "faults", "goals"):
            row.pop(field, None)
        undecided = [verdict.kind for verdict in result.verdicts if verdict.outcome == "Inconclusive"]
        only_weighting_undecided = undecided == [_UPDATE_ASSERTION] and _update_checker(run).judged_all_steps
        if result.outcome == "Inconclusive" and only_weighting_undecided and not row["discriminating"]:
            # Some jobs have no discriminating step. `coverage_gaps` limits the share of such runs.
            row["outcome"] = "Pass"
        abort = abort_of(run)
        if abort is not None:
            row |= {"digest": run.digest, "notes": [describe_abort(abort)], "error": msgspec.to_builtins(abort)}
        return row

    def coverage_gaps(self, totals: Totals) -> list[str]:
        """Return the required effects that no run had."""
        return coverage_gaps(totals)

    def trace(self, row: SweepRow) -> Iterator[str]:
        """Return the timeline of a run."""
        scenario = self.example(row["seed"], row["case"]).scenario
        return timeline(simulate(scenario, KINDS, catch_abort=True))

    def explain(self, row: SweepRow) -> Iterator[str]:
        """Yield the command that traces the run, and advice if an internal check of the job aborted it."""
        yield f"trace        {self.sweep_command(row['seed'], row['case'], '--trace')}"
        if advice := advice_for(row.get("failed", ())):
            yield f"to go on     {advice}"


def with_figures(row: SweepRow) -> SweepRow:
    """Return the row with the fields `sums` and `maxima`, which `Totals` aggregates over the sweep."""
    has_several = row["workers"] > 1
    sums = {
        "steps": row["steps"],
        "rollbacks": row["rollbacks"],
        "runs_with_several_workers": int(has_several),
        "discriminating_runs": int(has_several and row["discriminating"] > 0),
    }
    return row | {"sums": sums, "maxima": {"ratio_ppm": row["ratio_ppm"]}}


def coverage_gaps(totals: Totals) -> list[str]:
    """Return a message for each required counter that stayed zero, and if too few runs discriminate."""
    by_strategy: dict[str, Counter[str]] = {}
    for case, counters in totals.counters.items():
        strategy = case.split()[0]  # a case is named "<strategy> <policy>"
        by_strategy.setdefault(strategy, Counter()).update(counters)
    gaps: list[str] = []
    for strategy, counters in by_strategy.items():
        gaps.extend(f"no {name} ({strategy})" for name in missing(counters, strategy))
    multi_worker_runs = totals.sums["runs_with_several_workers"]
    discriminating = totals.sums["discriminating_runs"]
    if discriminating * 100 < MIN_DISCRIMINATING_PERCENT * multi_worker_runs:
        share = f"{discriminating} of {multi_worker_runs} runs with several workers discriminate"
        gaps.append(f"{share}, at least {MIN_DISCRIMINATING_PERCENT} % must")
    return gaps


def _update_checker(run: Run) -> TrainUpdateMatchesReferenceChecker:
    checkers = run.evaluation.checkers
    (update,) = [checker for checker in checkers if isinstance(checker, TrainUpdateMatchesReferenceChecker)]
    return update


def figures_of(run: Run) -> SweepRow:
    """Return a run's figures and its nonzero coverage counters.

    `ratio_ppm` is the largest error of an update, in millionths of its tolerance. It is capped, because
    a wrong weighting can be off by 1e14 tolerances.
    """
    scenario = run.scenario
    checkers = run.evaluation.checkers
    update = _update_checker(run)
    discriminating = sum(step.discriminates for step in update.steps)
    facts = job_of(scenario)
    assert facts is not None, "a training job"
    counts = covered(facts, run.ordered.events)
    counts["discriminating step"] = discriminating
    counts["orphan"] = orphans_in(checkers)
    return {
        "workers": len(scenario.peers) - 1,
        "model": scenario.peers[0].kind_config["model"],
        "steps": len(update.steps),
        "discriminating": discriminating,
        "rollbacks": counts["rollback"],
        "ratio_ppm": min(MAX_RATIO_PPM, max((step.worst.ratio_ppm for step in update.steps), default=0)),
        "counters": dict(sorted((+counts).items())),
    }


def timeline(run: Run) -> Iterator[str]:
    """Yield a line for each fault and each training event, and a final line if the run was aborted."""
    for record in run.ordered.events:
        if isinstance(record, MutationRecord):
            mutation = record.event["mutation"]
            yield _format_line(record.virtual_time_ns, "-", str(mutation["kind"]), mutation, ("kind", "at_ns"))
        elif str(record.event["kind"]).startswith("Train"):
            yield _format_line(
                record.virtual_time_ns, record.host_id or "-", record.event["kind"], record.event, _OMITTED_FIELDS
            )
    abort = abort_of(run)
    if abort is not None:
        yield _format_line(abort.at_ns, abort.host or "-", "Abort", {"rule": abort.rule, "detail": abort.detail}, ())


def _format_line(at_ns: int, host: str, kind: str, fields: Mapping[str, Any], omitted: tuple[str, ...]) -> str:
    text = " ".join([f"{name}={_format_value(value)}" for name, value in fields.items() if name not in omitted])
    seconds, nanoseconds = divmod(at_ns, NS_PER_S)
    return f"{seconds:3}.{nanoseconds // 1_000:06} s  {host:<4} {kind:<16} {text}"


def _format_value(value: Any) -> str:
    if isinstance(value, list | tuple):
        return "[" + " ".join(map(_format_value, value)) + "]"
    if isinstance(value, Mapping):
        return "{" + " ".join(map(_format_value, value.values())) + "}"
    return str(value)
