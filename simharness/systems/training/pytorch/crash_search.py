"""Search the crashes of a job for one after which it does not resume correctly.

An *example* is a list of one or two crashes. The search first draws single crashes, without repeats,
and then pairs. Unless the time is up, the latest single crash is tried too, because few crashes come after the last save.
The second crash of a pair is drawn from the points of the restarted attempt, so it
also hits code that runs only during recovery. Hypothesis shrinks a failure towards one crash of all
ranks, at an early step.

Each example runs at most once. Real processes need not repeat exactly, and a failure that has been
seen stays a failure.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property, partial
from itertools import chain, islice
from random import Random
from typing import NamedTuple

from msgspec.structs import replace

from simharness.search.draws._hypothesis import Draws, shrink_choices
from simharness.systems.training.pytorch import checkpoints, model_files
from simharness.systems.training.pytorch.records import Logs
from simharness.systems.training.pytorch.references import References, quote_output
from simharness.systems.training.pytorch.resume import check_resumes, check_resumes_resized, possible_skips
from simharness.systems.training.pytorch.runner import saves
from simharness.systems.training.pytorch.runner.attempt import Attempt
from simharness.systems.training.pytorch.runner.crashes import Crash, Position, Signal, kills_at
from simharness.systems.training.pytorch.verdicts import ClaimFailedError, InconclusiveError

Example = tuple[Crash, ...]


class Result(NamedTuple):
    """A judged run."""

    attempts: list[Attempt]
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
        if not attempts[-1].error:
            return Result(attempts, None)
        text = f"the job does not finish: {attempts[-1].error}\n{quote_output(attempts[-1])}"
        return Result(attempts, ClaimFailedError(text.rstrip()))

    def resumes(self, example: Example) -> Result:
        """Judge whether the job finishes and equals the uninterrupted run."""
        return self._judged(example, self._check_resumes)

    def keeps_checkpoints(self, example: Example, kinds: set[str]) -> Result:
        """Judge whether each attempt continues from the latest complete checkpoint, and the job finishes with its model files."""
        return self._judged(example, partial(self._check_keeps_checkpoints, kinds))

    def has_known_starts(self, example: Example) -> Result:
        """Judge whether the job finishes, and `skips` can tell where each attempt begins."""
        return self._judged(example, lambda example, _: self.skips(example))

    def skips(self, example: Example) -> list[list[int]]:
        """Return the `possible_skips` of an example."""
        return possible_skips([attempt.logs for attempt in self.finishes(example).attempts], self._uninterrupted)

    @cached_property
    def last_kill(self) -> Example:
        """A kill of all ranks before the last step."""
        return (Crash(position=Position(len(self._uninterrupted[0].steps) - 1)),)

    def checkpoint_kinds(self) -> set[str]:
        """Return the kinds of files from which the job resumes after `last_kill`. That example must have known starts."""
        all_saves = saves.complete_saves(self._references.with_checkpoints(), crash=None)
        return checkpoints.checkpoint_kinds(all_saves, resumed_after=min(self.skips(self.last_kill)[-1], default=0))

    @property
    def _uninterrupted(self) -> Logs:
        return self._references.deterministic().logs

    @cached_property
    def _expected_model_files(self) -> model_files.Dated:
        return saves.final_model_files([self._references.uninterrupted()], (), self._uninterrupted)

    def _judged(self, example: Example, check: Callable[[Example, list[Attempt]], object]) -> Result:
        result = self.finishes(example)
        if result.error is None:
            try:
                check(example, result.attempts)
            except (ClaimFailedError, InconclusiveError) as verdict:
                return result._replace(error=verdict)
        return result

    def _check_resumes(self, example: Example, attempts: list[Attempt]) -> None:
        if example[0].restart_ranks is not None and len(attempts) > 1:
            check_resumes_resized(attempts[-1].logs, self._uninterrupted)
        else:
            check_resumes([attempt.logs for attempt in attempts], self._uninterrupted)

    def _check_keeps_checkpoints(self, kinds: set[str], example: Example, attempts: list[Attempt]) -> None:
        latest = 0
        for attempt, skips, crash in zip(attempts, self.skips(example), (*example, None), strict=False):
            if not skips:
                continue
            checkpoints.check_start(skips, latest)
            saved_after = checkpoints.checkpoint_steps(saves.complete_saves(attempt, crash), kinds)
            latest = max(latest, min(skips) + max(saved_after, default=0))
        model_files.check_complete(attempts[-1].final_files, self._references.uninterrupted().final_files)
        if example[0].restart_ranks is None:  # the number of files may depend on the number of ranks
            self._check_model_files_present(example, attempts)

    def _check_model_files_present(self, example: Example, attempts: list[Attempt]) -> None:
        found = saves.final_model_files(attempts, example, self._uninterrupted)
        try:
            model_files.check_present(found, self._expected_model_files)
        except ClaimFailedError as loss:
            if example[0].signal is Signal.TERMINATE:
                reason = "It may also have saved on SIGTERM"
            elif self.resumes(example).error is not None:
                reason = "It has also trained differently"
            else:
                raise
            raise InconclusiveError(
                f"{loss}. {reason}, and so may rightly keep other files, such as another best model"
            ) from None


def _shuffled(crashes: Sequence[Crash], random: Random) -> list[Crash]:
    """Return crashes in the order in which to try them.

    A uniform draw would rarely hit the saves of a job that takes hundreds of steps, or logs each. So we group
    the crashes by `Position.change`, and give all groups the same weight.
    """
    counts = Counter(crash.position.change for crash in crashes)
    return sorted(crashes, key=lambda crash: random.expovariate(1 / counts[crash.position.change]))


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

    def find_failure(self, random: Random) -> Example | None:
        """Return the simplest failing example that the search finds, if any."""
        examples = chain(self._drawn_singles(random), islice(self._drawn_pairs(random), self._limits.pairs))
        for example in examples:
            if self._limits.is_time_up():
                break
            if self._fails(example, f"example {len(self.tried) + 1}"):
                return self._shrunk(example)
        return None

    def _drawn_singles(self, random: Random) -> Iterator[Example]:
        if self._singles:
            simplest, *others = self._singles
            drawn = [simplest, *_shuffled(others, random)][: self._limits.singles]
            latest = max(self._singles, key=lambda crash: crash.position.order)
            yield from ((crash,) for crash in (*drawn, latest))

    def _drawn_pairs(self, random: Random) -> Iterator[Example]:
        untried = {first: _shuffled(seconds, random) for first, seconds in self._second_crashes.items()}
        while firsts := [first for first, seconds in untried.items() if seconds]:
            first = random.choice(firsts)
            yield first, untried[first].pop(0)

    @cached_property
    def _second_crashes(self) -> dict[Crash, list[Crash]]:
        """The crashes that can follow each single crash, simplest first. Read this only once the singles have been tried."""
        seconds = {}
        for first in self._singles:
            result = self.tried.get((first,))
            if result is not None and len(result.attempts) > 1:
                crashes_of = single_terminations if first.signal is Signal.TERMINATE else single_kills
                seconds[first] = crashes_of(result.attempts[-1])
        return {first: crashes for first, crashes in seconds.items() if crashes}

    def _shrunk(self, failure: Example) -> Example:
        is_over = self._limits.start_shrinking()
        is_pair = len(failure) > 1
        firsts = list(self._second_crashes) if is_pair else self._singles

        def fails(draws: Draws, is_simpler: Callable[[], bool]) -> bool:
            nonlocal failure
            first = draws.pick(firsts)
            example = (first, draws.pick(self._second_crashes[first])) if is_pair else (first,)
            may_run = example in self.tried or not is_over()
            if may_run and is_simpler() and self._fails(example, "shrinking a failure"):
                failure = example
                return True
            return False

        options = [firsts, self._second_crashes[failure[0]]] if is_pair else [firsts]
        # `Draws.pick` takes no choice for a single option.
        choices = (crashes.index(crash) for crash, crashes in zip(failure, options, strict=True) if len(crashes) > 1)
        shrink_choices(tuple(choices), fails)
        return failure

    def _fails(self, example: Example, progress: str) -> bool:
        if example not in self.tried:
            self._on_progress(progress)
            self.tried[example] = self._judge(example)
        return isinstance(self.tried[example].error, ClaimFailedError)
