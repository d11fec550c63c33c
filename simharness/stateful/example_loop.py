"""The search loop of a property: run an example, and then judge its outcome.

Hypothesis draws the values and runs the rules of each example. The loop itself is ours, because `@given` would keep the
first tenth of the examples short, follow others with mutations, and repeat a failure. That suits tests that take a
millisecond. A simulation can take seconds, so each example is drawn from scratch, and the `Judge` shrinks a failure.
"""

import zlib
from base64 import b64decode, b64encode
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import count
from random import Random
from typing import Any, Final, NamedTuple, Protocol, Self

import hypothesis
from hypothesis import strategies as st
from hypothesis.errors import DidNotReproduce, Unsatisfiable
from msgspec import structs

from simharness.search import session_options
from simharness.search.draws._hypothesis import (
    REJECTED,
    SIMPLEST,
    ExampleDraws,
    decode_choices,
    encode_choices,
    sampler,
    show_statistics,
)
from simharness.search.example.step import is_skip
from simharness.search.failures import Failure
from simharness.search.judge import Judge
from simharness.search.judge_run import Example
from simharness.search.loop import Budget, Searchable, ends_search
from simharness.search.settings import SearchSettings, SettingError, choose_settings
from simharness.search.shrink.origin import Choices
from simharness.stateful.machine_example import ExampleOutcome
from simharness.support.errors import ArgumentError
from simharness.support.run_context.progress import at_checkpoints

_TURNS: Final = (2, 3, 5, 9, 17)
"""These examples take the fault kinds that have had no effect yet, so that even a short search tries each kind.

Some kinds never have an effect, so the gaps grow.
"""
_MIN_REJECTED: Final = 500
_REJECTED_PER_EXAMPLE: Final = 100
"""A search gives up after `_MIN_REJECTED` rejections, plus this many for each judged example, much as Hypothesis does."""
_MAX_ATTEMPTS: Final = 100
"""A sweep gives up on a seed after this many rejections."""


class ExampleRunner(Protocol):
    """Runs one example with the current draws."""

    def __call__(self, tried_kinds: Collection[str] | None, *, stops_at_failure: bool) -> ExampleOutcome | None:
        """The arguments are those of `Setup`. Return None if a step's `assume` rejects the example."""


class _Inputs(NamedTuple):
    """All that determines an example."""

    source: Random | Choices
    tried_kinds: Collection[str] | None = None

    def encode(self, choices: Choices) -> bytes:
        """Return a word from which `decode` repeats the example that has made these choices."""
        kinds = False if self.tried_kinds is None else " ".join(self.tried_kinds)
        return b64encode(zlib.compress(encode_choices((kinds, *choices)).encode()))

    @classmethod
    def decode(cls, word: bytes) -> Self | None:
        """Return None if the word is damaged, or of another format."""
        try:
            kinds, *choices = decode_choices(zlib.decompress(b64decode(word)).decode()) or ()
        except (ValueError, zlib.error):
            return None
        return cls(tuple(choices), kinds.split() if isinstance(kinds, str) else None)


@dataclass(frozen=True, kw_only=True)
class SearchableProperty(Searchable):
    """A property, ready for a search or a sweep."""

    runner: Callable[[SearchSettings], ExampleRunner]
    database_key: bytes

    def loop(self, judge: Judge, chosen: SearchSettings, budget: Budget) -> Failure | None:
        """Run and judge examples until the budget is spent or a failure ends the search."""
        __tracebackhide__ = True
        return _Loop(self, judge, chosen, budget).run()

    def outcomes(self) -> st.SearchStrategy[ExampleOutcome]:
        """Return the examples, without a verdict. Each one runs to its end while it is drawn."""
        run_example = self.runner(choose_settings(self.settings, session_options.current().options))

        @st.composite
        def outcomes(draw: st.DrawFn) -> ExampleOutcome:
            draw(st.data())  # the example draws from it
            return run_example(None, stops_at_failure=False) or hypothesis.reject()

        return outcomes()

    @cached_property
    def _sample(self) -> Callable[[str], list[ExampleOutcome]]:
        return sampler(self.outcomes())

    def swept_outcome(self, seed: int) -> ExampleOutcome:
        """Run the example that a sweep has for a seed.

        Raises:
            ArgumentError: If the strategies of the property reject everything.
        """
        for attempt in range(_MAX_ATTEMPTS):
            if accepted := self._sample(f"{seed} {attempt}"):
                return accepted[0]
        rule = f"gave no example in {_MAX_ATTEMPTS} attempts; a filter or `assume` rejects all"
        raise ArgumentError(f"{self.name}.scenarios", rule)

    def swept_example(self, seed: int) -> Example:
        """Return the run of `swept_outcome`."""
        return self.swept_outcome(seed).example


