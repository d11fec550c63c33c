"""Shrinks a failing scenario to a local minimum.

A candidate comes from the scenario's origin (ruling K11). It is accepted if its `measure` is lower, it loads, and its first failure
has the same signature (ruling K10). The order of all steps is fixed, so the same input always gives the same result.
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
"""With more faults, random parts of them are tried with other choices."""
_USUAL_RUNS: Final = 30
"""About so many runs shrink the failure of a service test. Workers start if these take long."""
_SMALL_RESULT: Final = 3
"""From so few faults, resampling rarely removes another."""
_RUNS_TO_TRIM: Final = 3
"""The runs that the passes leave for the last step, which cuts off what follows the failure."""
_MAX_TRIES_FOR_FAULTS: Final = 1_000
_MAX_TRIES_FOR_PEERS: Final = 100
_MAX_SIZE_CHOICES: Final = 32
"""The number of peers is looked for among the first choices. Strategies draw it before what depends on it."""
_SMALL_CHOICES: Final = range(8)
_CHOICE_VALUES: Final = 64
"""Our strategies choose among at most this many values. A strategy replaces a choice that is too high by its simplest one."""
NOT_CONFIRMED: Final = (
    f"the shrunk scenario fails from a snapshot, but not in a cold run. To shrink it, {HOW_TO_TURN_OFF}"
)

_Pass = Callable[[], Iterable[Candidate]]


class _NoRunsLeftError(Exception):
    """Ends a search that this module does not drive."""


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


def measure(candidate: Candidate) -> tuple[Any, ...]:
    """Return the size of a candidate. Each pass lowers it, or else the drawn values. Both are bounded, so shrinking ends."""
    scenario = candidate.scenario
    injected = faults_of(scenario)
    return (
        len(scenario.peers),
        single_stalls.count_drawn(scenario),
        len(injected),
        len(candidate.origin.steps),
        candidate.origin.rule_steps,
        sum(_size(value) for entry in injected for value in asdict(mutation_of(entry)).values()),
        sum(entry.after.nth for entry in scenario.triggered),
        sum(entry.after.site.type == "reply" for entry in scenario.triggered if entry.after.site),
        sum(step.at_ns for step in candidate.origin.steps),
        len(scenario.snapshots),
        scenario.duration_ns,
    )


def _size(value: object) -> int:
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
        signature, host = self.failure.signature, self.failure.host
        if not signature.aborts:
            return f"still fails  {signature}"
        return " ".join(filter(None, ("still aborts ", signature.kind, signature.error, host and f"at {host}")))


class Progress(NamedTuple):
    """The state of a shrink after one candidate run."""

    runs: int
    best: Scenario
    percent: int
    """How much of the limit is used."""
    origin: Origin = Origin()
    """That of `best`."""


class Shrinker:
    """One shrink of one scenario.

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
        self._workers = (
            workers if differs is None and scenario.test else None
        )  # other runs are cheap, or need their steps
        self._kinds, self._limits, self._differs, self._progress = kinds, limits, differs, progress
        self._max_runs, self._max_total_dispatches, self._is_time_up = max_runs, max_total_dispatches, is_time_up
        self._runs = self._dispatches = 0
        self._cost = max(kind.dispatch_cost for kind in kinds_of(scenario, kinds).values())
        self._known: dict[str, Reproduction | None] = {}
        claims = tuple([claim for claim in scenario.assertions if not isinstance(claim, Applies)])
        scenario = replace(scenario, assertions=claims)  # `so_far` adds it again
        self._written, origin = scenario, origin or Origin()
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
            self._edits(lambda scenario: passes.without_unused(scenario, self.failure.applied or scenario.triggered)),
            lambda: self.best.origin.with_fewer_steps(self.best.scenario),
            self._edits(passes.without_series),
            self._edits(passes.without_faults),
            self._edits(lambda scenario: single_stalls.with_single_stalls(scenario, self.failure.stalls)),
            self._edits(
                lambda scenario: single_stalls.with_single_stalls_after_events(
                    scenario, self.failure.stalls, self.failure.aimed
                )
            ),
            self._edits(passes.without_peers),
            self._with_fewer_peers,
        ]
        self._minimise(removals)
        # Resampling is expensive, and needs faults that follow events. So they get fixed times now only for a large gain.
        if self._accept_first(self._with_fixed_times(min(_SMALL_RESULT, self._removable // 2))):
            self._minimise(removals)
        # Half of the runs that are left stay for the other passes.
        while self._accept_first(islice(self._resampled(), self._runs_left // 2)):
            self._minimise(removals)
        while self._accept_first(islice(self._resampled_with_fewer_peers(), self._runs_left // 4)):
            self._minimise(removals)
        if self._accept_first(self._with_fixed_times(self._removable - 1)):
            self._minimise(removals)
        milder = self._edits(lambda scenario: self.best.origin.milder(scenario))  # noqa: PLW0108  # the origin changes
        spare_ends = self._edits(passes.without_spare_ends)
        earlier = [self._edits(passes.after_requests), lambda: self.best.origin.with_earlier_steps(self.best.scenario)]
        every_pass = [*removals, spare_ends, milder, *earlier]
        complete = self._minimise(every_pass)
        while complete and self._shrink_values():
            complete = self._minimise(every_pass)
        complete = complete and self._runs_left > 0
        self._trim()
        return self.so_far()._replace(complete=complete)

    @using_snapshots(is_on=False)
    def confirm(self) -> None:
        """Run the smallest scenario cold, if its run may have begun from a snapshot. Its file means the cold run.

        Raises:
            InputError: If that run does not have the failure.
        """
        scenario = self.best.scenario
        if self._differs is None and any(peer.kind == EXECUTABLE_KIND for peer in scenario.peers):
            cold = self._first_failure(scenario)
            if cold is None or cold.signature != self.failure.signature:
                raise InputError(file=scenario.name, field="(run)", rule=NOT_CONFIRMED)

    def so_far(self) -> Shrunk:
        """Return the smallest scenario that has been found.

        If its faults follow events, it gets `test_applies`. Else it would pass once an event is renamed (ruling K17).
        """
        scenario, occurred = self._written, [fault for fault, _ in self.failure.aimed]
        faults = () if scenario.test else faults_after_events(scenario)  # the loader adds it to those
        if faults and all(fault in occurred for fault in faults):
            scenario = replace(scenario, assertions=(*scenario.assertions, Applies()))
        return Shrunk(scenario, self.failure, self._runs, complete=False)

    # --- passes ----------------------------------------------------------------------------------------------------

    def _keep_presumed_faults(self) -> None:
        """Protect all faults from removal if a check that is decided at the end also fails without any fault.

        Such a check may require an effect of a fault, such as a failover. Correct code would fail it once the fault is gone.
        This applies only if the file does not set `shrink.faults`.
        """
        (scenario, origin), failure = self.best, self.failure
        may_miss = isinstance(failure.assertion, EventCount | NamedCheck) and failure.decided_ns is None
        is_open = scenario.shrink.faults is None and faults_of(scenario)
        if may_miss and is_open and self._reproduce(passes.with_mutations(scenario, ())):
            self._written = replace(scenario, shrink=replace(scenario.shrink, faults=()))
            self.best = Candidate(self._written, origin)

    def _edits(self, edit: Callable[[Scenario], Iterable[Scenario]]) -> _Pass:
        return lambda: (Candidate(scenario, self.best.origin) for scenario in edit(self.best.scenario))

    def _shrink_values(self) -> bool:
        """Let the origin simplify what was drawn, with no more peers and faults than before. Tell whether it could."""
        before = self.best

        def accept(candidate: Candidate) -> bool:
            if not self._runs_left:
                raise _NoRunsLeftError
            self._count(candidate)
            is_larger = measure(candidate)[:3] > measure(self.best)[:3]
            return not is_larger and self._accept(candidate, candidate.origin.assertions(candidate.scenario))

        with suppress(_NoRunsLeftError):
            before.origin.shrink_values(before.scenario, accept)
        return self.best is not before

    def _with_fewer_peers(self) -> list[Candidate]:
        """Draw again with one other choice, and return the candidates with fewer peers, the fewest first."""
        scenario, origin = self.best
        candidates = [
            candidate
            for index, value in enumerate(origin.choices[:_MAX_SIZE_CHOICES])
            for other in (dict.fromkeys((*_SMALL_CHOICES, value - 1)) if type(value) is int else (type(value)(),))
            for candidate in origin.redrawn(scenario, _replace_choice(origin.choices, index, other))
            if len(candidate.scenario.peers) < len(scenario.peers)
        ]
        return sorted(candidates, key=measure)

    def _with_fixed_times(self, max_faults: int) -> Iterator[Candidate]:
        """Yield the faults that are still needed if none waits for an event, unless they are more than `max_faults`.

        A fault after the tenth start needs nine restarts before it. At a fixed time it needs none.
        """
        if not self.failure.aimed or self._removable <= _FEW_FAULTS or self.best.scenario.test:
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
        """Yield random parts of the faults with other choices, such as another seed (ruling K13).

        Without a fault the hosts draw other random numbers, so the failure may disappear by chance. Another seed may show it.
        """
        (scenario, origin), random = self.best, Stream(b"shrink")
        if origin.choices and len(passes.removable(scenario)) > _FEW_FAULTS:
            for _ in range(_MAX_TRIES_FOR_FAULTS):
                yield from origin.redrawn(passes.random_part(scenario, random), _vary_choices(origin.choices, random))

    def _resampled_with_fewer_peers(self) -> Iterator[Candidate]:
        """Yield scenarios with fewer peers and other choices. Fewer peers record fewer events, so faults follow earlier ones."""
        smaller, random = self._with_fewer_peers(), Stream(b"shrink peers")
        for _ in range(_MAX_TRIES_FOR_PEERS if smaller else 0):
            scenario, origin = smaller[random.below(len(smaller))]
            earlier = {nth: 1 + random.below(nth) for nth in passes.event_numbers(scenario)}
            for candidate in origin.redrawn(
                passes.after_events(scenario, earlier), _vary_choices(origin.choices, random)
            ):
                if len(candidate.scenario.peers) < len(self.best.scenario.peers):
                    yield candidate

    def _trim(self) -> None:
        """End the run after its failure, and remove snapshots that nothing reads.

        Correct code that passes a run breaks no assertion in a prefix of it. But a check at the end of a prefix may miss what
        correct code does later. So only a run whose failure is decided before its end gets shorter.
        """
        origin, decided_ns = self.best.origin, self.failure.decided_ns
        if self.failure.assertion is not None and not self.failure.assertion.is_safety:
            decided_ns = None
        if self.best.scenario.test:  # its duration is a timeout
            decided_ns = None
        # Leave one to two seconds. After a small change of the code, the failure or a precondition may come a little later.
        for at_ns in () if decided_ns is None else (self.failure.at_ns, decided_ns):
            cut = Candidate(passes.cut_at(self.best.scenario, (at_ns // NS_PER_S + 2) * NS_PER_S), origin)
            failure = self._reproduce(cut.scenario) if measure(cut) < measure(self.best) else None
            if failure is not None and failure.decided_ns is not None:
                self._accept(cut, cut.scenario.assertions)
        for scenario in passes.without_snapshots(self.best.scenario):
            self._accept(Candidate(scenario, origin), scenario.assertions)

    # --- accepting -------------------------------------------------------------------------------------------------

    def _minimise(self, attempts: Sequence[_Pass]) -> bool:
        """Apply passes until none finds a smaller scenario. Return False if a limit is reached before."""
        improved = True
        while improved and self._runs_left:
            improved = False
            for index, attempt in enumerate(attempts):
                while self._runs_left and self._accept_first(attempt(), attempts[index + 1 :]):
                    improved = True
        return not improved and self._runs_left > 0

    def _accept_first(self, candidates: Iterable[Candidate], later: Sequence[_Pass] = ()) -> bool:
        """Accept the first candidate that is smaller and still fails; tell whether there was one.

        Most candidates are not accepted. So workers run the next ones meanwhile, and then those of the `later` passes.
        """
        if self._workers is None:
            return self._try_in_order(candidates)
        candidates, ahead = tee(candidates)
        coming = chain(ahead, chain.from_iterable(attempt() for attempt in later))
        self._workers.expect(self._jobs_of(coming), min(self._runs_left, _USUAL_RUNS))
        try:
            return self._try_in_order(candidates)
        finally:
            self._workers.expect((), 0)

    def _jobs_of(self, candidates: Iterable[Candidate]) -> Iterator[_CandidateJob]:
        """Yield the runs that `_try_in_order` needs if it accepts none. A wrong guess costs only time."""
        size = measure(self.best)
        for candidate in candidates:
            for scenario, origin in candidate.origin.completed(candidate.scenario) if measure(candidate) < size else ():
                assertions = origin.assertions(scenario)
                text = emit(passes.with_assertions(scenario, self._claims(assertions, scenario), assertions))
                if text not in self._known:
                    with suppress(RefusedError):
                        yield _CandidateJob(loads(text, self._kinds), self._limits)

    def _try_in_order(self, candidates: Iterable[Candidate]) -> bool:
        size = measure(self.best)
        for candidate in candidates:
            if not self._runs_left:
                break
            for completed in candidate.origin.completed(candidate.scenario) if measure(candidate) < size else ():
                self._count(completed)
                if measure(completed) < size and self._accept(
                    completed, completed.origin.assertions(completed.scenario)
                ):
                    return True
        return False

    def _count(self, completed: Candidate) -> None:
        """Count the run in which the steps of a candidate have given its commands."""
        self._runs += bool(completed.origin.dispatches)
        self._dispatches += completed.origin.dispatches * self._cost

    def _accept(self, candidate: Candidate, assertions: Sequence[Assertion]) -> bool:
        """Make a candidate the best one if it has the failure. It keeps only the assertion that fails."""
        claims = self._claims(assertions, candidate.scenario)
        if self.failure.assertion is not None and not claims:
            return False
        failure = self._reproduce(passes.with_assertions(candidate.scenario, claims, assertions))
        if failure is None:
            return False
        scenario = passes.with_assertions(
            candidate.scenario, [failure.assertion] if failure.assertion else [], assertions
        )
        self.best, self.failure = Candidate(scenario, candidate.origin), failure
        self._written = candidate.origin.with_limits(scenario)
        return True

    def _claims(self, assertions: Sequence[Assertion], scenario: Scenario) -> list[Assertion]:
        """Return the assertions that may show the failure. Their subject changes only if the origin no longer has it."""
        alike = [claim for claim in assertions if identity_of(claim, scenario) == self.failure.identity]
        same = [claim for claim in alike if signature_of(claim, scenario).subject == self.failure.signature.subject]
        # A count keeps only the bound that it breaks. Too many events are known before the end of the run, too few are not.
        broken, other = ("min", "max") if self.failure.decided_ns is None else ("max", "min")
        return [
            replace(claim, **{other: None}) if isinstance(claim, EventCount) else claim
            for claim in same or alike
            if getattr(claim, broken, 0) is not None
        ]

    def _reproduce(self, scenario: Scenario) -> Reproduction | None:
        """Run the file of a candidate; return its failure if that is the same one."""
        text = emit(scenario)
        if text not in self._known and self._runs < max(2, self._max_runs):  # the first two runs find the failure
            self._known[text] = None
            with suppress(RefusedError):  # the file is invalid, or a check cannot judge its run
                self._known[text] = self._first_failure(loads(text, self._kinds))
            if self._progress is not None:
                used = max(self._runs * 100 // self._max_runs, self._dispatches * 100 // self._max_total_dispatches)
                self._progress(Progress(self._runs, self._written, min(used, 100), self.best.origin))
        failure, wanted = self._known.get(text), self.failure
        if failure is None or failure.signature.error != wanted.signature.error:
            return None
        if failure.has_forbidden_fault and not wanted.has_forbidden_fault:  # a handwritten file may have any fault
            return None
        if failure.assertion is None or wanted.assertion is None:
            return failure if failure.signature == wanted.signature else None
        return failure if failure.identity == wanted.identity else None

    def _first_failure(self, scenario: Scenario) -> Reproduction | None:
        self._runs += 1
        if self._differs is not None:
            signature, end_ns = FailureSignature("nondeterminism", None), scenario.duration_ns
            return Reproduction(signature, end_ns // 8, decided_ns=end_ns // 2) if self._differs(scenario) else None
        job = _CandidateJob(scenario, self._limits)
        failure, dispatches = job(self._kinds) if self._workers is None else self._workers.result(job)
        self._dispatches += dispatches * self._cost
        return failure

    @property
    def _removable(self) -> int:
        return len(passes.removable(self.best.scenario))

    @property
    def _runs_left(self) -> int:
        """How many more runs the limits allow, if they take as many dispatches as those before."""
        if self._is_time_up is not None and self._is_time_up():
            return 0
        by_dispatches = (self._max_total_dispatches - self._dispatches) * self._runs // max(1, self._dispatches)
        return max(0, min(self._max_runs - _RUNS_TO_TRIM - self._runs, by_dispatches))


def _replace_choice(choices: Choices, index: int, value: object) -> Choices:
    return (*choices[:index], value, *choices[index + 1 :])


def _vary_choices(choices: Choices, random: Stream) -> Choices:
    """Replace one to three choices. One alone often gives a scenario that was tried before, because it has few values."""
    for _ in range(1 + random.below(3)):
        choices = _replace_choice(choices, random.below(len(choices)), random.below(_CHOICE_VALUES))
    return choices
