"""Planted bugs in the coordinator (the hub), its journal and the checkpoints.

These classes are wrong on purpose, to show that the checkers find such mistakes. Each is named after a
member of `TrainingBug`, and its docstring describes the faulty behaviour. `selection` mixes the class
into its base class when a job switches the bug on, so several bugs can be active together.

The overridden methods have these contracts:

- `_restore_state` returns the state with which a parameter server continues from its checkpoint.
- `_check_push` returns why a worker's gradient (a push) is rejected, or None to add it to `_pushes`.
- `_accepted_pushes` and `_consumed_samples` give the gradients and the sample bit mask of a closing step.
- `_donors` returns the ring workers that hold the current state. If there is none, the hub rolls back
  to one of the workers' `_usable_states`, which `_choose_rollback_target` selects.
"""

from collections.abc import Sequence
from typing import Any

import msgspec

from simharness.systems.training.admission import Culprits
from simharness.systems.training.events import Effect
from simharness.systems.training.float_arithmetic import zeros
from simharness.systems.training.hub import Hub, ViewReason, WorkerStatus
from simharness.systems.training.job import Job
from simharness.systems.training.messages import Holding, Push
from simharness.systems.training.parameter_server import AcceptedPush, ServerHub
from simharness.systems.training.replica import Replica, mask_of_batches
from simharness.systems.training.ring_hub import RingHub
from simharness.systems.training.state import TrainState, mask, to_bytes
from simharness.systems.training.storage import COMMIT_TAG, CheckpointDisk, Journal

# --- a restored checkpoint --------------------------------------------------------------------------------------------


class CheckpointNoMomentum(ServerHub):
    """A restored server starts without momentum."""

    def _restore_state(self, state: TrainState) -> TrainState:
        return msgspec.structs.replace(super()._restore_state(state), momentum=zeros(self._config.entries))


class CheckpointNoCursor(ServerHub):
    """A restored server starts the epoch again."""

    def _restore_state(self, state: TrainState) -> TrainState:
        return msgspec.structs.replace(super()._restore_state(state), consumed=0)


class CursorAhead(ServerHub):
    """A restored server counts prefetched samples as used."""

    def _restore_state(self, state: TrainState) -> TrainState:
        state = super()._restore_state(state)
        unconsumed = [sample for sample in range(state.samples) if not state.consumed >> sample & 1]
        prefetched = mask(tuple(unconsumed[: self._config.batch_sizes[0]]))
        return msgspec.structs.replace(state, consumed=state.consumed | prefetched)


class OldCheckpoint(Replica):
    """After a restart the server finds its last checkpoint but one."""

    def __init__(self, job: Job, disk: CheckpointDisk) -> None:
        self._held_back = to_bytes(job.start)
        super().__init__(job, disk)

    def _write(self, data: bytes) -> None:
        super()._write(self._held_back)
        self._held_back = data


class LastStepUnsaved(Replica):
    """The last step gets no extra checkpoint."""

    def is_checkpoint_due(self) -> bool:
        """Look at the interval only."""
        return not self.state.step % self._job.config.checkpoint_every


class StopUnsaved(Replica):
    """An orderly stop writes no checkpoint."""

    def save(self, out: list[Effect]) -> None:
        """Write only the regular checkpoints."""
        if self.is_checkpoint_due():
            super().save(out)


# --- lasting faults ---------------------------------------------------------------------------------------------------


class NoStepDeadline(Hub):
    """A step waits for a member as long as its heartbeats arrive."""

    def _is_overdue(self, now_ns: int) -> bool:
        del now_ns
        return False


class InstantRejoin(Hub):
    """Each new process of a member enters a new view at once."""

    def _replace_lost(self, now_ns: int, reason: ViewReason) -> None:
        self._form_view(now_ns, reason)


class AccuserTrusted(RingHub):
    """The hub blames the worker that is reported, never the one that reports."""

    def _replace_culprits(self, culprits: Sequence[Culprits], now_ns: int, reason: ViewReason) -> None:
        # A broken link is (reporter, reported worker), and a failed worker is (worker,).
        super()._replace_culprits([workers[-1:] for workers in culprits], now_ns, reason)


