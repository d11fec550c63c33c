"""Planted bugs in the training workers.

These classes are wrong on purpose, to show that the checkers find such mistakes. Each is named after a
member of `TrainingBug`, and its docstring describes the faulty behaviour. `selection` mixes the class
into its base class when a job switches the bug on, so several bugs can be active together.

A correct ring worker calls `_begin_step`, sums gradient chunks with its neighbours, and stores the
result in `_prepared` (`_prepare_update`). Only when the coordinator (the hub) has committed the step
does it call `_apply_update`, exactly once. It accepts chunks only for its current generation, view and
step, which are `head[:3]` of a message. A worker that lacks the current state calls `_request_state`.
"""

from collections.abc import Sequence
from functools import reduce

from msgspec.structs import replace

from simharness.systems.training.float_arithmetic import add, divide, times_reciprocal, zeros
from simharness.systems.training.job import Job, has_elapsed
from simharness.systems.training.messages import Chunk, Message, Params, StateTransfer, StepCommit, View
from simharness.systems.training.parameter_server import ServedWorker
from simharness.systems.training.plan import Member, StepPlan
from simharness.systems.training.ring import Phase, Prepared, RingWorker
from simharness.systems.training.state import NO_DIGEST
from simharness.systems.training.storage import CheckpointDisk
from simharness.systems.training.wire import contributions_of
from simharness.systems.training.worker import Worker


class LocalScale(Worker):
    """Half of the workers use another loss scale."""

    def __init__(self, job: Job, name: str, disk: CheckpointDisk) -> None:
        super().__init__(job, name, disk)
        if self.index % 2 == 1:
            self._loss_scale *= 2


class MicroBatchMeans(Worker):
    """All micro-batches get the same weight, even if the last one has fewer samples."""

    def _micro_sums(self, weights: bytes, micro_batches: list[tuple[int, ...]]) -> list[bytes]:
        correct_sums = zip(super()._micro_sums(weights, micro_batches), micro_batches, strict=True)
        shares = [divide(sums, len(ids) * len(micro_batches)) for sums, ids in correct_sums]
        # The caller expects sums, so scale each share of the mean back up by the batch size.
        batch_size = sum(map(len, micro_batches))
        return [reduce(add, [share] * batch_size) for share in shares]


class CacheByIds(Worker):
    """A gradient is used again although the weights have changed."""

    def _cache_key(self, base: bytes, ids: tuple[int, ...]) -> tuple[bytes, tuple[int, ...]]:
        del base
        return NO_DIGEST, ids


class KeepOldParams(ServedWorker):
    """A worker ignores the new weights of every fourth step."""

    def _on_message(self, message: Message, now_ns: int) -> None:
        if isinstance(message, Params) and message.head.step % 4 == 1 and self._weights:
            message = replace(message, weights=self._weights)
        super()._on_message(message, now_ns)


class StaleChunk(RingWorker):
    """A chunk of another step is accepted if its phase and round fit."""

    def _on_message(self, message: Message, now_ns: int) -> None:
        if isinstance(message, Chunk):
            message = replace(message, head=self._make_header())
        super()._on_message(message, now_ns)


class ChunkTailLost(RingWorker):
    """The chunk size is rounded down, so the last values are never reduced."""

    def _chunk_sizes(self) -> Sequence[int]:
        return [self._config.entries // len(self.members)] * len(self.members)


class RejoinOldWeights(RingWorker):
    """A rejoining worker uses its outdated checkpoint instead of fetching the current state."""

    def _request_state(self, now_ns: int) -> None:
        if self.replica.saved is None:
            super()._request_state(now_ns)
        else:
            self._install_state(replace(self.replica.saved, generation=self.generation, step=self.step), self.name)
            self._begin_step(now_ns)


class MomentumNotSent(RingWorker):
    """A new worker gets the weights without the momentum."""

    def _send(self, to: int, message: Message) -> None:
        if isinstance(message, StateTransfer):
            message = replace(message, momentum=zeros(self._config.entries))
        super()._send(to, message)


class EarlyApply(RingWorker):
    """An update is applied before its commit."""

    _in_commit = False
    """True while a commit is being handled, so that it does not apply the update a second time."""

    def _prepare_update(self, now_ns: int) -> None:
        super()._prepare_update(now_ns)
        assert self._prepared is not None
        self._apply_update(self._prepared)

    def _on_commit(self, commit: StepCommit, now_ns: int) -> None:
        self._in_commit = True
        super()._on_commit(commit, now_ns)
        self._in_commit = False

    def _apply_update(self, prepared: Prepared) -> None:
        if not self._in_commit:
            super()._apply_update(prepared)


class DoubleApply(RingWorker):
    """A repeated commit applies its update again."""

    _applied: Prepared | None = None

    def _apply_update(self, prepared: Prepared) -> None:
        super()._apply_update(prepared)
        self._applied = prepared

    def _on_commit(self, commit: StepCommit, now_ns: int) -> None:
        if self._applied is not None and commit.head[:3] == self._applied.head[:3]:
            self._apply_update(self._applied)
        super()._on_commit(commit, now_ns)


class Reciprocal(RingWorker):
    """Half of the workers multiply by the reciprocal where the others divide."""

    def _mean_gradient(self, prepared: Prepared) -> bytes:
        if self.index % 2 == 0:
            return super()._mean_gradient(prepared)
        samples = sum(contribution.samples for contribution in prepared.contributions)
        return times_reciprocal(divide(prepared.sums, self._loss_scale), max(1, samples))


class MinorityTrains(RingWorker):
    """A worker that does not hear the hub for two leases continues alone."""

    _hub_heard_ns = 0

    def _on_message(self, message: Message, now_ns: int) -> None:
        if isinstance(message, View | StepCommit):
            self._hub_heard_ns = now_ns
        super()._on_message(message, now_ns)

    def _retry_if_due(self, now_ns: int) -> None:
        if self.phase > Phase.COMPUTE and has_elapsed(now_ns, self._hub_heard_ns, 2 * self._config.lease_ns):
            self._continue_alone(now_ns)
        else:
            super()._retry_if_due(now_ns)

    def _continue_alone(self, now_ns: int) -> None:
        """Shrink the ring to this worker, and apply its own gradient without a commit."""
        this_member = Member(self.index, self.incarnation)
        batch = self._plan.batches[self._position]
        encoded_contributions, _ = self._partial_sums[self._position]
        contributions = contributions_of(encoded_contributions)
        own_contributions = tuple([contribution for contribution in contributions if contribution.worker == self.index])
        sums = self._job.kernel.gradient_sum(self.replica.state.weights, batch, scale=self._loss_scale)
        plan = StepPlan(self._plan.epoch, self._plan.consumed, (batch,))
        self._reset_reduction()
        self.members = (this_member,)
        self._position = 0
        self._prepared = None
        if plan.planned:
            self._apply_update(
                Prepared(
                    self._make_header(),
                    plan,
                    members=(this_member,),
                    base=b"",
                    sums=sums,
                    contributions=own_contributions,
                    digest=b"",
                )
            )
            self.step += 1
        self._begin_step(now_ns)
