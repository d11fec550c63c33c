"""The coordinator of ring training. It sees only digests, never weights or gradients.

The members sum their gradients among themselves (see `ring`) and report `Ready`. When all have done so,
the hub commits the step. The state lives only on the workers, so each view names a donor from which
the other members can fetch it. If no worker has the state any more, the hub rolls the job back.

`Hub` handles membership. As there, an attempt is (generation, view, step). These are the first three
fields of a message header, of the journal's last commit, and of a worker's position.

A view is a numbered list of members, and each rollback begins a new generation. This module relies on:

- `_statuses`: each worker's last heartbeat, with its states in memory (`live`) and on `disk`, and its
  `position`, which is (generation, view, step, phase, round) and only grows within a process.
- `journal.last`: the newest commit. `journal.fresh` is the digest of the generation's starting state
  until its first commit, and None afterwards. `journal.known` has the digests of rollback targets.
- `Hub._form_view`: it calls `_recover_state`, chooses members for which `_has_state` is true, and then
  calls `_on_view_formed`. A view therefore always has a donor.
"""

from collections.abc import Sequence
from typing import Any

from simharness.systems.training.admission import Culprits
from simharness.systems.training.events import TrainingAbort, TrainRollback
from simharness.systems.training.hub import Hub, HubPhase, WorkerStatus
from simharness.systems.training.job import Job, has_elapsed
from simharness.systems.training.messages import FRESH, Header, Holding, Message, Ready, StepCommit, Suspect, View
from simharness.systems.training.plan import Member
from simharness.systems.training.ring import Phase
from simharness.systems.training.storage import CheckpointDisk, LastCommit


