"""Run the examples of a property inside Hypothesis' `@given` loop.

A state machine draws values while it runs, so Hypothesis has to drive it. `search/runner.py` calls
`SearchableProperty.loop`, and each finished example goes to the `Judge` through `hand_over`.

Hypothesis repeats an example that raises an exception, and then reports it. We want that only for
unexpected errors, so exceptions take different routes:

- A failure of the simulated system bypasses Hypothesis, because the judge has already reproduced
  and shrunk it. So does an interrupt, such as `pytest.exit`.
- A rejection, such as a failed `assume`, goes to Hypothesis, which draws another example.
- Any other error, such as a bug in a strategy, goes to Hypothesis. From then on, neither the time
  limit nor a skip may end the search, or that error would never be reported.
"""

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
"""A callback that receives examples instead of a `Judge`. Sweeps use it to judge examples themselves."""


class _SearchEnded(BaseException):
    """Escapes from Hypothesis' loop, which lets a `BaseException` through without retrying.

    `error` is the failure or interrupt to raise afterwards, or None if the budget ended the search.
    """

    def __init__(self, error: BaseException | None = None) -> None:
        super().__init__()
        self.error = error


@dataclass(frozen=True, kw_only=True)
class SearchableProperty(Searchable):
    """A property, ready for a search or a sweep."""

    runner: Callable[[Judge | Keep, SearchSettings], ExampleRunner]
    """Builds the function that runs one example and passes it to the given judge or callback."""

    def loop(self, judge: Judge, chosen: SearchSettings, budget: Budget) -> None:
        """Run examples until Hypothesis has drawn enough, the budget is spent, or a failure ends the search."""
        __tracebackhide__ = True
        result = judge.session.stats(self.name)
        run_example = self.runner(replace(judge, prints_blob=chosen.prints_blob), chosen)
        hypothesis_saw_error = False

        def example(data: st.DataObject) -> None:
            __tracebackhide__ = True
            nonlocal hypothesis_saw_error
            budget.begin_example()
            try:
                # Checkpoints enforce the time limit, which must not cut off the repetition of an error.
                with at_checkpoints(None) if hypothesis_saw_error else nullcontext():
                    run_example(data)
            except PropertyFailedError as error:
                # Hypothesis would run the failure twice more, and report nondeterminism as flakiness.
                if ends_search(error.failure, judge):
                    raise _SearchEnded(error) from None
            except BaseException as error:
                if (hypothesis_saw_error or result.failures) and is_skip(error):
                    # Skipping the test now would hide the earlier failure.
                    hypothesis.reject()
                if is_interrupt(error):
                    # Hypothesis would repeat and shrink `pytest.xfail` and `pytest.exit`.
                    raise _SearchEnded(error) from None
                if not isinstance(error, _hypothesis.REJECTED):
                    hypothesis_saw_error = True
                # Swallow a rejection once time is up, so that the search ends below even if
                # `assume` rejects every example.
                if hypothesis_saw_error or not budget.is_time_up():
                    raise
            # After an error, let Hypothesis finish and report it, even if this repetition passed.
            if not hypothesis_saw_error and budget.ends_early():
                raise _SearchEnded

        with _hypothesis.independent_examples(chosen.hypothesis) as loop_settings:
            _run_to_end(loop_settings(_as_hypothesis_test(example, self, chosen)))


def _run_to_end(loop: Callable[[], object]) -> None:
    """Run Hypothesis' loop, and raise the failure or the interrupt that has ended it early."""
    __tracebackhide__ = True
    try:
        loop()
    except _SearchEnded as end:
        if end.error is not None:
            raise end.error from None


def hand_over(judge: Judge | Keep, example: Example, origin: Callable[[], Origin], *, twice: bool) -> None:
    """Pass a finished example to the judge or callback. `twice` asks the judge for a determinism check.

    Raises:
        PropertyFailedError: If the judge finds that it has failed.
    """
    __tracebackhide__ = True
    if isinstance(judge, Judge):
        # The example may have failed, so the time limit must no longer abandon it. Use the
        # checkpoints only to keep the worker pool busy.
        with at_checkpoints(judge.session.workers.serve):
            judge.judge(example, origin, twice=twice)
    else:
        judge(example, origin)


def _as_hypothesis_test(example: Callable[[st.DataObject], None], test: Searchable, chosen: SearchSettings) -> Any:
    """Return Hypothesis' loop over a function, with the seed and the decorators of a test."""
    example.__name__ = test.name
    setattr(example, _hypothesis.DATABASE_KEY, test.name.encode())
    loop: Any = hypothesis.given(st.data())(example)
    if chosen.seed is not None:
        loop = hypothesis.seed(chosen.seed)(loop)
    if test.settings.reproduce_failure is not None:
        loop = hypothesis.reproduce_failure(*test.settings.reproduce_failure)(loop)
    return loop
