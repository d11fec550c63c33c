"""The hub under both strategies: it tracks live workers, forms views and writes the journal (design, section 7).

Safety never depends on time. Leases, waits and clocks only decide when the hub tries another view (T10).
"""

from collections.abc import Sequence
from enum import Enum, auto
from typing import Any, Final

import msgspec

from simharness.systems.training.events import Effect, TrainCommit, TrainEvict, TrainPause, TrainView
from simharness.systems.training.job import Job, over
from simharness.systems.training.messages import HUB, LEFT, Contribution, Header, Heartbeat, Holding, Message
from simharness.systems.training.plan import Member
from simharness.systems.training.storage import CheckpointDisk, Journal
from simharness.systems.training.worker import Process, older, with_flags

LISTEN_TICKS: Final = 2
"""How many ticks a hub listens after a start, so that its first view does not contain only the first worker heard."""

DEAF_LEASES: Final = 4
"""A member that sends heartbeats but has not followed the hub for so many leases is evicted."""


class HubPhase(Enum):
    """LISTEN -> (PAUSED | RECOVER | OPEN)."""

    LISTEN = auto()
    PAUSED = auto()
    """Fewer than `min_workers` candidates, or none that has samples: no view."""
    RECOVER = auto()
    """No worker that is heard has the state of the step: no view."""
    OPEN = auto()


class Heard(msgspec.Struct):
    """A worker according to its newest heartbeat."""

    incarnation: int
    heard_ns: int
    live: Holding
    disk: Holding
    head: Header
    phase: int
    round: int
    told_ns: int
    """When the hub last sent it its view."""
    behind_ns: int | None = None
    """Since when it has been behind the hub."""
    leaves: bool = False
    """Whether it was told to end: the next view is without it."""


