"""Shrinks a failing scenario to a local minimum: no pass can remove anything more.

The failure is an assertion of one kind about one subject, or an abort by one rule at one kind of host. A candidate is accepted if
it follows the rules (`shrink.rules`, ruling K11), loads, and fails in the same way. If the scenario passes without its mutations,
so must the candidate (ruling K10). The order of all steps is fixed, so the same file always gives the same result. A shrunk file
does not shrink further, unless more than two faults or two peers are left: then other seeds are tried (ruling K13).
"""

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.assertions.streaming import StreamingEvaluator
from simharness.contracts.assertions import Assertion, EventCount, Verdict
from simharness.contracts.host import KindRegistry
from simharness.contracts.mutations import kind_of
from simharness.contracts.records import Record
from simharness.contracts.scenario import Scenario, faults_of
from simharness.contracts.termination import Termination
from simharness.contracts.triggers import Triggered
from simharness.core.errors import EngineAbort, InputError, ScenarioError
from simharness.core.limits import RUNAWAY, Limits
from simharness.core.rng import Root
from simharness.engine.engine import Engine
from simharness.runner import engine_for
from simharness.scenario.emit import emit
from simharness.scenario.loader import loads
from simharness.shrink import passes
from simharness.shrink.rules import may_become

_SUBJECTS: Final = ("peer", "relay", "name", "message_kind", "event_kind")
_FEW: Final = 2
"""With more faults, other seeds are tried too."""
_FEWEST_PEERS: Final = 2
"""With more peers, other seeds are tried too."""
_SEEDS_FOR_PEERS: Final = 100
"""The seeds that are tried for fewer peers."""
_WORD: Final = re.compile(r"\w+")


class Failure(NamedTuple):
    """The failure that must stay the same while a scenario shrinks."""

    kind: str
    """An assertion's kind, or the rule of an abort."""
    subject: str | None
    """The subject of the assertion, or the kind of the host at which the run was aborted."""
    aborts: bool = False

    def __str__(self) -> str:
        """Return a description of the failure."""
        if self.aborts:
            return f"abort {self.kind}" + ("" if self.subject is None else f" at a host of kind {self.subject}")
        return self.kind if self.subject is None else f"{self.kind} about {self.subject}"


class Seen(NamedTuple):
    """A failure of one run."""

    at_ns: int
    host: str | None = None
    """The host at which the run was aborted."""
    applied: tuple[Triggered, ...] | None = None
    """The faults that followed their event before the run ended; None if that is not known."""


class Shrunk(NamedTuple):
    """The outcome of a shrink."""

    scenario: Scenario
    failure: Failure
    seen: Seen
    runs: int
    complete: bool
    """Whether a local minimum was reached within the limit of runs."""

    @property
    def failed_at_ns(self) -> int:
        """The time of the failure."""
        return self.seen.at_ns

    def __str__(self) -> str:
        """Return a description of the remaining failure."""
        if not self.failure.aborts:
            return f"still fails  {self.failure}"
        return f"still aborts  {self.failure.kind}" + ("" if self.seen.host is None else f" at {self.seen.host}")


def failure_of(assertion: Assertion) -> Failure:
    """Return the failure of an assertion."""
    subjects = (getattr(assertion, name, None) for name in _SUBJECTS)
    return Failure(kind_of(assertion), next((subject for subject in subjects if subject is not None), None))


def abort_of(abort: EngineAbort, scenario: Scenario) -> Failure:
    """Return the failure of an abort. For an exception in a host, it includes the exception type."""
    kinds = {peer.id: peer.kind for peer in scenario.peers}
    rule = abort.rule
    if rule == "host-raised" and (raised := _WORD.match(abort.detail)) is not None:
        rule = f"{rule} {raised.group()}"
    return Failure(rule, None if abort.host_id is None else kinds.get(abort.host_id), aborts=True)


def find_failure(
    scenario: Scenario,
    kinds: KindRegistry,
    failure: Failure,
    *,
    root: Root | None = None,
    drive: Callable[[Engine], Termination] = Engine.run,
    limits: Limits = RUNAWAY,
) -> Seen | None:
    """Run a scenario; return its failure, or None if it does not fail in this way.

    Args:
        scenario: Its first assertion is the one that may fail.
        kinds: The host kinds.
        failure: The expected failure.
        root: The source of random numbers; None for that of the scenario's seed.
        drive: Runs the engine to its end.
        limits: The limits after which the run is aborted.
    """
    try:
        engine, evaluator = judging_engine(scenario, kinds, limits, root)
        end = drive(engine)
    except EngineAbort as abort:
        same = abort_of(abort, scenario) == failure
        return Seen(abort.at_ns or 0, abort.host_id) if same else None
    verdicts = evaluator.close(end.at_ns, cut=end.reason == "early")
    fails = not failure.aborts and verdicts[0].outcome == "Fail"
    return Seen(verdicts[0].failed_at_ns, applied=engine.applied_triggers()) if fails else None


