"""The samples of each worker in a step: a pure function of the state's cursor and the members of the view (design, section 4)."""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from simharness.systems.training.config import TrainConfig, runs
from simharness.systems.training.data import Draws, shards, shuffled
from simharness.systems.training.state import TrainState

_PLANS: Final = 16
"""How many plans are kept."""


class Member(NamedTuple):
    """A process of a view: worker index and incarnation."""

    worker: int
    incarnation: int


class StepPlan(NamedTuple):
    """The epoch of the step, what was consumed of it before, and each member's samples, in the order of the members."""

    epoch: int
    consumed: int
    batches: tuple[tuple[int, ...], ...]

    @property
    def planned(self) -> int:
        """How many samples are planned."""
        return sum(map(len, self.batches))


class Planner:
    """Plans steps. Permutations come from streams named `perm/<epoch>/<worker id>`, or `perm/<epoch>/*` in `reshard`."""

    def __init__(self, config: TrainConfig, stream: Callable[[str], Draws]) -> None:
        self._config = config
        self._stream = stream
        self._shards = shards(config.shard_sizes)
        self._order = lru_cache(maxsize=4 * len(config.workers) + 4)(self._draw)
        self._made = lru_cache(maxsize=_PLANS)(self._make)

    def _draw(self, epoch: int, owner: int | None) -> tuple[int, ...]:
        if owner is None:
            return shuffled(range(self._config.samples), self._stream(f"perm/{epoch}/*"))
        return shuffled(self._shards[owner], self._stream(f"perm/{epoch}/{self._config.workers[owner]}"))

    def plan_step(self, state: TrainState, members: Sequence[Member]) -> StepPlan:
        """Return the plan of the step that follows `state` with these members, who are in the order of their indices.

        If no worker has a sample left, it is the first step of the next epoch. All members of a ring ask for the same plan.
        """
        return self._made(state.epoch, state.consumed, tuple(members))

    def _make(self, epoch: int, consumed: int, members: tuple[Member, ...]) -> StepPlan:
        plan = self._plan(epoch, consumed, members) or self._plan(epoch + 1, 0, members)
        assert plan is not None, "the hub forms no view whose members have no samples"
        return plan

    def has_samples(self, workers: Sequence[int]) -> bool:
        """Tell whether these workers have anything to train on: shards may be empty."""
        return self._config.data_policy == "reshard" or any(self._config.shard_sizes[worker] for worker in workers)

    def _plan(self, epoch: int, consumed: int, members: Sequence[Member]) -> StepPlan | None:
        rests = zip(members, self._remaining(epoch, consumed, members), strict=True)
        batches = [rest[: self._config.batch_sizes[member.worker]] for member, rest in rests]
        return StepPlan(epoch, consumed, tuple(batches)) if any(batches) else None

    def _remaining(self, epoch: int, consumed: int, members: Sequence[Member]) -> list[tuple[int, ...]]:
        """Return each member's unconsumed samples of an epoch, in order."""
        if self._config.data_policy == "own":
            return [_without(self._order(epoch, member.worker), consumed) for member in members]
        rest = _without(self._order(epoch, None), consumed)
        remaining, at = [], 0
        for size in runs(len(rest), len(members)):
            remaining.append(rest[at : at + size])
            at += size
        return remaining


def _without(order: tuple[int, ...], consumed: int) -> tuple[int, ...]:
    if not consumed:
        return order
    return tuple([sample for sample in order if not consumed >> sample & 1])
