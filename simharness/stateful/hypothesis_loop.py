"""Runs the examples of a property in Hypothesis' own loop. A state machine draws while it runs, so Hypothesis must drive it."""

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, replace
from typing import Any

import hypothesis
from hypothesis import strategies as st

from simharness.search.draws import _hypothesis
from simharness.search.example.step import is_skip
from simharness.search.failures import PropertyFailedError
from simharness.search.judge import Judge
from simharness.search.judge_run import Example
from simharness.search.loop import Budget, Searchable, ends_search
from simharness.search.settings import SearchSettings
from simharness.search.shrink.origin import Origin
from simharness.support.interrupts import is_interrupt
from simharness.support.run_context.progress import at_checkpoints

ExampleRunner = Callable[[st.DataObject], object]
"""Draws one example and runs it."""
Keep = Callable[[Example, Callable[[], Origin]], object]
"""Takes an example and its origin in place of a `Judge`. A sweep gives the verdict itself."""


class _SearchEnded(BaseException):
    """Ends a search with a failure or an interrupt, or because its time is up. Hypothesis passes a `BaseException` on at once."""

    def __init__(self, error: BaseException | None = None) -> None:
        super().__init__()
        self.error = error


@dataclass(frozen=True, kw_only=True)
class SearchableProperty(Searchable):
    """A property, ready for a search or a sweep."""

    runner: Callable[[Judge | Keep, SearchSettings], ExampleRunner]
    """Returns the function that runs its examples under some settings, and hands each one over."""

    def loop(self, judge: Judge, chosen: SearchSettings, budget: Budget) -> None:
        """Let Hypothesis draw the examples and count them."""
        __tracebackhide__ = True
        result = judge.session.stats(self.name)
        run_example, has_failed = self.runner(replace(judge, prints_blob=chosen.prints_blob), chosen), False

        def example(data: st.DataObject) -> None:
            __tracebackhide__ = True
            nonlocal has_failed
            try:
                with at_checkpoints(None) if has_failed else nullcontext():  # the time limit must not hide an error
                    run_example(data)
            except PropertyFailedError as error:
                # The judge has repeated and shrunk it. Hypothesis would run it twice more, and call lost determinism flaky.
                if ends_search(error.failure, judge):
                    raise _SearchEnded(error) from None
            except BaseException as error:
                if (has_failed or result.failures) and is_skip(error):  # the examples after a failure must not hide it
                    hypothesis.reject()
                if is_interrupt(error):  # Hypothesis would repeat and shrink `pytest.xfail` and `pytest.exit`
                    raise _SearchEnded(error) from None
                has_failed |= not isinstance(error, _hypothesis.REJECTED)
                if has_failed or not budget.is_time_up():  # the limit also holds if `assume` rejects every example
                    raise
            # Hypothesis repeats an example with another error. If that passes, it must still report the first run.
            if not has_failed and budget.ends_early():
                raise _SearchEnded

        _run_to_end(_as_hypothesis_test(example, self, chosen))


def _run_to_end(loop: Callable[[], object]) -> None:
    """Run Hypothesis' loop, and raise the failure or the interrupt that has ended it early."""
    __tracebackhide__ = True
    try:
        loop()
    except _SearchEnded as end:
        if end.error is not None:
            raise end.error from None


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
