"""The coordinator of a training job: failure detection, membership and commits.

The hub learns of workers from their heartbeats, and issues views: numbered lists of the worker
processes (members) that train together. When a member fails or a step misses its deadline, the hub
issues a new view, whose members retry the step. `Admission` chooses those members. `RingHub` and
`ServerHub` add how a step is carried out.

An attempt is the triple (generation, view, step), where the generation counts rollbacks. It is
`head[:3]` of every message, and later attempts compare greater. Workers are referred to by index,
and a worker's incarnation grows with each restart.

Safety never depends on time. Leases and timeouts only decide when the hub tries another view.

A worker is *live* while its last heartbeat is no older than the lease, and is a *candidate* if it is
also not shutting down. A *joiner* is a candidate that waits for a place in the view. `Admission`
prefers to exclude *blamed* workers until the step commits, and *held-off* workers until a backoff ends.

For example, w1 crashes during step 7 of view 3. When its lease expires, `_replace_lost` blames it,
and `_form_view` issues view 4, which retries step 7 without w1. After its restart, w1 becomes a joiner,
and the next commit is followed by view 5 with w1. Every change of members goes through `_form_view`.
"""

from collections.abc import Sequence
from enum import Enum, auto
from typing import Any, Final, Literal

import msgspec

from simharness.systems.training.admission import Admission, Culprits
from simharness.systems.training.events import Effect, TrainCommit, TrainEvict, TrainOverdue, TrainPause, TrainView
from simharness.systems.training.job import Job, has_elapsed
from simharness.systems.training.messages import HUB, LEFT, Contribution, Header, Heartbeat, Holding, Message
from simharness.systems.training.plan import Member
from simharness.systems.training.storage import CheckpointDisk, Journal
from simharness.systems.training.worker import Process, staleness_reason, with_flags

LISTEN_TICKS: Final = 2
"""A new hub collects heartbeats for this many ticks, or its first view would have only one worker."""

PauseReason = Literal["min_workers", "no_samples", "no_state"]
ViewReason = Literal["start", "resumed", "joined", "left", "member_lost", "new_incarnation", "deadline", "evicted"]
"""Why the hub forms a view, as written in the `TrainView` record."""


class HubPhase(Enum):
    """The hub starts in LISTEN, and then moves among the other phases. Only OPEN has a view."""

    LISTEN = auto()
    PAUSED = auto()
    """There are fewer than `min_workers` candidates, or none of them has samples."""
    RECOVER = auto()
    """No candidate has the state from which the next step starts."""
    OPEN = auto()


class WorkerStatus(msgspec.Struct):
    """What the hub knows about the newest process of a worker."""

    incarnation: int
    heard_ns: int
    """When the last heartbeat arrived. The worker's lease runs from this time."""
    live: Holding
    """The state in the worker's memory."""
    disk: Holding
    """The state in the worker's checkpoint."""
    position: tuple[int, int, int, int, int]
    """The furthest (generation, view, step, phase, round) that the worker has reported."""
    moved_ns: int
    """When `position` last advanced."""
    told_ns: int
    """When the hub last sent the worker its view or parameters."""
    is_leaving: bool = False
    """Whether the worker is shutting down, and so is excluded from the next view."""


class _StepDeadline:
    """The adaptive timeout of a step. Each attempt calls `restart`, and a commit calls `shorten`."""

    def __init__(self, min_timeout_ns: int) -> None:
        self._min_timeout_ns = min_timeout_ns
        self.timeout_ns = min_timeout_ns
        self.started_ns = 0

    def restart(self, now_ns: int) -> None:
        self.started_ns = now_ns

    def extend(self) -> None:
        """Double the timeout after a missed deadline, because the job may be slow rather than stuck."""
        self.timeout_ns *= 2

    def shorten(self, committed_ns: int) -> None:
        """Reduce an extended timeout to twice the duration of the step that has just been committed."""
        took_ns = committed_ns - self.started_ns
        self.timeout_ns = max(self._min_timeout_ns, min(self.timeout_ns, 2 * took_ns))


