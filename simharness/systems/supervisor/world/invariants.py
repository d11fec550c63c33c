"""Check the supervisor's safety invariants during a simulated run.

The world notifies `InvariantChecker` of acknowledged events in the job's record (its event log), of
changes in the scheduler, and of the supervisors' calls. Each invariant is checked at the transition
that can break it. §12 of the design lists the invariants by number.

This module deliberately imports nothing from the supervisor. It derives its own state from raw JSON
events, so a bug in the supervisor's transition rules cannot hide a violation. In those events, "n"
is the number of a *submission* (one try at running the job), and "a" the number of an *attempt*
(one Start call for it). A Start creates a *gated* scheduler object, which cannot run until it is
opened. Only a submission's *canonical* object may be opened, and the others are *retired*. An
*incarnation* is one start of a process.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

PlainEvent = Mapping[str, Any]
Batch = Any
"""A batch of events. The checker only compares batches, or converts them with a `Plain` function."""

Plain = Callable[[Batch], Sequence[PlainEvent]]

KIND: Final = "event"
"""The field of a record event that names what happened."""

_LAUNCHES: Final = frozenset({"submission_authorised", "attempt_authorised", "open_authorised"})
"""The events that are illegal while the record says held."""
_AFTER_CANCEL: Final = frozenset(
    {
        "submission_authorised",
        "attempt_authorised",
        "open_authorised",
        "call_authorised",
        "object_chosen",
        "fence_authorised",
        "resubmit_requested",
    }
)
"""The events that are illegal once the job is cancelled."""


class _Proposal(NamedTuple):
    """What a process could have known when it proposed a batch."""

    batch: Batch
    listed: tuple[str, ...]
    """The objects listed by the proposer's latest Find."""
    durable_at_lookup: int
    """The newest durable checkpoint step when the proposer last listed the checkpoints."""
    durable_at_proposal: int
    """The newest durable checkpoint step when the batch was proposed."""


class Violation(Exception):  # noqa: N818  # what the design calls it
    """An invariant is broken. `invariant` is its number, "X1" to "X3" or "L"."""

    def __init__(self, invariant: str, message: str) -> None:
        super().__init__(f"invariant {invariant}: {message}")
        self.invariant = invariant
        self.message = message


class ObjectMirror:
    """The checker's copy of a scheduler object. `BackendObject` explains the fields."""

    __slots__ = ("alive", "bit", "gated", "held", "name", "opened", "revived", "running", "submission")

    def __init__(self, name: str) -> None:
        self.name = name
        self.submission = int(name.split("/", 1)[0])
        self.alive = True
        self.gated = True
        self.opened = False
        self.held = False
        self.bit = False
        self.revived = False
        self.running = False

    @property
    def can_run(self) -> bool:
        """Whether the object can run, or could if the scheduler wanted."""
        return self.alive and (self.opened or not self.gated)