class RingHub(Hub):
    """Coordinates the two-phase commit of each step, and recovers from the loss of the state."""

    def __init__(self, job: Job, disk: CheckpointDisk) -> None:
        super().__init__(job, disk)
        self._ready: dict[int, Ready] = {}
        """The members' votes for the current attempt. Each commit and each new view clears them."""
        self._donor = 0
        self._recovering_since_ns = 0
        """When the hub entered the RECOVER phase."""

    def _on_message(self, message: Message, now_ns: int) -> None:
        if isinstance(message, Ready):
            self._on_ready(message, now_ns)
        elif isinstance(message, Suspect):
            self._on_suspect(message, now_ns)
        else:
            super()._on_message(message, now_ns)

    # Commits

    def _on_ready(self, ready: Ready, now_ns: int) -> None:
        head = ready.head
        last_commit = self.journal.last
        why = self._check_header(head)
        if why is None:
            self._ready[head.sender] = ready
            self._advance_step(now_ns)
        elif last_commit is not None and self._is_vote_for(last_commit, head):
            # The worker repeats its vote because it has missed the commit.
            self._send(head.sender, self._commit_message(head, last_commit.reduction))
        else:
            self._reject(self.step, head, why)
            if self.phase is HubPhase.OPEN and head.sender in self._statuses:
                self._send_view(head.sender, now_ns)

    def _is_vote_for(self, commit: LastCommit, head: Header) -> bool:
        same_attempt = (head.generation, head.view, head.step) == (commit.generation, commit.view, commit.step)
        return same_attempt and self._job.includes(commit.members, head.sender, head.incarnation)

    def _commit_message(self, header: Header, reduction: bytes) -> StepCommit:
        """Return the commit of the step that `header` names."""
        head = self._make_header()._replace(generation=header.generation, view=header.view, step=header.step)
        return StepCommit(head, reduction)

    def _advance_step(self, now_ns: int) -> None:
        """Commit once all members are ready. A commit starts the next step, so `pace_ns` can delay it."""
        if len(self._ready) < len(self.members) or now_ns < (self.step + 1) * self._config.pace_ns:
            return
        vote = self._ready[self.members[0].worker]
        distinct_votes = {(ready.reduction, ready.base, ready.contributions) for ready in self._ready.values()}
        if self._config.guards and len(distinct_votes) > 1:
            raise TrainingAbort(
                "ready", f"the members prepared {len(distinct_votes)} different reductions of step {self.step}"
            )
        message = self._commit_message(self._make_header(), vote.reduction)
        count = sum([contribution.samples for contribution in vote.contributions])
        epoch = vote.head.flags  # a `Ready` carries the epoch in its flags
        self._commit(vote.reduction, vote.base, epoch, vote.contributions, count=count)
        self._ready = {}
        self._start_deadline(now_ns)
        for member in self.members:
            self._send(member.worker, message)
        self._apply_joins_and_leaves(now_ns)

    def _in_step(self) -> bool:
        return not self._job.finished(self.step)

    # Views

    def _on_view_formed(self, now_ns: int) -> None:
        self._ready = {}
        self._donor = self._holders([member.worker for member in self.members])[0]
        self._start_deadline(now_ns)
        for member in self.members:
            self._send_view(member.worker, now_ns)

    def _remind(self, worker: int, now_ns: int) -> None:
        # Compare only generation and view. A worker that merely missed a commit repeats its `Ready`.
        if self._statuses[worker].position[:2] < self._announced_attempt[:2]:
            self._send_view(worker, now_ns)

    def _send_view(self, worker: int, now_ns: int) -> None:
        self._statuses[worker].told_ns = now_ns
        start_digest = self.journal.fresh
        last_commit = self.journal.last
        if start_digest is not None:
            view = View(
                self._make_header(FRESH),
                last_view=0,
                last_step=self.step,
                digest=start_digest,
                donor=self._donor,
                members=self.members,
            )
        else:
            assert last_commit is not None, "a state that is not fresh comes from a commit"
            view = View(
                self._make_header(),
                last_view=last_commit.view,
                last_step=last_commit.step,
                digest=last_commit.reduction,
                donor=self._donor,
                members=self.members,
            )
        self._send(worker, view)

    def _still_needs(self, worker: int) -> bool:
        """Also keep a worker that has yet to apply the last commit, since no other may save that step."""
        last_commit = self.journal.last
        return super()._still_needs(worker) or (
            last_commit is not None and self._statuses[worker].position[:3] == last_commit[:3]
        )

    # Failures

    def _on_suspect(self, message: Suspect, now_ns: int) -> None:
        """Abort the step before its deadline if the heartbeats confirm a report of a broken link."""
        if self.phase is not HubPhase.OPEN or self._check_header(message.head) is not None or not self._in_step():
            return
        # A worker that is cut off breaks two links. Both together show which worker it is.
        stalled_links = [blocker for blocker in self._find_blockers() if self._is_stalled_link(blocker, now_ns)]
        if (message.head.sender, message.peer) in stalled_links:
            self._replace_culprits(stalled_links, now_ns, "evicted")

    def _is_stalled_link(self, blocker: Culprits, now_ns: int) -> bool:
        """Return whether a blocker is a link, and neither end has advanced for a retry period."""
        if len(blocker) == 1:
            return False
        return all(has_elapsed(now_ns, self._statuses[end].moved_ns, self._config.retry_ns) for end in blocker)

    def _find_blockers(self) -> list[Culprits]:
        """Return the members `(worker,)` and links `(waiting, awaited)` that hold up the step.

        A member that is only waiting for a slower predecessor is not among them.
        """
        blockers: list[Culprits] = []
        for index, (worker, _) in enumerate(self.members):
            position = self._statuses[worker].position
            predecessor = self.members[index - 1].worker
            if worker in self._ready:
                continue
            generation, view, step, phase, _ = position
            if (generation, view, step) != self._announced_attempt:
                phase = Phase.IDLE
            if phase == Phase.NEED_STATE:
                blockers.append((worker, self._donor))
            elif phase not in (Phase.SCATTER, Phase.GATHER):
                blockers.append((worker,))
            elif self._statuses[predecessor].position >= position:
                # The predecessor has reached this round, so it has sent the chunk.
                blockers.append((worker, predecessor))
        return blockers

    # Finding the state, and rolling back

    def _has_state(self, workers: Sequence[int]) -> bool:
        return any(self._holds_state(worker) for worker in workers)

    def _recover_state(self, candidates: Sequence[int], now_ns: int) -> bool:
        """Return whether there is a donor. If none appears within `recover_wait_ns`, roll back."""
        if self._donors(candidates):
            return True
        if self.phase is not HubPhase.RECOVER:
            self._recovering_since_ns = now_ns
            return False
        if not has_elapsed(now_ns, self._recovering_since_ns, self._config.recover_wait_ns):
            return False
        return self._roll_back(candidates)

    def _holders(self, candidates: Sequence[int]) -> list[int]:
        return [worker for worker in candidates if self._holds_state(worker)]

    def _holds_state(self, worker: int) -> bool:
        """Return whether a worker can provide the state from which the current step starts."""
        status = self._statuses[worker]
        start_digest = self.journal.fresh
        last_commit = self.journal.last
        states = (status.live, status.disk)
        if start_digest is not None:
            if self.step == 0:
                return True  # every worker can compute the initial state
            # This generation has no commit yet, so a copy may still carry an older generation.
            return any(held.step == self.step and held.digest == start_digest for held in states)
        for held in states:
            if held.generation == self.journal.generation and held.step == self.step:
                return True
        # A member of the last commit has prepared that update, and applies it when it gets the view.
        return last_commit is not None and Member(worker, status.incarnation) in last_commit.members

    def _donors(self, candidates: Sequence[int]) -> list[int]:
        """Return the workers from whose state the job can continue. A planted bug overrides this."""
        return self._holders(candidates)

    def _choose_rollback_target(self, offers: Sequence[tuple[int, Holding]]) -> Holding:
        return max((offer for _, offer in offers), key=lambda offer: offer.step)

    def _roll_back(self, candidates: Sequence[int]) -> bool:
        """Begin a generation from the candidates' newest usable state. Return False if there is none."""
        offers = [(worker, offer) for worker in candidates for offer in self._usable_states(self._statuses[worker])]
        if not offers:
            return False
        chosen = self._choose_rollback_target(offers)
        self.journal.roll_back(chosen.step, chosen.digest)
        offer_records: list[list[str | int]] = [
            [self._job.name(worker), self._statuses[worker].incarnation, held.generation, held.step, held.digest.hex()]
            for worker, held in offers
        ]
        self._out.append(TrainRollback(self.journal.generation, chosen.step, chosen.digest.hex(), offer_records))
        return True

    def _usable_states(self, status: WorkerStatus) -> list[Holding]:
        """Return a worker's states that are usable for a rollback: those whose digests the journal knows."""
        states = (Holding(generation=0, step=0, digest=self._job.start_digest), status.disk, status.live)
        return [held for held in states if self.journal.known.get(held.step) == held.digest]

    def snapshot(self) -> dict[str, Any]:
        """Add the donor and the ready members to the hub's snapshot."""
        ready = [self._job.name(worker) for worker in sorted(self._ready)]
        return super().snapshot() | {"donor": self._job.name(self._donor), "ready": ready}
