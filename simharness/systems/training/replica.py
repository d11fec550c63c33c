"""A copy of the state, and what happens to it: updates, installations, checkpoints. Ring workers and the server have one."""

from typing import Any

from simharness.systems.training.events import Effect, TrainApply, TrainCheckpoint
from simharness.systems.training.job import Job
from simharness.systems.training.messages import Header, Holding
from simharness.systems.training.state import TrainState, mask, to_bytes
from simharness.systems.training.storage import CHECKPOINT, CheckpointDisk, put


class Replica:
    """The state that a process holds, with its digests. It begins as state 0."""

    def __init__(self, job: Job, disk: CheckpointDisk) -> None:
        self._job, self._disk = job, disk
        self.hold(job.start)

    def hold(self, state: TrainState) -> None:
        """Replace the state."""
        self.state, self.digests = state, state.digests()
        self.digest = self.digests.whole
        self.holding = Holding(state.generation, state.step, self.digest)
        """The name of the state, as it travels."""

    def apply(self, mean: bytes, head: Header, *, epoch: int, consumed: int, out: list[Effect]) -> None:
        """Make the update of the step that `head` names, after which `consumed` of `epoch` is consumed."""
        before, pre, step = self.state, self.digests, head.step + 1
        weights, momentum = self._job.kernel.update(before.weights, before.momentum, mean)
        state = TrainState(
            step=step,
            generation=head.generation,
            epoch=epoch,
            consumed=consumed,
            samples=before.samples,
            weights=weights,
            momentum=momentum,
        )
        self.hold(state)
        recorded = (
            (weights.hex(), momentum.hex(), state.bitmap().hex()) if self._job.config.record_state else (None,) * 3
        )
        digests = pre.hex(), self.digests.hex()
        out.append(TrainApply(head.incarnation, head.generation, head.view, step, *digests, *recorded))

    def save(self, out: list[Effect], *, form: bytes | None = None) -> bool:
        """Write a checkpoint if one is due, and tell whether it was; `form` is written instead of the state, if given."""
        state = self.state
        if state.step % self._job.config.checkpoint_every:
            return False
        put(self._disk, CHECKPOINT, to_bytes(state) if form is None else form)
        out.append(TrainCheckpoint(state.generation, state.step, self.digest.hex()))
        return True

    def snapshot(self) -> dict[str, Any]:
        """Return the state by digests."""
        state = self.state
        return {
            "generation": state.generation,
            "step": state.step,
            "epoch": state.epoch,
            "digests": self.digests.hex(),
            "consumed": state.bitmap().hex(),
        }


def union(batches: tuple[tuple[int, ...], ...]) -> int:
    """Return the samples of several batches as a set of bits."""
    return mask(tuple([sample for batch in batches for sample in batch]))