# --- pushes -----------------------------------------------------------------------------------------------------------


class StalePush(ServerHub):
    """The server accepts a gradient for the step before."""

    def _check_push(self, push: Push) -> str | None:
        rejection = super()._check_push(push)
        if rejection != "old_step" or not self._is_for_previous_step(push):
            return rejection
        return "duplicate" if push.head.sender in self._pushes else None


class OldViewPush(ServerHub):
    """The server accepts a gradient from an earlier group of workers."""

    def _check_push(self, push: Push) -> str | None:
        rejection = super()._check_push(push)
        if rejection != "old_view" or not self._matches_open_step(push):
            return rejection
        return "duplicate" if push.head.sender in self._pushes else None

    def _matches_open_step(self, push: Push) -> bool:
        """Return whether the push matches the open step in everything but its view."""
        head = push.head
        member = self._find_member(push.head.sender)
        if member is None or not self._is_member(head):
            return False
        ids = self._plan.batches[self.members.index(member)]
        expected = (self.journal.generation, self.step, self.replica.digest, ids)
        return (head.generation, head.step, push.base, push.ids) == expected


class DupPush(ServerHub):
    """A gradient that arrives twice counts twice."""

    def _check_push(self, push: Push) -> str | None:
        rejection = super()._check_push(push)
        return None if rejection == "duplicate" else rejection


class LateCarry(ServerHub):
    """A gradient that came too late is added to the next step."""

    def __init__(self, job: Job, disk: CheckpointDisk) -> None:
        self._late_pushes: dict[int, AcceptedPush] = {}
        super().__init__(job, disk)

    def _check_push(self, push: Push) -> str | None:
        rejection = super()._check_push(push)
        if rejection is None or not self._is_for_previous_step(push):
            return rejection
        if not self._contributed_to_previous_step(push.head.sender):
            self._late_pushes[push.head.sender] = AcceptedPush.from_message(push)
        return rejection

    def _accepted_pushes(self) -> list[AcceptedPush]:
        pushes = super()._accepted_pushes() + [push for _, push in sorted(self._late_pushes.items())]
        self._late_pushes = {}
        return pushes


# --- the end of a step ------------------------------------------------------------------------------------------------


class ReportPlanned(ServerHub):
    """The report names the planned samples, not those that were used."""

    def _commit(self, *arguments: Any, count: int) -> None:
        del count
        super()._commit(*arguments, count=self._plan.planned)


class MarkAllConsumed(ServerHub):
    """All planned samples are marked as used, even if their gradients never arrived."""

    def _consumed_samples(self, pushes: Sequence[AcceptedPush]) -> int:
        del pushes
        return mask_of_batches(self._plan.batches)


class State0Lost(RingHub):
    """After the loss of all workers the initial state is not offered for a restart."""

    def _usable_states(self, status: WorkerStatus) -> list[Holding]:
        return [held for held in super()._usable_states(status) if held.step > 0]


class EagerRollback(RingHub):
    """The job goes back to the slowest worker's step whenever the workers differ."""

    def _donors(self, candidates: Sequence[int]) -> list[int]:
        holders = super()._donors(candidates)
        return holders if len(holders) == len(candidates) else []

    def _choose_rollback_target(self, offers: Sequence[tuple[int, Holding]]) -> Holding:
        newest_by_worker: dict[int, Holding] = dict(sorted(offers, key=lambda offer: offer[1].step))
        return min(newest_by_worker.values(), key=lambda state: state.step)


class LeftForGood(Hub):
    """A new process of a worker that has left counts as leaving too."""

    def _register_process(self, worker: int, status: WorkerStatus) -> None:
        status.is_leaving = worker in self._statuses and self._statuses[worker].is_leaving
        super()._register_process(worker, status)


class NoSync(Journal):
    """A commit is announced before it is durable."""

    def _append(self, body: bytes, *, sync: bool = True) -> None:
        super()._append(body, sync=sync and not body.startswith(COMMIT_TAG))
