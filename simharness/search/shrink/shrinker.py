"""Shrink a failing scenario until no simplification preserves the failure.

For example, a run with five peers and twenty faults may shrink to three peers and one partition.
The shrinker keeps the best `Candidate` so far, and asks *passes* to propose simpler ones. Passes
need not preserve the failure or even validity, because a candidate is accepted only if:

1. its `measure` is lower, or its drawn values are simpler;
2. it can be written to a file and loaded again; and
3. its first failure matches the original (`_is_same_failure`).

Passes must, however, propose only scenarios that correct code would pass. Each candidate therefore
carries an `Origin`, which knows what the test could have generated. For a state machine, the origin
also holds the recorded rule calls (*steps*). These produce the scenario's commands, so a changed
candidate must be *completed*, by replaying its steps, before it runs.

A *triggered* fault waits for the nth occurrence of an event instead of a fixed time. A *service
test* (`scenario.test` is set) runs a test function against real programs.

The order of the passes is fixed and their randomness is seeded, so the same input always gives the
same result, unless a time limit ends the shrink.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice, tee
from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.search.shrink import passes, plan_steps, random_faults, resampling
from simharness.search.shrink.candidate_runs import CandidateRunner, ShrinkBudget
from simharness.search.shrink.origin import Candidate, Origin
from simharness.search.shrink.plan_steps import PlanStep
from simharness.search.shrink.signature import (
    Reproduction,
    identity_of,
    signature_of,
)
from simharness.search.shrink.size import SMALL_RESULT, measure
from simharness.search.workers import Workers
from simharness.simulator.checks.applies import Applies, faults_after_events
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.engine.execution import DEFAULT_LIMITS, Limits
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.simulator.plugins.external_peers import (
    are_all_external,
    may_use_snapshots,
)
from simharness.simulator.run import kinds_of
from simharness.simulator.scenario.assertions import Assertion, ReplayingAssertion
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.support.errors import InputError
from simharness.support.run_context.process_snapshots import HOW_TO_TURN_OFF, using_snapshots
from simharness.support.units import NS_PER_S

NOT_CONFIRMED: Final = (
    f"the shrunk scenario fails from a snapshot, but not in a cold run. To shrink it, {HOW_TO_TURN_OFF}"
)

_Pass = Callable[[], Iterable[Candidate]]
"""Proposes candidates. It must read `Shrinker.best` on each call, because the best one changes."""


class _NoRunsLeftError(Exception):
    """Escapes from the loop in `Origin.shrink_values` when the budget is spent."""


class Shrunk(NamedTuple):
    """The outcome of a shrink."""

    scenario: Scenario
    failure: Reproduction
    runs: int
    complete: bool
    """Whether a local minimum was reached within the limit of runs."""

    def __str__(self) -> str:
        """Return a description of the remaining failure."""
        signature = self.failure.signature
        host = self.failure.host
        if not signature.aborts:
            return f"still fails  {signature}"
        description = f"still aborts  {signature.kind}"
        if signature.error:
            description += f" {signature.error}"
        if host:
            description += f" at {host}"
        return description


class Progress(NamedTuple):
    """The state of a shrink after one candidate run."""

    runs: int
    best: Scenario
    percent: int
    """How much of the limit is used."""
    origin: Origin = Origin()
    """The origin of `best`."""


class Shrinker:
    """Shrinks one scenario.

    The constructor reproduces the failure. Then call `run` once, and `confirm` afterwards. `best`
    is always a candidate that has failed with `failure`, so `so_far` gives a valid result even if
    `run` is interrupted. `_accept` is the only method that moves on to a smaller candidate, and
    it updates `best`, `failure` and `_best_for_file` together.

    Args:
        scenario: A scenario with at least one failing assertion, or whose run is aborted.
        kinds: The host kinds.
        origin: The property that drew the scenario. None for a file.
        max_runs: Stop after this many candidate runs.
        max_total_dispatches: Stop after this many dispatches in all candidate runs. Those of expensive kinds count several times.
        is_time_up: Stop once this returns True. The result then depends on the speed of the machine.
        limits: The limits after which a candidate run is aborted.
        differs: Tells whether two runs of a scenario differ. If given, this is the failure, and not an assertion.
        progress: Called after every candidate run.
        workers: They run the next candidates of real processes ahead. The result is the same without them.

    Raises:
        InputError: If no assertion of the scenario fails and the run is not aborted, or if a second run does not fail.
    """

    def __init__(
        self,
        scenario: Scenario,
        kinds: KindRegistry,
        *,
        origin: Origin | None = None,
        max_runs: int = 5_000,
        max_total_dispatches: int = 1 << 62,
        is_time_up: Callable[[], bool] | None = None,
        limits: Limits = DEFAULT_LIMITS,
        differs: Callable[[Scenario], bool] | None = None,
        progress: Callable[[Progress], None] | None = None,
        workers: Workers | None = None,
    ) -> None:
        self._is_nondeterminism = differs is not None
        self._progress = progress
        self._budget = ShrinkBudget(
            max_runs=max_runs,
            max_dispatches=max_total_dispatches,
            is_time_up=is_time_up,
            dispatch_cost=max(kind.dispatch_cost for kind in kinds_of(scenario, kinds).values()),
        )
        origin = origin or Origin()
        if self._is_nondeterminism or not _suits_workers(scenario, origin):
            workers = None
        self._runner = CandidateRunner(
            kinds, limits, self._budget, differs=differs, workers=workers, on_new_result=self._report_progress
        )

        claims = tuple([assertion for assertion in scenario.assertions if not isinstance(assertion, Applies)])
        scenario = replace(scenario, assertions=claims)  # `so_far` adds `Applies` again
        self.best = next(origin.completed(origin.start(scenario)), Candidate(scenario, origin))
        self._best_for_file = scenario
        """The best scenario, with the `[shrink]` table that tells a later shrink what it may remove."""
        self.failure = self._find_original_failure(scenario)
        if not self._accept(self.best, self.best.scenario.assertions):
            rule = f"{self.failure.signature} fails in one run and not in the next; a result must depend on the events alone"
            raise InputError(file=scenario.name, field="assertions", rule=rule)

    def _find_original_failure(self, original: Scenario) -> Reproduction:
        failure = self._runner.run(self.best.scenario)
        if failure is not None:
            return failure
        rule = "no assertion fails on this scenario"
        if not original.assertions:
            rule = "nothing to shrink: the scenario has no assertions and does not abort"
        raise InputError(file=original.name, field="assertions", rule=rule)

    def run(self) -> Shrunk:
        """Shrink until no pass finds a smaller scenario, or a limit is reached."""
        self._keep_presumed_faults()
        removals = self._removal_passes()
        self._minimise(removals)
        self._escape_local_minimum(removals)

        # Now that few faults are left, also simplify the faults themselves.
        every_pass = [*removals, *self._refinement_passes()]
        complete = self._minimise(every_pass)
        while complete and self._shrink_values():
            complete = self._minimise(every_pass)
        complete = complete and self._budget.runs_left > 0
        self._trim()
        return self.so_far()._replace(complete=complete)

    @using_snapshots(is_on=False)
    def confirm(self) -> None:
        """Check that the result also fails in a cold run, which is how its file will be replayed.

        Candidates with external hosts may have started from a snapshot instead.

        Raises:
            InputError: If that run does not have the failure.
        """
        scenario = self.best.scenario
        if not self._is_nondeterminism and may_use_snapshots(scenario):
            cold = self._runner.run(scenario)
            if cold is None or cold.signature != self.failure.signature:
                raise InputError(file=scenario.name, field="(run)", rule=NOT_CONFIRMED)

    def so_far(self) -> Shrunk:
        """Return the smallest scenario found so far.

        If all its triggered faults occurred, it gets the assertion `Applies`. Without that, renaming the
        event would disable the faults, and the file would silently pass.
        """
        scenario = self._best_for_file
        occurred = [fault for fault, _ in self.failure.aimed]
        faults = () if scenario.test else faults_after_events(scenario)  # service tests get it from the loader
        if faults and all(fault in occurred for fault in faults):
            scenario = replace(scenario, assertions=(*scenario.assertions, Applies()))
        return Shrunk(scenario, self.failure, self._budget.runs, complete=False)

    def nearest_passes(self, count: int) -> list[Scenario]:
        """Return the candidates that are most similar to the best one, and have not failed."""
        return self._runner.nearest_passes(self.best.scenario, count)

    # --- passes ----------------------------------------------------------------------------------------------------

    def _removal_passes(self) -> list[_Pass]:
        """Return the passes that remove faults, steps or peers, in the order in which they are tried."""
        return [
            self._as_pass(lambda scenario: passes.without_unused(scenario, self.failure.applied or scenario.triggered)),
            lambda: self.best.origin.with_fewer_steps(self.best.scenario),
            self._as_short_pass(self._until_violation),
            self._as_pass(passes.without_series),
            self._as_short_pass(plan_steps.with_first_steps),
            self._as_pass(self._with_simpler_start),
            self._as_plan_pass(plan_steps.with_last_steps),
            self._as_short_pass(lambda scenario, steps: self.best.origin.with_last_steps_moved(scenario, steps)),  # noqa: PLW0108  # the origin changes
            self._as_plan_pass(plan_steps.without_steps),
            self._as_plan_pass(plan_steps.with_smaller_steps),
            self._as_pass(lambda scenario: random_faults.with_single_faults(scenario, self.failure)),
            self._as_pass(passes.without_peers),
            lambda: resampling.with_fewer_peers(self.best),
        ]

    def _refinement_passes(self) -> list[_Pass]:
        """Return the passes that simplify the remaining faults and steps."""
        return [
            lambda: self.best.origin.with_default_settings(self.best.scenario),
            self._as_pass(passes.without_spare_ends),
            self._as_pass(lambda scenario: self.best.origin.narrower(scenario)),  # noqa: PLW0108  # the origin changes
            self._as_pass(lambda scenario: self.best.origin.milder(scenario)),  # noqa: PLW0108  # the origin changes
            self._as_pass(lambda scenario: driver_kind().with_simpler_sites(scenario) if scenario.test else ()),
            lambda: self.best.origin.with_earlier_steps(self.best.scenario),
        ]

    def _keep_presumed_faults(self) -> None:
        """Protect all faults from removal if a check that is decided at the end also fails without any fault.

        Such a check may require an effect of a fault, such as a failover. Correct code would fail it once the fault is gone.
        This applies only if the file does not set `shrink.faults`.
        """
        scenario, origin = self.best
        failure = self.failure
        may_require_a_fault = isinstance(failure.assertion, EventCount | NamedCheck) and failure.decided_ns is None
        has_unprotected_faults = scenario.shrink.faults is None and faults_of(scenario)
        if may_require_a_fault and has_unprotected_faults and self._reproduce(passes.with_mutations(scenario, ())):
            self._best_for_file = replace(scenario, shrink=replace(scenario.shrink, faults=()))
            self.best = Candidate(self._best_for_file, origin)

    def _as_pass(self, edit: Callable[[Scenario], Iterable[Scenario]]) -> _Pass:
        """Return a pass that applies `edit` to whichever scenario is the best when the pass runs."""
        return lambda: (Candidate(scenario, self.best.origin) for scenario in edit(self.best.scenario))

    def _as_plan_pass(self, edit: Callable[[Scenario, tuple[PlanStep, ...]], Iterable[Scenario]]) -> _Pass:
        """Like `_as_pass`, for an edit that also takes the steps of the scenario's plan."""
        return self._as_pass(lambda scenario: edit(scenario, self._plan_steps))

    def _as_short_pass(self, edit: Callable[[Scenario, tuple[PlanStep, ...]], Iterable[Scenario]]) -> _Pass:
        """Like `_as_plan_pass`, but a service test then ends soon after its last fault."""
        return self._as_plan_pass(lambda scenario, steps: map(self._with_less_work, edit(scenario, steps)))

    def _with_less_work(self, scenario: Scenario) -> Scenario:
        if scenario.test is None:
            return scenario
        return driver_kind().with_less_work(scenario, dict(self.failure.aimed), self.failure.landmarks)

    def _with_simpler_start(self, scenario: Scenario) -> Iterable[Scenario]:
        if scenario.test is None:
            return ()
        return driver_kind().with_simpler_start(scenario, dict(self.failure.aimed), self.failure.landmarks)

    def _until_violation(self, scenario: Scenario, _steps: tuple[PlanStep, ...]) -> Iterator[Scenario]:
        """Remove the faults that began after the violation. If there are none, the test may still get shorter."""
        shown_ns = self.failure.landmarks.shown_ns
        late = [entry for entry, fault in self.failure.aimed if shown_ns is not None and fault.at_ns > shown_ns]
        faults = faults_of(scenario)
        yield passes.without(scenario, [fault for fault in passes.removable(scenario) if faults[fault[0]] in late])

    def _escape_local_minimum(self, removals: Sequence[_Pass]) -> None:
        """Try the expensive passes, and repeat the cheap `removals` after each success."""
        # Fixed times can make resampling unnecessary, but they remove the triggers that resampling
        # relies on. So accept them beforehand only for a large gain, and afterwards for any gain.
        if self._accept_first(self._with_fixed_times(min(SMALL_RESULT, self._removable_count // 2))):
            self._minimise(removals)
        # Each attempt gets only part of the budget, to leave runs for the later passes.
        if self._removable_count > SMALL_RESULT:
            retimed = resampling.with_last_steps_at_random_times(self.best, self._plan_steps)
            if self._accept_first(islice(retimed, self._budget.runs_left // 2)):
                self._minimise(removals)
        while self._accept_first(islice(resampling.resampled(self.best), self._budget.runs_left // 2)):
            self._minimise(removals)
        while self._accept_first(islice(resampling.resampled_with_fewer_peers(self.best), self._budget.runs_left // 4)):
            self._minimise(removals)
        if self._accept_first(self._with_fixed_times(self._removable_count - 1)):
            self._minimise(removals)

    def _shrink_values(self) -> bool:
        """Let the origin simplify what was drawn, with no more peers and faults than before. Tell whether it could."""
        before = self.best

        def accept(candidate: Candidate) -> bool:
            if not self._budget.runs_left:
                raise _NoRunsLeftError
            self._charge_replay(candidate)
            is_larger = measure(candidate).peers_and_faults > measure(self.best).peers_and_faults
            return not is_larger and self._accept(candidate, candidate.origin.assertions(candidate.scenario))

        with suppress(_NoRunsLeftError):
            before.origin.shrink_values(before.scenario, accept)
        return self.best is not before

    def _with_fixed_times(self, max_faults: int) -> Iterator[Candidate]:
        """Give triggered faults fixed times, minimise them, and yield the result if at most `max_faults` remain.

        A fault after the tenth start needs nine restarts before it. At a fixed time it needs none.
        """
        if not self.failure.aimed or self._removable_count <= resampling.FEW_FAULTS or self.best.scenario.test:
            return  # in a service test, a fault at a fixed time could leave its block
        scenario = passes.with_fixed_times(self.best.scenario, self.failure.aimed)

        def fails(smaller: Scenario) -> bool:
            return self._budget.runs_left > 0 and self._reproduce(smaller) is not None

        def with_fewer_faults(larger: Scenario) -> Iterator[Scenario]:
            steps = plan_steps.steps_of(larger)
            return chain(plan_steps.without_steps(larger, steps), plan_steps.with_smaller_steps(larger, steps))

        if fails(scenario):
            while smaller := next(filter(fails, with_fewer_faults(scenario)), None):
                scenario = smaller
            if len(passes.removable(scenario)) <= max_faults:
                yield Candidate(scenario, self.best.origin)

    def _trim(self) -> None:
        """End the run soon after its failure, and remove the state snapshots that nothing reads.

        A failed assertion allows a shorter run only if it is a safety assertion and was decided before
        the end. Correct code could fail any other assertion merely by running out of time.
        """
        failure = self.failure
        is_safety = failure.assertion is None or failure.assertion.is_safety
        # The duration of a service test is its timeout, so it has to stay.
        if is_safety and failure.decided_ns is not None and not self.best.scenario.test:
            self._try_ending_after(failure.at_ns)
            self._try_ending_after(failure.decided_ns)
        for scenario in passes.without_snapshots(self.best.scenario):
            self._accept(Candidate(scenario, self.best.origin), scenario.assertions)

    def _try_ending_after(self, at_ns: int) -> None:
        # Leave one to two seconds, because a small change of the code may delay the failure.
        end_ns = (at_ns // NS_PER_S + 2) * NS_PER_S
        shorter = Candidate(passes.cut_at(self.best.scenario, end_ns), self.best.origin)
        if measure(shorter) < measure(self.best):
            failure = self._reproduce(shorter.scenario)
            if failure is not None and failure.decided_ns is not None:
                self._accept(shorter, shorter.scenario.assertions)

    # --- accepting -------------------------------------------------------------------------------------------------

    def _minimise(self, shrink_passes: Sequence[_Pass]) -> bool:
        """Apply passes until none finds a smaller scenario. Return False if a limit is reached before."""
        improved = True
        while improved and self._budget.runs_left:
            improved = False
            for index, shrink_pass in enumerate(shrink_passes):
                while self._budget.runs_left and self._accept_first(shrink_pass(), shrink_passes[index + 1 :]):
                    improved = True
        return not improved and self._budget.runs_left > 0

    def _accept_first(self, candidates: Iterable[Candidate], later: Sequence[_Pass] = ()) -> bool:
        """Accept the first candidate that is smaller and still fails; tell whether there was one.

        Most candidates are not accepted. So workers run the next ones meanwhile, and then those of the `later` passes.
        """
        candidates, preview = tee(candidates)
        upcoming = chain(preview, chain.from_iterable(shrink_pass() for shrink_pass in later))
        with self._runner.prefetching(self._predict_scenarios(upcoming)):
            return self._try_in_order(candidates)

    def _predict_scenarios(self, candidates: Iterable[Candidate]) -> Iterator[Scenario]:
        """Yield the scenarios that `_try_in_order` runs if it accepts none. A wrong guess costs only time."""
        size = measure(self.best)
        for candidate in candidates:
            if measure(candidate) >= size:
                continue
            for scenario, origin in candidate.origin.completed(candidate.scenario):
                assertions = origin.assertions(scenario)
                yield passes.with_assertions(
                    scenario, _matching_assertions(self.failure, assertions, scenario), assertions
                )

    def _try_in_order(self, candidates: Iterable[Candidate]) -> bool:
        size = measure(self.best)
        for candidate in candidates:
            if not self._budget.runs_left:
                break
            if measure(candidate) >= size:
                continue
            for completed in candidate.origin.completed(candidate.scenario):
                self._charge_replay(completed)
                if measure(completed) >= size:
                    continue  # replaying the steps has made it larger again
                if self._accept(completed, completed.origin.assertions(completed.scenario)):
                    return True
        return False

    def _charge_replay(self, completed: Candidate) -> None:
        """Charge the budget for replaying a candidate's steps, if it has any."""
        if completed.origin.dispatches:
            self._budget.charge(runs=1, dispatches=completed.origin.dispatches)

    def _accept(self, candidate: Candidate, assertions: Sequence[Assertion]) -> bool:
        """Make a candidate the best one if it has the failure. It keeps only the assertion that fails."""
        matching = _matching_assertions(self.failure, assertions, candidate.scenario)
        if self.failure.assertion is not None and not matching:
            return False
        failure = self._reproduce(passes.with_assertions(candidate.scenario, matching, assertions))
        if failure is None:
            return False
        failed_assertions = [failure.assertion] if failure.assertion else []
        scenario = passes.with_assertions(candidate.scenario, failed_assertions, assertions)
        self.best = Candidate(scenario, candidate.origin)
        self.failure = failure
        self._best_for_file = candidate.origin.with_limits(scenario)
        return True

    def _reproduce(self, scenario: Scenario) -> Reproduction | None:
        """Write, load and run a scenario. Return its failure if it is the one being shrunk, or else None."""
        failure = self._runner.run_as_file(scenario)
        if failure is not None and _is_same_failure(failure, self.failure):
            return failure
        return None

    def _report_progress(self) -> None:
        if self._progress is not None:
            self._progress(
                Progress(self._budget.runs, self._best_for_file, self._budget.percent_used, self.best.origin)
            )

    @property
    def _plan_steps(self) -> tuple[PlanStep, ...]:
        return plan_steps.steps_of(self.best.scenario, self.failure.aimed)

    @property
    def _removable_count(self) -> int:
        return len(passes.removable(self.best.scenario))


def _suits_workers(scenario: Scenario, origin: Origin) -> bool:
    """Tell whether runs are slow enough for workers, and do not depend on the state of this process."""
    # Replaying steps runs the user's code in this process, and takes as long as the run itself.
    has_steps = bool(origin.steps) or any(isinstance(claim, ReplayingAssertion) for claim in scenario.assertions)
    return are_all_external(scenario) and not has_steps


def _matching_assertions(failure: Reproduction, assertions: Sequence[Assertion], scenario: Scenario) -> list[Assertion]:
    """Return the assertions of a candidate that correspond to the failed assertion.

    An assertion's *identity* is its kind and parameters without peer ids, and its *subject* is
    usually the peer that it is about. Prefer the same subject, but that peer may have been removed.
    """
    same_identity = [assertion for assertion in assertions if identity_of(assertion, scenario) == failure.identity]
    same_subject = [
        assertion
        for assertion in same_identity
        if signature_of(assertion, scenario).subject == failure.signature.subject
    ]
    # A count keeps only the bound that it breaks. Too many events are known before the end of the run, too few are not.
    broken_bound, other_bound = ("min", "max") if failure.decided_ns is None else ("max", "min")
    return [
        replace(assertion, **{other_bound: None}) if isinstance(assertion, EventCount) else assertion
        for assertion in same_subject or same_identity
        if getattr(assertion, broken_bound, 0) is not None
    ]


def _is_same_failure(failure: Reproduction, original: Reproduction) -> bool:
    if failure.signature.error != original.signature.error:
        return False
    # A fault that the test does not allow could fail correct code. Shrinking must not introduce
    # such a fault, but a handwritten file may start with one.
    if failure.has_forbidden_fault and not original.has_forbidden_fault:
        return False
    if failure.assertion is None or original.assertion is None:  # an abort
        return failure.signature == original.signature
    return failure.identity == original.identity
