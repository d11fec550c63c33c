"""`simharness sweep training`: each seed draws a job and a fault schedule, and runs them with both strategies and policies."""

from collections import Counter
from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Any, Final, cast

import msgspec

from simharness.search.judge_run import ExampleResult
from simharness.simulator.engine.records import MutationRecord
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario.mutations import kind_of
from simharness.stateful.seeded_examples import DrawnExample
from simharness.support.process_state import rare_collections
from simharness.support.units import NS_PER_S
from simharness.sweep.scenario_targets import ExampleTarget
from simharness.sweep.target import Case, SweepRow, Totals
from simharness.systems.training.assertions import TrainUpdateMatchesReference
from simharness.systems.training.checkers.job_facts import job_of
from simharness.systems.training.checkers.samples import orphans_in
from simharness.systems.training.checkers.update import TrainUpdateMatchesReferenceChecker
from simharness.systems.training.config import POLICIES, STRATEGIES, Policy, Strategy
from simharness.systems.training.coverage import covered, missing
from simharness.systems.training.kind import require_numpy
from simharness.systems.training.report.first_failure import abort_of, advice_for, describe_abort
from simharness.systems.training.report.report_schema import MAX_RATIO_PPM
from simharness.systems.training.schedules import MAX_WORKERS, JobSeed, Mix, scenario_of

MIN_DISCRIMINATING_PERCENT: Final = 80
"""So many of the runs with several workers need a step that could show a wrong weighting."""

MIN_SEEDS: Final = 200
"""Coverage is required from this many seeds on. Smaller sweeps miss rare events by chance: one in nine of 100 seeds did."""

_UPDATE: Final = kind_of(TrainUpdateMatchesReference())
_BULKY: Final = ("kind", "weights", "momentum", "consumed", "pre", "post", "digests", "digest", "base", "candidates")
"""Fields of events that a trace leaves out."""


class Jobs(ExampleTarget):
    """Training jobs under faults. The six invariants judge each run, and so does the progress after the last fault."""

    case_options = MappingProxyType({"strategy": STRATEGIES, "policy": POLICIES})
    options = MappingProxyType({"max_workers": tuple(map(str, range(MAX_WORKERS, 0, -1)))})
    coverage_from_seeds = MIN_SEEDS

    def check(self) -> None:
        """Check that numpy is installed, and that each strategy has the bugs."""
        require_numpy()
        super().check()

    def draw(self, seed: int, case: Case) -> DrawnExample:
        """Return the job and the schedule of a seed."""
        job = JobSeed(seed, cast("Strategy", case["strategy"]), cast("Policy", case["policy"]))
        return DrawnExample(scenario_of(job, Mix(max_workers=int(self.settings["max_workers"]))))

    @rare_collections()
    def row(self, seed: int, case: Case, *, twice: bool = False) -> SweepRow:
        """Run one job. The row also has the fields of the report's `TrainingRow`."""
        replay = self.sweep_command(seed, case, "--trace")
        return with_figures({**super().row(seed, case, twice=twice), **case, "replay": replay})

    def result_fields(self, run: Run, result: ExampleResult) -> SweepRow:
        """Return the result with the figures of the job, also of an aborted one."""
        row = super().result_fields(run, result) | figures_of(run)
        for field in (
            "verdicts",
            "faults",
            "goals",
        ):  # `coverage_gaps` asks for these over a large sweep, not of each seed
            row.pop(field, None)
        undecided = [verdict.kind for verdict in result.verdicts if verdict.outcome == "Inconclusive"]
        if result.outcome == "Inconclusive" and undecided == [_UPDATE] and not row["discriminating"]:
            row["outcome"] = (
                "Pass"  # no step could show a wrong weighting; `coverage_gaps` limits the share of such runs
            )
        if (abort := abort_of(run)) is not None:
            row |= {"digest": run.digest, "notes": [describe_abort(abort)], "error": msgspec.to_builtins(abort)}
        return row

    def coverage_gaps(self, totals: Totals) -> list[str]:
        """Return the required effects that no run had."""
        return coverage_gaps(totals)

    def trace(self, row: SweepRow) -> Iterator[str]:
        """Return the timeline of a run."""
        return timeline(simulate(self.example(row["seed"], row["case"]).scenario, KINDS, catch_abort=True))

    def explain(self, row: SweepRow) -> Iterator[str]:
        """Yield the command that traces the run, and what to do if a guard has aborted it."""
        yield f"trace        {self.sweep_command(row['seed'], row['case'], '--trace')}"
        if advice := advice_for(row.get("failed", ())):
            yield f"to go on     {advice}"


def with_figures(row: SweepRow) -> SweepRow:
    """Return a row with the figures that `Totals` combines."""
    has_several = row["workers"] > 1
    sums = {
        "steps": row["steps"],
        "rollbacks": row["rollbacks"],
        "runs_with_several_workers": int(has_several),
        "discriminating_runs": int(has_several and row["discriminating"] > 0),
    }
    return row | {"sums": sums, "maxima": {"ratio_ppm": row["ratio_ppm"]}}


def coverage_gaps(totals: Totals) -> list[str]:
    """Return the required effects that a strategy lacks, and whether too few runs could show a wrong weighting."""
    by_strategy: dict[str, Counter[str]] = {}
    for case, counters in totals.counters.items():
        by_strategy.setdefault(case.split()[0], Counter()).update(counters)
    gaps = [
        f"no {name} ({strategy})" for strategy, counters in by_strategy.items() for name in missing(counters, strategy)
    ]
    several, discriminating = totals.sums["runs_with_several_workers"], totals.sums["discriminating_runs"]
    if discriminating * 100 < MIN_DISCRIMINATING_PERCENT * several:
        share = f"{discriminating} of {several} runs with several workers discriminate"
        gaps.append(f"{share}, at least {MIN_DISCRIMINATING_PERCENT} % must")
    return gaps


def figures_of(run: Run) -> SweepRow:
    """Return the figures and the counters of a job. `ratio_ppm` is capped: a wrong weighting is 1e14 tolerances off."""
    scenario, checkers = run.scenario, run.evaluation.checkers
    (update,) = [checker for checker in checkers if isinstance(checker, TrainUpdateMatchesReferenceChecker)]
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
    """Yield a line for each fault and each event of the job, without digests and vectors. The last line names an abort."""
    for record in run.ordered.events:
        if isinstance(record, MutationRecord):
            mutation = record.event["mutation"]
            yield _line(record.virtual_time_ns, "-", str(mutation["kind"]), mutation, ("kind", "at_ns"))
        elif str(record.event["kind"]).startswith("Train"):
            yield _line(record.virtual_time_ns, record.host_id or "-", record.event["kind"], record.event, _BULKY)
    abort = abort_of(run)
    if abort is not None:
        yield _line(abort.at_ns, abort.host or "-", "Abort", {"rule": abort.rule, "detail": abort.detail}, ())


def _line(at_ns: int, host: str, kind: str, fields: Mapping[str, Any], left_out: tuple[str, ...]) -> str:
    text = " ".join([f"{name}={_format(value)}" for name, value in fields.items() if name not in left_out])
    return f"{at_ns // NS_PER_S:3}.{at_ns % NS_PER_S // 1_000:06} s  {host:<4} {kind:<16} {text}"


def _format(value: Any) -> str:
    if isinstance(value, list | tuple):
        return "[" + " ".join(map(_format, value)) + "]"
    if isinstance(value, Mapping):
        return "{" + " ".join(map(_format, value.values())) + "}"
    return str(value)
