"""Evaluate a single run: its verdicts, its coverage counters, and its failure if it has one.

Searches, sweeps, scenario files and known failures all use these functions. `judge_first_run`
evaluates a finished run. `check_second_run` then runs the scenario again and compares the events,
to detect nondeterminism. `judge_example` does both.

A "branched" run resumes its processes from a snapshot, while a "cold" run starts them from
scratch. A second run is always cold and loads the scenario from its TOML form, so it also checks
that the saved file reproduces the run.

Two runs agree if their *digests*, the hashes of their events, are equal. If they differ, that
finding replaces the first run's failure, which a replay might not reproduce:

- a cold run differs from another cold run: `NONDETERMINISM`;
- a branched run differs from two cold runs that agree: `SNAPSHOT_DIFFERS`.

`debugging(None)` disables the user's breakpoints, so that only the first run stops at them.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from simharness.search.coverage.counters import count
from simharness.search.coverage.goals import Goal, Goals
from simharness.search.coverage.vacuity import effective_kinds, goals_of_run
from simharness.search.failures import ENGINE_ABORT, NONDETERMINISM, SNAPSHOT_DIFFERS, Failure
from simharness.search.faults.effects import Effects
from simharness.search.shrink.signature import abort_label
from simharness.search.verdict_failure import failure_from_verdicts, refined_by_plugins
from simharness.simulator.bundle.diff import first_divergence
from simharness.simulator.bundle.digest import event_lines
from simharness.simulator.engine.execution import BUDGET_RULES, DEFAULT_LIMITS, Limits
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario.assertions import Verdict, worst_outcome
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.support.errors import EngineAbort
from simharness.support.interrupts import notes_of
from simharness.support.run_context.debugging import current_debugging, debugging
from simharness.support.run_context.process_snapshots import HOW_TO_TURN_OFF, ProcessSnapshotUse, using_snapshots
from simharness.support.run_context.recording import Recording, using_recording
from simharness.support.run_context.source_watch import require_same_sources


class Example(NamedTuple):
    """A finished or aborted run, and what is needed to judge it."""

    run: Run
    effects: Effects
    """Observes which faults had an effect during the run."""
    limits: Limits = DEFAULT_LIMITS
    goals: Mapping[Goal, bool] = MappingProxyType({})
    """Whether the example reached each coverage goal of its test; see `coverage/vacuity.py`."""
    step_error: str = ""
    """The error of a rule or invariant, if any. The assertion `rules_hold` must reproduce it."""
    snapshots: ProcessSnapshotUse = ProcessSnapshotUse()
    """How the run used process snapshots."""
    recording: Recording | None = None
    exposed_peers: tuple[str, ...] = ()
    """The peers that the faults of the search may hit."""


class ExampleResult(msgspec.Struct, frozen=True):
    """The result of one example."""

    verdicts: tuple[Verdict, ...]
    counters: Counter[str]
    goals: Goals
    failure: Failure | None
    abort: EngineAbort | None = None

    @property
    def outcome(self) -> str:
        """The most severe outcome: `Diverged`, `Abort`, `Fail`, `Inconclusive` or `Pass`."""
        if self.failure is None:
            return worst_outcome(self.verdicts)
        outcomes = {NONDETERMINISM: "Diverged", SNAPSHOT_DIFFERS: "Diverged", ENGINE_ABORT: "Abort"}
        return outcomes.get(self.failure.kind, "Fail")


def run_example(scenario: Scenario, kinds: KindRegistry, limits: Limits = DEFAULT_LIMITS) -> Example:
    """Run a complete scenario as an example."""
    effects = Effects()
    observer = effects if faults_of(scenario) or scenario.test is not None else None  # a test may inject faults by hand
    recording = Recording()
    with using_recording(recording):
        run = simulate(scenario, kinds, catch_abort=True, observer=observer, limits=limits)
    return Example(run, effects, limits, recording=recording)


def run_for_effects(
    scenario: Scenario, kinds: KindRegistry, limits: Limits = DEFAULT_LIMITS
) -> tuple[Run, tuple[str, ...]]:
    """Run a scenario. Also return the kinds of its faults that had an effect, for the header of its file."""
    effects = Effects()
    observer = effects if faults_of(scenario) else None
    run = simulate(scenario, kinds, catch_abort=True, observer=observer, limits=limits)
    return run, effective_kinds(run, count(run.records, run.scenario, (), effects))


def without_debugger(example: Example, kinds: KindRegistry, scenario: Scenario) -> Example:
    """Return the example, replacing its run with a fresh run of `scenario` if a debugger was opened.

    In the debugger, the user may have changed a variable or sent a request. That must neither fail
    correct code nor hide a failure.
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
    """Judge an example, and rerun it if needed. `between` receives the first result before the rerun."""
    example = without_debugger(example, kinds, example.run.scenario)
    result = judge_first_run(example, kinds, test_id=test_id)
    between(result)
    divergence = check_second_run(example, result, kinds, twice=twice, test_id=test_id)
    return result if divergence is None else msgspec.structs.replace(result, failure=divergence)


