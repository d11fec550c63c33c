"""Extend the search of a service test by the trials of a consistency check.

An ordinary run that reaches `world.check_consistency` lists *trials*: runs in which its requests race or suffer a fault.
A trial can list further trials, and is compared with *serial runs* of the same requests. Each job takes a copy of the
cached serial runs, and `read` adds the job's serial runs to the cache.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import asdict, replace

from simharness.consistency.accepted_file import AcceptedFindings
from simharness.consistency.driver_kind import CheckGoal
from simharness.consistency.findings.distinct_findings import DistinctFindings
from simharness.consistency.findings.exact_differences import accepted_differences
from simharness.consistency.gaps import optional_writers
from simharness.consistency.observation import visits_in
from simharness.consistency.planner import ServicePlanner
from simharness.consistency.result import ResultWithCheck
from simharness.consistency.serial_run_cache import Observations, shared_cache
from simharness.consistency.serial_runs import SerialRuns
from simharness.consistency.trial_list import CheckFindings, FindingsWithCheck, check_in, trials_of
from simharness.consistency.trial_listing import add_request_findings, after_trial, first_trials
from simharness.processes.shared.service_events import CHECK_BEGAN
from simharness.search import session_options
from simharness.search.coverage.goals import Goal, Goals
from simharness.search.failures import Failure
from simharness.search.judge import Judge
from simharness.search.judge_run import Example, run_example
from simharness.search.loop import Budget
from simharness.search.session_options import Session
from simharness.search.settings import SearchSettings
from simharness.search.shrink.origin import Provenance
from simharness.search.verdict_failure import events_of_kind
from simharness.services.coverage import goals_of_reads
from simharness.services.example_job import ExampleJob, Finished
from simharness.services.faults.long_faults import timeout_ns
from simharness.services.faults.planned_example import Findings, PlannedExample
from simharness.services.run_events import EventsByKind
from simharness.services.search import FinishedExample, SearchableService
from simharness.services.shared.service_table import TIMEOUT_FACTOR, ConsistencyTrial, trial_of, with_trial
from simharness.services.shared.world_requests import CHECK
from simharness.services.system.definitions import ServiceTest
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.run import Run
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import ArgumentError, EngineAbort


def with_check(searchable: SearchableService, test: ServiceTest) -> SearchableService:
    """Implement the hook `service_search`."""
    accepted = _read_accepted(test)

    def update_saved(saved: Scenario, provenance: Provenance | None) -> Scenario:
        if trial := trial_of(saved):
            saved = with_trial(saved, accepted.applied_to(trial))
        return searchable.update_saved(saved, provenance)

    fields: dict[str, Any] = {**vars(searchable), "update_saved": update_saved}
    return SearchableWithCheck(**fields, accepted=accepted)


def _read_accepted(test: ServiceTest) -> AcceptedFindings:
    """Read the accepted findings of the running test. Each parameter set of pytest has its own."""
    _, _, item_name = session_options.current().test_id.partition("::")
    _, bracket, parameters = item_name.partition("[")
    name = f"{test.bound_name()}{bracket}{parameters}"
    return AcceptedFindings.read(test.namespace["__file__"], name, test.namespace)


@dataclass(frozen=True, kw_only=True)
class SearchableWithCheck(SearchableService):
    """A service test that may have a consistency check. Only a run shows whether it has."""

    planner_class = ServicePlanner

    accepted: AcceptedFindings

    def new_result(self) -> ResultWithCheck:
        """Return an empty result, with room for findings."""
        return ResultWithCheck(self.name)

    def result_in(self, session: Session) -> ResultWithCheck:
        """Return the result of the running search."""
        result = super().result_in(session)
        assert isinstance(result, ResultWithCheck)
        return result

    def distinct_failures(self, session: Session) -> DistinctFindings:
        """Return an object that groups failed trials by their cause."""
        return DistinctFindings(session, self.name, self.result_in(session).findings)

    def loop(self, judge: Judge, chosen: SearchSettings, budget: Budget) -> Failure | None:
        """Run the examples, and then compare the findings with the accepted findings."""
        __tracebackhide__ = True
        try:
            return super().loop(judge, chosen, budget)
        finally:
            self._apply_accepted_file(self.result_in(judge.session), should_extend=judge.session.options.accept)

    def _apply_accepted_file(self, result: ResultWithCheck, *, should_extend: bool) -> None:
        """Let the summary report on the file of accepted findings. With `--sim-accept`, add the new findings to it."""
        trial_list = trials_of(result.fault_list)
        if trial_list is None:
            return
        trial_list.accepted_file = self.accepted.display_path
        trial_list.accepted = self.accepted.differences
        trial_list.missing_tests = self.accepted.missing_tests
        if should_extend:
            findings = sorted(result.findings.values(), key=lambda finding: finding.rank)
            if count := self.accepted.append((finding.cause.title, finding.differences) for finding in findings):
                entries = "1 entry" if count == 1 else f"{count} entries"
                result.notes.append(f"added {entries} to {self.accepted.display_path}. Review them, and run again")

    def draw(self, planned: PlannedExample) -> "JobWithCheck":
        """Draw a job, and give it the accepted findings and the serial runs so far."""
        if planned.consistency:
            planned = replace(planned, consistency=self.accepted.applied_to(planned.consistency))
        return JobWithCheck(**vars(super().draw(planned)), serial_runs=shared_cache().copy())

    def read(self, job: ExampleJob, finished: Finished, *, may_skip: bool = True) -> FinishedExample:
        """Cache the serial runs of a finished job, and prepare it for the judge."""
        __tracebackhide__ = True
        if isinstance(finished.findings, FindingsWithCheck):
            shared_cache().update(finished.findings.serial_runs)
        return super().read(job, finished, may_skip=may_skip)

    def _goals(self, job: ExampleJob, findings: Findings, run: Run, events: EventsByKind) -> Goals:
        if (check := check_in(findings)) is None:
            return super()._goals(job, findings, run, events)
        return goals_of_reads(run) | _goals_of_check(check, job.planned)


def _goals_of_check(findings: CheckFindings, planned: PlannedExample) -> Goals:
    """Map the goals of a consistency check to whether this example reached them.

    Each server must handle two requests at once, each request that should write must do so, and
    the check must run a *trial*: an example in which requests race or suffer a fault.
    """
    goals = {Goal(CheckGoal.OVERLAP, server): overlaps for server, overlaps in findings.overlaps.items()}
    goals |= {Goal(CheckGoal.REQUEST, request): False for request in findings.without_effect}
    trial = planned.consistency
    if trial is not None:
        goals[Goal(CheckGoal.STATE)] = findings.changes_state
        goals[Goal(CheckGoal.TRIAL)] = trial.is_race or trial.fault is not None
    elif findings.trials:
        # This example only recorded the requests. The trials that it listed will show what they change.
        goals[Goal(CheckGoal.TRIAL)] = False
    else:
        # No trial will follow, so this example must report whether the state changed.
        goals[Goal(CheckGoal.STATE)] = findings.changes_state
    return goals


@dataclass(frozen=True)
class JobWithCheck(ExampleJob):
    """A job that runs a trial, or an ordinary example that lists the first trials if it reaches a check."""

    serial_runs: Observations = field(repr=False)
    """The serial runs of the search so far, so that no worker repeats them."""

    def _run(self, kinds: KindRegistry) -> tuple[Example, Findings]:
        shared_cache().update(self.serial_runs)
        if self.planned.consistency is not None:
            example, findings = self._run_trial(self.planned.consistency, kinds)
        else:
            example, ordinary = super()._run(kinds)
            if not (ordinary.has_returned and events_of_kind(example.run.records, CHECK_BEGAN)):
                return example, ordinary
            findings = FindingsWithCheck(**asdict(ordinary), check=self._list_first_trials(kinds))
        findings.serial_runs = {key: run for key, run in shared_cache().items() if key not in self.serial_runs}
        return example, findings

    def _list_first_trials(self, kinds: KindRegistry) -> CheckFindings:
        scenario = replace(self.base, duration_ns=self.base.duration_ns * TIMEOUT_FACTOR)
        with _refusing_aborts():
            return first_trials(SerialRuns(scenario, kinds, self.limits))

    def _run_trial(self, trial: ConsistencyTrial, kinds: KindRegistry) -> tuple[Example, FindingsWithCheck]:
        scenario = with_trial(self.base, trial)
        scenario = replace(scenario, duration_ns=timeout_ns(scenario, ()))
        with suppress(EngineAbort):  # the trial needs the same serial runs, and reports their abort
            trial = replace(trial, writers=optional_writers(SerialRuns(scenario, kinds, self.limits), trial))
        example = run_example(with_trial(scenario, trial), kinds, self.limits)
        run = example.run
        check_findings = CheckFindings()
        if not run.abort:
            runs = SerialRuns(run.scenario, kinds, self.limits)
            with _refusing_aborts():
                check_findings = after_trial(runs, trial, list(visits_in(run.records)))
                if self.planned.checks_all_requests:
                    for position in runs.requests:
                        add_request_findings(check_findings, runs, position)
            check_findings.accepted = accepted_differences(trial, run.records)
        return example, FindingsWithCheck(check=check_findings, has_effect=True)


@contextmanager
def _refusing_aborts() -> Iterator[None]:
    """Turn the abort of a serial run into an error for the user."""
    try:
        yield
    except EngineAbort as abort:
        raise ArgumentError(CHECK, f"a run without faults was aborted: {abort}") from None
