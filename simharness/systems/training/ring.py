"""A worker that sums gradients with its peers in a ring all-reduce.

The coordinator (the hub) announces a view: the N members, which form a ring in index order. In each
step, the member at position i cuts its gradient into N chunks, and sends only to position i + 1:

1. Reduce-scatter, N - 1 rounds. In round r it sends chunk i - r, and adds the received chunk
   i - 1 - r to its own. Afterwards it has the complete sum of chunk i + 1.
2. All-gather, N - 1 rounds. The complete chunks are passed round the ring.
3. Two-phase commit. It reports `Ready`, and applies the update only when the hub commits the step.
   Otherwise a crash during the reduction could leave some replicas one step ahead.

A new view aborts the step. A member that lacks the current state fetches it from another member, the
donor. `head[:3]` of a message is its attempt (generation, view, step), where the generation counts
rollbacks. The planted bugs in `bugs/workers.py` override private methods of `RingWorker`.

With three members, the member at position 0 sends and receives these chunks:

    phase, round   SCATTER 0   SCATTER 1   GATHER 0   GATHER 1
    sends          0           2           1          0
    receives       2 (adds)    1 (adds)    0          2
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Any, Final, NamedTuple

from simharness.systems.training.config import split_evenly
from simharness.systems.training.events import TrainingAbort, TrainInstall
from simharness.systems.training.float_arithmetic import FLOAT_BYTES, add
from simharness.systems.training.job import Job, has_elapsed
from simharness.systems.training.messages import (
    FRESH,
    HUB,
    Chunk,
    ChunkRequest,
    Contribution,
    Header,
    Heartbeat,
    Message,
    Ready,
    StateRequest,
    StateTransfer,
    StepCommit,
    Suspect,
    View,
    round_flags,
)
from simharness.systems.training.plan import Member, StepPlan
from simharness.systems.training.replica import Replica, mask_of_batches
from simharness.systems.training.state import TrainState, digest
from simharness.systems.training.storage import CheckpointDisk
from simharness.systems.training.wire import contributions_bytes, contributions_of
from simharness.systems.training.worker import Worker

_SUCCESSOR: Final = 1
_PREDECESSOR: Final = -1
_FLAGS_MASK: Final = 0xFFFF


class Phase(IntEnum):
    """A worker's progress in its step. Messages carry the numbers, which must grow with progress."""

    IDLE = 0
    NEED_STATE = 1
    COMPUTE = 2
    SCATTER = 3
    GATHER = 4
    READY = 5


class Prepared(NamedTuple):
    """A complete gradient sum that is waiting for the hub's commit."""

    head: Header
    plan: StepPlan
    members: tuple[Member, ...]
    base: bytes
    """The digest of the state to which the update applies."""
    sums: bytes
    contributions: tuple[Contribution, ...]
    digest: bytes
    """The digest of `contributions` and `sums`, on which all members must agree."""


