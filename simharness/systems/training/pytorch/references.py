"""The runs without a crash that the properties of a job share, and the errors that rule out every verdict."""

from functools import cached_property
from typing import Final

from simharness.support.errors import ArgumentError
from simharness.systems.training.pytorch.job import words_of
from simharness.systems.training.pytorch.records import Logs
from simharness.systems.training.pytorch.resume import check_resumes
from simharness.systems.training.pytorch.runner.attempt import Attempt
from simharness.systems.training.pytorch.runner.runs import Runner
from simharness.systems.training.pytorch.verdicts import ClaimFailedError, InconclusiveError

_QUOTED_LINES: Final = 12


class UnusableJobError(ArgumentError):
    """The script does not do what all comparisons need. Only the first property that notices reports it."""

    def __init__(self, rule: str, output: str = "") -> None:
        super().__init__("Job", rule)
        self.output = output


def quote_output(attempt: Attempt) -> str:
    """Return the end of what the failed rank, or else rank 0, has printed."""
    rank = attempt.failed_rank or 0
    lines = attempt.outputs[rank].splitlines()[-_QUOTED_LINES:]
    return "\n".join([f"rank {rank} printed:", *(f"  {line}" for line in lines)]) if lines else ""


def require_steps(logs: Logs, output: str = "") -> None:
    """Refuse a finished run in which a rank has taken no step."""
    for rank, log in enumerate(logs):
        if not log.steps:
            rule = (
                f"rank {rank} finishes without a step of a `torch.optim.Optimizer`, so there is nothing to judge. "
                "Give the script arguments that make it train. It must not start its ranks itself"
            )
            raise UnusableJobError(rule, output)


def require_same_run(second: Logs, first: Logs) -> None:
    """Refuse a job whose two uninterrupted runs differ."""
    try:
        check_resumes([second], first)
    except (ClaimFailedError, InconclusiveError) as error:
        starts = [[step.weights_before for log in logs for step in log.steps[:1]] for logs in (first, second)]
        difference = "it starts with other weights" if starts[0] != starts[1] else error
        raise UnusableJobError(
            f"the script is not deterministic. In a second run, {difference}. Seed `torch`, `numpy` and `random`, and sort "
            "any set of strings that the script iterates over. If you deploy with a fixed PYTHONHASHSEED, add it to `env`"
        ) from None


class References:
    """Makes each run on first use."""

    def __init__(self, runner: Runner) -> None:
        self.runner = runner
        self._is_deterministic = False

    @cached_property
    def _first(self) -> Attempt:
        return self.runner.run_once(self.runner.job.ranks, ())

    def uninterrupted(self) -> Attempt:
        """Return the uninterrupted run.

        Raises:
            UnusableJobError: If it fails, or takes no step.
        """
        return _finished(self._first)

    def deterministic(self) -> Attempt:
        """Like `uninterrupted`, but refuse a job whose second run differs."""
        first = self.uninterrupted()
        if not self._is_deterministic:
            second = self.runner.run_once(self.runner.job.ranks, (), number=1)
            require_same_run(_finished(second).logs, first.logs)
            self._is_deterministic = True
        return first

    def with_checkpoints(self) -> Attempt:
        """Like `uninterrupted`, but refuse a job that saves nothing in its checkpoint directory."""
        attempt = self.uninterrupted()
        changes = [point.change for points in attempt.points for point in points if point.change]
        if not any(change.is_checkpoint for change in changes):
            elsewhere = f"It writes {changes[-1].path}" if changes else "Give it arguments that make it save"
            directory = self.runner.job.checkpoints
            raise UnusableJobError(f"the script saves nothing in its checkpoint directory, {directory!r}. {elsewhere}")
        return attempt

    def resized(self, ranks: int) -> Logs:
        """Return a run without a crash that has another number of ranks."""
        attempt = self.runner.run_once(ranks, self.runner.arguments_for(ranks))
        return _finished(attempt, f" with the arguments of `other_ranks` for {ranks}").logs

    def frozen_pair(self) -> tuple[Logs, Logs]:
        """Return frozen runs of the job, and of one worker."""
        job = self.runner.job
        frozen = self.runner.run_once(job.ranks, (), is_frozen=True)
        if frozen.error:
            raise InconclusiveError(
                f"the job does not finish when its updates are undone and dropout is off: {frozen.error}"
            )
        one_worker = self.runner.run_once(1, words_of(job.one_worker, "one_worker"), is_frozen=True)
        return frozen.logs, _finished(one_worker, " with the arguments of `one_worker`").logs


def _finished(attempt: Attempt, variant: str = "") -> Attempt:
    if attempt.error:
        headline, *details = attempt.error.splitlines()
        rule = f"the script does not finish{variant}, even without a crash: {headline}"
        raise UnusableJobError(rule, "\n".join([*details, quote_output(attempt)]))
    require_steps(attempt.logs, quote_output(attempt))
    return attempt
