"""Judges one example: its verdicts, its counters, and its failure."""

from collections import Counter
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from simharness.search.coverage.counters import count
from simharness.search.coverage.goals import Goal, Goals
from simharness.search.coverage.vacuity import add_goals, goals_of_run
from simharness.search.failures import SNAPSHOT_DIFFERS, Failure
from simharness.search.faults.effects import Effects
from simharness.search.result import SearchResult
from simharness.search.shrink.signature import abort_label
from simharness.search.verdict_failure import of_verdicts
from simharness.simulator.bundle.diff import first_divergence
from simharness.simulator.bundle.digest import event_lines
from simharness.simulator.engine.execution import BUDGET_RULES, DEFAULT_LIMITS, Limits
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario.assertions import Verdict, worst_outcome
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.support.canonical_json import compact
from simharness.support.errors import EngineAbort
from simharness.support.run_context.debugging import current_debugging, debugging
from simharness.support.run_context.process_snapshots import HOW_TO_TURN_OFF, ProcessSnapshotUse, using_snapshots
from simharness.support.run_context.recording import Recording, using_recording
from simharness.support.run_context.source_watch import require_same_sources


class Example(NamedTuple):
    """A finished or aborted run, and what is needed to judge it."""

    run: Run
    effects: Effects
    """The observer of the run."""
    limits: Limits = DEFAULT_LIMITS
    goals: Mapping[Goal, bool] = MappingProxyType({})
    """The goals of its property; see `vacuity`."""
    step_error: str = ""
    """The exception of a rule or an invariant that has ended it. Its assertion `rules_hold` must then fail."""
    snapshots: ProcessSnapshotUse = ProcessSnapshotUse()
    """How its run has used snapshots."""
    recording: Recording | None = None


class ExampleResult(msgspec.Struct, frozen=True):
    """The result of one example."""

    verdicts: tuple[Verdict, ...]
    counters: Counter[str]
    goals: Goals
    failure: Failure | None
    abort: EngineAbort | None = None

    @property
    def outcome(self) -> str:
        """The worst that happened: `Diverged`, `Abort`, `Fail`, `Inconclusive` or `Pass`."""
        if self.failure is None:
            return worst_outcome(self.verdicts)
        outcomes = {"nondeterminism": "Diverged", SNAPSHOT_DIFFERS: "Diverged", "engine_abort": "Abort"}
        return outcomes.get(self.failure.kind, "Fail")


def run_example(scenario: Scenario, kinds: KindRegistry, limits: Limits = DEFAULT_LIMITS) -> Example:
    """Run a complete scenario as an example."""
    effects = Effects()
    observer = effects if faults_of(scenario) else None
    with using_recording(recording := Recording()):
        run = simulate(scenario, kinds, catch_abort=True, observer=observer, limits=limits)
    return Example(run, effects, limits, recording=recording)


def without_debugger(example: Example, kinds: KindRegistry, scenario: Scenario) -> Example:
    """Return an example, with a new run of `scenario` if a debugger has opened in its run.

    The user may have changed a variable or sent a request there. That must neither fail correct code nor hide a failure.
    """
    setting = current_debugging()
    if not setting.has_opened:
        return example
    setting.has_opened = False
    with debugging(None):
        again = run_example(scenario, kinds, example.limits)
    return example._replace(run=again.run, effects=again.effects, snapshots=again.snapshots, recording=again.recording)


def judge_example(
    example: Example,
    kinds: KindRegistry,
    *,
    twice: bool,
    test_id: str = "",
    between: Callable[[ExampleResult], None] = lambda _: None,
) -> ExampleResult:
    """Judge one example, with its second run if it needs one. `between` gets the result of the first run before that."""
    example = without_debugger(example, kinds, example.run.scenario)
    result = judge_first_run(example, kinds, test_id=test_id)
    between(result)
    divergence = check_second_run(example, result, kinds, twice=twice, test_id=test_id)
    return result if divergence is None else msgspec.structs.replace(result, failure=divergence)


@debugging(None)
def judge_first_run(example: Example, kinds: KindRegistry, *, test_id: str = "") -> ExampleResult:
    """Judge an example without running it again. Properties, sweeps, scenario files and known failures all use this function."""
    require_same_sources()  # a worker may have run it
    run = example.run
    scenario, recording = run.scenario, example.recording or Recording()
    abort = run.abort or _abort_of_checkers(run)
    if abort is not None:
        aborted = abort_failure(abort, scenario, test_id=test_id, limits=example.limits)
        failure: Failure | None = msgspec.structs.replace(aborted, recording=recording)
        return ExampleResult((), count(run.records, scenario, (), example.effects), {}, failure, abort)
    counters = count(run.records, scenario, run.verdicts, example.effects)
    failure = of_verdicts(run.verdicts, run.records, property_name=scenario.name, scenario=scenario, test_id=test_id)
    if failure is not None:
        failure = msgspec.structs.replace(failure, digest=run.digest, recording=recording)
    if example.step_error and failure is None:
        advice = "a rule must depend only on its arguments and on the run, not on global state, the clock or `random`"
        failure = divergence_failure(
            scenario, (example.step_error, f"the same steps passed when they ran again; {advice}"), test_id=test_id
        )
    return ExampleResult(run.verdicts, counters, goals_of_run(run, counters, example.goals, kinds), failure)