class RingWorker(Worker):
    """One member of the ring.

    Each step passes through COMPUTE, SCATTER, GATHER and READY, and `_prepared` is set only in READY.
    The worker is IDLE when it is outside the view or the job is finished. Only buffers change before
    the commit, so an aborted step is never half applied.

    The base class drives the transitions. `_start_computation` sets a timer that calls `_on_computed`,
    unless `_computing` is cleared first. Every tick calls `_retry_if_due`, which recovers from loss:

        phase            waits for                 on a timeout, sends
        NEED_STATE       the donor's state         StateRequest
        SCATTER, GATHER  the predecessor's chunk   ChunkRequest
        READY            the hub's commit          Ready
    """

    def __init__(self, job: Job, name: str, disk: CheckpointDisk) -> None:
        super().__init__(job, name, disk)
        self.phase = Phase.IDLE
        self.round = 0
        self.replica = job.class_of(Replica)(job, disk)
        self.members: tuple[Member, ...] = ()
        self._position = 0
        """This worker's index in `members`."""
        self._plan = StepPlan(epoch=0, consumed=0, batches=())
        """The samples of the current step, with a batch for each member."""
        self._donor = 0
        self._prepared: Prepared | None = None
        self._waiting_since_ns = 0
        self._unanswered_requests = 0
        """The number of requests for the chunk or state that the worker is waiting for."""
        self._partial_sums: list[tuple[bytes, bytes]] = []
        """For each chunk index, the encoded contributions so far and their sum."""
        self._received_chunks: dict[tuple[int, int], Chunk] = {}
        """Chunks that have not been merged yet, by phase and round."""
        self._sent_chunks: dict[tuple[int, int], Chunk] = {}
        """Chunks kept for retransmission, by phase and round."""

    # Inputs

    def _on_message(self, message: Message, now_ns: int) -> None:
        is_current = message.head[:3] == (self.generation, self.view, self.step)
        match message:
            case Chunk() if is_current:
                self._on_chunk(message, now_ns)
            case View():
                if (message.head.generation, message.head.view) > (self.generation, self.view):
                    self._enter_view(message, now_ns)
            case StepCommit():
                self._on_commit(message, now_ns)
            case StateTransfer() if is_current:
                self._on_state(message, now_ns)
            case Chunk() | StateTransfer():
                self._reject_stale(message.head)
            case ChunkRequest() if is_current:
                self._resend_chunk(message)
            case StateRequest() if is_current:
                self._send_state(message)

    def _on_computed(self, now_ns: int) -> None:
        """Cut the gradient into chunks and start the reduce-scatter."""
        batch = self._plan.batches[self._position]
        contribution, sums = self._make_contribution(self.replica.digest, self.replica.state.weights, batch)
        encoded_contribution = contributions_bytes((contribution,))
        offset = 0
        for size in self._chunk_sizes():
            self._partial_sums.append((encoded_contribution, sums[offset : offset + FLOAT_BYTES * size]))
            offset += FLOAT_BYTES * size
        self.phase = Phase.SCATTER
        self.round = 0
        self._unanswered_requests = 0
        self._waiting_since_ns = now_ns
        if len(self.members) > 1:
            self._send_chunk(self._position)
        self._advance_rounds(now_ns)

    def _chunk_sizes(self) -> Sequence[int]:
        return split_evenly(self._config.entries, len(self.members))

    def _retry_if_due(self, now_ns: int) -> None:
        if has_elapsed(now_ns, self._waiting_since_ns, self._config.retry_ns):
            self._waiting_since_ns = now_ns
            match self.phase:
                case Phase.NEED_STATE:
                    self._request_state(now_ns)
                case Phase.SCATTER | Phase.GATHER:
                    self._request_chunk()
                case Phase.READY:
                    self._send_ready(now_ns)

    # View changes and state transfer

    def _enter_view(self, view: View, now_ns: int) -> None:
        """Abort the current attempt, obtain the state of the view's step, and start that step."""
        self._reset_reduction()
        self._resolve_prepared_update(view)
        self.generation = view.head.generation
        self.view = view.head.view
        self.step = view.head.step
        self.members = view.members
        self._donor = view.donor
        self._unanswered_requests = 0
        if not self._job.includes(view.members, self.index, self.incarnation):
            self._become_idle()
            return
        self._position = [member.worker for member in view.members].index(self.index)
        is_fresh = bool(view.head.flags & FRESH)
        carried_over = is_fresh and self._try_carry_over(view.digest)
        if carried_over or self._has_current_state() or self._try_checkpoint():
            self._begin_step(now_ns)
        else:
            self.phase = Phase.NEED_STATE
            self._request_state(now_ns)

    def _resolve_prepared_update(self, view: View) -> None:
        """Apply the prepared update if the new view shows that it was committed. Otherwise discard it.

        A view names the last commit, unless it is FRESH, which means that its generation has none yet.
        """
        prepared = self._prepared
        self._prepared = None
        if prepared is None or view.head.flags & FRESH:
            return
        if prepared.head[:3] == (view.head.generation, view.last_view, view.last_step):
            self._check_same_reduction(prepared.digest, view.digest)
            self._apply_update(prepared)

    def _try_carry_over(self, base: bytes) -> bool:
        """Start a generation from a local copy of the state `base`. Return whether there is such a copy."""
        live = self.replica.state
        if live.generation == self.generation and live.step > self.step:
            return False  # steps never go back within a generation, so the hub has forgotten commits
        for state in (live, self.replica.saved, self._job.start):
            if state is not None and state.step == self.step and state.digests().whole == base:
                if state is not live or state.generation != self.generation:
                    self._install_state(state.in_generation(self.generation), self.name)
                return True
        return False

    def _has_current_state(self) -> bool:
        state = self.replica.state
        return (state.generation, state.step) == (self.generation, self.step)

    def _try_checkpoint(self) -> bool:
        """Install the checkpoint if it has the current generation and step. Return whether it does."""
        saved = self.replica.saved
        if saved is None or (saved.generation, saved.step) != (self.generation, self.step):
            return False
        self._install_state(saved, self.name)
        return True

    def _request_state(self, now_ns: int) -> None:
        """Ask the donor for the state; tell the hub when it does not answer."""
        self._waiting_since_ns = now_ns
        if self._donor != self.index:  # a hub that has forgotten commits may name a worker that has them
            self._send(self._donor, StateRequest(self._make_header()))
            self._count_request(self._donor)

    def _on_state(self, state: StateTransfer, now_ns: int) -> None:
        fits = state.samples == self._config.samples and len(state.weights) == FLOAT_BYTES * self._config.entries
        if self.phase is not Phase.NEED_STATE or not fits:
            return
        received = TrainState(
            step=self.step,
            generation=self.generation,
            epoch=state.epoch,
            consumed=state.consumed,
            samples=state.samples,
            weights=state.weights,
            momentum=state.momentum,
        )
        self._install_state(received, self._job.name(state.head.sender))
        self._begin_step(now_ns)

    def _send_state(self, request: StateRequest) -> None:
        if not self._has_current_state():
            return
        state = self.replica.state
        reply = StateTransfer(
            self._make_header(), state.epoch, state.samples, state.consumed, state.weights, state.momentum
        )
        self._send(request.head.sender, reply)

    # The all-reduce

    def _on_chunk(self, chunk: Chunk, now_ns: int) -> None:
        """Buffer a chunk unless its round is over. A faster predecessor may be several rounds ahead."""
        if Phase.IDLE < self.phase < Phase.READY and (chunk.phase, chunk.round) >= (self.phase, self.round):
            self._received_chunks[chunk.phase, chunk.round] = chunk
            if self.phase > Phase.COMPUTE:
                self._advance_rounds(now_ns)

    def _advance_rounds(self, now_ns: int) -> None:
        """Advance through the rounds until a chunk is missing or the sum is complete."""
        rounds = len(self.members) - 1
        while self.phase < Phase.READY:
            if self.round == rounds:
                self.round = 0
                if self.phase is Phase.GATHER:
                    self._prepare_update(now_ns)
                    return
                self.phase = Phase.GATHER
                if rounds:
                    self._send_chunk(self._position + 1)
                continue
            chunk = self._received_chunks.pop((self.phase, self.round), None)
            if chunk is None or not self._merge_chunk(chunk):
                return
            self._unanswered_requests = 0
            self._waiting_since_ns = now_ns
            self.round += 1
            if self.round < rounds:
                self._send_chunk(chunk.index)

    def _merge_chunk(self, chunk: Chunk) -> bool:
        """Add (scatter) or store (gather) this round's chunk.

        Return False if its index or size is wrong. The chunk is then requested again, as if lost.
        """
        count = len(self.members)
        # The gather starts one chunk further on than the scatter.
        first_index = self._position - 1 if self.phase is Phase.SCATTER else self._position
        index = (first_index - self.round) % count
        contributions, sums = self._partial_sums[index]
        if chunk.index != index or len(chunk.payload) != len(sums):
            return False
        if self.phase is Phase.SCATTER:
            self._partial_sums[index] = chunk.contributions + contributions, add(chunk.payload, sums)
        else:
            self._partial_sums[index] = chunk.contributions, chunk.payload
        return True

    def _send_chunk(self, index: int) -> None:
        index %= len(self.members)
        contributions, payload = self._partial_sums[index]
        head = self._make_header(round_flags(self.phase, self.round))
        chunk = Chunk(head, self.phase, self.round, index, contributions, payload)
        self._sent_chunks[self.phase, self.round] = chunk
        self._send(self._neighbour(_SUCCESSOR), chunk)

    def _resend_chunk(self, request: ChunkRequest) -> None:
        chunk = self._sent_chunks.get((request.phase, request.round))
        if chunk is not None and request.head.sender == self._neighbour(_SUCCESSOR):
            self._send(request.head.sender, chunk)

    def _prepare_update(self, now_ns: int) -> None:
        """Join and check the complete chunks, and report to the hub that the update is ready."""
        contributors = [sorted(contributions_of(contributions)) for contributions, _ in self._partial_sums]
        sums = b"".join([payload for _, payload in self._partial_sums])
        expected_bytes = FLOAT_BYTES * self._config.entries
        if self._config.guards and any(of_chunk != contributors[0] for of_chunk in contributors):
            raise TrainingAbort("contributors", f"the chunks of step {self.step} hold different contributions")
        if self._config.guards and len(sums) != expected_bytes:
            raise TrainingAbort(
                "hole", f"the ring of step {self.step} ended with {len(sums)} of {expected_bytes} bytes"
            )
        # Without guards, a planted bug can leave the sum short. Pad it, so that the checkers see the result.
        sums += bytes(expected_bytes - len(sums))
        contributions = tuple(contributors[0])
        reduction = digest(contributions_bytes(contributions), sums)
        self._prepared = Prepared(
            self._make_header(), self._plan, self.members, self.replica.digest, sums, contributions, reduction
        )
        self.phase = Phase.READY
        self._send_ready(now_ns)

    def _send_ready(self, now_ns: int) -> None:
        prepared = self._prepared
        assert prepared is not None
        self._waiting_since_ns = now_ns
        head = self._make_header(flags=prepared.plan.epoch & _FLAGS_MASK)
        self._send(HUB, Ready(head, prepared.digest, prepared.base, prepared.contributions))

    def _request_chunk(self) -> None:
        """Ask the predecessor for the awaited chunk; tell the hub when it does not answer."""
        predecessor = self._neighbour(_PREDECESSOR)
        self._send(predecessor, ChunkRequest(self._make_header(), self.phase, self.round))
        self._count_request(predecessor)

    def _on_commit(self, commit: StepCommit, now_ns: int) -> None:
        """If this step is committed, apply it and begin the next."""
        prepared = self._prepared
        if prepared is not None and commit.head[:3] == prepared.head[:3]:
            self._check_same_reduction(prepared.digest, commit.reduction)
            self._prepared = None
            self._apply_update(prepared)
            self._reset_reduction()
            self.step = prepared.head.step + 1
            self._begin_step(now_ns)

    # Starting and applying steps

    def _install_state(self, state: TrainState, source: str) -> None:
        """Replace the state with a transferred or restored copy, which came from the peer `source`."""
        self.replica.hold(state)
        digests = self.replica.digests.hex()
        self._out.append(TrainInstall(self.incarnation, state.generation, state.step, source, digests))

    def _begin_step(self, now_ns: int) -> None:
        """Plan the step and compute this worker's part of it."""
        if self._job.finished(self.step):
            self._become_idle()
            return
        self.phase = Phase.COMPUTE
        self._plan = self._job.planner.plan_step(self.replica.state, self.members)
        self._start_computation(self.replica.digest, self._plan.batches[self._position], now_ns)

    def _mean_gradient(self, prepared: Prepared) -> bytes:
        return self._weighting.mean(
            self._job.kernel, prepared.sums, prepared.contributions, prepared.members, scale=self._loss_scale
        )

    def _apply_update(self, prepared: Prepared) -> None:
        """Apply a committed update, and write a checkpoint if one is due."""
        mean = self._mean_gradient(prepared)
        consumed = prepared.plan.consumed | mask_of_batches(prepared.plan.batches)
        self.replica.apply(mean, prepared.head, epoch=prepared.plan.epoch, consumed=consumed, out=self._out)
        if self.replica.is_checkpoint_due():
            self.replica.save(self._out)

    def _save_at_stop(self) -> None:
        self.replica.save(self._out)

    # Helpers

    def _become_idle(self) -> None:
        self.phase = Phase.IDLE
        self.round = 0
        self._computing = False

    def _reset_reduction(self) -> None:
        self._received_chunks = {}
        self._sent_chunks = {}
        self._partial_sums = []
        self.round = 0
        self._computing = False

    def _count_request(self, peer: int) -> None:
        """Count a request, and report the peer to the hub whenever `suspect_after` have gone unanswered."""
        self._unanswered_requests += 1
        if self._unanswered_requests % (self._config.suspect_after + 1) == 0:
            self._send(HUB, Suspect(self._make_header(), peer))

    def _check_same_reduction(self, prepared: bytes, committed: bytes) -> None:
        if self._config.guards and prepared != committed:
            raise TrainingAbort("reduction", f"committed is {committed.hex()}, prepared is {prepared.hex()}")

    def _neighbour(self, direction: int) -> int:
        return self.members[(self._position + direction) % len(self.members)].worker

    def _make_heartbeat(self) -> Heartbeat:
        return Heartbeat(self._make_header(), self.replica.holding, self.replica.on_disk, self.phase, self.round)

    def snapshot(self) -> dict[str, Any]:
        """Describe the worker's progress, with digests in place of the vectors."""
        return {
            "phase": self.phase.name,
            "round": self.round,
            "incarnation": self.incarnation,
            "generation": self.generation,
            "view": self.view,
            "step": self.step,
            "members": self._job.members_record(self.members),
            "state": self.replica.snapshot(),
        }
