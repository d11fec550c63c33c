"""The claims that N ranks compute the gradient of one worker, and stay identical."""

import math
from collections import Counter
from collections.abc import Sequence
from typing import Final

from simharness.systems.training.pytorch.records import Logs, Step
from simharness.systems.training.pytorch.verdicts import ClaimFailedError, InconclusiveError

GlobalStep = Sequence[Step]
"""The same step on each rank."""

_MIN_TOLERANCE: Final = 1e-4
"""Relative to the norm of the gradient. Rounding in float32 stays about a hundred times below this."""
_EPSILONS_OF_TOLERANCE: Final = 4
"""For half precision, in which a single rounding exceeds `_MIN_TOLERANCE`."""
_OTHER_SAMPLES: Final = (
    "the samples differ too. Either `one_worker` changes the global batch, or the order of the samples "
    "depends on the number of ranks, or the sampler pads the epoch. Use a `DistributedSampler` with one rank too, "
    "and a number of samples that the ranks divide"
)


def global_steps(logs: Logs) -> list[GlobalStep]:
    """Return the steps that all ranks have completed."""
    return list(zip(*(log.steps for log in logs), strict=False))


def check_replicas(logs: Logs) -> None:
    """Check that all ranks take the same number of steps, and have the same weights around each."""
    counts = [len(log.steps) for log in logs]
    for rank, count in enumerate(counts):
        if count != counts[0]:
            raise ClaimFailedError(f"rank {rank} takes {count} steps, but rank 0 takes {counts[0]}")
    for number, steps in enumerate(global_steps(logs), 1):
        for rank, step in enumerate(steps):
            if step.weights_before != steps[0].weights_before:
                raise ClaimFailedError(f"step {number}, rank {rank}: the weights before it differ from those of rank 0")
            if step.weights_after != steps[0].weights_after:
                cause = _why_updates_differ(step, steps[0])
                raise ClaimFailedError(
                    f"step {number}, rank {rank}: the weights after it differ from those of rank 0{cause}"
                )


def _why_updates_differ(step: Step, other: Step) -> str:
    if step.gradient != other.gradient:
        return ", and so does the gradient: it was not synchronised"
    if step.learning_rates != other.learning_rates:
        return f", and so does the learning rate: {shown_rates(step)} against {shown_rates(other)}"
    if (step.optimizer_state, step.optimizer_settings) != (other.optimizer_state, other.optimizer_settings):
        return ", and so does the optimizer state"
    return ""


def shown_rates(step: Step) -> str:
    """Format the learning rate of each parameter group."""
    return ", ".join(map(repr, dict.fromkeys(step.learning_rates)))


def check_equals_one_worker(logs: Logs, one_worker: Logs) -> None:
    """Compare each gradient with that of one worker. Both runs must be frozen (see `guest/probe.py`).

    Gradients are compared, not weights, because Adam hides a wrong scale.
    """
    steps = global_steps(logs)
    references = global_steps(one_worker)
    obstacles = []
    for number, (step, reference) in enumerate(zip(steps, references, strict=False), 1):
        for rank, own in enumerate(step):
            difference = gradient_difference(own, reference[0])
            if difference is None:
                continue
            obstacle = why_not_comparable(step, reference)
            if obstacle is None:
                raise ClaimFailedError(
                    f"step {number}, rank {rank}: the gradient differs from that of one worker: {difference}"
                )
            obstacles.append(f"the gradient of step {number} differs from that of one worker, but {obstacle}")
            break
    if len(steps) != len(references):
        counts = f"{len(logs)} ranks take {len(steps)} steps, but one worker takes {len(references)}"
        raise InconclusiveError(f"{counts}. Check that `one_worker` keeps the global batch")
    if obstacles:
        raise InconclusiveError(f"{obstacles[0]}. {len(steps) - len(obstacles)} of {len(steps)} steps agree")
    if not any(any(_sketch(step[0])) for step in steps):
        raise InconclusiveError("all gradients are zero")


def _sketch(step: Step) -> list[float]:
    return [float.fromhex(value) for value in step.gradient_sketch]


def gradient_difference(step: Step, reference: Step) -> str | None:
    """Return how two gradients differ, as in `it is 20% off`. Return None if rounding explains the difference."""
    ours = _sketch(step)
    theirs = _sketch(reference)
    distance = math.dist(ours, theirs)
    norm = math.hypot(*theirs)
    if distance <= norm * max(_MIN_TOLERANCE, _EPSILONS_OF_TOLERANCE * max(step.epsilon, reference.epsilon)):
        return None
    if not (norm and math.isfinite(distance)):
        return "one of the two is zero or not finite"
    return f"it is {distance / norm:.2%} off, and has {math.hypot(*ours) / norm:.2f} times the norm"


def why_not_comparable(step: GlobalStep, reference: GlobalStep) -> str | None:
    """Return why correct code may compute different gradients in these steps, which have different numbers of ranks.

    None means that both steps provably had the same weights and samples, and no other input.
    """
    both = [*step, *reference]
    if step[0].weights_before != reference[0].weights_before:
        return "the weights differ too. Seed the model the same way for each number of ranks"
    if any(own.has_batch_norm for own in both):
        return "BatchNorm normalises with the batch of each rank, which is unlike one worker by design"
    if sorted(indices_of(step)) != sorted(indices_of(reference)) and _contents(step):
        return _OTHER_SAMPLES
    generators = [name for own in both for name in own.random_state]
    if generators or any(batch.is_random for own in both for batch in own.batches):
        return "the step draws random numbers, as augmentation or noise does, and each rank draws its own"
    if _inputs(step) and _inputs(step) == _inputs(reference):
        return None
    # A collate function pads the same samples to different lengths.
    is_padded_differently = _input_shapes(step) != _input_shapes(reference)
    if _contents(step) and _contents(step) == _contents(reference) and (is_padded_differently or not _inputs(step)):
        return None
    if not (_inputs(step) or _contents(step)):
        return "we cannot see its samples: they come from no DataLoader, and go into no `nn.Module`"
    return _OTHER_SAMPLES


def indices_of(step: GlobalStep) -> list[int]:
    """Return the samples of a step by their indices in the dataset, as far as they are known."""
    return [index for own in step for batch in own.batches for index in batch.indices or ()]


def _inputs(step: GlobalStep) -> Counter[str]:
    return Counter(row for own in step for row in own.inputs)


def _input_shapes(step: GlobalStep) -> set[tuple[int, ...]]:
    return {shape for own in step for shape in own.input_shapes}


def _contents(step: GlobalStep) -> Counter[str]:
    """Return the samples of a step as their loaders delivered them; none if we cannot tell which have counted."""
    batches = [batch for own in step for batch in own.batches]
    if any(batch.is_split for batch in batches):
        return Counter()
    return Counter(content for batch in batches for content in batch.contents)
