"""The claim that an interrupted job takes the steps of the uninterrupted run.

A script does not tell us its step number. So we find the place of an attempt by the weights before
its first step, and compare the following steps one by one.

With one or two ranks, each step must be equal bit for bit. With more, the order in which gradients
are summed depends on DDP's buckets, which it rearranges after the first step of each attempt. A
restart then changes the rounding, so the gradients need only agree within a tolerance. That is why an
attempt may also continue from weights that only an earlier attempt had.
"""

from collections.abc import Sequence
from typing import Final

from simharness.systems.training.pytorch.gradients import (
    GlobalStep,
    global_steps,
    gradient_difference,
    shown_rates,
    why_not_comparable,
)
from simharness.systems.training.pytorch.records import Logs, Step
from simharness.systems.training.pytorch.verdicts import ClaimFailedError, InconclusiveError

_MAX_EXACT_RANKS: Final = 2
"""A sum of two numbers does not depend on their order."""
_SHOWN_SAMPLES: Final = 8

_Known = list[list[Step]]
"""For each step of one rank: that step in the uninterrupted run, and then in the attempts so far."""


def check_resumes(attempts: Sequence[Logs], uninterrupted: Logs) -> list[int | None]:
    """Check the attempts of a run, of which the last has finished. All have the ranks of the uninterrupted run.

    Returns:
        For each attempt, the number of steps that it has skipped. None if it has taken no step.
    """
    is_exact = len(uninterrupted) <= _MAX_EXACT_RANKS
    skips_by_rank = []
    for rank, expected in enumerate(uninterrupted):
        known = [[step] for step in expected.steps]
        skips: list[int | None] = []
        reached = 0
        for logs in attempts:
            steps = logs[rank].steps
            if not steps:
                skips.append(None)
                continue
            skipped = _find_place(steps, known, rank, is_exact=is_exact)
            for versions, step in zip(known[skipped:], steps, strict=False):
                versions.append(step)
            skips.append(skipped)
            reached = skipped + len(steps)
        if reached != len(known):
            raise ClaimFailedError(f"rank {rank}: the job ends after step {reached}, but without a crash after step {len(known)}")
        skips_by_rank.append(skips)
    return skips_by_rank[0]


def _find_place(steps: Sequence[Step], known: _Known, rank: int, *, is_exact: bool) -> int:
    """Return how many steps an attempt has skipped. Several places may have its weights, if a learning rate is zero."""
    errors = []
    for skipped in _places_of(steps[0], known, rank):
        try:
            _compare_steps(steps, known, skipped, rank, is_exact=is_exact)
        except (ClaimFailedError, InconclusiveError) as error:
            errors.append(error)
        else:
            return skipped
    raise errors[0]


def _places_of(first: Step, known: _Known, rank: int) -> list[int]:
    """Return the numbers of skipped steps that fit the weights of an attempt. The likeliest comes first."""
    places = [
        skipped
        for skipped, versions in enumerate(known)
        if any(version.weights_before == first.weights_before for version in versions)
    ]
    if any(version.weights_after == first.weights_before for version in known[-1]):
        places.append(len(known))
    if not places:
        raise ClaimFailedError(f"rank {rank}: the job continues from weights that it has never had before a step")

    def has_other_state(skipped: int) -> bool:
        return skipped == len(known) or known[skipped][0].optimizer_state != first.optimizer_state

    return sorted(places, key=has_other_state)


def _compare_steps(steps: Sequence[Step], known: _Known, skipped: int, rank: int, *, is_exact: bool) -> None:
    for number, step in enumerate(steps, skipped + 1):
        where = f"step {number}, rank {rank}"
        if number > len(known):
            raise ClaimFailedError(f"{where}: the uninterrupted run has ended after step {len(known)}")
        versions = known[number - 1]
        twin = next((version for version in versions if version.weights_before == step.weights_before), None)
        if differences := _differences(step, versions[0], twin, rank, is_exact=is_exact):
            raise ClaimFailedError(f"{where} differs from the uninterrupted run in {'; and in '.join(differences)}")
        if twin is None and (difference := gradient_difference(step, versions[0])):
            raise InconclusiveError(
                f"{where}: the gradient {difference} that of the uninterrupted run. With more than two ranks a restart "
                "changes the rounding, and the steps since may have amplified that. Use two ranks, or fewer steps"
            )


