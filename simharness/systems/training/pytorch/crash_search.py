"""Search the crashes of a job for one after which it does not resume correctly.

An *example* is a list of one or two crashes. Hypothesis first draws single crashes, without repeats,
and then pairs. The second crash of a pair is drawn from the points of the restarted attempt, so it
also hits code that runs only during recovery. Hypothesis shrinks a failure towards one crash of all
ranks, at an early step.

Each example runs at most once. Real processes need not repeat exactly, and a failure that has been
seen stays a failure.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import pairwise
from random import Random
from typing import Final, NamedTuple

import hypothesis
from hypothesis import strategies as st
from hypothesis.errors import NoSuchExample, Unsatisfiable
from msgspec.structs import replace

from simharness.systems.training.pytorch.references import References, quote_output
from simharness.systems.training.pytorch.resume import check_resumes, check_resumes_resized
from simharness.systems.training.pytorch.runner.attempt import Attempt
from simharness.systems.training.pytorch.runner.crashes import Crash, Position, Signal, kills_at
from simharness.systems.training.pytorch.verdicts import ClaimFailedError, InconclusiveError

Example = tuple[Crash, ...]

_DRAWS_PER_EXAMPLE: Final = 10
"""Hypothesis may draw an example again, which costs nothing. Our own limit ends the search."""


class Result(NamedTuple):
    """A judged run."""

    attempts: list[Attempt]
    skips: list[int | None]
    """The number of steps that each attempt has skipped, if that is known."""
    error: ClaimFailedError | InconclusiveError | None


class Limits(NamedTuple):
    """The size of a search."""

    singles: int
    pairs: int
    is_time_up: Callable[[], bool]
    start_shrinking: Callable[[], Callable[[], bool]]
    """Called at the first failure. Its result tells when to stop shrinking."""


def single_kills(uninterrupted: Attempt) -> list[Crash]:
    """Return each way to kill one rank or all."""
    return kills_at(uninterrupted.points)


def single_terminations(uninterrupted: Attempt) -> list[Crash]:
    """Return each way to send SIGTERM to one rank or all. It arrives between a backward pass and its step."""
    return [replace(crash, signal=Signal.TERMINATE) for crash in _before_steps(uninterrupted)]


def single_resizes(uninterrupted: Attempt, other_ranks: Sequence[int]) -> list[Crash]:
    """Return a kill of all ranks before each step, for each other number of ranks."""
    kills = [crash for crash in _before_steps(uninterrupted) if crash.rank is None]
    return [replace(crash, restart_ranks=ranks) for crash in kills for ranks in other_ranks]


def _before_steps(attempt: Attempt) -> list[Crash]:
    return kills_at([[point for point in points if not (point.change or point.is_exit)] for points in attempt.points])


class Examples:
    """Runs and judges the examples of a job, and keeps their results for all its properties."""

    def __init__(self, references: References) -> None:
        self._references = references
        self._results: dict[Example, Result] = {}

    def result_of(self, example: Example) -> Result:
        """Return the result of an example. This may run it, and one more example that shows what the job had saved."""
        result = self._compared(example)
        if result.error is None:
            try:
                self._check_rollbacks(example, result)
            except ClaimFailedError as violation:
                return result._replace(error=violation)
        return result

    def _compared(self, example: Example) -> Result:
        if example not in self._results:
            attempts = self._references.runner.run(example)
            try:
                result = Result(attempts, self._compare(example, attempts), None)
            except (ClaimFailedError, InconclusiveError) as verdict:
                result = Result(attempts, [None] * len(attempts), verdict)
            self._results[example] = result
        return self._results[example]

    def _compare(self, example: Example, attempts: Sequence[Attempt]) -> list[int | None]:
        uninterrupted = self._references.with_checkpoints().logs
        if attempts[-1].error:
            raise ClaimFailedError(
                f"the job does not finish: {attempts[-1].error}\n{quote_output(attempts[-1])}".rstrip()
            )
        ranks = example[0].restart_ranks
        if ranks is not None and len(attempts) > 1:
            return [0, check_resumes_resized(attempts[-1].logs, uninterrupted, self._references.resized(ranks))]
        return check_resumes([attempt.logs for attempt in attempts], uninterrupted)

    def _check_rollbacks(self, example: Example, result: Result) -> None:
        """Check that no attempt goes back behind a checkpoint that the job is known to have had."""
        skips = result.skips
        for earlier, later in pairwise(skips):
            if earlier is not None and later is not None and later < earlier:
                raise ClaimFailedError(
                    f"the job goes back to step {later + 1}, although it has resumed at step {earlier + 1} before"
                )

        steps_before = example[0].position.steps
        if steps_before == 0 or len(skips) == 1 or skips[1] is None or _saves_in_background(result.attempts[0]):
            return
        earlier_crash = self._compared((Crash(position=Position(steps_before - 1)),))
        saved = earlier_crash.skips[-1]
        if saved is not None and skips[1] < saved:
            raise ClaimFailedError(
                f"the job goes back to step {skips[1] + 1}, so it has lost a checkpoint. "
                f"After an earlier crash, before step {steps_before}, it resumes at step {saved + 1}"
            )


def _saves_in_background(attempt: Attempt) -> bool:
    """An asynchronous save may be complete at an earlier crash and incomplete at a later one. A logger only appends."""
    changes = [point.change for points in attempt.points for point in points if point.change]
    return any(change.is_in_background and change.is_checkpoint and change.operation != "write" for change in changes)


class CrashSearch:
    """One search. Call `find_failure` once, and then read `tried`.

    Args:
        examples: Runs the examples.
        singles: The single crashes, simplest first.
        limits: When to stop.
        on_progress: Called before each new example.
    """

    def __init__(
        self, examples: Examples, singles: Sequence[Crash], limits: Limits, on_progress: Callable[[str], None]
    ) -> None:
        self._examples = examples
        self._singles = singles
        self._limits = limits
        self._on_progress = on_progress
        self.tried: dict[Example, Result] = {}
        self._max_tried = 0
        self._is_shrinking_over: Callable[[], bool] | None = None
        """None until an example has failed."""

    def find_failure(self, random: Random) -> Example | None:
        """Return the simplest failing example that the search finds, if any."""
        failure = self._find(st.tuples(st.sampled_from(self._singles)), self._limits.singles, random)
        restarted = [example[0] for example, result in self.tried.items() if len(result.attempts) > 1]
        if failure is None and restarted and self._limits.pairs:
            firsts = st.sampled_from(sorted(restarted, key=self._singles.index))
            failure = self._find(firsts.flatmap(self._pairs_after), self._limits.pairs, random)
        return failure

    def _pairs_after(self, first: Crash) -> st.SearchStrategy[Example]:
        restarted = self.tried[first,].attempts[-1]
        seconds = single_terminations(restarted) if first.signal is Signal.TERMINATE else single_kills(restarted)
        return st.sampled_from([(first, second) for second in seconds]) if seconds else st.nothing()

    def _find(self, strategy: st.SearchStrategy[Example], count: int, random: Random) -> Example | None:
        self._max_tried = len(self.tried) + count
        settings = hypothesis.settings(
            max_examples=_DRAWS_PER_EXAMPLE * count,
            phases=(hypothesis.Phase.generate, hypothesis.Phase.shrink),
            database=None,
            derandomize=False,
            deadline=None,
            backend="hypothesis",
            verbosity=hypothesis.Verbosity.quiet,
        )
        with suppress(NoSuchExample, Unsatisfiable):
            return hypothesis.find(strategy, self._fails, settings=settings, random=random)
        return None

    def _fails(self, example: Example) -> bool:
        if example not in self.tried:
            if self._is_shrinking_over is not None:
                if self._is_shrinking_over():
                    return False
                self._on_progress("shrinking a failure")
            elif len(self.tried) >= self._max_tried or self._limits.is_time_up():
                return False
            else:
                self._on_progress(f"example {len(self.tried) + 1}")
            self.tried[example] = self._examples.result_of(example)
        fails = isinstance(self.tried[example].error, ClaimFailedError)
        if fails and self._is_shrinking_over is None:
            self._is_shrinking_over = self._limits.start_shrinking()
        return fails
