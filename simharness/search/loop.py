"""The parts of the search loop that properties and service tests have in common.

Each kind of test subclasses `Searchable` and generates its own examples. `run_examples` hands it
a `Judge`, which decides whether an example failed, and a `Budget`, which decides when to stop.
"""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final, Protocol

from hypothesis import Verbosity
from hypothesis import strategies as st

from simharness.search import session_options
from simharness.search.distinct_failures import DistinctFailures, goes_on_after
from simharness.search.failures import Discovery, Failure
from simharness.search.faults.allowed import Faults
from simharness.search.judge import Judge
from simharness.search.judge_run import Example
from simharness.search.options import DEFAULT_MAX_EXAMPLES, Options, Resumed
from simharness.search.result import SearchResult
from simharness.search.session_options import Session
from simharness.search.settings import OwnSettings, SearchSettings, choose_settings
from simharness.search.shrink.origin import Provenance
from simharness.simulator.engine.execution import Limits
from simharness.simulator.plugins.fault_classes import ENDS, is_fault_kind
from simharness.simulator.run import Run
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import ArgumentError
from simharness.support.interrupts import notes_of
from simharness.support.run_context.process_snapshots import drop_snapshots
from simharness.support.run_context.progress import at_checkpoints
from simharness.support.run_context.source_watch import watching_sources

# Default limits per example, so that a system that floods itself with messages fails the test
# instead of hanging the search.
EXAMPLE_DISPATCHES: Final = 500_000
EXAMPLE_PENDING: Final = 10_000

RUNS_TWICE: Final = st.sampled_from((False,) * 19 + (True,))
"""Picks one example in twenty to be run again as a determinism check."""

GRACE_SECONDS: Final = 60
"""How long an example may keep running after `--sim-seconds` has expired.

This is enough for most examples to finish, and for a peer stuck in a busy loop to hit its limit.
It does not apply once an example has begun to fail.
"""

UpdateSaved = Callable[[Scenario, Provenance | None], Scenario]
"""Adapts a saved scenario to the current version of its test, or raises `OutdatedError`."""


class RestartError(ArgumentError):
    """An example or a known failure shows that the test must be simulated in another way.

    The runner then starts the search again with `Searchable.restarted`. The user sees this error only if that is not possible.
    """

    def __init__(self, where: str, rule: str, reason: str) -> None:
        super().__init__(where, rule)
        self.reason = reason
        """What reports give as the reason for the new way."""


class HistoryStore(Protocol):
    """Keeps `Options.history` of one test between sessions."""

    def start_of(self, options: Options) -> Resumed:
        """Return the history for the main search, whose seed is already in `options`."""

    def add(self, options: Options) -> None:
        """Save what the latest search loop has tried, even if it has failed or was interrupted."""


class _ExampleOverran(KeyboardInterrupt):
    """Raised to abandon an example that has outlasted the grace period.

    It is a `KeyboardInterrupt` so that the engine does not mistake it for a failure of the example.
    """


class Budget:
    """Tracks whether a search has run out of examples, time, or faults to try."""

    def __init__(self, session: Session, options: Options, result: SearchResult, settings: SearchSettings) -> None:
        self._workers = session.workers
        self._result = result
        self._settings = settings
        self._max_examples = settings.hypothesis.max_examples
        self._all_faults = options.all_faults
        # The result also counts the examples spent on rechecking known failures.
        self._examples_at_start = result.counts.examples
        self._turns_by_peer: Counter[str] = Counter()

        if seconds := options.seconds:
            self.is_time_up = session.observer.stopwatch(seconds)
            self._is_grace_period_over = session.observer.stopwatch(seconds + GRACE_SECONDS)
        else:
            self.is_time_up = lambda: False
            self._is_grace_period_over = lambda: False

    @property
    def examples(self) -> int:
        """The number of examples that this search has judged so far."""
        return self._result.counts.examples - self._examples_at_start

    def examples_left(self) -> int:
        """Estimate how many more examples will run."""
        until_limit = self._max_examples - self.examples
        # An open-ended search has no meaningful limit, so assume that it is about halfway through.
        open_ended_guess = self.examples + DEFAULT_MAX_EXAMPLES
        return min(until_limit, open_ended_guess)

    def end_within(self, examples: int) -> None:
        """Allow at most this many more examples."""
        self._max_examples = min(self._max_examples, self.examples + examples)

    def ends_early(self) -> bool:
        """Return whether `--sim-seconds` has expired or `--sim-all-faults` has nothing left to try."""
        return self.is_time_up() or self.has_tried_all_faults()

    def begin_example(self) -> None:
        """Reset the counts that identify the busiest peer. Call this between examples."""
        self._turns_by_peer.clear()

    def has_tried_all_faults(self) -> bool:
        """Return whether `--sim-all-faults` is set and has nothing left to try."""
        if not self._all_faults:
            return False
        progress = self._result.list_progress()
        if progress is None:
            return self.examples >= self._settings.examples_without_list
        # Asking for all faults must never shorten a search, however few faults there are.
        return progress.is_done and self.examples >= self._settings.usual_examples

    @contextmanager
    def stopping_overruns(self) -> Iterator[None]:
        """Exit the block, leaving a note in the report, if an example outlasts the grace period.

        This only works for external hosts. Other hosts are bounded by `max_dispatches`.
        """
        __tracebackhide__ = True
        try:
            with at_checkpoints(self._on_peer_turn):
                yield
        except _ExampleOverran as overrun:
            busiest_peer, _ = self._turns_by_peer.most_common(1)[0]
            self._result.notes.append(
                f"the last example was stopped without a verdict, {GRACE_SECONDS} s after the time was up. "
                f"Its busiest peer was {busiest_peer}. Raise --sim-seconds to let it end"
            )
            if not self._result.counts.examples:  # the start may hang
                self._result.notes += [line for note in notes_of(overrun) for line in note.splitlines()]

    def _on_peer_turn(self, peer: str) -> None:
        self._turns_by_peer[peer] += 1
        if self._is_grace_period_over() and not self._workers.has_failing_job:
            raise _ExampleOverran


