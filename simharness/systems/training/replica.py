"""A process's copy of the training state (weights, momentum and data cursor), with its checkpoint.

Each ring worker has a replica. With a parameter server, only the server has one. Methods that take
`out` append trace records to that list, which holds the pending effects of the process.
"""

from typing import Any, Final

from simharness.systems.training.events import Effect, TrainApply, TrainCheckpoint
from simharness.systems.training.job import Job
from simharness.systems.training.messages import Header, Holding
from simharness.systems.training.state import NO_DIGEST, TrainState, from_bytes, mask, to_bytes
from simharness.systems.training.storage import CHECKPOINT, CheckpointDisk, read_if_exists, write_atomically

NO_CHECKPOINT: Final = Holding(0, 0, NO_DIGEST)
"""Stands for a missing checkpoint in heartbeats."""


class Replica:
    """The state in memory and the state on disk.

    A new replica reads the checkpoint but holds the initial state. Its owner decides whether the
    checkpoint is usable. Change `state` only through `hold`, which keeps the digests up to date.

    Attributes:
        state: The state in memory.
        digests: The digests of its three parts.
        digest: Their combined digest.
        holding: Identifies `state` in heartbeats.
        saved: The state on disk, or None if there is no intact checkpoint.
        on_disk: Identifies `saved` in heartbeats.
    """

    def __init__(self, job: Job, disk: CheckpointDisk) -> None:
        self._job = job
        self._disk = disk
        self.hold(job.start)
        data = read_if_exists(disk, CHECKPOINT)
        self.saved = None if data is None else from_bytes(data)
        self.on_disk = NO_CHECKPOINT
        if self.saved is not None:
            self.on_disk = Holding(self.saved.generation, self.saved.step, self.saved.digests().whole)

    def hold(self, state: TrainState) -> None:
        """Replace the state."""
        self.state = state
        self.digests = state.digests()
        self.digest = self.digests.whole
        self.holding = Holding(state.generation, state.step, self.digest)

    def apply(self, mean: bytes, head: Header, *, epoch: int, consumed: int, out: list[Effect]) -> None:
        """Apply the mean gradient of step `head.step`. `epoch` and `consumed` are the new data cursor."""
        before = self.state
        pre_digests = self.digests
        step = head.step + 1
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
        record_state = self._job.config.record_state
        record = TrainApply(
            incarnation=head.incarnation,
            generation=head.generation,
            view=head.view,
            step=step,
            pre=pre_digests.hex(),
            post=self.digests.hex(),
            weights=weights.hex() if record_state else None,
            momentum=momentum.hex() if record_state else None,
            consumed=state.bitmap().hex() if record_state else None,
        )
        out.append(record)

    def is_checkpoint_due(self) -> bool:
        """Return whether to save now: every `checkpoint_every` steps, and after the last step."""
        return self.state.step % self._job.config.checkpoint_every == 0 or self._job.finished(self.state.step)

    def save(self, out: list[Effect]) -> None:
        """Write a checkpoint, unless the disk already has this state or a newer one."""
        state = self.state
        # A restarted process holds the initial state, which must not overwrite its checkpoint.
        if (state.generation, state.step) > (self.on_disk.generation, self.on_disk.step):
            self._write(to_bytes(state))
            self.saved = state
            self.on_disk = self.holding
            out.append(TrainCheckpoint(state.generation, state.step, self.digest.hex()))

    def _write(self, data: bytes) -> None:
        write_atomically(self._disk, CHECKPOINT, data)

    def snapshot(self) -> dict[str, Any]:
        """Describe the state for a snapshot, with digests in place of the vectors."""
        state = self.state
        return {
            "generation": state.generation,
            "step": state.step,
            "epoch": state.epoch,
            "digests": self.digests.hex(),
            "consumed": state.bitmap().hex(),
        }


def mask_of_batches(batches: tuple[tuple[int, ...], ...]) -> int:
    """Return the samples of several batches as a set of bits."""
    return mask(tuple([sample for batch in batches for sample in batch]))
