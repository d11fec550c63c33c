"""Search the crashes of a job for one after which it does not resume correctly.

An *example* is a list of one or two crashes. Hypothesis first draws single crashes, without repeats,
and then pairs. The second crash of a pair is drawn from the points of the restarted attempt, so it
also hits code that runs only during recovery. Hypothesis shrinks a failure towards one crash of all
ranks, at an early step.

Each example runs at most once. Real processes need not repeat exactly, and a failure that has been
seen stays a failure.
"""

import re
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property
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


Judge = Callable[[Example], Result]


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
        self._runs: dict[Example, list[Attempt]] = {}

    def finishes(self, example: Example) -> Result:
        """Judge only whether the job finishes. The example is run on first use."""
        if example not in self._runs:
            self._runs[example] = self._references.runner.run(example)
        attempts = self._runs[example]
        error = None
        if attempts[-1].error:
            error = ClaimFailedError(
                f"the job does not finish: {attempts[-1].error}\n{quote_output(attempts[-1])}".rstrip()
            )
        return Result(attempts, [None] * len(attempts), error)

    def resumes(self, example: Example) -> Result:
        """Judge whether the job finishes, equals the uninterrupted run, and has used its latest checkpoint."""
        result = self._compared(example)
        if result.error is None:
            try:
                self._check_rollbacks(example, result)
            except ClaimFailedError as violation:
                return result._replace(error=violation)
        return result

    def _compared(self, example: Example) -> Result:
        uninterrupted = self._references.deterministic().logs
        result = self.finishes(example)
        if result.error is not None:
            return result
        logs = [attempt.logs for attempt in result.attempts]
        try:
            if example[0].restart_ranks is not None and len(logs) > 1:
                return result._replace(skips=[0, check_resumes_resized(logs[-1], uninterrupted)])
            return result._replace(skips=check_resumes(logs, uninterrupted))
        except (ClaimFailedError, InconclusiveError) as verdict:
            return result._replace(error=verdict)

    def _check_rollbacks(self, example: Example, result: Result) -> None:
        """Check that no attempt goes back behind a checkpoint that the job is known to have had."""
        skips = result.skips
        for earlier, later in pairwise(skips):
            if earlier is not None and later is not None and later < earlier:
                raise ClaimFailedError(
                    f"the job goes back to step {later + 1}, although it has resumed at step {earlier + 1} before"
                )

        crash = example[0]
        # A crash of all ranks before a step comes after the previous save. Any other may interrupt it.
        is_after_save = crash.position.change is None and crash.rank is None
        complete = [steps for steps in self._saves if steps < crash.position.steps + is_after_save]
        if complete and len(skips) > 1 and skips[1] is not None and skips[1] < complete[-1]:
            raise ClaimFailedError(
                f"the job goes back to step {skips[1] + 1}, so it has lost the checkpoint that it saved after step {complete[-1]}"
            )

    @cached_property
    def last_kill(self) -> Example:
        """A kill of all ranks before the last step."""
        return (Crash(position=Position(len(self._references.with_checkpoints().logs[0].steps) - 1)),)

    @cached_property
    def _saves(self) -> list[int]:
        """The steps after which the job has written the same kinds of files as for a checkpoint that it resumes from.

        Other writes may be logs, or exports that a restart cannot use.
        """
        resumed_after = self._compared(self.last_kill).skips[-1]
        files = _files_by_step(self._references.with_checkpoints())
        if resumed_after not in files:
            return []
        # A name that occurs only once is that of a temporary file.
        occurrences = Counter(name for names in files.values() for name in names)
        needed = {name for name in files[resumed_after] if occurrences[name] > 1} or files[resumed_after]
        return sorted(steps for steps, names in files.items() if steps and needed <= names)


def _files_by_step(attempt: Attempt) -> dict[int, set[str]]:
    """Return the files that the ranks create in the checkpoint directory after each step, with their numbers left out.

    Return none if another thread creates one, because an asynchronous save may end many steps later.
    """
    files: dict[int, set[str]] = {}
    for points in attempt.points:
        for position, change, _ in points:
            if change and change.is_checkpoint and change.operation in ("open", "rename"):
                if change.is_in_background:
                    return {}
                files.setdefault(position.steps, set()).add(re.sub(r"\d+", "N", change.path))
    return files


class CrashSearch:
    """One search. Call `find_failure` once, and then read `tried`.

    Args:
        judge: Runs and judges an example.
        singles: The single crashes, simplest first.
        limits: When to stop.
        on_progress: Called before each new example.
    """

    def __init__(
        self, judge: Judge, singles: Sequence[Crash], limits: Limits, on_progress: Callable[[str], None]
    ) -> None:
        self._judge = judge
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
            self.tried[example] = self._judge(example)
        fails = isinstance(self.tried[example].error, ClaimFailedError)
        if fails and self._is_shrinking_over is None:
            self._is_shrinking_over = self._limits.start_shrinking()
        return fails