class InvariantChecker:
    """Mirrors the acknowledged record and the scheduler, and raises `Violation` on a broken invariant.

    Notifications must arrive in the order in which things happen: `proposed` before `acknowledge`,
    `created` before `changed`, and `read_begins` before `read_ends`.

    Args:
        plain: Gives a batch as plain JSON values.
        skip: The invariants to ignore, to test whether another invariant catches the same bug.
    """

    def __init__(self, plain: Plain, skip: Iterable[str] = ()) -> None:
        self._plain = plain
        self._skip = frozenset(skip)
        self.acknowledged: list[Batch] = []
        self.violated: str | None = None
        """The invariant that was found broken."""

        # What the acknowledged record says.
        self.outcome: str | None = None
        self.settled = False
        self.cleaned = False
        self.held = False
        self.manual = False
        """Whether only the operator may abandon an attempt."""
        self.any_abandon = False
        self._cancel_version: int | None = None
        self._retry_bound = 3
        self._current_submission = 0
        self._attempts: set[tuple[int, int]] = set()
        """The authorised attempts, as (submission, attempt)."""
        self._canonical_by_submission: dict[int, str] = {}
        self._retired: set[str] = set()
        self._verified: set[str] = set()
        """The objects recorded as having ended for good."""
        self._known_objects: set[str] = set()
        self._fenced: set[int] = set()
        """The submissions that were given up because their node was lost."""
        self.over: set[int] = set()
        """The submissions that have ended or used up their attempts."""
        self._ceased: set[int] = set()
        """The submissions whose hold ended because none of their processes was left ("cessation")."""

        # The true state of the scheduler and of the checkpoint disk.
        self.objects: dict[str, ObjectMirror] = {}
        self._runnable_objects: set[str] = set()
        self._trainers: set[str] = set()
        self._durable_steps: set[int] = {0}
        """Step 0 stands for starting without a checkpoint."""
        self.greatest_durable = 0

        # What the processes have sent and seen.
        self._started_attempts: set[tuple[int, int]] = set()
        self._opens_sent: set[str] = set()
        self._last_listing: dict[str, tuple[str, ...]] = {}
        """The objects that each incarnation's latest Find listed."""
        self._durable_at_lookup: dict[str, int] = {}
        """The value of `greatest_durable` when each incarnation last listed the checkpoints."""
        self._proposals_by_version: dict[int, list[_Proposal]] = {}
        self._refused: set[str] = set()
        """The incarnations that have rejected the record as corrupt."""
        self._tampered = False
        self._reads_after_tampering: set[str] = set()
        """The incarnations whose current read began after the tampering, and so must fail."""
        self._event_handlers: dict[str, Callable[[PlainEvent, int], None]] = {
            "job_declared": self._on_declared,
            "submission_authorised": self._on_submission,
            "attempt_authorised": self._on_attempt,
            "attempt_abandoned": self._on_abandoned,
            "object_seen": self._on_seen,
            "object_chosen": self._on_chosen,
            "object_retired": self._on_retired,
            "fence_authorised": self._on_fence,
            "submission_ended": self._on_over,
            "launch_exhausted": self._on_over,
            "stop_verified": self._on_verified,
            "object_gone": self._on_verified,
            "hold": self._on_hold,
            "release": self._on_release,
            "resubmit_requested": self._on_resubmit,
            "cancel_requested": self._on_cancel,
            "give_up": self._on_outcome,
            "outcome_decided": self._on_outcome,
            "cleanup_completed": self._on_cleanup,
            "settled": self._on_settled,
        }

    @property
    def cancelled(self) -> bool:
        """Whether the acknowledged record holds a cancel."""
        return self._cancel_version is not None

    def fail(self, invariant: str, message: str) -> None:
        """Report a violation, or return normally if the invariant is skipped.

        Raises:
            Violation: Unless the invariant is skipped.
        """
        if invariant not in self._skip:
            raise self.broken(invariant, message)

    def broken(self, invariant: str, message: str) -> Violation:
        """Mark an invariant as violated, even a skipped one, and return the exception to raise."""
        self.violated = invariant
        return Violation(invariant, message)

    # --- the record ----------------------------------------------------------------------------------------------

    def proposed(self, incarnation: str, version: int, batch: Batch) -> None:
        """Remember what a process could have known when it tried to commit `batch` as `version`."""
        durable_at_lookup = self._durable_at_lookup.get(incarnation, 0)
        proposal = _Proposal(batch, self._last_listing.get(incarnation, ()), durable_at_lookup, self.greatest_durable)
        self._proposals_by_version.setdefault(version, []).append(proposal)

    def acknowledge(self, version: int, batch: Batch) -> None:
        """Check and apply a batch that a commit has confirmed or a read has returned."""
        known = self.acknowledged
        if version <= len(known):
            if known[version - 1] is not batch and known[version - 1] != batch:
                self.fail("3", f"version {version} was acknowledged with another content before")
            return
        if version != len(known) + 1:
            self.fail("3", f"version {version} is acknowledged, but {len(known) + 1} never was")
        known.append(batch)
        handlers = self._event_handlers
        for event in self._plain(batch):
            kind = event[KIND]
            if self._cancel_version is not None and kind in _AFTER_CANCEL:
                self.fail("2", f"{kind} at version {version}, after the cancel at {self._cancel_version}")
            if self.held and kind in _LAUNCHES:
                self.fail("X3", f"{kind} at version {version}, while the record says held")
            handler = handlers.get(kind)
            if handler is not None:
                handler(event, version)

    def survived(self, batches: Sequence[Batch]) -> None:
        """Check that the batches left after a power cut include all acknowledged ones."""
        if self._tampered:
            return
        for index, batch in enumerate(self.acknowledged):
            if index >= len(batches) or batches[index] != batch:
                self.fail("3", f"version {index + 1} was acknowledged and is lost after a power cut")

    def _matching_proposals(self, version: int) -> list[_Proposal]:
        """Return the proposals that match an acknowledged batch.

        There can be several, because two processes may propose identical batches at the same time.
        """
        batch = self.acknowledged[version - 1]
        return [proposal for proposal in self._proposals_by_version.get(version, ()) if proposal.batch == batch]

    def _on_declared(self, event: PlainEvent, _version: int) -> None:
        self.manual = event["abandon"] == "manual"
        self._retry_bound = event["timing"]["retry_bound"]

    def _on_submission(self, event: PlainEvent, version: int) -> None:
        submission = event["n"]
        resume = event["resume"]
        self._current_submission = submission
        if submission > 1:
            durable_at_lookup = min(
                [proposal.durable_at_lookup for proposal in self._matching_proposals(version)], default=0
            )
            if resume < durable_at_lookup:
                self.fail(
                    "10",
                    f"submission {submission} resumes at {resume}, below the durable publication {durable_at_lookup}",
                )
            # This catches a supervisor that reuses an old lookup, which the check above would accept.
            durable_earlier = min(
                [proposal.durable_at_proposal for proposal in self._matching_proposals(version - 1)], default=0
            )
            if resume < durable_earlier:
                self.fail(
                    "10",
                    f"submission {submission} resumes at {resume}, {durable_earlier} was durable before version {version - 1}",
                )
            if resume not in self._durable_steps:
                self.fail("10", f"submission {submission} resumes at {resume}, which is not durable")

    def _on_attempt(self, event: PlainEvent, _version: int) -> None:
        self._attempts.add((event["n"], event["a"]))

    def _on_abandoned(self, _event: PlainEvent, _version: int) -> None:
        self.any_abandon = True

    def _on_seen(self, event: PlainEvent, _version: int) -> None:
        self._known_objects.add(event["obj"])

    def _on_chosen(self, event: PlainEvent, _version: int) -> None:
        submission = event["n"]
        obj = event["obj"]
        if self._canonical_by_submission.setdefault(submission, obj) != obj:
            self.fail(
                "12",
                f"submission {submission} had the canonical object {self._canonical_by_submission[submission]} and now has {obj}",
            )

    def _on_retired(self, event: PlainEvent, _version: int) -> None:
        self._retired.add(event["obj"])
        self._check_object(event["obj"])

    def _on_fence(self, event: PlainEvent, _version: int) -> None:
        self._fenced.add(event["n"])

    def _on_over(self, event: PlainEvent, _version: int) -> None:
        self.over.add(event["n"])

    def _on_verified(self, event: PlainEvent, _version: int) -> None:
        obj = event["obj"]
        self._verified.add(obj)
        job_object = self.objects.get(obj)
        if job_object is not None and job_object.bit and event[KIND] == "stop_verified":
            self.fail("X1", f"{obj} is recorded as stopped while its requeue bit is set")
        self._check_object(obj)

    def _on_hold(self, _event: PlainEvent, _version: int) -> None:
        self.held = True

    def _on_release(self, event: PlainEvent, _version: int) -> None:
        self.held = False
        if event["by"] == "cessation":
            if self._trainers:
                self.fail("X2", f"released by cessation while {', '.join(sorted(self._trainers))} is alive")
            self._ceased.add(self._current_submission)

    def _on_resubmit(self, _event: PlainEvent, _version: int) -> None:
        self.held = False

    def _on_cancel(self, _event: PlainEvent, version: int) -> None:
        if self._cancel_version is None:
            self._cancel_version = version

    def _on_outcome(self, event: PlainEvent, version: int) -> None:
        outcome = "gave_up" if event[KIND] == "give_up" else event["state"]
        if self.outcome is not None:
            self.fail("1", f"outcome {outcome} at version {version}; it was {self.outcome} already")
        self.outcome = outcome

    def _on_cleanup(self, _event: PlainEvent, version: int) -> None:
        self.cleaned = True
        for obj in sorted(
            self._known_objects.union(*[proposal.listed for proposal in self._matching_proposals(version)])
        ):
            job_object = self.objects.get(obj)
            if job_object is not None and job_object.alive:
                self.fail("16", f"clean-up is complete while {obj} is alive")
        self._check_runnable_objects()

    def _on_settled(self, _event: PlainEvent, _version: int) -> None:
        self.settled = True
        self._check_runnable_objects()
        self._check_nothing_alive()

    # --- ground truth --------------------------------------------------------------------------------------------

    def created(self, obj: str, *, gated: bool) -> None:
        """A Start has created an object of the job."""
        job_object = self.objects[obj] = ObjectMirror(obj)
        if not gated:
            job_object.gated = False
            job_object.opened = True
            self._check_object(obj)
        if self.settled:
            self._check_nothing_alive()

    def changed(self, obj: str, field: str, old: Any, new: Any) -> None:
        """Mirror and check a change to `state`, `gated`, `opened`, `held`, `bit` or `revived`."""
        job_object = self.objects[obj]
        if field == "state":
            job_object.running = new == "running"
            alive = new != "ended"
            revives_or_runs = alive and (not job_object.alive or job_object.running)
            if job_object.submission in self._ceased and revives_or_runs and old != "stopping":
                self.fail("X2", f"{obj} lives on after its submission was released by cessation")
            job_object.alive = alive
        elif field == "held":
            must_stay_held = self.held and self._cancel_version is None and self.outcome is None
            if job_object.alive and old and must_stay_held:
                self.fail("15", f"the hold of {obj} is undone while the record says held")
            job_object.held = new
            return
        else:
            setattr(job_object, field, new)
            if field == "bit":
                return
        self._check_object(obj)

    def trainer(self, key: str, *, alive: bool) -> None:
        """A trainer has started or ended."""
        if alive:
            self._trainers.add(key)
        else:
            self._trainers.discard(key)

    def durable(self, steps: Iterable[int]) -> None:
        """Checkpoints of these steps are durable from now on."""
        self._durable_steps.update(steps)
        self.greatest_durable = max(self._durable_steps)

    def listed(self, steps: Iterable[int]) -> None:
        """Check that the checkpoints left after a power cut include the newest durable one."""
        if self.greatest_durable and self.greatest_durable not in steps:
            self.fail("10", f"the durable publication {self.greatest_durable} is lost after a power cut")

    def stop_landed(self, obj: str) -> None:
        """Check that a Stop does not hit the object that is supposed to be running."""
        job_object = self.objects.get(obj)
        if job_object is not None and job_object.alive and self.running_canonical() == obj:
            self.fail("5", f"a Stop lands on {obj}, the canonical object of the running submission")

    def running_canonical(self) -> str | None:
        """Return the canonical object of the running submission, if there is one."""
        submission = self._current_submission
        if (
            self._cancel_version is not None
            or self.outcome is not None
            or submission in self._fenced
            or submission in self.over
        ):
            return None
        return self._canonical_by_submission.get(submission)

    # --- calls and reads -----------------------------------------------------------------------------------------

    def issued(self, incarnation: str, version: int, call: str, subject: str) -> None:
        """Check a scheduler call that a supervisor decided on after reading the record at `version`."""
        if incarnation in self._refused:
            self.fail("8", f"{incarnation} sends {call} after it refused the record")
        if call == "Open":
            self._opens_sent.add(subject)
            if self._cancel_version is not None and self._cancel_version <= version:
                self.fail("13", f"Open of {subject} from version {version}, the cancel is at {self._cancel_version}")
        elif call == "Start":
            submission, attempt = map(int, subject.split("/"))
            if (submission, attempt) in self._started_attempts:
                self.fail("14", f"a second Start of attempt {subject}")
            if (submission, attempt) not in self._attempts:
                self.fail("14", f"Start of attempt {subject}, which is not authorised")
            if attempt > self._retry_bound:
                self.fail("14", f"Start of attempt {subject}, beyond the bound of {self._retry_bound}")
            self._started_attempts.add((submission, attempt))

    def found(self, incarnation: str, objs: Sequence[str]) -> None:
        """A Find of the incarnation has listed these objects."""
        self._last_listing[incarnation] = tuple(objs)

    def resolves(self, incarnation: str) -> None:
        """Note that a supervisor lists the checkpoints. It must find those that are durable now."""
        self._durable_at_lookup[incarnation] = self.greatest_durable

    def tampered(self) -> None:
        """Note that a fault has corrupted the record, so every read that begins later must fail."""
        self._tampered = True

    def read_begins(self, incarnation: str) -> None:
        """A read of the record begins."""
        if self._tampered:
            self._reads_after_tampering.add(incarnation)

    def read_ends(self, incarnation: str, *, refused: bool) -> None:
        """A read of the record has succeeded, or has been refused as corrupt (invariant 8)."""
        if refused:
            self._refused.add(incarnation)
            if not self._tampered:
                self.fail("3", f"{incarnation} refuses a record that nobody has touched")
        elif incarnation in self._reads_after_tampering:
            self.fail("8", f"{incarnation} accepts a record that was tampered with")
        self._reads_after_tampering.discard(incarnation)

    # --- what must hold at any time ------------------------------------------------------------------------------

    def _check_object(self, obj: str) -> None:
        """Update `_runnable_objects` for an object, and check the invariants that the object can break."""
        job_object = self.objects.get(obj)
        if job_object is None:
            return
        if not job_object.can_run:
            self._runnable_objects.discard(obj)
            if job_object.opened:
                self._check_opened(job_object)
            if job_object.alive:
                if obj in self._verified:
                    self.fail("X1", f"{obj} is alive, but is recorded as stopped")
                if self.settled:
                    self._check_nothing_alive()
            return
        if obj in self._verified:
            self.fail("X1", f"{obj} is alive, but is recorded as stopped")
        self._check_opened(job_object)
        self._runnable_objects.add(obj)
        self._check_runnable_objects()

    def _check_opened(self, job_object: ObjectMirror) -> None:
        if job_object.name not in self._opens_sent and not job_object.revived:
            self.fail("4", f"{job_object.name} is open, but no Open was ever sent for it")
        if job_object.name in self._retired:
            self.fail("6", f"{job_object.name} is retired and opened")

    def _check_runnable_objects(self) -> None:
        """Check that at most one object can run, and none after settlement or clean-up."""
        runnable = self._runnable_objects
        if not runnable:
            return
        if len(runnable) > 1:
            self.fail("11", f"{' and '.join(sorted(runnable))} are opened and alive at once")
        if self.settled:
            self.fail("7", f"{min(runnable)} is alive and not gated after settlement")
        if self.cleaned:
            self.fail("16", f"{min(runnable)} is opened and alive after clean-up was complete")

    def _check_nothing_alive(self) -> None:
        """Check that not even a gated object outlives the settlement, under the manual policy.

        An abandoned Start may still create an object at any time, so runs with one are exempt.
        """
        if self.settled and self.manual and not self.any_abandon:
            for job_object in self.objects.values():
                if job_object.alive:
                    self.fail("7", f"{job_object.name} is alive after settlement, manual and without an Abandon")

    def everything(self) -> None:
        """Recheck all objects."""
        for obj in self.objects:
            self._check_object(obj)
        self._check_runnable_objects()
        self._check_nothing_alive()
