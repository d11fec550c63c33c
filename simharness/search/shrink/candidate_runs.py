"""Run the shrinker's candidate scenarios, and account for what they cost.

`Shrinker` decides which scenarios to try. `CandidateRunner` runs them, caches the results, and
charges a `ShrinkBudget`. Cost is counted in runs and in *dispatches* (entries that the engine takes
from its event queue), because both are the same on every machine.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.search.shrink.signature import FailureSignature, Reproduction, first_failure
from simharness.search.workers import Workers
from simharness.simulator.engine.engine import Engine
from simharness.simulator.engine.execution import Limits, Termination
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.support.errors import RefusedError

_USUAL_RUNS: Final = 30
"""A typical number of runs to shrink a service test. The pool uses it to decide whether to start workers."""
_INITIAL_RUNS: Final = 2
"""The runs that find and repeat the original failure. Any budget allows them."""
_RUNS_TO_TRIM: Final = 3
"""Reserved for the shrinker's last stage, which shortens the run and removes unused snapshots."""


@dataclass(kw_only=True)
class ShrinkBudget:
    """The limits of one shrink, and how much of them is used.

    `runs_left` is a soft limit, at which the passes stop. `may_run` is the hard limit, which
    leaves a few runs for finishing the result.
    """

    max_runs: int
    max_dispatches: int
    is_time_up: Callable[[], bool] | None
    dispatch_cost: int
    """The weight of one dispatch, taken from the scenario's most expensive host kind."""
    runs: int = 0
    weighted_dispatches: int = 0

    def charge(self, *, runs: int = 0, dispatches: int = 0) -> None:
        """Add to the cost so far."""
        self.runs += runs
        self.weighted_dispatches += dispatches * self.dispatch_cost

    @property
    def runs_left(self) -> int:
        """How many more runs the passes may use, assuming that runs keep their average cost."""
        if self.is_time_up is not None and self.is_time_up():
            return 0
        dispatches_left = self.max_dispatches - self.weighted_dispatches
        affordable_runs = dispatches_left * self.runs // max(1, self.weighted_dispatches)
        return max(0, min(self.max_runs - _RUNS_TO_TRIM - self.runs, affordable_runs))

    @property
    def may_run(self) -> bool:
        """Whether the hard limit allows another run."""
        return self.runs < max(_INITIAL_RUNS, self.max_runs)

    @property
    def percent_used(self) -> int:
        """The used share of the runs or of the dispatches, whichever is higher."""
        return min(100, max(self.runs * 100 // self.max_runs, self.weighted_dispatches * 100 // self.max_dispatches))


class _CandidateJob(NamedTuple):
    """The run of a candidate. It is plain data, so any process can run it."""

    scenario: Scenario
    limits: Limits

    def __call__(self, kinds: KindRegistry) -> tuple[Reproduction | None, int]:
        """Return its first failure, and its number of dispatches."""
        engines: list[Engine] = []  # stays empty if the run aborts while its hosts are built

        def drive(engine: Engine) -> Termination:
            engines.append(engine)
            return engine.run()

        early = replace(self.scenario, early_terminate_on_all_assertions_resolved=True)
        failure = first_failure(early, kinds, drive=drive, limits=self.limits)
        return failure, sum(engine.dispatches for engine in engines)


class CandidateRunner:
    """Finds the first failure of a scenario. Comparing it with the original failure is up to the caller.

    Args:
        kinds: The host kinds.
        limits: The limits after which one run is aborted.
        budget: Charged for each requested run. Runs that were only prefetched are free.
        differs: For shrinking nondeterminism: a scenario fails if this function returns True.
        workers: The pool for `prefetching`. It changes only the speed, never a result.
        on_new_result: Called whenever `run_as_file` has added a result to its cache.
    """

    def __init__(
        self,
        kinds: KindRegistry,
        limits: Limits,
        budget: ShrinkBudget,
        *,
        differs: Callable[[Scenario], bool] | None,
        workers: Workers | None,
        on_new_result: Callable[[], None],
    ) -> None:
        self._kinds = kinds
        self._limits = limits
        self._budget = budget
        self._differs = differs
        self._workers = workers
        self._on_new_result = on_new_result
        self._failure_by_text: dict[str, Reproduction | None] = {}
        """Results by the text of the scenario file. None means that it passed or was invalid."""
        self._passed_texts: list[str] = []

    def run(self, scenario: Scenario) -> Reproduction | None:
        """Run a scenario regardless of the cache and the budget's limits. Return None if it passes."""
        self._budget.charge(runs=1)  # first, so that a run that raises counts too
        if self._differs is not None:
            return _nondeterminism_in(scenario) if self._differs(scenario) else None
        job = _CandidateJob(scenario, self._limits)
        failure, dispatches = job(self._kinds) if self._workers is None else self._workers.result(job)
        self._budget.charge(dispatches=dispatches)
        return failure

    def run_as_file(self, scenario: Scenario) -> Reproduction | None:
        """Convert a scenario to TOML, load it and run it, as a user's replay would.

        Return None if it passes, if the loader refuses it, or if the hard limit forbids the run.
        """
        text = emit(scenario)
        if text not in self._failure_by_text and self._budget.may_run:
            self._failure_by_text[text] = None
            with suppress(RefusedError):  # the file is invalid, or a check cannot judge its run
                self._failure_by_text[text] = self.run(loads(text, self._kinds))
                if self._failure_by_text[text] is None:
                    self._passed_texts.append(text)
            self._on_new_result()
        return self._failure_by_text.get(text)

    def nearest_passes(self, scenario: Scenario, count: int) -> list[Scenario]:
        """Return the scenarios without a failure whose files differ from that of `scenario` in the fewest lines."""
        lines = Counter(emit(scenario).splitlines())

        def distance(text: str) -> int:
            other_lines = Counter(text.splitlines())
            return ((lines - other_lines) + (other_lines - lines)).total()

        return [loads(text, self._kinds) for text in sorted(self._passed_texts, key=distance)[:count]]

    @contextmanager
    def prefetching(self, scenarios: Iterable[Scenario]) -> Iterator[None]:
        """Let workers run the scenarios that the block will probably pass to `run_as_file`.

        `scenarios` is read lazily and only during the block. Without workers, it is never read.
        """
        if self._workers is None:
            yield
            return
        self._workers.expect(self._uncached_jobs(scenarios), left=min(self._budget.runs_left, _USUAL_RUNS))
        try:
            yield
        finally:
            self._workers.expect((), left=0)

    def _uncached_jobs(self, scenarios: Iterable[Scenario]) -> Iterator[_CandidateJob]:
        for scenario in scenarios:
            text = emit(scenario)
            if text not in self._failure_by_text:
                with suppress(RefusedError):
                    yield _CandidateJob(loads(text, self._kinds), self._limits)


def _nondeterminism_in(scenario: Scenario) -> Reproduction:
    # We do not know when the runs diverge. The shrinker tries to end a run after each of these
    # two times, so guess an early time and a later one.
    end_ns = scenario.duration_ns
    return Reproduction(FailureSignature("nondeterminism", subject=None), at_ns=end_ns // 8, decided_ns=end_ns // 2)
