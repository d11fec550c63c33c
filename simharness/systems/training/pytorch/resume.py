"""The claim that an interrupted job takes the steps of the uninterrupted run.

A script does not tell us its step number. So the weights before an attempt's first step tell us how
many steps it has *skipped* thanks to a checkpoint, and we compare the following steps one by one.

With one or two ranks, each step must be equal bit for bit. With more, the order in which gradients
are summed depends on DDP's buckets, which it rearranges after the first step of each attempt. A
restart then changes the rounding. From the first step whose gradient is rounded differently, weights
and optimizer states are no longer compared, and gradients need only agree within a tolerance. A later
attempt may then continue from weights that only an earlier attempt had.

Buffers and saved tensors are compared on rank 0, for as long as the steps are equal bit for bit.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

from simharness.systems.training.pytorch.gradients import (
    GlobalStep,
    global_steps,
    gradient_difference,
    indices_of,
    shown_rates,
    why_not_comparable,
)
from simharness.systems.training.pytorch.records import Logs, RankLog, Step
from simharness.systems.training.pytorch.verdicts import ClaimFailedError, InconclusiveError

_MAX_EXACT_RANKS: Final = 2
"""A sum of two numbers does not depend on their order."""
_SHOWN_SAMPLES: Final = 8


def check_resumes(attempts: Sequence[Logs], uninterrupted: Logs) -> None:
    """Check the attempts of a run, of which the last has finished. All have the ranks of the uninterrupted run."""
    history = _History(uninterrupted)
    last_steps: dict[int, int] = {}  # of each rank, in the latest attempt that has taken any
    for logs in attempts:
        reached = {rank: history.check_and_add(rank, log.steps) for rank, log in enumerate(logs) if log.steps}
        last_steps = reached or last_steps

    must_finish = list(range(len(uninterrupted)))
    if not any(log.steps for log in attempts[-1]):
        # The last attempt has found nothing left to do. One rank may have saved after the others had died.
        must_finish = [max(must_finish, key=lambda rank: last_steps.get(rank, 0))]
    for rank in must_finish:
        _check_end(rank, last_steps.get(rank, 0), len(uninterrupted[rank].steps))
    if not attempts[-1][0].steps:
        _check_export([logs[0] for logs in attempts], uninterrupted[0])


def _check_export(attempts: Sequence[RankLog], uninterrupted: RankLog) -> None:
    """Check the saves of a last attempt that takes no step, since nothing else shows which weights it has loaded.

    All logs are those of rank 0. The saves are compared with everything that the uninterrupted run saves after
    its last step, which includes both its last checkpoint and its export.
    """
    steps = [step for log in attempts for step in log.steps]
    expected = uninterrupted.steps[-1]
    if not steps or steps[-1].weights_after != expected.weights_after:
        return  # nothing to compare with: the rounding has changed, or rank 0 has died before the last step
    restart = f"rank 0 restarts after step {len(uninterrupted.steps)}, the last,"
    saves = attempts[-1].saved_before_steps
    exports = list(saves)
    for initial in uninterrupted.saved_before_steps:  # a script may save its initial weights at each start
        if initial in exports:
            exports.remove(initial)
    exported = {digest: name for saved in exports for digest, name in saved.items()}
    if (name := _changed_tensor(exported, expected.saved_tensors)) is not None:
        raise ClaimFailedError(
            f"{restart} and saves other tensors than the uninterrupted run, such as `{name}`. "
            "Does it export without loading its checkpoint?"
        )
    # Two cases remain unclear. A wrong value beside the right one may be an unrelated tensor of the same name.
    # And initial weights may be the export, unless a later save has other values under their names.
    last_digests = {name: digest for saved in saves for digest, name in saved.items()}
    last_values = {digest: name for name, digest in last_digests.items()}
    for saved in (*exports, last_values):
        if (name := _changed_tensor(saved, expected.saved_tensors)) is not None:
            raise InconclusiveError(
                f"{restart} and saves `{name}` with a value that is not the trained one. We cannot tell whether "
                "that is its export. Give other tensors other keys, and save initial weights only at the first start"
            )


def possible_skips(attempts: Sequence[Logs], uninterrupted: Logs) -> list[list[int]]:
    """Return for each attempt of a run how many steps it may have skipped, without comparing its steps.

    That is usually one number. Several fit if a step changes nothing, as with a learning rate of zero.
    The list is empty for an attempt without a step.

    Raises:
        ClaimFailedError: If an attempt begins with unknown weights.
    """
    history = _History(uninterrupted)
    skips_by_attempt: list[list[int]] = []
    for logs in attempts:
        rank = next((rank for rank, log in enumerate(logs) if log.steps), None)
        if rank is None:
            skips_by_attempt.append([])
            continue
        steps = logs[rank].steps
        skips = history.skips_for(steps[0], rank) if skips_by_attempt else [0]
        history.add_weights(steps, skips[0])
        skips_by_attempt.append(skips)
    return skips_by_attempt


class StepSpan(NamedTuple):
    """The number of steps that the job had taken at the start of an attempt, and at its end."""

    start: int
    end: int


def step_spans(attempts: Sequence[Logs], uninterrupted: Logs) -> list[StepSpan]:
    """Return the span of each attempt of a run.

    An attempt without a step is taken to stay where the previous one has ended; `check_resumes` compares what it saves.
    If several starts fit, the weights are the same at each. We take the latest, so that no file looks outdated by mistake.

    Raises:
        ClaimFailedError: If an attempt begins with unknown weights.
    """
    spans = []
    end = 0
    for logs, skips in zip(attempts, possible_skips(attempts, uninterrupted), strict=True):
        start = max(skips, default=end)
        end = start + max(len(log.steps) for log in logs)
        spans.append(StepSpan(start, end))
    return spans


def _check_end(rank: int, last_step: int, expected: int) -> None:
    if last_step != expected:
        raise ClaimFailedError(
            f"rank {rank} ends after step {last_step}; the uninterrupted run ends after step {expected}"
        )


class _History:
    """The uninterrupted run, and what the attempts so far add to it."""

    def __init__(self, uninterrupted: Logs) -> None:
        self._expected = [log.steps for log in uninterrupted]
        self._may_round = len(uninterrupted) > _MAX_EXACT_RANKS
        self._exact_steps = max(map(len, self._expected))
        """The number of steps that must begin in the same state, bit for bit. It drops when a gradient is rounded differently."""
        self._skips_by_weights: defaultdict[str, set[int]] = defaultdict(set)
        """For the weights that any rank has had: after how many steps."""
        for steps in self._expected:
            self.add_weights(steps, skipped=0)

    def check_and_add(self, rank: int, steps: Sequence[Step]) -> int:
        """Check the steps of one rank in one attempt. Return the number of its last step, counted from the start of the run."""
        errors = []
        for skipped in self.skips_for(steps[0], rank):
            try:
                self._exact_steps = self._compare(steps, skipped, rank)
            except (ClaimFailedError, InconclusiveError) as error:
                errors.append(error)
            else:
                self.add_weights(steps, skipped)
                return skipped + len(steps)
        raise errors[0]

    def skips_for(self, first: Step, rank: int) -> list[int]:
        """Return the numbers of skipped steps that fit the weights of an attempt's first step, in ascending order.

        Several may fit, if a learning rate is zero or the job has several optimizers. The optimizer state then
        decides, unless it fits none of them, because it was lost or is rounded differently.
        """
        if first.weights_before not in self._skips_by_weights:
            raise ClaimFailedError(f"rank {rank}: the job continues from weights that it has never had")
        skips = sorted(self._skips_by_weights[first.weights_before])
        states = {skipped: step.optimizer_state for skipped, step in enumerate(self._expected[rank])}
        return [skipped for skipped in skips if states.get(skipped) == first.optimizer_state] or skips

    def add_weights(self, steps: Sequence[Step], skipped: int) -> None:
        """Let later attempts continue from the weights of these steps."""
        for number, step in enumerate(steps, skipped + 1):
            self._skips_by_weights[step.weights_before].add(number - 1)
            self._skips_by_weights[step.weights_after].add(number)

    def _compare(self, steps: Sequence[Step], skipped: int, rank: int) -> int:
        """Compare steps with the uninterrupted run, and return the new value of `_exact_steps`."""
        exact_steps = self._exact_steps
        for number, step in enumerate(steps, skipped + 1):
            where = f"step {number}, rank {rank}"
            if number > len(self._expected[rank]):
                raise ClaimFailedError(
                    f"{where} is one too many: the uninterrupted run has ended after step {number - 1}"
                )
            expected = self._expected[rank][number - 1]
            is_exact = number <= exact_steps
            has_same_bits = step.gradient == expected.gradient
            is_same_gradient = has_same_bits or (self._may_round and gradient_difference(step, expected) is None)

            differences = _causes(step, expected, is_exact=is_exact)
            if not (differences or is_same_gradient):
                differences = _gradient_causes(step, expected)
            if not differences and is_exact:
                differences = _effects(step, expected, rank, is_same_gradient=is_same_gradient)
            if differences:
                raise ClaimFailedError(f"{where} differs from the uninterrupted run in {'; and in '.join(differences)}")
            if not is_same_gradient:
                raise InconclusiveError(
                    f"{where} differs from the uninterrupted run in the gradient. With more than two ranks a restart "
                    "changes the rounding, and the steps since may have amplified that. Use two ranks, or fewer steps"
                )
            if not has_same_bits:
                exact_steps = min(exact_steps, number)
        return exact_steps


def _causes(step: Step, expected: Step, *, is_exact: bool) -> list[str]:
    """Name the differences in what a step begins with."""
    causes = []
    if indices_of([step]) != indices_of([expected]):
        causes.append(f"its samples: {_shown_samples([step])} instead of {_shown_samples([expected])}")
    if step.learning_rates != expected.learning_rates:
        causes.append(f"the learning rate: {shown_rates(step)} instead of {shown_rates(expected)}")
    if step.optimizer_settings != expected.optimizer_settings:
        causes.append("the optimizer's settings, such as its weight decay or momentum")
    if is_exact and step.optimizer_state != expected.optimizer_state:
        causes.append("the optimizer state")
    if is_exact and step.weights_before != expected.weights_before:
        causes.append("the weights before it")
    return causes


def _gradient_causes(step: Step, expected: Step) -> list[str]:
    """Name what may explain a different gradient. A generator can also differ harmlessly, as when only a loader draws from it."""
    causes = []
    if generators := [name for name, state in expected.random_state.items() if step.random_state.get(name) != state]:
        causes.append(f"the random state of `{'` and `'.join(generators)}`")
    if step.inputs != expected.inputs:
        causes.append("its samples, as the model gets them")
    return causes


def _effects(step: Step, expected: Step, rank: int, *, is_same_gradient: bool) -> list[str]:
    """Name the differences in the result of a step that has begun in the same state."""
    if not is_same_gradient:
        return ["the gradient, although its weights and samples are the same"]
    if step.gradient == expected.gradient and step.weights_after != expected.weights_after:
        return ["the update, although its gradient and optimizer state are the same"]
    # The other ranks may lose their own statistics, because DDP gives them those of rank 0.
    if rank == 0 and step.buffers != expected.buffers:
        return ["the buffers of the model, such as the statistics of BatchNorm"]
    changed = _changed_tensor(step.saved_tensors, expected.saved_tensors)
    if rank == 0 and step.gradient == expected.gradient and changed is not None:
        return [f"the tensors that it then saves, such as `{changed}`. Is a moving average not restored?"]
    return []


def _changed_tensor(saved: dict[str, str], expected: dict[str, str]) -> str | None:
    """Return the name of a tensor that is saved with another value than expected, if any.

    Both arguments map digests to names. A name counts only if it has an unexpected digest and lacks an expected one.
    The reason is that an attempt may save more tensors than expected, as on SIGTERM, or fewer, if it crashes.
    """
    missing = {name for digest, name in expected.items() if digest not in saved}
    return next((name for digest, name in saved.items() if digest not in expected and name in missing), None)


def _shown_samples(steps: GlobalStep) -> str:
    indices = indices_of(steps)
    more = ", ..." if len(indices) > _SHOWN_SAMPLES else ""
    return f"[{', '.join(map(str, indices[:_SHOWN_SAMPLES]))}{more}]"


def check_resumes_resized(resumed: Logs, uninterrupted: Logs) -> None:
    """Check an attempt that has another number of ranks than the crashed one.

    The other ranks round differently. So weights, optimizer state and gradient are compared only in the first
    step, and buffers and saved tensors not at all.

    Args:
        resumed: The attempt, which has finished.
        uninterrupted: The run without a crash, with the ranks of the job.
    """
    expected = global_steps(uninterrupted)
    steps = global_steps(resumed)
    if not steps:
        raise ClaimFailedError(f"the job takes no step after the restart, so it never reaches step {len(expected)}")
    skips = _History(uninterrupted).skips_for(steps[0][0], rank=0)
    skipped = next((skipped for skipped in skips if skipped + len(steps) == len(expected)), skips[0])
    for number, (step, reference) in enumerate(zip(steps, expected[skipped:], strict=False), skipped + 1):
        for rank in range(len(step)):
            if difference := _resized_difference(step, rank, reference, is_first=number == skipped + 1):
                raise ClaimFailedError(f"step {number}, rank {rank} differs from the uninterrupted run in {difference}")
    _check_end(0, skipped + len(steps), len(expected))


def _resized_difference(step: GlobalStep, rank: int, expected: GlobalStep, *, is_first: bool) -> str | None:
    own = step[rank]
    if _samples(step) != _samples(expected):
        return f"the samples of all ranks: {_shown_samples(step)} instead of {_shown_samples(expected)}"
    if own.learning_rates != expected[0].learning_rates:
        return f"the learning rate: {shown_rates(own)} instead of {shown_rates(expected[0])}"
    if own.optimizer_settings != expected[0].optimizer_settings:
        return "the optimizer's settings, such as its weight decay or momentum"
    if not is_first:  # the rounding has changed
        return None
    if own.weights_before != expected[0].weights_before:
        return "the weights before it"
    if _optimizer_state(step) != _optimizer_state(expected):
        return "the optimizer state"
    difference = gradient_difference(own, expected[0])
    if difference and why_not_comparable(step, expected) is None:
        return f"the gradient: {difference}"
    return None


def _optimizer_state(step: GlobalStep) -> set[str]:
    return {state for own in step for state in own.optimizer_state}


def _samples(step: GlobalStep) -> set[int] | set[str]:
    """Return the samples of a step. A set hides the padding, which depends on the number of ranks."""
    return set(indices_of(step)) or {row for own in step for row in own.inputs}


def require_same_batches(uninterrupted: Logs, with_other_ranks: Logs) -> None:
    """Raise `InconclusiveError` unless two runs without a crash have the same samples in each step."""
    expected = global_steps(uninterrupted)
    resized = global_steps(with_other_ranks)
    if len(expected) != len(resized):
        counts = f"the job takes {len(expected)} steps, but {len(resized)} with the other number of ranks"
        raise InconclusiveError(f"{counts}. Check that `other_ranks` keeps the global batch")
    for number, (step, other) in enumerate(zip(expected, resized, strict=True), 1):
        if not _samples(step):
            raise InconclusiveError(f"we cannot see the samples of step {number}: they come from no DataLoader")
        if _samples(step) != _samples(other):
            raise InconclusiveError(
                f"even without a crash, step {number} has different samples with the other number of ranks"
            )