class Hub(Process):
    """The base of both hubs."""

    def __init__(self, job: Job, disk: CheckpointDisk) -> None:
        super().__init__(job, disk)
        self.journal = job.class_of(Journal)(disk, guards=job.config.guards, start=job.start_digest)
        self.phase = HubPhase.LISTEN
        self.members: tuple[Member, ...] = ()
        self._listen = LISTEN_TICKS
        self._heard: dict[int, Heard] = {}
        self._put_out: dict[int, int] = {}
        self._joiners: dict[int, int] = {}
        self._now_ns = 0
        self._told: tuple[int, int, int] = (0, 0, 0)
        """Generation, view and step that were last sent to the members."""

    # --- inputs -----------------------------------------------------------------------------------------------------

    def tick(self, now_ns: int) -> list[Effect]:
        """Check the clock and every worker."""
        self._look_at_clock(now_ns)
        if self._listen:
            self._listen -= 1
            if not self._listen:
                self._started()
                self._form(now_ns, "start")
        elif self.phase is HubPhase.OPEN:
            self._review(now_ns)
        else:
            self._form(now_ns, "resumed")
        if self.phase is HubPhase.OPEN:
            self._advance(now_ns)
        return self._effects()

    def snapshot(self) -> dict[str, Any]:
        """Return phase, view, step and who was heard."""
        return {
            "phase": self.phase.name,
            "incarnation": self.incarnation,
            "generation": self.journal.generation,
            "view": self.journal.view,
            "step": self.step,
            "members": self._job.members_record(self.members),
            "heard": self._job.members_record(
                [Member(w, heard.incarnation) for w, heard in sorted(self._heard.items())]
            ),
        }

    @property
    def step(self) -> int:
        """The step that is to be committed next."""
        return self.journal.step

    # --- what a strategy adds ---------------------------------------------------------------------------------------

    def _started(self) -> None:
        """Act at the end of the listening time."""

    def _can_open(self, candidates: Sequence[int], now_ns: int) -> bool:
        """Tell whether one of these workers has the state of the step."""
        raise NotImplementedError

    def _opened(self, now_ns: int) -> None:
        """Act on a new view."""
        raise NotImplementedError

    def _advance(self, now_ns: int) -> None:
        """Perform the actions that are due now."""
        raise NotImplementedError

    def _in_step(self) -> bool:
        """Tell whether the members of the view work on a step."""
        raise NotImplementedError

    def _remind(self, worker: int, now_ns: int) -> None:
        """Send a worker that is behind its current view again."""
        raise NotImplementedError

    # --- who is there -----------------------------------------------------------------------------------------------

    def _message(self, message: Message, now_ns: int) -> None:
        """Take a heartbeat. The hub of a strategy takes the other messages."""
        if isinstance(message, Heartbeat):
            self._on_heartbeat(message, now_ns)

    def _on_heartbeat(self, message: Heartbeat, now_ns: int) -> None:
        head = message.head
        worker, heard = head.sender, self._heard.get(head.sender)
        if heard is None or head.incarnation > heard.incarnation:
            long_ago = now_ns - self._config.retry_ns
            heard = Heard(head.incarnation, now_ns, message.live, message.disk, head, 0, 0, long_ago)
            self._new_process(worker, heard)
        elif head.incarnation < heard.incarnation:
            self._reject(self.step, head, "old_incarnation")
            return
        heard.heard_ns, heard.live, heard.disk = now_ns, message.live, message.disk
        heard.head, heard.phase, heard.round = head, message.phase, message.round
        if head.flags:
            heard.leaves = True
            self._answer_leaving(message, now_ns)
        if self.phase is not HubPhase.OPEN:
            return
        member = self._member(worker)
        if member is not None and not self._job.is_process(member, head.incarnation):
            self._form(now_ns, "new_incarnation")
        elif member is None and heard.leaves:
            pass
        elif head[:3] >= self._told:
            heard.behind_ns = None
        else:
            if heard.behind_ns is None:
                heard.behind_ns = now_ns
            if over(now_ns, heard.told_ns, self._config.retry_ns):
                self._remind(worker, now_ns)

    def _new_process(self, worker: int, heard: Heard) -> None:
        """Forget all about the worker's earlier process."""
        self._heard[worker] = heard

    def _answer_leaving(self, message: Heartbeat, now_ns: int) -> None:
        """Return the heartbeat of a worker that leaves, with LEFT if it may end: no step needs it."""
        worker = message.head.sender
        if self._member(worker) is not None and (message.head.flags == LEFT or not self._in_step()):
            self._form(now_ns, "left")
        self._send(worker, message if self._member(worker) is not None else with_flags(message, LEFT))

    def _look_at_clock(self, now_ns: int) -> None:
        """Restart every wait if the clock went back."""
        if now_ns < self._now_ns:
            for heard in self._heard.values():
                heard.heard_ns = now_ns
                heard.behind_ns = None if heard.behind_ns is None else now_ns
            self._put_out = dict.fromkeys(self._put_out, now_ns)
            self._joiners = dict.fromkeys(self._joiners, now_ns)
        self._now_ns = now_ns

    def _alive(self, now_ns: int) -> list[int]:
        lease_ns = self._config.lease_ns
        return [w for w, heard in sorted(self._heard.items()) if now_ns - heard.heard_ns <= lease_ns]

    def _candidates(self, now_ns: int) -> list[int]:
        """Return the workers that may be in the next view: alive, not leaving, and not evicted recently."""
        wait = self._config.hold_off_ns
        self._put_out = {w: since for w, since in self._put_out.items() if now_ns - since < wait}
        return [w for w in self._alive(now_ns) if w not in self._put_out and not self._heard[w].leaves]

    def _member(self, worker: int) -> Member | None:
        for member in self.members:
            if member.worker == worker:
                return member
        return None

    def _is_member(self, head: Header) -> bool:
        return self._job.includes(self.members, head.sender, head.incarnation)

    def _review(self, now_ns: int) -> None:
        """Evict members that are gone, were restarted or do not follow. Admit workers that have waited long enough."""
        alive, candidates, gone = self._alive(now_ns), self._candidates(now_ns), ""
        for member in self.members:
            heard = self._heard[member.worker]
            if member.worker not in alive:
                gone = gone or "member_lost"
            elif not self._job.is_process(member, heard.incarnation):
                gone = gone or "new_incarnation"
            elif heard.behind_ns is not None and over(now_ns, heard.behind_ns, DEAF_LEASES * self._config.lease_ns):
                self._evict(member.worker, "deaf", now_ns)
                gone = gone or "evicted"
        since = self._joiners
        self._joiners = {w: since.get(w, now_ns) for w in candidates if self._member(w) is None}
        if gone:
            self._form(now_ns, gone)
        elif any(over(now_ns, at, self._config.join_max_wait_ns) for at in self._joiners.values()):
            self._form(now_ns, "joined")

    def _evict(self, worker: int, why: str, now_ns: int) -> None:
        self._put_out[worker] = now_ns
        self._heard[worker].behind_ns = None
        self._out.append(TrainEvict(self.step, self._job.name(worker), why))

    # --- views and commits ------------------------------------------------------------------------------------------

    def _renew(self, now_ns: int) -> bool:
        """Form a view after a commit, if a member leaves or a worker waits to join. Return whether that was so."""
        leaves = any(self._heard[member.worker].leaves for member in self.members)
        if not leaves and not self._joiners:
            return False
        self._form(now_ns, "left" if leaves else "joined")
        return True

    def _form(self, now_ns: int, reason: str) -> None:
        """Issue a view of all candidates, unless there are too few of them or they lack the state to continue from."""
        candidates = self._candidates(now_ns)
        if len(candidates) < self._config.min_workers:
            self._close(HubPhase.PAUSED, "min_workers")
            return
        if not self._job.planner.has_samples(candidates):
            self._close(HubPhase.PAUSED, "no_samples")
            return
        if not self._can_open(candidates, now_ns):
            self._close(HubPhase.RECOVER, "no_state")
            return
        self.members = tuple([Member(worker, self._heard[worker].incarnation) for worker in candidates])
        self.journal.issue(self.members)
        self.phase = HubPhase.OPEN
        self._joiners = {}
        for heard in self._heard.values():
            heard.behind_ns = None
        self._out.append(
            TrainView(
                self.journal.generation, self.journal.view, self.step, self._job.members_record(self.members), reason
            )
        )
        self._opened(now_ns)

    def _close(self, phase: HubPhase, why: str) -> None:
        if self.phase is not phase:
            self.phase, self.members = phase, ()
            self._out.append(TrainPause(self.step, None, why))

    def _commit(
        self, reduction: bytes, base: bytes, epoch: int, contributions: Sequence[Contribution], *, count: int
    ) -> None:
        """Commit the step: write it to the journal first, then record it. Messages follow."""
        generation, view, step = self.journal.generation, self.journal.view, self.step
        self.journal.commit(reduction, base, self.members)
        shown: list[list[str | int]] = [[self._job.name(each.worker), *each[1:]] for each in contributions]
        self._out.append(TrainCommit(generation, view, step, epoch, base.hex(), shown, count))

    # --- talking ----------------------------------------------------------------------------------------------------

    def _head(self, flags: int = 0) -> Header:
        return Header(self.journal.generation, self.journal.view, self.step, self.incarnation, HUB, flags)

    def _why_not(self, head: Header) -> str | None:
        """Return why a message about the current step is rejected, or None if it is accepted."""
        if head[:3] != (self.journal.generation, self.journal.view, self.step):
            return older(head, self._head())
        if not self._is_member(head):
            return "not_member" if self._member(head.sender) is None else "old_incarnation"
        return None
