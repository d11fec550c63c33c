"""The search for a failure, which is the same for a property and for a service test."""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final, Protocol

import hypothesis
from hypothesis import strategies as st

from simharness.draws import _hypothesis
from simharness.fault_kinds.allowed import ENDS, Faults
from simharness.fault_kinds.kinds import FAULTS
from simharness.model.execution import Limits
from simharness.model.interrupts import is_interrupt
from simharness.model.progress import at_checkpoints
from simharness.model.scenario import Scenario
from simharness.model.snapshots import drop_snapshots
from simharness.model.source_watch import watching_sources
from simharness.search import session_options
from simharness.search.distinct_failures import goes_on_after
from simharness.search.failures import PropertyFailedError
from simharness.search.judge import Judge
from simharness.search.judge_run import Example
from simharness.search.result import SearchResult
from simharness.search.settings import OwnSettings, SearchSettings, choose_settings
from simharness.search.step import is_skip
from simharness.shrink.origin import Origin, Provenance

EXAMPLE_DISPATCHES: Final = 500_000
EXAMPLE_PENDING: Final = 10_000
"""The default limits of one example. With them, a system that floods itself fails, and does not stall the search."""
RUNS_TWICE: Final = st.sampled_from((False,) * 19 + (True,))
"""Whether an example runs again, to check determinism. One in twenty does."""
GRACE_SECONDS: Final = 60
"""How long the last example may run on after `--sim-seconds`. In that time most examples end, and a busy peer reaches its limit."""

ExampleRunner = Callable[[st.DataObject], object]
"""Draws one example and runs it."""
Keep = Callable[[Example, Callable[[], Origin]], object]
"""Takes an example and its origin in place of a `Judge`. A sweep gives the verdict itself."""
UpdateSaved = Callable[[Scenario, Provenance | None], Scenario]
"""Rewrites the scenario of a known failure as an example of the current test, or raises `OutdatedError`."""


class Rounds(Protocol):
    """Plans the examples of a sweep from the results of earlier ones. Plans and findings are texts, so that rows can hold them."""

    def next_plan(self) -> str | None:
        """Return the plan of one more example; None if that needs an earlier result first."""

    def enter(self, findings: str) -> None:
        """Enter what the oldest running example has found."""


class Planning(Protocol):
    """How a sweep runs a test whose examples depend on earlier ones."""

    def rounds(self, first_seed: int) -> Rounds:
        """Begin to plan a sweep."""

    def runner(self, plan: str, keep: Callable[[str], Keep]) -> ExampleRunner:
        """Return the function that runs an example under a plan. `keep` gets its findings, and returns what takes the example."""


@dataclass(frozen=True, kw_only=True)
class Searchable:
    """A property or a service test. This is all that searches, sweeps and the pytest plugin know of it."""

    name: str
    settings: OwnSettings
    limits: Limits
    runner: Callable[[Judge | Keep, SearchSettings], ExampleRunner]
    """Returns the function that runs its examples under some settings, and hands each one over."""
    planning: Planning | None = None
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


def hand_over(judge: Judge | Keep, example: Example, origin: Callable[[], Origin], *, twice: bool) -> None:
    """Give a finished example to the judge of a search, or to a sweep.

    Raises:
        PropertyFailedError: If the judge finds that it has failed.
    """
    __tracebackhide__ = True
    if isinstance(judge, Judge):
        # The example has ended, and may have failed, so it is not abandoned any more. Workers go on during its second run.
        with at_checkpoints(judge.session.workers.serve):
            judge.judge(example, origin, twice=twice)
    else:
        judge(example, origin)


class _ExampleOverran(KeyboardInterrupt):
    """Abandons the running example. As an interrupt, it passes through the engine without a verdict."""


class _SearchEnded(BaseException):
    """Ends a search with a failure or an interrupt, or because its time is up. Hypothesis passes a `BaseException` on at once."""

    def __init__(self, error: BaseException | None = None) -> None:
        super().__init__()
        self.error = error