@dataclass(frozen=True, kw_only=True)
class Searchable(ABC):
    """A property or a service test, as seen by the search and the pytest plugin."""

    name: str
    settings: OwnSettings
    limits: Limits
    faults: Faults = Faults()  # noqa: RUF009  # `Faults` is immutable
    """The faults that a property declares. Service tests choose theirs at run time instead."""
    requires: tuple[str, ...] | None = None
    """The counters that the test explicitly requires, or None for the defaults of `required`."""
    class_name: str = ""
    fault_rules: tuple[str, ...] = ()
    """As in `Discovery`, for the steps in the report of a property."""
    runtime: str = ""
    """A line for the report, saying which runtime a service test uses and why."""
    restarted: Callable[[str], "Searchable"] | None = None
    """Returns the test to search after a `RestartError`, given its reason. None if there is no other way to simulate it."""
    variant: str = ""
    """Keeps the known failures of this search apart from those of the same test under other options."""
    compares_processes: bool = True
    """Whether the search ends with an example that runs again in new processes."""
    update_saved: UpdateSaved
    """Called on a known failure's scenario before it is replayed."""
    start: Hashable | None = None
    """Identifies the start-up phase. Tests with equal values share its snapshot and determinism check."""

    def new_result(self) -> SearchResult:
        """Return an empty result for a search."""
        return SearchResult(self.name)

    def distinct_failures(self, session: Session) -> DistinctFailures:
        """Return the object that tells the failures of the running search apart."""
        return DistinctFailures(session, self.name)

    def history_store(self, path: str, session: Session) -> HistoryStore | None:
        """Return the file of a test that resumes its list in the next session. Other tests have none."""
        del path, session
        return None

    def check_replay(self, run: Run) -> None:
        """Raise `RestartError` if the run of a known failure shows that the test must be simulated in another way."""
        del run

    def replay_example(self, example: str, options: Options) -> None:
        """Run a saved `SearchResult.failing_example`, and raise if it still fails. `options` are those that found it."""
        del example, options

    def swept_example(self, seed: int) -> Example | None:
        """Run the example that a sweep has for a seed. None if no sweep draws the examples of this test."""
        del seed
        return None

    @abstractmethod
    def loop(self, judge: Judge, chosen: SearchSettings, budget: Budget) -> Failure | None:
        """Feed examples to `judge` until `budget` runs out or a failure ends the search. Return that failure."""

    def required(self, injected: Iterable[str]) -> tuple[str, ...]:
        """Return the counters that `--sim-fail-unreached` and sweeps expect to be non-zero.

        Args:
            injected: The kinds of fault that the search or the test injected, or that a service test allows.
        """
        counters = self.requires or ()

        # The default faults include disk crashes, which cannot affect a system that uses no disk.
        if self.faults.is_default:
            return counters
        # A test opts out of some faults by requiring others. Requiring only events is not enough.
        if any(map(is_fault_kind, counters)):
            return counters

        # Repairs such as `heal` do not count: the quiet phase adds them to any scenario.
        injected_faults = [kind for kind in injected if kind not in ENDS]
        return tuple(dict.fromkeys((*self.faults.kinds, *injected_faults, *counters)))


def ends_search(failure: Failure, judge: Judge) -> bool:
    """Return whether the search loop must stop at this failure."""
    stored_failures = judge.session.stats(judge.name).failures.values()
    if failure not in stored_failures:
        # Nothing would report it if we carried on.
        return True
    return not goes_on_after(failure, judge.session)


@watching_sources()
def run_examples(test: Searchable, options: Options) -> Failure | None:
    """Run a test's search loop once, with the seed, size and checks that `options` specify.

    Returns:
        The failure that has ended the search, if any. Other failures are only in the test's `SearchResult`.
    """
    __tracebackhide__ = True
    session = session_options.current()
    settings = choose_settings(test.settings, options)
    judge = Judge(
        name=test.name,
        session=session,
        failures=test.distinct_failures(session),
        options=options,
        max_examples=settings.hypothesis.max_examples,
        shrinks=settings.shrinks,
        is_verbose=settings.hypothesis.verbosity >= Verbosity.verbose,
        discovery=Discovery(machine=test.class_name, fault_rules=test.fault_rules, runtime=test.runtime),
        start=test.start,
    )
    budget = Budget(session, options, session.stats(test.name), settings)
    session.observer.loop_began(options, session.stats(test.name))
    failure = None
    try:
        with budget.stopping_overruns():
            failure = test.loop(judge, settings, budget)
    finally:
        # The snapshots of a shared start are still of use to the next test.
        if test.start is None:
            drop_snapshots()
        session.workers.forget()
    return failure
