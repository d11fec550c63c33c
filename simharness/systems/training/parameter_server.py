"""Training through a parameter server: the hub owns the state, and workers only compute gradients.

The server opens a step by sending each member the weights and a batch of sample ids (`Params`). Each
member with samples answers with its gradient sum (`Push`), and repeats it until new parameters arrive.
The server closes the step by adding the sums, committing, and updating its state.

`Hub` handles membership and failures. As there, `head[:3]` is the attempt (generation, view, step),
and a base is the digest of the state from which a step starts. Several small methods exist so that
the planted bugs in `bugs/hubs.py` can override them.

A view is the numbered list of `members`, and each rollback begins a new generation. `Hub` calls
`_on_view_formed` after each change of members, and `_advance_step` on every tick while there is a view.
Its `_commit` syncs the step to the journal and increments `step`. The state itself is saved only at
checkpoints: a server that crashes after 7 steps, with a checkpoint after 5, rolls back to state 5.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Any, NamedTuple

from simharness.systems.training.admission import Culprits
from simharness.systems.training.events import TrainAdopt, TrainInstall, TrainRollback
from simharness.systems.training.float_arithmetic import FLOAT_BYTES, add
from simharness.systems.training.hub import Hub, HubPhase, PauseReason
from simharness.systems.training.job import Job, Weighting, has_elapsed
from simharness.systems.training.messages import HUB, Contribution, Header, Heartbeat, Holding, Message, Params, Push
from simharness.systems.training.plan import StepPlan
from simharness.systems.training.replica import NO_CHECKPOINT, Replica, mask_of_batches
from simharness.systems.training.state import NO_DIGEST, TrainState, digest
from simharness.systems.training.storage import CheckpointDisk
from simharness.systems.training.wire import contributions_bytes
from simharness.systems.training.worker import Worker


class AcceptedPush(NamedTuple):
    """A gradient sum that counts towards a step, with the ids of its samples."""

    contribution: Contribution
    ids: tuple[int, ...]
    sums: bytes

    @classmethod
    def from_message(cls, push: Push) -> "AcceptedPush":
        """Extract the gradient from a message."""
        head = push.head
        return cls(Contribution(head.sender, head.incarnation, push.seq, push.count), push.ids, push.payload)


class _ClosedStep(NamedTuple):
    head: Header
    base: bytes
    contributors: tuple[int, ...]


class ServerHub(Hub):
    """The parameter server.

    `_plan`, `_pushes` and `_grace_began_ns` describe the open step, and are reset when
    the next one opens. A new view abandons the open step and opens it again. Once the hub has
    finished listening, the replica holds the state from which `step` starts.
    """

    def __init__(self, job: Job, disk: CheckpointDisk) -> None:
        super().__init__(job, disk)
        self.replica = job.class_of(Replica)(job, disk)
        self._weighting = job.class_of(Weighting)(job.config)
        self._plan = StepPlan(epoch=0, consumed=0, batches=())
        self._pushes: dict[int, list[AcceptedPush]] = {}
        """The accepted pushes by worker. Only a planted bug accepts more than one per worker."""
        self._is_step_open = False
        self._grace_began_ns: int | None = None
        """When enough pushes had arrived to close the step without the stragglers."""
        self._previous_step: _ClosedStep | None = None
        """The last step that was committed in this view, kept to recognise repeated pushes."""
        if self.replica.saved is not None:
            self.replica.hold(self._restore_state(self.replica.saved))

    # Start and shutdown

    def _on_listening_ended(self) -> None:
        """Continue from the checkpoint. If that loses committed steps, roll back to a new generation."""
        replica = self.replica
        journal = self.journal
        if replica.state.step != self.step:
            journal.roll_back(replica.state.step, replica.digest)
            self._out.append(TrainRollback(journal.generation, self.step, replica.digest.hex(), candidates=[]))
        elif replica.saved is not None:
            digests = replica.digests.hex()
            self._out.append(TrainInstall(self.incarnation, journal.generation, self.step, self._config.hub, digests))
        replica.hold(replica.state.in_generation(journal.generation))

    def _save_at_stop(self) -> None:
        self.replica.save(self._out)

    def _suspend_training(self, phase: HubPhase, why: PauseReason) -> None:
        """Save at a pause too: the workers may have left because the whole job is being stopped."""
        super()._suspend_training(phase, why)
        self._save_at_stop()

    def _restore_state(self, state: TrainState) -> TrainState:
        """Return the state with which the server starts after a restart."""
        return state

    # Opening a step

    def _has_state(self, workers: Sequence[int]) -> bool:
        del workers
        return True  # the server itself holds the state

    def _on_view_formed(self, now_ns: int) -> None:
        self._is_step_open = False
        self._previous_step = None
        self._advance_step(now_ns)

    def _advance_step(self, now_ns: int) -> None:
        """Open the next step as soon as `pace_ns` allows, and close an open step if possible."""
        if not self._is_step_open and now_ns >= self.step * self._config.pace_ns and not self._job.finished(self.step):
            self._open_step(now_ns)
        if self._is_step_open:
            self._try_to_close(now_ns)

    def _open_step(self, now_ns: int) -> None:
        self._plan = self._job.planner.plan_step(self.replica.state, self.members)
        self._pushes = {}
        self._grace_began_ns = None
        self._is_step_open = True
        self._start_deadline(now_ns)
        for member in self.members:
            self._send_params(member.worker, now_ns)

    def _send_params(self, worker: int, now_ns: int) -> None:
        """Send a member the parameters of the open step."""
        index = [member.worker for member in self.members].index(worker)
        self._statuses[worker].told_ns = now_ns
        ids = self._plan.batches[index]
        state = self.replica.state
        params = Params(self._make_header(), self._plan.epoch, self.replica.digest, ids, state.weights)
        self._send(worker, params)

    def _remind(self, worker: int, now_ns: int) -> None:
        if self._is_step_open and self._find_member(worker) is not None:
            self._send_params(worker, now_ns)

    # Receiving pushes

    def _on_message(self, message: Message, now_ns: int) -> None:
        if not isinstance(message, Push):
            super()._on_message(message, now_ns)
            return
        head = message.head
        if not self._is_step_open and self._is_member(head):
            return  # a repeated push between two steps
        why = self._check_push(message)
        if why is None:
            self._pushes.setdefault(head.sender, []).append(AcceptedPush.from_message(message))
            self._try_to_close(now_ns)
        else:
            self._reject_push(message, why, now_ns)

    def _reject_push(self, message: Push, why: str, now_ns: int) -> None:
        """Record a rejection, and resend the parameters if the sender seems to have missed them."""
        head = message.head
        # A contributor to the previous step is only retrying, which is not worth a record.
        if not self._is_for_previous_step(message) or not self._contributed_to_previous_step(head.sender):
            self._reject(self.step, head, why)
        lacks_params = self._is_step_open and self._is_member(head) and why != "duplicate"
        if lacks_params and has_elapsed(now_ns, self._statuses[head.sender].told_ns, self._config.retry_ns):
            self._send_params(head.sender, now_ns)

    def _check_push(self, push: Push) -> str | None:
        """Return the reason to reject a push, or None to accept it."""
        why = self._check_header(push.head)
        if why is not None:
            return why
        if push.base != self.replica.digest:
            return "base"
        return "duplicate" if push.head.sender in self._pushes else None

    def _is_for_previous_step(self, push: Push) -> bool:
        """Return whether a member computed this push for the step that was just committed."""
        if self._previous_step is None or not self._is_member(push.head):
            return False
        return push.head[:3] == self._previous_step.head[:3] and push.base == self._previous_step.base

    def _contributed_to_previous_step(self, worker: int) -> bool:
        return self._previous_step is not None and worker in self._previous_step.contributors

    # Closing a step

    def _try_to_close(self, now_ns: int) -> None:
        """Close the step once every member with samples has pushed.

        Up to `backup_workers` stragglers are left out after a grace period. A step never closes
        empty, so the server waits for a slow worker that holds the last samples of an epoch.
        """
        planned = sum(1 for batch in self._plan.batches if batch)
        received = len(self._pushes)
        if received < planned:
            required = max(1, planned - self._config.backup_workers)
            if received < required:
                return
            if self._grace_began_ns is None:
                self._grace_began_ns = now_ns
            if not has_elapsed(now_ns, self._grace_began_ns, self._config.backup_grace_ns):
                return
        self._close_step(now_ns)

    def _close_step(self, now_ns: int) -> None:
        """Commit and apply the step. Sums are added in worker order, so timing cannot affect rounding."""
        pushes = self._accepted_pushes()
        sums = pushes[0].sums
        for push in pushes[1:]:
            sums = add(sums, push.sums)
        contributions = tuple([push.contribution for push in pushes])
        count = sum([contribution.samples for contribution in contributions])

        header = self._make_header()  # taken before `_commit` increments the step
        base = self.replica.digest
        epoch = self._plan.epoch
        self._commit(digest(contributions_bytes(contributions), sums), base, epoch, contributions, count=count)

        scale = self._config.loss_scale
        mean = self._weighting.mean(self._job.kernel, sums, contributions, self.members, scale=scale)
        consumed = self._plan.consumed | self._consumed_samples(pushes)
        self.replica.apply(mean, header, epoch=epoch, consumed=consumed, out=self._out)
        if self.replica.is_checkpoint_due():
            self.replica.save(self._out)

        self._is_step_open = False
        self._previous_step = _ClosedStep(header, base, contributors=tuple(self._pushes))
        if not self._apply_joins_and_leaves(now_ns):
            self._advance_step(now_ns)

    def _in_step(self) -> bool:
        return self._is_step_open

    def _find_blockers(self) -> list[Culprits]:
        planned = zip(self.members, self._plan.batches, strict=True)
        return [(member.worker,) for member, batch in planned if batch and member.worker not in self._pushes]

    def _accepted_pushes(self) -> list[AcceptedPush]:
        """Return the accepted pushes, in the order of workers."""
        return [push for _, pushed in sorted(self._pushes.items()) for push in pushed]

    def _consumed_samples(self, pushes: Sequence[AcceptedPush]) -> int:
        """Return a bit mask of the samples that contributed. A straggler's samples are planned again."""
        return mask_of_batches(tuple([push.ids for push in pushes]))

    def snapshot(self) -> dict[str, Any]:
        """Add the replica and the progress of the open step to the hub's snapshot."""
        pushed = [self._job.name(worker) for worker in sorted(self._pushes)]
        opened = self._is_step_open and self.phase is HubPhase.OPEN
        return super().snapshot() | {"open": opened, "pushed": pushed, "state": self.replica.snapshot()}