class _Loop:
    """The state of one search loop. Call `run` once."""

    def __init__(self, test: SearchableProperty, judge: Judge, chosen: SearchSettings, budget: Budget) -> None:
        self._test = test
        self._judge = judge
        self._budget = budget
        self._seed = chosen.seed
        self._settings = chosen.hypothesis
        self._result = judge.session.stats(test.name)
        self._run_example = test.runner(chosen)
        self._database_key = test.database_key
        self._tried_kinds: dict[str, None] = {}
        """An ordered set of the fault kinds that have had an effect."""
        self._statistics: list[dict[str, Any]] = []
        """An entry for each example, including the rejected ones."""

    def run(self) -> Failure | None:
        """Return the failure that ends the search, if any."""
        __tracebackhide__ = True
        stopped_because = "of an error"
        try:
            for inputs in self._all_inputs():
                failure = self._try_example(inputs)
                if failure is not None and ends_search(failure, self._judge):
                    stopped_because = "an example failed"
                    return failure
                if reason := self._why_stop():
                    stopped_because = reason
                    break
        finally:
            show_statistics(self._statistics, len(self._result.failures), stopped_because)
        return None

    def _all_inputs(self) -> Iterator[_Inputs]:
        """Yield the example of `@reproduce_failure`, or else stored failures, the simplest example, and random ones."""
        __tracebackhide__ = True
        if (reproduced := self._test.settings.reproduce_failure) is not None:
            version, blob = reproduced
            inputs = _Inputs.decode(blob)
            if inputs is None or version != hypothesis.__version__:
                raise SettingError(
                    f"{self._test.name}: `@reproduce_failure` is damaged, or of another version. Remove it"
                )
            yield inputs
            if not self._result.failures:
                raise DidNotReproduce(
                    "the example of `@reproduce_failure` does not fail any more. Remove the decorator"
                )
            return
        if (database := self._settings.database) is not None:  # only outside pytest, which has known failures
            for word in sorted(database.fetch(self._database_key)):
                if inputs := _Inputs.decode(word):
                    yield inputs
                database.delete(self._database_key, word)  # it has passed, or the search would have ended
        yield _Inputs(SIMPLEST)
        rng = Random(self._seed)  # noqa: S311  # no secret
        for number in count(2):
            yield _Inputs(rng, tuple(self._tried_kinds) if number in _TURNS else None)

    def _try_example(self, inputs: _Inputs) -> Failure | None:
        """Run an example, judge its outcome, and return its failure."""
        __tracebackhide__ = True
        draws = ExampleDraws(inputs.source)
        outcome = self._outcome_of(draws, inputs)
        if outcome is None:
            self._statistics.append(draws.statistics("invalid", ()))
            return None

        judge = self._judge
        if self._settings.print_blob:
            blob = f"@reproduce_failure({hypothesis.__version__!r}, {inputs.encode(draws.choices)!r})"
            judge = replace(judge, discovery=structs.replace(judge.discovery, blob=blob))
        # The example may have failed, so the time limit must no longer abandon it. Checkpoints only keep the workers busy.
        with at_checkpoints(judge.session.workers.serve):
            failure = judge.judge(outcome.example, outcome.origin, twice=outcome.runs_twice)

        effective_kinds = dict.fromkeys(fault.kind for fault in outcome.example.effects.effective)
        self._tried_kinds |= effective_kinds
        events = [f"{kind} had an effect" for kind in effective_kinds]
        self._statistics.append(draws.statistics("valid" if failure is None else "interesting", events))
        if failure is not None and self._settings.database is not None:
            self._settings.database.save(self._database_key, inputs.encode(draws.choices))
        return failure

    def _outcome_of(self, draws: ExampleDraws, inputs: _Inputs) -> ExampleOutcome | None:
        """Run an example. Return None if a strategy or `assume` rejects it."""
        __tracebackhide__ = True
        self._budget.begin_example()
        try:
            with draws.running(self._settings):
                outcome = self._run_example(inputs.tried_kinds, stops_at_failure=True)
        except REJECTED:
            return None
        except BaseException as error:
            if self._result.failures and is_skip(error):
                return None  # skipping the test now would hide the earlier failure
            raise
        finally:
            if draws.has_target:  # this replaces the error of a second call
                rule = "the examples of a property are independent, so no score can guide them. Remove the call, or use `event`"
                raise ArgumentError("hypothesis.target", rule) from None
        if outcome is None:
            self._judge.abandon()
        return outcome

    def _why_stop(self) -> str:
        """Return why the search is over, or an empty string.

        Raises:
            Unsatisfiable: If it gives up before any example could be judged.
        """
        budget = self._budget
        if self._test.settings.reproduce_failure is not None:
            return ""
        if budget.examples >= self._settings.max_examples:
            return f"settings.max_examples={self._settings.max_examples}"
        if budget.ends_early():
            return "--sim-seconds or --sim-all-faults ended the search"
        rejected = len(self._statistics) - budget.examples
        if rejected < _MIN_REJECTED + _REJECTED_PER_EXAMPLE * budget.examples:
            return ""
        if not budget.examples:
            raise Unsatisfiable(
                f"Unable to satisfy assumptions of {self._test.name}: all {rejected} examples were rejected"
            )
        self._result.notes.append(f"the search ended early: a filter or `assume` rejected {rejected} examples")
        return "too many examples were rejected"
