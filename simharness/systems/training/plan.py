"""Decide which samples each worker trains on in a step.

A plan depends only on the epoch, the samples already consumed and the current members. The workers
of a ring can therefore each compute the plan without talking to one another.

With the data policy `own`, each worker reads its own shard, which is shuffled once per epoch. With
`reshard`, the whole data set is shuffled, and each step divides what remains among the members.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from simharness.systems.training.config import TrainConfig, split_evenly
from simharness.systems.training.data import Draws, shards, shuffled
from simharness.systems.training.state import TrainState

_CACHED_PLANS: Final = 16


class Member(NamedTuple):
    """A worker process: the worker's index, and its start count (incarnation)."""

    worker: int
    incarnation: int


class StepPlan(NamedTuple):
    """The samples of one step."""

    epoch: int
    consumed: int
    """A bit mask of the samples that earlier steps of this epoch have used."""
    batches: tuple[tuple[int, ...], ...]
    """The sample ids for each member, in the order of the members. A batch may be empty."""

    @property
    def planned(self) -> int:
        """How many samples are planned."""
        return sum(map(len, self.batches))


class Planner:
    """Plans the steps of a job. `stream` returns the seeded random stream with a given label."""

    def __init__(self, config: TrainConfig, stream: Callable[[str], Draws]) -> None:
        self._config = config
        self._stream = stream
        self._shards = shards(config.shard_sizes)
        self._cached_order = lru_cache(maxsize=4 * len(config.workers) + 4)(self._shuffle_samples)
        # The simulated members of a ring share this planner, and all ask for the same plan.
        self._cached_plan = lru_cache(maxsize=_CACHED_PLANS)(self._compute_plan)

    def _shuffle_samples(self, epoch: int, owner: int | None) -> tuple[int, ...]:
        """Return the epoch's order of a worker's shard, or of all samples if `owner` is None."""
        if owner is None:
            return shuffled(range(self._config.samples), self._stream(f"perm/{epoch}/*"))
        return shuffled(self._shards[owner], self._stream(f"perm/{epoch}/{self._config.workers[owner]}"))

    def plan_step(self, state: TrainState, members: Sequence[Member]) -> StepPlan:
        """Plan the step that follows `state`. The members must be sorted by worker index.

        If no member has a sample left, the step begins the next epoch.
        """
        return self._cached_plan(state.epoch, state.consumed, tuple(members))

    def _compute_plan(self, epoch: int, consumed: int, members: tuple[Member, ...]) -> StepPlan:
        plan = self._plan_in_epoch(epoch, consumed, members) or self._plan_in_epoch(epoch + 1, 0, members)
        assert plan is not None, "the hub forms no view whose members have no samples"
        return plan

    def has_samples(self, workers: Sequence[int]) -> bool:
        """Return whether these workers have anything to train on: shards may be empty."""
        return self._config.data_policy == "reshard" or any(self._config.shard_sizes[worker] for worker in workers)

    def _plan_in_epoch(self, epoch: int, consumed: int, members: Sequence[Member]) -> StepPlan | None:
        """Return the next step of this epoch, or None if the members have no samples left in it."""
        unconsumed_by_member = zip(members, self._remaining_samples(epoch, consumed, members), strict=True)
        batches = [unconsumed[: self._config.batch_sizes[member.worker]] for member, unconsumed in unconsumed_by_member]
        return StepPlan(epoch, consumed, tuple(batches)) if any(batches) else None

    def _remaining_samples(self, epoch: int, consumed: int, members: Sequence[Member]) -> list[tuple[int, ...]]:
        """Return each member's unconsumed samples of an epoch, in order."""
        if self._config.data_policy == "own":
            return [_drop_consumed(self._cached_order(epoch, member.worker), consumed) for member in members]
        unconsumed = _drop_consumed(self._cached_order(epoch, None), consumed)
        remaining = []
        offset = 0
        for size in split_evenly(len(unconsumed), len(members)):
            remaining.append(unconsumed[offset : offset + size])
            offset += size
        return remaining


def _drop_consumed(order: tuple[int, ...], consumed: int) -> tuple[int, ...]:
    if not consumed:
        return order
    return tuple([sample for sample in order if not consumed >> sample & 1])