class Hub(Process):
    """The part of the hub that both strategies share.

    `members` is sorted by worker index, and is empty unless the phase is OPEN. Every member has an
    entry in `_statuses`. Views and commits go to the journal before they are announced, so a restarted
    hub never contradicts itself. What it knew about the workers is rebuilt from heartbeats.

    A subclass starts each attempt with `_start_deadline`. To finish a step, it calls `_commit` and then
    `_apply_joins_and_leaves`. That call may form a view, and so runs `_on_view_formed` before it returns.
    Messages and trace records are queued in `_out`, and the host carries them out after the input.
    """

    def __init__(self, job: Job, disk: CheckpointDisk) -> None:
        super().__init__(job, disk)
        self.journal = job.class_of(Journal)(disk, guards=job.config.guards, start=job.start_digest)
        self.phase = HubPhase.LISTEN
        self.members: tuple[Member, ...] = ()
        self._listen_ticks_left = LISTEN_TICKS
        self._statuses: dict[int, WorkerStatus] = {}
        self._admission = Admission(job.config.hold_off_ns)
        self._joiners: dict[int, int] = {}
        """Since when each eligible worker outside the view has been waiting to join."""
        self._last_tick_ns = 0
        self._announced_attempt: tuple[int, int, int] = (0, 0, 0)
        """The attempt that the members were last told to work on."""
        self._deadline = _StepDeadline(job.config.step_timeout_ns)

    # --- inputs -----------------------------------------------------------------------------------------------------

    def tick(self, now_ns: int) -> list[Effect]:
        """Check leases and deadlines, and form a new view if one is needed."""
        self._observe_clock(now_ns)
        if self._listen_ticks_left:
            self._listen_ticks_left -= 1
            if not self._listen_ticks_left:
                self._on_listening_ended()
                self._form_view(now_ns, "start")
        elif self.phase is HubPhase.OPEN:
            self._review_members(now_ns)
        else:
            self._form_view(now_ns, "resumed")
        if self.phase is HubPhase.OPEN:
            self._advance_step(now_ns)
        return self._take_effects()

    def leave(self, now_ns: int) -> list[Effect]:
        """Shut down at once, since the journal is already durable."""
        del now_ns
        self._shut_down()
        return self._take_effects()

    def snapshot(self) -> dict[str, Any]:
        """Describe the hub's phase, its view and the workers that it knows."""
        known_workers = [Member(worker, status.incarnation) for worker, status in sorted(self._statuses.items())]
        return {
            "phase": self.phase.name,
            "incarnation": self.incarnation,
            "generation": self.journal.generation,
            "view": self.journal.view,
            "step": self.step,
            "members": self._job.members_record(self.members),
            "heard": self._job.members_record(known_workers),
        }

    @property
    def step(self) -> int:
        """The step that is to be committed next."""
        return self.journal.step

    # Hooks for the two strategies

    def _on_listening_ended(self) -> None:
        """Prepare for the first view. Called once, when the LISTEN phase ends."""

    def _has_state(self, workers: Sequence[int]) -> bool:
        """Return whether a view of these workers would have the state of the step."""
        raise NotImplementedError

    def _recover_state(self, candidates: Sequence[int], now_ns: int) -> bool:
        """Try to get a state from which these workers can continue. Return whether there is one."""
        del now_ns
        return self._has_state(candidates)

    def _find_blockers(self) -> list[Culprits]:
        """Return the members and links for which the step waits."""
        raise NotImplementedError

    def _still_needs(self, worker: int) -> bool:
        """Return whether a worker that wants to shut down must keep running for now."""
        return self._find_member(worker) is not None

    def _on_view_formed(self, now_ns: int) -> None:
        """Set the members of a newly issued view to work."""
        raise NotImplementedError

    def _advance_step(self, now_ns: int) -> None:
        """Start or commit a step, if the conditions for that are met."""
        raise NotImplementedError

    def _in_step(self) -> bool:
        """Return whether the members of the view work on a step."""
        raise NotImplementedError

    def _remind(self, worker: int, now_ns: int) -> None:
        """Resend the current instructions to a worker whose heartbeat shows an older attempt."""
        raise NotImplementedError

    # Heartbeats and leases

    def _on_message(self, message: Message, now_ns: int) -> None:
        """Handle a heartbeat. Subclasses handle the other messages."""
        if isinstance(message, Heartbeat):
            self._on_heartbeat(message, now_ns)

    def _on_heartbeat(self, message: Heartbeat, now_ns: int) -> None:
        """Renew the sender's lease, and react if it is leaving, has restarted or lags behind."""
        head = message.head
        worker = head.sender
        status = self._statuses.get(head.sender)
        position = (*head[:3], message.phase, message.round)
        if status is None or head.incarnation > status.incarnation:
            status = WorkerStatus(
                incarnation=head.incarnation,
                heard_ns=now_ns,
                live=message.live,
                disk=message.disk,
                position=position,
                moved_ns=now_ns,
                # Backdated, so that the first reminder need not wait.
                told_ns=now_ns - self._config.retry_ns,
            )
            self._register_process(worker, status)
        elif head.incarnation < status.incarnation:
            self._reject(self.step, head, "old_incarnation")
            return

        status.heard_ns = now_ns
        status.live = message.live
        status.disk = message.disk
        if position > status.position:
            status.position = position
            status.moved_ns = now_ns
        if head.flags:  # LEAVING or LEFT
            status.is_leaving = True
            self._answer_leaving(message, now_ns)
        if self.phase is not HubPhase.OPEN:
            return

        member = self._find_member(worker)
        if member is None and status.is_leaving:
            return
        if member is not None and not self._job.has_incarnation(member, head.incarnation):
            self._replace_lost(now_ns, "new_incarnation")
        elif head[:3] < self._announced_attempt and has_elapsed(now_ns, status.told_ns, self._config.retry_ns):
            self._remind(worker, now_ns)

    def _register_process(self, worker: int, status: WorkerStatus) -> None:
        """Start tracking a new process, replacing any earlier process of the same worker."""
        self._statuses[worker] = status

    def _answer_leaving(self, message: Heartbeat, now_ns: int) -> None:
        """Echo a leaving worker's heartbeat, with the flag LEFT once the worker may stop."""
        worker = message.head.sender
        # A member normally finishes its step first. `_apply_joins_and_leaves` removes it after the commit.
        if self._find_member(worker) is not None and (message.head.flags == LEFT or not self._in_step()):
            self._replace_lost(now_ns, "left")
        self._send(worker, message if self._still_needs(worker) else with_flags(message, LEFT))

    def _observe_clock(self, now_ns: int) -> None:
        """Store the time of this tick. If the clock went back, restart the leases and deadlines."""
        if now_ns < self._last_tick_ns:
            for status in self._statuses.values():
                status.heard_ns = status.moved_ns = now_ns
            self._deadline.restart(now_ns)
            self._joiners = dict.fromkeys(self._joiners, now_ns)
        self._last_tick_ns = now_ns

    def _live_workers(self, now_ns: int) -> list[int]:
        lease_ns = self._config.lease_ns
        return [worker for worker, status in sorted(self._statuses.items()) if now_ns - status.heard_ns <= lease_ns]

    def _candidates(self, now_ns: int) -> list[int]:
        """Return the workers that may be in the next view: alive, and not leaving."""
        return [worker for worker in self._live_workers(now_ns) if not self._statuses[worker].is_leaving]

    def _can_continue_with(self, workers: Sequence[int]) -> bool:
        """Return whether the job can continue with these workers."""
        quorum = len(workers) >= self._config.min_workers
        return quorum and self._job.planner.has_samples(workers) and self._has_state(workers)

    def _find_member(self, worker: int) -> Member | None:
        for member in self.members:
            if member.worker == worker:
                return member
        return None

    def _is_member(self, head: Header) -> bool:
        return self._job.includes(self.members, head.sender, head.incarnation)

    def _update_joiners(self, now_ns: int) -> None:
        joiners = {}
        for worker in self._candidates(now_ns):
            if self._find_member(worker) is not None:
                continue
            if self._admission.is_blamed(worker) or self._admission.is_held_off(worker, now_ns):
                continue
            joiners[worker] = self._joiners.get(worker, now_ns)
        self._joiners = joiners

    def _review_members(self, now_ns: int) -> None:
        """Replace members that are gone or miss the deadline. Admit workers that have waited long enough."""
        self._update_joiners(now_ns)
        alive = self._live_workers(now_ns)
        if any(member.worker not in alive for member in self.members):
            self._replace_lost(now_ns, "member_lost")
        elif self._is_overdue(now_ns):
            blockers = self._find_blockers()
            for culprits in blockers:
                self._out.append(TrainOverdue(self.step, [self._job.name(worker) for worker in culprits]))
            self._deadline.extend()
            self._replace_culprits(blockers, now_ns, "deadline")
        elif any(has_elapsed(now_ns, since_ns, self._config.join_max_wait_ns) for since_ns in self._joiners.values()):
            # A new view aborts the step, so joiners normally wait for the next commit.
            self._form_view(now_ns, "joined")

    # Failures

    def _start_deadline(self, now_ns: int) -> None:
        """Start the deadline of the current attempt. Call this when announcing it to the members."""
        self._announced_attempt = (self.journal.generation, self.journal.view, self.step)
        self._deadline.restart(now_ns)

    def _is_overdue(self, now_ns: int) -> bool:
        """Return whether the step is waiting for members, and none has advanced within the timeout."""
        moved_ns = max(
            [self._deadline.started_ns, *[self._statuses[member.worker].moved_ns for member in self.members]]
        )
        return now_ns - moved_ns >= self._deadline.timeout_ns and self._in_step() and bool(self._find_blockers())

    def _is_lost(self, member: Member, candidates: Sequence[int]) -> bool:
        """Return whether a member has lost its lease, is shutting down or has restarted."""
        status = self._statuses[member.worker]
        return member.worker not in candidates or not self._job.has_incarnation(member, status.incarnation)

    def _replace_lost(self, now_ns: int, reason: ViewReason) -> None:
        """Form a view after the loss of members. They are blamed if that aborts a step."""
        candidates = self._candidates(now_ns)
        culprits: list[Culprits] = []
        if self._in_step():
            culprits = [(member.worker,) for member in self.members if self._is_lost(member, candidates)]
        self._replace_culprits(culprits, now_ns, reason)

    def _replace_culprits(self, culprits: Sequence[Culprits], now_ns: int, reason: ViewReason) -> None:
        """Blame failed workers `(worker,)` and broken links `(waiting, awaited)`, then form a view."""
        unblamed = [worker for worker in self._candidates(now_ns) if (worker,) not in culprits]
        if not self._can_continue_with(unblamed):
            # The job cannot do without these workers, and the fault may be the hub's. Blame only links.
            culprits = [workers for workers in culprits if len(workers) > 1]
        self._admission.blame(culprits)
        self._form_view(now_ns, reason)

    def _choose_members(self, candidates: Sequence[int], now_ns: int, reason: ViewReason) -> list[int]:
        """Return the workers of the next view, and hold off the blamed members that are not among them."""
        last_commit = self.journal.last
        proven = [member.worker for member in last_commit.members] if last_commit else []
        chosen = self._admission.choose(candidates, proven, self._can_continue_with, now_ns)
        for member in self.members:
            if member.worker not in chosen and self._admission.is_blamed(member.worker):
                lost = self._is_lost(member, candidates)
                self._admission.hold_off(member.worker, now_ns, crashed=lost)
                if not lost:
                    why = "late" if reason == "deadline" else "suspected"
                    self._out.append(TrainEvict(self.step, self._job.name(member.worker), why))
        return chosen

    # Views and commits

    def _apply_joins_and_leaves(self, now_ns: int) -> bool:
        """After a commit, form a view if any worker wants to leave or join. Return whether one did."""
        is_leaving = any(self._statuses[member.worker].is_leaving for member in self.members)
        if not is_leaving and not self._joiners:
            return False
        self._form_view(now_ns, "left" if is_leaving else "joined")
        return True

    def _form_view(self, now_ns: int, reason: ViewReason) -> None:
        """Issue a view, unless there are too few candidates or they lack the state to continue from."""
        candidates = self._candidates(now_ns)
        if len(candidates) < self._config.min_workers:
            self._suspend_training(HubPhase.PAUSED, "min_workers")
            return
        if not self._job.planner.has_samples(candidates):
            self._suspend_training(HubPhase.PAUSED, "no_samples")
            return
        if not self._recover_state(candidates, now_ns):
            self._suspend_training(HubPhase.RECOVER, "no_state")
            return
        chosen = self._choose_members(candidates, now_ns, reason)
        self.members = tuple([Member(worker, self._statuses[worker].incarnation) for worker in chosen])
        self.journal.issue(self.members)
        self.phase = HubPhase.OPEN
        self._joiners = {}
        members = self._job.members_record(self.members)
        self._out.append(TrainView(self.journal.generation, self.journal.view, self.step, members, reason))
        self._on_view_formed(now_ns)

    def _suspend_training(self, phase: HubPhase, why: PauseReason) -> None:
        """Drop the view and enter PAUSED or RECOVER. Each following tick tries to form a view again."""
        if self.phase is not phase:
            self.phase = phase
            self.members = ()
            self._admission.forget()
            self._out.append(TrainPause(self.step, None, why))

    def _commit(
        self, reduction: bytes, base: bytes, epoch: int, contributions: Sequence[Contribution], *, count: int
    ) -> None:
        """Make the current step durable and record it. The caller tells the workers afterwards.

        Args:
            reduction: The digest of the contributions and their summed gradient.
            base: The digest of the state from which the step starts.
            epoch: The epoch of the step's samples.
            contributions: The gradients in the sum.
            count: The total number of samples.
        """
        generation = self.journal.generation
        view = self.journal.view
        step = self.step
        self.journal.commit(reduction, base, self.members)
        self._admission.forget()
        self._deadline.shorten(self._last_tick_ns)
        contribution_records: list[list[str | int]] = [
            [self._job.name(worker), incarnation, seq, samples] for worker, incarnation, seq, samples in contributions
        ]
        self._out.append(TrainCommit(generation, view, step, epoch, base.hex(), contribution_records, count))

    # Message headers

    def _make_header(self, flags: int = 0) -> Header:
        return Header(self.journal.generation, self.journal.view, self.step, self.incarnation, HUB, flags)

    def _check_header(self, head: Header) -> str | None:
        """Return why a message about the current step is rejected, or None if it is accepted."""
        if head[:3] != (self.journal.generation, self.journal.view, self.step):
            return staleness_reason(head, self._make_header())
        if not self._is_member(head):
            return "not_member" if self._find_member(head.sender) is None else "old_incarnation"
        return None