def _differences(step: Step, expected: Step, twin: Step | None, rank: int, *, is_exact: bool) -> list[str]:
    """Name the causes of a difference, or else its effect. `twin` is a version of the step with the same weights."""
    if twin is None and is_exact:
        return ["the weights before it"]
    causes = []
    if _indices([step]) != _indices([expected]):
        causes.append(f"its samples: {_shown_samples([step])} instead of {_shown_samples([expected])}")
    if step.learning_rates != expected.learning_rates:
        causes.append(f"the learning rate: {shown_rates(step)} instead of {shown_rates(expected)}")
    if twin is not None and step.optimizer_state != twin.optimizer_state:
        causes.append("the optimizer state")
    if causes:
        return causes

    reference = twin or expected
    has_other_gradient = step.gradient != reference.gradient if is_exact else gradient_difference(step, reference)
    if has_other_gradient:
        # A generator may differ harmlessly, as when only a loader draws from it, so it counts only here.
        if generators := [name for name, state in reference.random_state.items() if step.random_state.get(name) != state]:
            causes.append(f"the random state of `{'` and `'.join(generators)}`")
        if step.inputs != reference.inputs:
            causes.append("its samples, as the model gets them")
        return causes or ([] if twin is None else ["the gradient, although its weights and samples are the same"])
    if twin is None:
        return []
    if step.gradient == twin.gradient and step.weights_after != twin.weights_after:
        return ["the update, although its gradient and optimizer state are the same"]
    # The other ranks may lose their own statistics, because DDP gives them those of rank 0.
    if rank == 0 and step.buffers != twin.buffers:
        return ["the buffers of the model, such as the statistics of BatchNorm"]
    return []


def _indices(steps: GlobalStep) -> list[int]:
    return [index for step in steps for batch in step.batches for index in batch.indices or ()]


def _shown_samples(steps: GlobalStep) -> str:
    indices = _indices(steps)
    more = ", ..." if len(indices) > _SHOWN_SAMPLES else ""
    return f"[{', '.join(map(str, indices[:_SHOWN_SAMPLES]))}{more}]"


def check_resumes_resized(resumed: Logs, uninterrupted: Logs, resized: Logs) -> int | None:
    """Check an attempt that has another number of ranks than the crashed one. Return the number of skipped steps.

    Args:
        resumed: The attempt, which has finished.
        uninterrupted: The run without a crash, with the ranks of the job.
        resized: A run without a crash, with the ranks of `resumed`.
    """
    expected = global_steps(uninterrupted)
    _require_same_batches(expected, global_steps(resized))
    steps = global_steps(resumed)
    if not steps:
        raise ClaimFailedError(f"the job takes no step after the restart, so it never reaches step {len(expected)}")
    known = [[step[0]] for step in expected]
    # The ranks have saved in the first attempt, which is a prefix of the uninterrupted run.
    skipped = _places_of(steps[0][0], known, rank=0)[0]
    for number, (step, reference) in enumerate(zip(steps, expected[skipped:], strict=False), skipped + 1):
        for rank in range(len(step)):
            if difference := _resized_difference(step, rank, reference, is_first=number == skipped + 1):
                raise ClaimFailedError(f"step {number}, rank {rank} differs from the uninterrupted run in {difference}")
    if skipped + len(steps) != len(expected):
        raise ClaimFailedError(f"the job ends after step {skipped + len(steps)}, but without a crash after step {len(expected)}")
    return skipped


def _resized_difference(step: GlobalStep, rank: int, expected: GlobalStep, *, is_first: bool) -> str | None:
    own = step[rank]
    if _samples(step) != _samples(expected):
        return f"the samples of all ranks: {_shown_samples(step)} instead of {_shown_samples(expected)}"
    if own.learning_rates != expected[0].learning_rates:
        return f"the learning rate: {shown_rates(own)} instead of {shown_rates(expected[0])}"
    if not is_first:  # the rounding has changed
        return None
    if own.weights_before != expected[0].weights_before:
        return "the weights before it"
    if own.optimizer_state != expected[0].optimizer_state:
        return "the optimizer state"
    difference = gradient_difference(own, expected[0])
    if difference and why_not_comparable(step, expected) is None:
        return f"the gradient, which {difference} that run's"
    return None


def _samples(step: GlobalStep) -> set[int] | set[str]:
    """Return the samples of a step. A set hides the padding, which depends on the number of ranks."""
    return set(_indices(step)) or {row for own in step for row in own.inputs}


def _require_same_batches(expected: Sequence[GlobalStep], resized: Sequence[GlobalStep]) -> None:
    if len(expected) != len(resized):
        counts = f"the job takes {len(expected)} steps, but {len(resized)} with the other number of ranks"
        raise InconclusiveError(f"{counts}. Check that `other_ranks` keeps the global batch")
    for number, (step, other) in enumerate(zip(expected, resized, strict=True), 1):
        if not _samples(step):
            raise InconclusiveError(f"we cannot see the samples of step {number}: they come from no DataLoader")
        if _samples(step) != _samples(other):
            raise InconclusiveError(f"even without a crash, step {number} has other samples with the other number of ranks")