@contextmanager
def _abandoned_when(is_overrun: Callable[[], bool], notes: list[str]) -> Iterator[None]:
    """End the search in the middle of an example, after a turn of a process. Hosts have `max_dispatches` instead."""
    __tracebackhide__ = True
    turns: Counter[str] = Counter()

    def count_turn(peer: str) -> None:
        turns[peer] += 1
        if is_overrun():
            raise _ExampleOverran

    try:
        with at_checkpoints(count_turn):
            yield
    except _ExampleOverran:
        notes.append(
            f"the last example was stopped without a verdict, {GRACE_SECONDS} s after the time was up. "
            f"Its busiest peer was {turns.most_common(1)[0][0]}. Raise --sim-seconds to let it end"
        )
        raise _SearchEnded from None


@watching_sources()
def run_examples(test: Searchable) -> None:
    """Let Hypothesis draw examples, until a failure ends the search or their number, their time or their list is used up.

    Raises:
        PropertyFailedError: If a failure ends the search. The others are in the statistics.
    """
    __tracebackhide__ = True
    session = session_options.current()
    chosen, seconds = choose_settings(test.settings, session.options), session.options.seconds
    judge = Judge(
        name=test.name,
        session=session,
        max_examples=chosen.hypothesis.max_examples,
        shrinks=chosen.shrinks,
        prints_blob=chosen.prints_blob,
        machine=test.class_name,
        runtime=test.runtime,
        start=test.start,
    )
    stats = session.stats(test.name)
    run_example, has_failed = test.runner(judge, chosen), False
    is_time_up = session.observer.stopwatch(seconds) if seconds else lambda: False
    is_overrun = session.observer.stopwatch(seconds + GRACE_SECONDS) if seconds else lambda: False

    examples_before = stats.examples

    def example(data: st.DataObject) -> None:
        __tracebackhide__ = True
        nonlocal has_failed
        try:
            with _abandoned_when(lambda: not has_failed and is_overrun(), stats.notes):
                run_example(data)
        except PropertyFailedError as error:
            # The judge has repeated and shrunk it. Hypothesis would run it twice more, and call lost determinism flaky.
            if not (error.failure in stats.failures.values() and goes_on_after(error.failure, session)):
                raise _SearchEnded(error) from None
        except BaseException as error:
            if (has_failed or stats.failures) and is_skip(error):  # the examples after a failure must not hide it
                hypothesis.reject()
            if is_interrupt(error):  # Hypothesis would repeat and shrink `pytest.xfail` and `pytest.exit`
                raise _SearchEnded(error) from None
            has_failed |= not isinstance(error, _hypothesis.REJECTED)
            if has_failed or not is_time_up():  # the limit also holds if `assume` rejects every example
                raise
        # Hypothesis repeats an example with another error. If that passes, it must still report the first run.
        if not has_failed and (
            is_time_up() or (session.options.all_faults and _is_list_done(stats, examples_before, chosen))
        ):
            raise _SearchEnded

    try:
        _run_to_end(_as_hypothesis_test(example, test, chosen))
    finally:
        if test.start is None:
            drop_snapshots()
        session.workers.forget()


def _run_to_end(loop: Callable[[], object]) -> None:
    """Run Hypothesis' loop, and raise the failure or the interrupt that has ended it early."""
    __tracebackhide__ = True
    try:
        loop()
    except _SearchEnded as end:
        if end.error is not None:
            raise end.error from None


def _is_list_done(stats: SearchResult, examples_before: int, chosen: SearchSettings) -> bool:
    # A short list is done at once. The search must not be shorter for that than without `--sim-all-faults`.
    examples = stats.examples - examples_before
    return (
        stats.sites.is_done and examples >= chosen.usual_examples
        if stats.sites
        else examples >= chosen.examples_without_list
    )


def _as_hypothesis_test(example: Callable[[st.DataObject], None], test: Searchable, chosen: SearchSettings) -> Any:
    """Return Hypothesis' loop over a function, with the settings and the decorators of a test."""
    example.__name__ = test.name
    setattr(example, _hypothesis.DATABASE_KEY, test.name.encode())
    loop: Any = chosen.hypothesis(hypothesis.given(st.data())(example))
    if chosen.seed is not None:
        loop = hypothesis.seed(chosen.seed)(loop)
    if test.settings.reproduce_failure is not None:
        loop = hypothesis.reproduce_failure(*test.settings.reproduce_failure)(loop)
    return loop
