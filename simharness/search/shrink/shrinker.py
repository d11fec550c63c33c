"""Shrink a failing scenario until no simplification preserves the failure.

A *pass* proposes simpler candidates. The generic passes are in `passes.py`, and the others come
from the scenario's `Origin`, which knows what else the test could have drawn. A candidate replaces
the best scenario so far if:

1. its `measure` is lower, or its drawn values are simpler;
2. it can be written to a file and loaded again; and
3. its first failure is the same failure (see `signature.py`).

The order of the passes is fixed and their randomness is seeded, so the same input always gives the
same result, unless a time limit ends the shrink.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice, tee
from typing import Any, Final, NamedTuple

from msgspec.structs import asdict, replace

from simharness.search.shrink import passes, single_stalls
from simharness.search.shrink.origin import Candidate, Choices, Origin
from simharness.search.shrink.signature import (
    FailureSignature,
    Reproduction,
    first_failure,
    identity_of,
    signature_of,
)
from simharness.search.workers import Workers
from simharness.simulator.checks.applies import Applies, faults_after_events
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.engine.engine import Engine
from simharness.simulator.engine.execution import DEFAULT_LIMITS, Limits, Termination
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.process_formats.program_events import EXECUTABLE_KIND
from simharness.simulator.rng.streams import Stream
from simharness.simulator.run import kinds_of
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import mutation_of
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.support.errors import InputError, RefusedError
from simharness.support.run_context.process_snapshots import HOW_TO_TURN_OFF, using_snapshots
from simharness.support.units import NS_PER_S

_FEW_FAULTS: Final = 2
"""Resampling and fixing the times of faults are only tried with more faults than this."""
_USUAL_RUNS: Final = 30
"""A typical number of runs to shrink a service test. The pool uses it to decide whether to start workers."""
_SMALL_RESULT: Final = 3
"""With this few faults left, resampling rarely removes another."""
_RUNS_TO_TRIM: Final = 3
"""The part of the budget that is reserved for `_trim`."""
_MAX_TRIES_FOR_FAULTS: Final = 1_000
_MAX_TRIES_FOR_PEERS: Final = 100
_MAX_SIZE_CHOICES: Final = 32
"""How many leading choices may hold the peer count. Strategies draw it before what depends on it."""
_SMALL_CHOICES: Final = range(8)
_CHOICE_VALUES: Final = 64
"""Our strategies choose among at most this many values. A strategy replaces a choice that is too high by its simplest one."""
NOT_CONFIRMED: Final = (
    f"the shrunk scenario fails from a snapshot, but not in a cold run. To shrink it, {HOW_TO_TURN_OFF}"
)

_Pass = Callable[[], Iterable[Candidate]]


class _NoRunsLeftError(Exception):
    """Escapes from the loop in `Origin.shrink_values` when the budget is spent."""


class _CandidateJob(NamedTuple):
    """The run of a candidate. It is plain data, so any process can run it."""

    scenario: Scenario
    limits: Limits

    def __call__(self, kinds: KindRegistry) -> tuple[Reproduction | None, int]:
        """Return its first failure, and its number of dispatches."""
        engines: list[Engine] = []

        def drive(engine: Engine) -> Termination:
            engines.append(engine)
            return engine.run()

        early = replace(self.scenario, early_terminate_on_all_assertions_resolved=True)
        failure = first_failure(early, kinds, drive=drive, limits=self.limits)
        return failure, sum(engine.dispatches for engine in engines)


class Size(NamedTuple):
    """The complexity of a candidate. Sizes compare field by field, so earlier fields matter more."""

    peers: int
    random_stalls: int
    """Ranks above `mutations`, so that one random stall may be replaced with many single stalls."""
    mutations: int
    steps: int
    rule_steps: int
    mutation_magnitudes: int
    trigger_occurrences: int
    reply_triggers: int
    step_times_ns: int
    snapshots: int
    duration_ns: int

    @property
    def peers_and_faults(self) -> tuple[int, int, int]:
        """The leading fields, which simpler drawn values must not make worse."""
        return self.peers, self.random_stalls, self.mutations


def measure(candidate: Candidate) -> Size:
    """Return the size of a candidate. A pass must lower it, which guarantees termination."""
    scenario, origin = candidate
    mutations = faults_of(scenario)
    magnitudes = [_magnitude(value) for entry in mutations for value in asdict(mutation_of(entry)).values()]
    triggers = [entry.after for entry in scenario.triggered]
    return Size(
        peers=len(scenario.peers),
        random_stalls=single_stalls.count_random_stalls(scenario),
        mutations=len(mutations),
        steps=len(origin.steps),
        rule_steps=origin.rule_steps,
        mutation_magnitudes=sum(magnitudes),
        trigger_occurrences=sum(trigger.nth for trigger in triggers),
        reply_triggers=sum(trigger.site.type == "reply" for trigger in triggers if trigger.site),
        step_times_ns=sum(step.at_ns for step in origin.steps),
        snapshots=len(scenario.snapshots),
        duration_ns=scenario.duration_ns,
    )


def _magnitude(value: object) -> int:
    if isinstance(value, int):
        return abs(value)
    return len(value) if isinstance(value, tuple | str | bytes) else int(bool(value))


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
    `run` is interrupted.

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
        workers: They run the next candidates of a service test ahead. The result is the same without them.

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
        # Only service tests use workers. Other runs are cheap, or need to replay their steps.
        self._workers = workers if differs is None and scenario.test else None
        self._kinds = kinds
        self._limits = limits
        self._differs = differs
        self._progress = progress
        self._max_runs = max_runs
        self._max_total_dispatches = max_total_dispatches
        self._is_time_up = is_time_up
        self._runs = self._dispatches = 0
        self._dispatch_cost = max(kind.dispatch_cost for kind in kinds_of(scenario, kinds).values())
        self._failure_by_text: dict[str, Reproduction | None] = {}
        """Results by the text of the scenario file. None means that it passed or was invalid."""
        claims = tuple([assertion for assertion in scenario.assertions if not isinstance(assertion, Applies)])
        scenario = replace(scenario, assertions=claims)  # `so_far` adds it again
        self._best_for_file = scenario
        """The best scenario, with the `[shrink]` table that its file needs."""
        origin = origin or Origin()
        self.best = next(origin.completed(origin.start(scenario)), Candidate(scenario, origin))
        failure = self._first_failure(self.best.scenario)
        if failure is None:
            rule = "no assertion fails on this scenario"
            if not scenario.assertions:
                rule = "nothing to shrink: the scenario has no assertions and does not abort"
            raise InputError(file=scenario.name, field="assertions", rule=rule)
        self.failure = failure
        if not self._accept(self.best, self.best.scenario.assertions):
            rule = f"{failure.signature} fails in one run and not in the next; a result must depend on the events alone"
            raise InputError(file=scenario.name, field="assertions", rule=rule)

    def run(self) -> Shrunk:
        """Shrink until no pass finds a smaller scenario, or a limit is reached."""
        self._keep_presumed_faults()
        removals: list[_Pass] = [
            self._as_pass(lambda scenario: passes.without_unused(scenario, self.failure.applied or scenario.triggered)),
            lambda: self.best.origin.with_fewer_steps(self.best.scenario),
            self._as_pass(passes.without_series),
            self._as_pass(passes.without_faults),
            self._as_pass(lambda scenario: single_stalls.with_single_stalls(scenario, self.failure.stalls)),
            self._as_pass(self._with_single_triggered_stalls),
            self._as_pass(passes.without_peers),
            self._with_fewer_peers,
        ]
        self._minimise(removals)
        self._escape_local_minimum(removals)

        # Now that few faults are left, also simplify the faults themselves.
        milder = self._as_pass(lambda scenario: self.best.origin.milder(scenario))  # noqa: PLW0108  # the origin changes
        spare_ends = self._as_pass(passes.without_spare_ends)
        earlier = [
            self._as_pass(passes.after_requests),
            lambda: self.best.origin.with_earlier_steps(self.best.scenario),
        ]
        every_pass = [*removals, spare_ends, milder, *earlier]
        complete = self._minimise(every_pass)
        while complete and self._shrink_values():
            complete = self._minimise(every_pass)
        complete = complete and self._runs_left > 0
        self._trim()
        return self.so_far()._replace(complete=complete)

    @using_snapshots(is_on=False)
    def confirm(self) -> None:
        """Check that the result also fails in a cold run, which is how its file will be replayed.

        Candidates with executables may have started from a snapshot of their processes instead.

        Raises:
            InputError: If that run does not have the failure.
        """
        scenario = self.best.scenario
        if self._differs is None and any(peer.kind == EXECUTABLE_KIND for peer in scenario.peers):
            cold = self._first_failure(scenario)
            if cold is None or cold.signature != self.failure.signature:
                raise InputError(file=scenario.name, field="(run)", rule=NOT_CONFIRMED)

    def so_far(self) -> Shrunk:
        """Return the smallest scenario found so far.

        A scenario with triggered faults gets the assertion `Applies`. Without it, renaming the
        event would disable the faults, and the file would silently pass.
        """
        scenario = self._best_for_file
        occurred = [fault for fault, _ in self.failure.aimed]
        faults = () if scenario.test else faults_after_events(scenario)  # service tests get it from the loader
        if faults and all(fault in occurred for fault in faults):
            scenario = replace(scenario, assertions=(*scenario.assertions, Applies()))
        return Shrunk(scenario, self.failure, self._runs, complete=False)

    # --- passes ----------------------------------------------------------------------------------------------------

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

    def _escape_local_minimum(self, removals: Sequence[_Pass]) -> None:
        """Try the expensive passes, and repeat the cheap `removals` after each success."""
        # Fixed times can make resampling unnecessary, but they remove the triggers that resampling
        # relies on. So accept them beforehand only for a large gain, and afterwards for any gain.
        if self._accept_first(self._with_fixed_times(min(_SMALL_RESULT, self._removable_count // 2))):
            self._minimise(removals)
        # Each attempt gets only part of the budget, to leave runs for the later passes.
        while self._accept_first(islice(self._resampled(), self._runs_left // 2)):
            self._minimise(removals)
        while self._accept_first(islice(self._resampled_with_fewer_peers(), self._runs_left // 4)):
            self._minimise(removals)
        if self._accept_first(self._with_fixed_times(self._removable_count - 1)):
            self._minimise(removals)

    def _with_single_triggered_stalls(self, scenario: Scenario) -> Iterator[Scenario]:
        return single_stalls.with_single_stalls_after_events(scenario, self.failure.stalls, self.failure.aimed)

    def _shrink_values(self) -> bool:
        """Let the origin simplify what was drawn, with no more peers and faults than before. Tell whether it could."""
        before = self.best

        def accept(candidate: Candidate) -> bool:
            if not self._runs_left:
                raise _NoRunsLeftError
            self._charge_replay(candidate)
            is_larger = measure(candidate).peers_and_faults > measure(self.best).peers_and_faults
            return not is_larger and self._accept(candidate, candidate.origin.assertions(candidate.scenario))

        with suppress(_NoRunsLeftError):
            before.origin.shrink_values(before.scenario, accept)
        return self.best is not before

    def _with_fewer_peers(self) -> list[Candidate]:
        """Draw again with one other choice, and return the candidates with fewer peers, the fewest first."""
        scenario, origin = self.best
        candidates: list[Candidate] = []
        for index, choice in enumerate(origin.choices[:_MAX_SIZE_CHOICES]):
            for alternative in _alternatives_to(choice):
                redrawn = origin.redrawn(scenario, _replace_choice(origin.choices, index, alternative))
                candidates += [
                    candidate for candidate in redrawn if len(candidate.scenario.peers) < len(scenario.peers)
                ]
        return sorted(candidates, key=measure)

    def _with_fixed_times(self, max_faults: int) -> Iterator[Candidate]:
        """Give triggered faults fixed times, minimise them, and yield the result if at most `max_faults` remain.

        A fault after the tenth start needs nine restarts before it. At a fixed time it needs none.
        """
        if not self.failure.aimed or self._removable_count <= _FEW_FAULTS or self.best.scenario.test:
            return  # in a service test, a fault at a fixed time could leave its block
        scenario = passes.with_fixed_times(self.best.scenario, self.failure.aimed)

        def fails(smaller: Scenario) -> bool:
            return self._runs_left > 0 and self._reproduce(smaller) is not None

        if fails(scenario):
            while smaller := next(filter(fails, passes.without_faults(scenario)), None):
                scenario = smaller
            if len(passes.removable(scenario)) <= max_faults:
                yield Candidate(scenario, self.best.origin)

    def _resampled(self) -> Iterator[Candidate]:
        """Yield random subsets of the faults, combined with other choices such as another seed.

        Removing an irrelevant fault shifts the hosts' random numbers, so the failure may disappear
        by chance. Another seed can bring it back.
        """
        scenario, origin = self.best
        random = Stream(b"shrink")
        if origin.choices and len(passes.removable(scenario)) > _FEW_FAULTS:
            for _ in range(_MAX_TRIES_FOR_FAULTS):
                yield from origin.redrawn(passes.random_part(scenario, random), _vary_choices(origin.choices, random))

    def _resampled_with_fewer_peers(self) -> Iterator[Candidate]:
        """Yield scenarios with fewer peers and other choices. Fewer peers record fewer events, so faults follow earlier ones."""
        smaller = self._with_fewer_peers()
        random = Stream(b"shrink peers")
        if not smaller:
            return
        for _ in range(_MAX_TRIES_FOR_PEERS):
            scenario, origin = smaller[random.below(len(smaller))]
            earlier = {nth: 1 + random.below(nth) for nth in passes.event_numbers(scenario)}
            choices = _vary_choices(origin.choices, random)
            for candidate in origin.redrawn(passes.renumber_triggers(scenario, earlier), choices):
                if len(candidate.scenario.peers) < len(self.best.scenario.peers):
                    yield candidate

    def _trim(self) -> None:
        """End the run soon after its failure, and remove the state snapshots that nothing reads.

        Only a safety failure that was decided before the end allows a shorter run. Correct code
        could fail any other check merely by running out of time.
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
        while improved and self._runs_left:
            improved = False
            for index, shrink_pass in enumerate(shrink_passes):
                while self._runs_left and self._accept_first(shrink_pass(), shrink_passes[index + 1 :]):
                    improved = True
        return not improved and self._runs_left > 0

    def _accept_first(self, candidates: Iterable[Candidate], later: Sequence[_Pass] = ()) -> bool:
        """Accept the first candidate that is smaller and still fails; tell whether there was one.

        Most candidates are not accepted. So workers run the next ones meanwhile, and then those of the `later` passes.
        """
        if self._workers is None:
            return self._try_in_order(candidates)
        candidates, ahead = tee(candidates)
        coming = chain(ahead, chain.from_iterable(shrink_pass() for shrink_pass in later))
        self._workers.expect(self._predict_jobs(coming), min(self._runs_left, _USUAL_RUNS))
        try:
            return self._try_in_order(candidates)
        finally:
            self._workers.expect((), 0)

    def _predict_jobs(self, candidates: Iterable[Candidate]) -> Iterator[_CandidateJob]:
        """Yield the runs that `_try_in_order` needs if it accepts none. A wrong guess costs only time."""
        size = measure(self.best)
        for candidate in candidates:
            if measure(candidate) >= size:
                continue
            for scenario, origin in candidate.origin.completed(candidate.scenario):
                assertions = origin.assertions(scenario)
                text = emit(
                    passes.with_assertions(scenario, self._matching_assertions(assertions, scenario), assertions)
                )
                if text not in self._failure_by_text:
                    with suppress(RefusedError):
                        yield _CandidateJob(loads(text, self._kinds), self._limits)

    def _try_in_order(self, candidates: Iterable[Candidate]) -> bool:
        size = measure(self.best)
        for candidate in candidates:
            if not self._runs_left:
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
            self._runs += 1
            self._dispatches += completed.origin.dispatches * self._dispatch_cost

    def _accept(self, candidate: Candidate, assertions: Sequence[Assertion]) -> bool:
        """Make a candidate the best one if it has the failure. It keeps only the assertion that fails."""
        matching = self._matching_assertions(assertions, candidate.scenario)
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

    def _matching_assertions(self, assertions: Sequence[Assertion], scenario: Scenario) -> list[Assertion]:
        """Return the assertions that correspond to the failed one, preferring those about the same subject."""
        same_identity = [
            assertion for assertion in assertions if identity_of(assertion, scenario) == self.failure.identity
        ]
        same_subject = [
            assertion
            for assertion in same_identity
            if signature_of(assertion, scenario).subject == self.failure.signature.subject
        ]
        # A count keeps only the bound that it breaks. Too many events are known before the end of the run, too few are not.
        broken_bound, other_bound = ("min", "max") if self.failure.decided_ns is None else ("max", "min")
        return [
            replace(assertion, **{other_bound: None}) if isinstance(assertion, EventCount) else assertion
            for assertion in same_subject or same_identity
            if getattr(assertion, broken_bound, 0) is not None
        ]

    def _reproduce(self, scenario: Scenario) -> Reproduction | None:
        """Write, load and run a scenario. Return its failure if it is the one being shrunk, or else None."""
        text = emit(scenario)
        may_run = self._runs < max(2, self._max_runs)  # the first two runs find the failure
        if text not in self._failure_by_text and may_run:
            self._failure_by_text[text] = None
            with suppress(RefusedError):  # the file is invalid, or a check cannot judge its run
                self._failure_by_text[text] = self._first_failure(loads(text, self._kinds))
            if self._progress is not None:
                used = max(self._runs * 100 // self._max_runs, self._dispatches * 100 // self._max_total_dispatches)
                self._progress(Progress(self._runs, self._best_for_file, min(used, 100), self.best.origin))
        failure = self._failure_by_text.get(text)
        if failure is not None and _is_same_failure(failure, self.failure):
            return failure
        return None

    def _first_failure(self, scenario: Scenario) -> Reproduction | None:
        self._runs += 1
        if self._differs is not None:
            signature = FailureSignature("nondeterminism", None)
            end_ns = scenario.duration_ns
            # We do not know when the runs diverge. These times make `_trim` try two shorter runs.
            return Reproduction(signature, end_ns // 8, decided_ns=end_ns // 2) if self._differs(scenario) else None
        job = _CandidateJob(scenario, self._limits)
        failure, dispatches = job(self._kinds) if self._workers is None else self._workers.result(job)
        self._dispatches += dispatches * self._dispatch_cost
        return failure

    @property
    def _removable_count(self) -> int:
        return len(passes.removable(self.best.scenario))

    @property
    def _runs_left(self) -> int:
        """How many more runs the limits allow, if they take as many dispatches as those before."""
        if self._is_time_up is not None and self._is_time_up():
            return 0
        by_dispatches = (self._max_total_dispatches - self._dispatches) * self._runs // max(1, self._dispatches)
        return max(0, min(self._max_runs - _RUNS_TO_TRIM - self._runs, by_dispatches))


def _is_same_failure(failure: Reproduction, original: Reproduction) -> bool:
    if failure.signature.error != original.signature.error:
        return False
    # Shrinking must not introduce a forbidden fault, but a handwritten file may start with one.
    if failure.has_forbidden_fault and not original.has_forbidden_fault:
        return False
    if failure.assertion is None or original.assertion is None:
        return failure.signature == original.signature
    return failure.identity == original.identity


def _replace_choice(choices: Choices, index: int, value: object) -> Choices:
    return (*choices[:index], value, *choices[index + 1 :])


def _alternatives_to(choice: Any) -> Iterable[object]:
    """Return the values to try in place of a choice that may determine the number of peers."""
    if type(choice) is int:
        return dict.fromkeys((*_SMALL_CHOICES, choice - 1))
    return [type(choice)()]  # the type's simplest value, such as False


def _vary_choices(choices: Choices, random: Stream) -> Choices:
    """Replace one to three choices. One alone often gives a scenario that was tried before, because it has few values."""
    for _ in range(1 + random.below(3)):
        choices = _replace_choice(choices, random.below(len(choices)), random.below(_CHOICE_VALUES))
    return choices