@debugging(None)
def judge_first_run(example: Example, kinds: KindRegistry, *, test_id: str = "") -> ExampleResult:
    """Judge a finished example without running it again."""
    require_same_sources()  # the example may have run in a worker process, after an edit
    run = example.run
    scenario = run.scenario
    recording = example.recording or Recording()
    abort = run.abort or _abort_of_checkers(run)
    if abort is not None:
        aborted = abort_failure(abort, scenario, test_id=test_id, limits=example.limits)
        failure: Failure | None = msgspec.structs.replace(aborted, recording=recording)
        counters = count(run.records, scenario, (), example.effects)
        return ExampleResult(verdicts=(), counters=counters, goals={}, failure=failure, abort=abort)

    counters = count(run.records, scenario, run.verdicts, example.effects)
    failure = failure_from_verdicts(
        run.verdicts, run.records, property_name=scenario.name, scenario=scenario, test_id=test_id
    )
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
    """Rerun an example if needed, and return a failure if the two runs differ.

    A failing example is rerun to confirm that the failure is reproducible, and a passing example
    only with `twice`. An aborted run is rerun only if a snapshot could have caused the abort.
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
        return _compare_branched_with_cold(example, kinds, test_id)
    if (difference := rerun_and_diff(run, kinds)) is None:
        return None
    return divergence_failure(run.scenario, tuple(difference.splitlines()), test_id=test_id)


def run_from_snapshot(scenario: Scenario, kinds: KindRegistry, limits: Limits) -> Example:
    """Like `run_example`, but the run may resume from a snapshot."""
    with using_snapshots() as use:
        return run_example(scenario, kinds, limits)._replace(snapshots=use)


def _compare_branched_with_cold(example: Example, kinds: KindRegistry, test_id: str) -> Failure | None:
    """Return a failure if a cold run differs. A second cold run decides whether the snapshot is to blame."""
    scenario = example.run.scenario
    reloaded = loads(emit(scenario), kinds, name=scenario.name)
    cold = simulate(reloaded, kinds, catch_abort=True, limits=example.limits)
    if (difference := _difference(example.run, cold)) is None:
        return None
    again = simulate(reloaded, kinds, catch_abort=True, limits=example.limits)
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
    """Describe where two runs differ, or return None if they agree."""
    if first.abort is None and second.abort is None:
        if first.digest == second.digest:
            return None
        return str(first_divergence(event_lines(first.records), event_lines(second.records)))
    if first.abort is None:
        return f"the second run was aborted: {second.abort}"
    # The events before an abort may depend on wall time, so compare only the violated rule.
    if second.abort is not None and first.abort.rule == second.abort.rule:
        return None
    return f"the first run was aborted: {first.abort}"


def label_of_run(scenario: Scenario, kinds: KindRegistry, limits: Limits) -> str:
    """Run a scenario once, and return the name of its failure for the header of its file; empty if it has none."""
    run = simulate(scenario, kinds, catch_abort=True, limits=limits)
    if (abort := run.abort or _abort_of_checkers(run)) is not None:
        return abort_label(abort, scenario)
    failure = failure_from_verdicts(run.verdicts, run.records, property_name=scenario.name, scenario=run.scenario)
    return "" if failure is None else failure.label


def _abort_of_checkers(run: Run) -> EngineAbort | None:
    """Evaluate the assertions, and return the abort if one reads a host snapshot that is not a JSON object."""
    try:
        _ = run.verdicts
    except EngineAbort as abort:
        return abort
    return None


def rerun_and_diff(run: Run, kinds: KindRegistry) -> str | None:
    """Rerun a scenario from its TOML form. Describe where the events differ, or return None."""
    reloaded = loads(emit(run.scenario), kinds, name=run.scenario.name)
    return _difference(run, simulate(reloaded, kinds, catch_abort=True))


def divergence_failure(scenario: Scenario, evidence: tuple[str, ...], *, test_id: str) -> Failure:
    """Return the failure of a scenario whose runs differ."""
    failure = Failure(
        kind=NONDETERMINISM,
        headline=f"two runs of one scenario differ in {scenario.name}",
        evidence=evidence,
        property_name=scenario.name,
        scenario=scenario,
        test_id=test_id,
    )
    return refined_by_plugins(failure)


def abort_failure(abort: EngineAbort, scenario: Scenario, *, test_id: str, limits: Limits = DEFAULT_LIMITS) -> Failure:
    """Return the failure of an aborted run."""
    failure = Failure(
        kind=ENGINE_ABORT,
        headline=f"{abort} in {scenario.name}",
        label=abort_label(abort, scenario),
        evidence=tuple(line for note in notes_of(abort) for line in note.splitlines()),
        property_name=scenario.name,
        scenario=scenario,
        limits=limits if abort.rule in BUDGET_RULES else DEFAULT_LIMITS,
        test_id=test_id,
    )
    return refined_by_plugins(failure)