class ServedPhase(IntEnum):
    """A worker's progress in its step. Heartbeats carry the numbers, which must grow with progress."""

    IDLE = 0
    """No parameters yet, or no samples in this step."""
    COMPUTE = 2
    PUSHED = 5


class ServedWorker(Worker):
    """A worker of a parameter server.

    `_weights`, `_base` and `_ids` come from the newest `Params`. `_pushed` is the answer, which is
    kept for retries. It is None unless the phase is PUSHED.
    """

    def __init__(self, job: Job, name: str, disk: CheckpointDisk) -> None:
        super().__init__(job, name, disk)
        self.phase = ServedPhase.IDLE
        self._weights = b""
        self._base = NO_DIGEST
        self._ids: tuple[int, ...] = ()
        self._pushed: Push | None = None
        self._waiting_since_ns = 0

    def _on_message(self, message: Message, now_ns: int) -> None:
        """Adopt the parameters of a newer attempt, and start on its batch unless that is empty."""
        if not isinstance(message, Params) or len(message.weights) != FLOAT_BYTES * self._config.entries:
            return
        if message.head[:3] <= (self.generation, self.view, self.step):
            return
        self.generation, self.view, self.step = message.head[:3]
        self._weights = message.weights
        self._base = message.base
        self._ids = message.ids
        self._pushed = None
        self._computing = False
        digests = [digest(self._weights).hex()]
        self._out.append(TrainAdopt(self.incarnation, self.generation, self.step, self._config.hub, digests))
        self.phase = ServedPhase.IDLE
        if self._ids:
            self.phase = ServedPhase.COMPUTE
            self._start_computation(self._base, self._ids, now_ns)

    def _on_computed(self, now_ns: int) -> None:
        contribution, sums = self._make_contribution(self._base, self._weights, self._ids)
        self._pushed = Push(self._make_header(), contribution.seq, self._base, contribution.samples, self._ids, sums)
        self.phase = ServedPhase.PUSHED
        self._send_push(self._pushed, now_ns)

    def _retry_if_due(self, now_ns: int) -> None:
        if self._pushed is not None and has_elapsed(now_ns, self._waiting_since_ns, self._config.retry_ns):
            self._send_push(self._pushed, now_ns)

    def _send_push(self, push: Push, now_ns: int) -> None:
        self._waiting_since_ns = now_ns
        self._send(HUB, push)

    def _make_heartbeat(self) -> Heartbeat:
        live = Holding(self.generation, self.step, self._base)
        return Heartbeat(self._make_header(), live, NO_CHECKPOINT, self.phase, round=0)

    def snapshot(self) -> dict[str, Any]:
        """Describe the worker's progress, with a digest in place of the weights."""
        return {
            "phase": self.phase.name,
            "incarnation": self.incarnation,
            "generation": self.generation,
            "view": self.view,
            "step": self.step,
            "base": self._base.hex(),
            "weights": digest(self._weights).hex(),
        }