def judging_engine(
    scenario: Scenario, kinds: KindRegistry, limits: Limits = RUNAWAY, root: Root | None = None
) -> tuple[Engine, StreamingEvaluator]:
    """Create a run whose only result is its verdicts. Events that no assertion reads are not built."""
    evaluator = StreamingEvaluator(scenario)
    wanted = evaluator.wanted_events()
    engine = engine_for(
        scenario, kinds, _Nowhere(), evaluator=evaluator, root=root, limits=limits, wanted_events=wanted
    )
    return engine, evaluator


class _Nowhere:
    """A sink that stores nothing, because the evaluator reads each record during the run."""

    def write_record(self, record: Record) -> None:
        """Ignore the record."""


class Progress(NamedTuple):
    """The state of a shrink after one candidate run."""

    runs: int
    best: Scenario
    percent: int
    """How much of the limit is used."""


class Shrinker:
    """One shrink of one scenario.

    Args:
        scenario: A scenario with at least one failing assertion, or whose run is aborted.
        kinds: The host kinds.
        most_runs: Stop after this many candidate runs.
        most_dispatches: Stop after this many dispatches in all candidate runs. Those of expensive kinds count several times.
        limits: The limits after which a candidate run is aborted.
        differs: Tells whether two runs of a scenario differ. If given, this is the failure, and not an assertion.
        progress: Called after every candidate run.

    Raises:
        InputError: If no assertion of the scenario fails and the run is not aborted, or if a second run does not fail.
    """

    def __init__(
        self,
        scenario: Scenario,
        kinds: KindRegistry,
        *,
        most_runs: int = 5_000,
        most_dispatches: int = 1 << 62,
        limits: Limits = RUNAWAY,
        differs: Callable[[Scenario], bool] | None = None,
        progress: Callable[[Progress], None] | None = None,
    ) -> None:
        self._kinds, self._limits, self._differs, self._progress = kinds, limits, differs, progress
        self._most_runs, self._most_dispatches = most_runs, most_dispatches
        self._runs = self._dispatches = 0
        self._cost = max(getattr(kinds.get(peer.kind), "dispatch_cost", 1) for peer in scenario.peers)
        self._known: dict[str, Seen | None] = {}
        self.best = scenario
        if differs is not None:
            self.failure = Failure("nondeterminism", None)
        else:
            try:
                self.failure, self.best = self._failing(scenario, self._judge(scenario))
            except EngineAbort as abort:
                self.failure = abort_of(abort, scenario)
                self.best = self._aborting(scenario)
        seen = self._fails(self.best)
        if seen is None:
            rule = f"{self.failure} fails in one run and not in the next; a result must depend on the events alone"
            raise InputError(file=scenario.name, field="assertions", rule=rule)
        self.seen = seen
        self._by_mutations = not self._fails_untouched(self.best)
        self._start = self.best
        self._needs_end = self._is_about_end()

    @property
    def _is_spent(self) -> bool:
        """Whether a limit is reached."""
        return self._runs >= self._most_runs or self._dispatches >= self._most_dispatches

    def _failing(self, scenario: Scenario, verdicts: tuple[Verdict, ...]) -> tuple[Failure, Scenario]:
        """Keep only the assertion that fails first, and let the candidate runs stop when it is decided.

        If a count is too high, remove its lower bound. Else a candidate could fail because its count is too low.
        """
        failing = [index for index, verdict in enumerate(verdicts) if verdict.outcome == "Fail"]
        if not failing:
            rule = "no assertion fails on this scenario"
            if not scenario.assertions:
                rule = (
                    "no assertion is declared and the run comes to its end; what a law finds is shrunk by its property"
                )
            raise InputError(file=scenario.name, field="assertions", rule=rule)
        self.failure = failure_of(scenario.assertions[failing[0]])
        target = scenario.assertions[failing[0]]
        lone = replace(scenario, assertions=(target,), early_terminate_on_all_assertions_resolved=True)
        if isinstance(target, EventCount) and target.min is not None and target.max is not None:
            most = replace(lone, assertions=(replace(target, min=None),))
            lone = most if self._fails(most) is not None else replace(lone, assertions=(replace(target, max=None),))
        return self.failure, lone

    def _aborting(self, scenario: Scenario) -> Scenario:
        """Remove all assertions, unless the run is aborted only because an assertion reads its snapshots."""
        whole = replace(scenario, early_terminate_on_all_assertions_resolved=False)
        alone = replace(whole, assertions=())
        return alone if self._fails(alone) is not None else whole

    def _judge(self, scenario: Scenario) -> tuple[Verdict, ...]:
        """Run a scenario in memory and judge it."""
        engine, evaluator = judging_engine(scenario, self._kinds, self._limits)
        end = self._run(engine)
        return evaluator.close(end.at_ns, cut=end.reason == "early")

    def _run(self, engine: Engine) -> Termination:
        """Run an engine to its end and count its dispatches."""
        try:
            return engine.run()
        finally:
            self._dispatches += engine.dispatches * self._cost

    def _fails(self, scenario: Scenario) -> Seen | None:
        """Return the failure of a candidate, or None if it does not fail in the same way or does not load."""
        text = emit(scenario)
        if text not in self._known:
            self._runs += 1
            self._known[text] = self._try(text)
            if self._progress is not None:
                used = max(self._runs * 100 // self._most_runs, self._dispatches * 100 // self._most_dispatches)
                self._progress(Progress(self._runs, self._final(self.best), min(used, 100)))
        return self._known[text]

    def _fails_untouched(self, scenario: Scenario) -> bool:
        """Tell whether a scenario also fails without its mutations, so that they are not the cause."""
        if not (scenario.mutations or scenario.triggered):
            return True
        return self._fails(replace(scenario, mutations=(), triggered=())) is not None

    def _is_about_end(self) -> bool:
        """Tell whether a check judges what is done by the end of the run, such as "every job is done".

        Such a check also fails without faults if the run ends right after the event that it cites. So the run must keep its length:
        correct code needs time after a fault.
        """
        if not self._by_mutations or ":" not in self.failure.kind:
            return False
        end_ns = next(passes.ends_to_try(self.seen.at_ns))
        cut = next(passes.cut_at(self.best, end_ns), None)
        return cut is not None and self._fails(replace(cut, mutations=(), triggered=())) is not None

    def _try(self, text: str) -> Seen | None:
        try:
            scenario = loads(text, self._kinds)
        except ScenarioError:
            return None
        if self._differs is not None:
            return Seen(scenario.duration_ns) if self._differs(scenario) else None
        return find_failure(scenario, self._kinds, self.failure, drive=self._run, limits=self._limits)

    def _accept_first(self, candidates: Iterator[Scenario]) -> bool:
        """Accept the first candidate that follows the rules and still fails; tell whether there was one."""
        for candidate in candidates:
            if self._is_spent:
                return False
            if self._by_mutations and not faults_of(candidate):
                continue
            if self._needs_end and candidate.duration_ns < self._start.duration_ns:
                continue
            if not may_become(self._start, candidate, by_mutations=self._by_mutations):
                continue
            seen = self._fails(candidate)
            if seen is not None and not (self._by_mutations and self._fails_untouched(candidate)):
                self.best, self.seen = candidate, seen
                return True
        return False

    def _end_early(self, scenario: Scenario) -> Iterator[Scenario]:
        for end_ns in passes.ends_to_try(self.seen.at_ns):
            yield from passes.cut_at(scenario, end_ns)

    def _without_unused(self, scenario: Scenario) -> Iterator[Scenario]:
        if self.seen.applied is not None:
            yield from passes.without_unused(scenario, self.seen.applied)

    def run(self) -> Shrunk:
        """Shrink until no pass finds a smaller scenario, or the limit of runs is reached.

        Faults come first, because a run with fewer faults is shorter and easier to read.
        """
        steps: tuple[passes.Pass, ...] = (
            self._end_early,
            self._without_unused,
            passes.without_series,
            passes.without_faults,
            passes.joined_faults,
        )
        self._minimise(steps)
        while len(faults_of(self.best)) > _FEW:
            tries = self._runs_left // 2  # the other half is for the other passes
            if not self._accept_first(islice(passes.resampled(self.best, self._later_end_ns), tries)):
                break
            self._minimise(steps)
        steps = (*steps, passes.without_peers)
        self._minimise(steps)
        while len(self.best.peers) > _FEWEST_PEERS:
            fewer = passes.reseeded_without_peers(self.best, self._later_end_ns)
            if not self._accept_first(islice(fewer, min(_SEEDS_FOR_PEERS, self._runs_left // 4))):
                break
            self._minimise(steps)
        minimal = self._minimise((self._end_early, *passes.PASSES))
        return self.so_far()._replace(complete=minimal)

    @property
    def _runs_left(self) -> int:
        """How many more runs the limits allow, if they take as many dispatches as those before."""
        by_dispatches = (self._most_dispatches - self._dispatches) * self._runs // max(1, self._dispatches)
        return max(0, min(self._most_runs - self._runs, by_dispatches))

    @property
    def _later_end_ns(self) -> int:
        """The end of candidates with another seed, which may fail later."""
        return min(self._start.duration_ns, self.best.duration_ns * 3 // 2)

    def so_far(self) -> Shrunk:
        """Return the smallest scenario that has been found."""
        return Shrunk(self._final(self.best), self.failure, self.seen, self._runs, complete=False)

    @staticmethod
    def _final(scenario: Scenario) -> Scenario:
        """Return a candidate in the form in which it is written."""
        return replace(scenario, early_terminate_on_all_assertions_resolved=False)

    def _minimise(self, attempts: Sequence[passes.Pass]) -> bool:
        """Apply passes until none finds a smaller scenario. Return False if the limit of runs is reached before."""
        improved = True
        while improved and not self._is_spent:
            improved = False
            for attempt in attempts:
                while self._accept_first(attempt(self.best)):
                    improved = True
        return not improved
