"""Planted bugs in the choice of samples (`Planner`) and the averaging of gradients (`Weighting`).

Correct code uses each sample once per epoch, sends gradient sums, and divides their total by the
number of samples. `_divisors` returns the divisors of the gradient and of the running statistics.

These classes are wrong on purpose, to show that the checkers find such mistakes. Each is named after a
member of `TrainingBug`, and `selection` mixes it into its base class when a job switches the bug on.
"""

from collections.abc import Sequence

from simharness.systems.training.float_arithmetic import FLOAT_BYTES, divide, rounded
from simharness.systems.training.job import Weighting
from simharness.systems.training.messages import Contribution
from simharness.systems.training.plan import Member, Planner, StepPlan
from simharness.systems.training.state import mask


class PadShortBatch(Planner):
    """A sample is repeated to fill a short batch."""

    def _remaining_samples(self, epoch: int, consumed: int, members: Sequence[Member]) -> list[tuple[int, ...]]:
        # The planner cuts each repeated list down to the batch size.
        return [
            unconsumed * max(self._config.batch_sizes)
            for unconsumed in super()._remaining_samples(epoch, consumed, members)
        ]


class DropShortBatch(Planner):
    """A short last batch is skipped and marked as used."""

    def _plan_in_epoch(self, epoch: int, consumed: int, members: Sequence[Member]) -> StepPlan | None:
        plan = super()._plan_in_epoch(epoch, consumed, members)
        if plan is None:
            return None
        full_batches: list[tuple[int, ...]] = []
        for member, batch in zip(members, plan.batches, strict=True):
            if len(batch) < self._config.batch_sizes[member.worker]:
                consumed |= mask(batch)
                full_batches.append(())
            else:
                full_batches.append(batch)
        # If every batch is short, keep them all: a step cannot be empty.
        return StepPlan(epoch, consumed, tuple(full_batches)) if any(full_batches) else plan


class EpochFromStart(Planner):
    """A worker that came back reads its shard from the start."""

    def _remaining_samples(self, epoch: int, consumed: int, members: Sequence[Member]) -> list[tuple[int, ...]]:
        # With `reshard` the members share one pool of samples, so one restart affects them all.
        groups = [[member] for member in members] if self._config.data_policy == "own" else [members]
        unconsumed_by_member = []
        for group in groups:
            has_restarted = any(member.incarnation > 1 for member in group)
            remembered = 0 if has_restarted else consumed
            unconsumed_by_member += super()._remaining_samples(epoch, remembered, group)
        return unconsumed_by_member


def _count_contributors(contributions: Sequence[Contribution]) -> int:
    return max(1, sum(1 for contribution in contributions if contribution.samples))


class UnweightedMean(Weighting):
    """The update is the mean of the workers' means."""

    def outgoing(self, sums: bytes, count: int) -> bytes:
        """Send a mean."""
        return divide(super().outgoing(sums, count), count or 1)

    def _divisors(self, contributions: Sequence[Contribution], members: Sequence[Member]) -> tuple[int, int]:
        del members
        return _count_contributors(contributions), _count_contributors(contributions)


class StatsMeanOfMeans(Weighting):
    """The running statistics are a mean of means."""

    def outgoing(self, sums: bytes, count: int) -> bytes:
        """Send the statistics as a mean."""
        sums = super().outgoing(sums, count)
        stats_start = FLOAT_BYTES * self._config.trained
        return sums[:stats_start] + divide(sums[stats_start:], count or 1)

    def _divisors(self, contributions: Sequence[Contribution], members: Sequence[Member]) -> tuple[int, int]:
        gradient_divisor, _ = super()._divisors(contributions, members)
        return gradient_divisor, _count_contributors(contributions)


class PlannedDivisor(Weighting):
    """The divisor assumes that every member contributed a full batch."""

    def _divisors(self, contributions: Sequence[Contribution], members: Sequence[Member]) -> tuple[int, int]:
        del contributions
        planned = sum(self._config.batch_sizes[member.worker] for member in members)
        return planned, planned


class OldDivisor(Weighting):
    """Every sum is divided by the sample count of the first step."""

    _first_divisor: int | None = None

    def _divisors(self, contributions: Sequence[Contribution], members: Sequence[Member]) -> tuple[int, int]:
        if self._first_divisor is None:
            self._first_divisor, _ = super()._divisors(contributions, members)
        return self._first_divisor, self._first_divisor


class Float32Wire(Weighting):
    """Gradients lose precision on the wire."""

    def outgoing(self, sums: bytes, count: int) -> bytes:
        """Round the sums."""
        return rounded(super().outgoing(sums, count))