def check_second_run(
    example: Example, result: ExampleResult, kinds: KindRegistry, *, twice: bool, test_id: str = ""
) -> Failure | None:
    """Return the failure of an example whose second run differs from the first. The second run is cold.

    A failing example runs a second time, because a failure that does not repeat is lost determinism. With `twice`, any does.
    """
    if result.outcome == "Diverged" or not (twice or result.failure):
        return None
    if result.outcome == "Abort" and not example.snapshots.is_branched:
        return None
    return check_cold(example, kinds, test_id)


@debugging(None)
@using_snapshots(is_on=False)
def check_cold(example: Example, kinds: KindRegistry, test_id: str) -> Failure | None:
    """Run an example again, cold, and return a failure if the two runs differ."""
    run = example.run
    if example.snapshots.is_branched:
        return _check_branch(example, kinds, test_id)
    if (difference := rerun_and_diff(run, kinds)) is None:
        return None
    return divergence_failure(run.scenario, tuple(difference.splitlines()), test_id=test_id)


def _check_branch(example: Example, kinds: KindRegistry, test_id: str) -> Failure | None:
    """Compare a run from a snapshot with the cold run. If they differ, another cold run shows whether the system is the cause."""
    scenario = example.run.scenario
    written = loads(emit(scenario), kinds, name=scenario.name)
    cold = simulate(written, kinds, catch_abort=True, limits=example.limits)
    if (difference := _difference(example.run, cold)) is None:
        return None
    again = simulate(written, kinds, catch_abort=True, limits=example.limits)
    if (between_cold := _difference(cold, again)) is not None:
        return divergence_failure(scenario, tuple(between_cold.splitlines()), test_id=test_id)
    evidence = (
        "Two cold runs agree, so this is a bug in simharness, unless your system is occasionally nondeterministic.",
        f"The earlier examples prove nothing either. Please report it, and {HOW_TO_TURN_OFF}",
        *difference.splitlines(),
    )
    return msgspec.structs.replace(
        divergence_failure(scenario, evidence, test_id=test_id),
        kind=SNAPSHOT_DIFFERS,
        headline=f"a run from a snapshot differs from the cold run in {scenario.name}",
    )


def _difference(first: Run, second: Run) -> str | None:
    """Return where two runs differ, or None. The events before an abort may depend on real time, so only its rule counts."""
    if first.abort is None and second.abort is None:
        is_same = first.digest == second.digest
        return None if is_same else str(first_divergence(event_lines(first.records), event_lines(second.records)))
    if first.abort is not None and second.abort is not None and first.abort.rule == second.abort.rule:
        return None
    return f"the first run was aborted: {first.abort}" if first.abort else f"the second run was aborted: {second.abort}"


def label_of_run(scenario: Scenario, kinds: KindRegistry, limits: Limits) -> str:
    """Run a scenario once, and return the name of its failure for the header of its file; empty if it has none."""
    run = simulate(scenario, kinds, catch_abort=True, limits=limits)
    if (abort := run.abort or _abort_of_checkers(run)) is not None:
        return abort_label(abort, scenario)
    failure = of_verdicts(run.verdicts, run.records, property_name=scenario.name, scenario=run.scenario)
    return "" if failure is None else failure.label


def _abort_of_checkers(run: Run) -> EngineAbort | None:
    """Judge a run. A snapshot that is not a JSON object aborts it only now, when an assertion reads it."""
    try:
        _ = run.verdicts
    except EngineAbort as abort:
        return abort
    return None


def rerun_and_diff(run: Run, kinds: KindRegistry) -> str | None:
    """Run the scenario file of a run and return where the events differ, None if they are the same."""
    return _difference(run, simulate(loads(emit(run.scenario), kinds, name=run.scenario.name), kinds, catch_abort=True))


def divergence_failure(scenario: Scenario, evidence: tuple[str, ...], *, test_id: str) -> Failure:
    """Return the failure of a scenario whose runs differ."""
    return Failure(
        kind="nondeterminism",
        headline=f"two runs of one scenario differ in {scenario.name}",
        evidence=evidence,
        property_name=scenario.name,
        scenario=scenario,
        test_id=test_id,
    )


def abort_failure(abort: EngineAbort, scenario: Scenario, *, test_id: str, limits: Limits = DEFAULT_LIMITS) -> Failure:
    """Return the failure of an aborted run."""
    return Failure(
        kind="engine_abort",
        headline=f"{abort} in {scenario.name}",
        label=abort_label(abort, scenario),
        property_name=scenario.name,
        scenario=scenario,
        limits=limits if abort.rule in BUDGET_RULES else DEFAULT_LIMITS,
        test_id=test_id,
    )


def add_to_stats(stats: SearchResult, seed: int, result: ExampleResult) -> None:
    """Add one run to the stats of its property: a row for each verdict, the outcomes, the counters."""
    for verdict in result.verdicts:
        stats.counts.outcomes[verdict.outcome] += 1
        stats.rows.append(compact({"example": stats.counts.examples, "seed": seed, **verdict.as_json()}))
    stats.counters.update(result.counters)
    stats.counts.failing_examples += result.failure is not None
    add_goals(stats.goals, result.goals)
    if result.failure is not None and worst_outcome(result.verdicts) != "Fail":  # an abort, or lost determinism
        stats.counts.outcomes["Fail"] += 1
