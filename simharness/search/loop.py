"""The parts shared by property and service test loops: `Searchable`, the `Budget`, and the set-up of the judge."""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from hypothesis import Verbosity
from hypothesis import strategies as st

from simharness.search import session_options
from simharness.search.distinct_failures import goes_on_after
from simharness.search.failures import Failure
from simharness.search.faults.allowed import ENDS, Faults
from simharness.search.faults.kinds import FAULTS
from simharness.search.judge import Judge
from simharness.search.result import SearchResult
from simharness.search.session_options import DEFAULT_MAX_EXAMPLES, Session
from simharness.search.settings import OwnSettings, SearchSettings, choose_settings
from simharness.search.shrink.origin import Provenance
from simharness.simulator.engine.execution import Limits
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.run_context.process_snapshots import drop_snapshots
from simharness.support.run_context.progress import at_checkpoints
from simharness.support.run_context.source_watch import watching_sources

EXAMPLE_DISPATCHES: Final = 500_000
EXAMPLE_PENDING: Final = 10_000
"""The default limits of one example. With them, a system that floods itself fails, and does not stall the search."""
RUNS_TWICE: Final = st.sampled_from((False,) * 19 + (True,))
"""Whether an example runs again, to check determinism. One in twenty does."""
GRACE_SECONDS: Final = 60
"""How long the last example may run on after `--sim-seconds`. In that time most examples end, and a busy peer reaches its limit."""

UpdateSaved = Callable[[Scenario, Provenance | None], Scenario]
"""Rewrites the scenario of a known failure as an example of the current test, or raises `OutdatedError`."""


class _ExampleOverran(KeyboardInterrupt):
    """Abandons the running example. As an interrupt, it passes through the engine without a verdict."""


class Budget:
    """Tells when a search has used up its examples, its time or its list of faults."""

    def __init__(self, session: Session, result: SearchResult, chosen: SearchSettings) -> None:
        self._result, self._chosen, self._examples_before = result, chosen, result.counts.examples
        self._all_faults, seconds = session.options.all_faults, session.options.seconds
        self.is_time_up = session.observer.stopwatch(seconds) if seconds else lambda: False
        self._is_overrun = session.observer.stopwatch(seconds + GRACE_SECONDS) if seconds else lambda: False
        self._max_examples = chosen.hypothesis.max_examples
        self._turns: Counter[str] = Counter()

    @property
    def examples(self) -> int:
        """The examples that this search has judged."""
        return self._result.counts.examples - self._examples_before

    def examples_left(self) -> int:
        """Estimate how many examples are to come. A search without a fixed size probably runs for as long again."""
        return min(self._max_examples - self.examples, self.examples + DEFAULT_MAX_EXAMPLES)

    def end_within(self, examples: int) -> None:
        """Allow at most this many more examples."""
        self._max_examples = min(self._max_examples, self.examples + examples)

    def ends_early(self) -> bool:
        """Tell whether `--sim-seconds` or `--sim-all-faults` ends the search now. Call this after each example."""
        self._turns.clear()
        return self.is_time_up() or (self._all_faults and self._is_list_done())

    def _is_list_done(self) -> bool:
        if (listed := self._result.fault_list.consistency) is not None:
            return len(listed.examples) == len(listed.trials) and self.examples >= self._chosen.usual_examples
        if not self._result.fault_list.entries:
            return self.examples >= self._chosen.examples_without_list
        # A short list is done at once. The search must not be shorter for that than without `--sim-all-faults`.
        return self._result.fault_list.is_done and self.examples >= self._chosen.usual_examples

    @contextmanager
    def stopping_overruns(self) -> Iterator[None]:
        """End the block in the middle of an example that runs far beyond the time. Hosts have `max_dispatches` instead."""
        __tracebackhide__ = True
        try:
            with at_checkpoints(self._count_turn):
                yield
        except _ExampleOverran:
            self._result.notes.append(
                f"the last example was stopped without a verdict, {GRACE_SECONDS} s after the time was up. "
                f"Its busiest peer was {self._turns.most_common(1)[0][0]}. Raise --sim-seconds to let it end"
            )

    def _count_turn(self, peer: str) -> None:
        self._turns[peer] += 1
        if self._is_overrun():
            raise _ExampleOverran


@dataclass(frozen=True, kw_only=True)
class Searchable(ABC):
    """A property or a service test. This is all that a search and the pytest plugin know of it."""

    name: str
    settings: OwnSettings
    limits: Limits
    faults: Faults = Faults()  # noqa: RUF009  # it is frozen
    """The faults that it declares. A service test declares none: it names them while it runs."""
    requires: tuple[str, ...] | None = None
    """The counters that it lists as required; None if it has no such list. See `required`."""
    class_name: str = ""
    """The class of a property, for the code in the report of a failure."""
    runtime: str = ""
    """For reports on a service test: the runtime that was chosen for it, and why."""
    update_saved: UpdateSaved
    """Runs before each replay of a known failure."""
    start: Hashable | None = None
    """Searches with equal values have the same start. They share its snapshot, and the second runs that check it."""

    @abstractmethod
    def loop(self, judge: Judge, chosen: SearchSettings, budget: Budget) -> None:
        """Run examples and let each be judged, until a failure ends the search or the budget is used up."""

    def required(self, injected: Iterable[str]) -> tuple[str, ...]:
        """Return the counters that must not stay zero, given the kinds of faults that were injected.

        `--sim-fail-unreached` and sweeps share this rule. They are those of `requires`, by default the named events. If no fault is
        among them, the named and the planned faults are added. So a list of events cannot exempt the faults.
        """
        aimed = tuple([f"event:{name}" for name in self.faults.events or ()])
        listed = aimed if self.requires is None else self.requires
        # The default faults include disk crashes, and correct code need not use its disk.
        if self.faults.is_default or any(name in FAULTS for name in listed):
            return listed
        planned = [kind for kind in injected if kind not in ENDS]  # the quiet phase adds ends to any scenario
        return tuple(dict.fromkeys((*self.faults.kinds, *planned, *listed)))


def ends_search(failure: Failure, judge: Judge) -> bool:
    """Tell whether a loop must stop at a failure. One that the judge has not stored would otherwise be lost."""
    session = judge.session
    return not (failure in session.stats(judge.name).failures.values() and goes_on_after(failure, session))


@watching_sources()
def run_examples(test: Searchable) -> None:
    """Run examples, until a failure ends the search or their number, their time or their list is used up.

    Raises:
        PropertyFailedError: If a failure ends the search. The others are in the statistics.
    """
    __tracebackhide__ = True
    session = session_options.current()
    chosen = choose_settings(test.settings, session.options)
    judge = Judge(
        name=test.name,
        session=session,
        max_examples=chosen.hypothesis.max_examples,
        shrinks=chosen.shrinks,
        is_verbose=chosen.hypothesis.verbosity >= Verbosity.verbose,
        machine=test.class_name,
        runtime=test.runtime,
        start=test.start,
    )
    budget = Budget(session, session.stats(test.name), chosen)
    try:
        with budget.stopping_overruns():
            test.loop(judge, chosen, budget)
    finally:
        if test.start is None:
            drop_snapshots()
        session.workers.forget()
