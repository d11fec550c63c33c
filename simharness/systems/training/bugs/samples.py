"""Planted bugs in the choice and the weighting of samples."""

from collections.abc import Sequence

from simharness.systems.training.float_arithmetic import BYTES, divide, rounded
from simharness.systems.training.job import Weighting
from simharness.systems.training.messages import Contribution
from simharness.systems.training.plan import Member, Planner, StepPlan
from simharness.systems.training.state import mask


class PadShortBatch(Planner):
    """A sample is repeated to fill a short batch."""

    def _remaining(self, epoch: int, consumed: int, members: Sequence[Member]) -> list[tuple[int, ...]]:
        return [rest * max(self._config.batch_sizes) for rest in super()._remaining(epoch, consumed, members)]


class DropShortBatch(Planner):
    """A short last batch is skipped and marked as used."""

    def _plan(self, epoch: int, consumed: int, members: Sequence[Member]) -> StepPlan | None:
        plan = super()._plan(epoch, consumed, members)
        if plan is None:
            return None
        full: list[tuple[int, ...]] = []
        for member, batch in zip(members, plan.batches, strict=True):
            is_short = len(batch) < self._config.batch_sizes[member.worker]
            consumed |= mask(batch) if is_short else 0
            full.append(() if is_short else batch)
        return StepPlan(epoch, consumed, tuple(full)) if any(full) else plan


class EpochFromStart(Planner):
    """A worker that came back reads its shard from the start."""

    def _remaining(self, epoch: int, consumed: int, members: Sequence[Member]) -> list[tuple[int, ...]]:
        groups = [[member] for member in members] if self._config.data_policy == "own" else [members]
        rests = []
        for group in groups:
            rests += super()._remaining(
                epoch, 0 if any(worker.incarnation > 1 for worker in group) else consumed, group
            )
        return rests


def _means(contributions: Sequence[Contribution]) -> int:
    return max(1, sum(1 for each in contributions if each.samples))


class UnweightedMean(Weighting):
    """The update is the mean of the workers' means."""

    def outgoing(self, sums: bytes, count: int) -> bytes:
        """Send a mean."""
        return divide(super().outgoing(sums, count), count or 1)

    def _divisors(self, contributions: Sequence[Contribution], members: Sequence[Member]) -> tuple[int, int]:
        del members
        return _means(contributions), _means(contributions)


class StatsMeanOfMeans(Weighting):
    """The running statistics are a mean of means."""

    def outgoing(self, sums: bytes, count: int) -> bytes:
        """Send the statistics as a mean."""
        sums, cut = super().outgoing(sums, count), BYTES * self._config.trained
        return sums[:cut] + divide(sums[cut:], count or 1)

    def _divisors(self, contributions: Sequence[Contribution], members: Sequence[Member]) -> tuple[int, int]:
        return super()._divisors(contributions, members)[0], _means(contributions)


class PlannedDivisor(Weighting):
    """A sum is divided by the samples of full batches."""

    def _divisors(self, contributions: Sequence[Contribution], members: Sequence[Member]) -> tuple[int, int]:
        del contributions
        planned = sum(self._config.batch_sizes[member.worker] for member in members)
        return planned, planned


class OldDivisor(Weighting):
    """Every sum is divided by the samples of the first step."""

    _first = 0

    def _divisors(self, contributions: Sequence[Contribution], members: Sequence[Member]) -> tuple[int, int]:
        self._first = self._first or super()._divisors(contributions, members)[0]
        return self._first, self._first


class Float32Wire(Weighting):
    """Gradients lose precision on the wire."""

    def outgoing(self, sums: bytes, count: int) -> bytes:
        """Round the sums."""
        return rounded(super().outgoing(sums, count))
