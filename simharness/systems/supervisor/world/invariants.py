"""Check the supervisor's safety invariants during a simulated run.

The world notifies `InvariantChecker` of acknowledged events in the job's record (its event log), of
changes in the scheduler, and of the supervisors' calls. Each invariant is checked at the transition
that can break it. `Invariant` lists them.

This module deliberately imports nothing from the supervisor. It derives its own state from raw JSON
events, so a bug in the supervisor's transition rules cannot hide a violation. In those events, "n"
is the number of a *submission* (one try at running the job), and "a" the number of an *attempt*
(one Start call for it). A Start creates a *gated* scheduler object, which cannot run until it is
opened. Only a submission's *canonical* object may be opened, and the others are *retired*. An
*incarnation* is one start of a process.

A batch of events is *proposed* when a process tries to commit it, and *acknowledged* once a commit
or a read has confirmed it. Its *version* is its position in the record, from 1. The job is *settled*
when its record is closed. *Trainers* are the job's own processes, which write its checkpoints.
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


class Invariant:
    """The ids of the invariants, as numbered in §12 of the design. Reports and saved files contain them."""

    SINGLE_OUTCOME: Final = "1"
    NOTHING_AFTER_CANCEL: Final = "2"
    RECORD_IS_DURABLE: Final = "3"
    RUNS_ONLY_IF_OPENED: Final = "4"
    CANONICAL_NOT_STOPPED: Final = "5"
    RETIRED_NEVER_RUNS: Final = "6"
    IDLE_AFTER_SETTLEMENT: Final = "7"
    TAMPERING_IS_REFUSED: Final = "8"
    BATCHES_ARE_LEGAL: Final = "9"
    RESUMES_FROM_NEWEST: Final = "10"
    ONE_OBJECT_RUNS: Final = "11"
    CANONICAL_IS_FINAL: Final = "12"
    NO_OPEN_AFTER_CANCEL: Final = "13"
    ONE_START_PER_ATTEMPT: Final = "14"
    HOLD_IS_KEPT: Final = "15"
    CLEANUP_IS_COMPLETE: Final = "16"
    VERIFIED_STAYS_ENDED: Final = "X1"
    CESSATION_IS_FINAL: Final = "X2"
    NO_LAUNCH_WHILE_HELD: Final = "X3"
    LIVENESS: Final = "L"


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
    """An invariant is broken. `invariant` is one of the ids in `Invariant`."""

    def __init__(self, invariant: str, message: str) -> None:
        super().__init__(f"invariant {invariant}: {message}")
        self.invariant = invariant
        self.message = message


class ObjectMirror:
    """The checker's copy of a scheduler object. Its name is `<submission>/<attempt>/<id>`.

    Attributes:
        alive: It is pending, running or stopping.
        opened: It has been without its gate at some time.
        held: A Hold call keeps it in the queue.
        bit: The scheduler has permission to requeue it, even after its end.
        revived: It was requeued after its end, which removes the gate without an Open.
    """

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


class _StartChecker:
    """Checks that each Start is authorised, within the retry bound, and sent only once."""

    def __init__(self, fail: Callable[[str, str], None]) -> None:
        self._fail = fail
        self.retry_bound = 3
        """The maximum number of attempts per submission. The job's declaration sets it."""
        # Both hold (submission, attempt) pairs.
        self._authorised: set[tuple[int, int]] = set()
        self._sent: set[tuple[int, int]] = set()

    def authorise(self, *, submission: int, attempt: int) -> None:
        self._authorised.add((submission, attempt))

    def check_sent(self, subject: str) -> None:
        """Check the Start of the attempt `<submission>/<attempt>`."""
        submission, attempt = map(int, subject.split("/"))
        if (submission, attempt) in self._sent:
            self._fail(Invariant.ONE_START_PER_ATTEMPT, f"a second Start of attempt {subject}")
        if (submission, attempt) not in self._authorised:
            self._fail(Invariant.ONE_START_PER_ATTEMPT, f"Start of attempt {subject}, which is not authorised")
        if attempt > self.retry_bound:
            self._fail(
                Invariant.ONE_START_PER_ATTEMPT, f"Start of attempt {subject}, beyond the bound of {self.retry_bound}"
            )
        self._sent.add((submission, attempt))


class InvariantChecker:
    """Mirrors the acknowledged record and the scheduler, and raises `Violation` on a broken invariant.

    Notifications must arrive in the order in which things happen: `proposed` before `acknowledge`,
    `created` before `changed`, and `read_begins` before `read_ends`.

    The state has three parts. Only `acknowledge` and its `_on_*` handlers change the mirror of the
    record. The "ground truth" methods change the mirror of the scheduler and the checkpoints, and
    the remaining methods track what each process has sent and seen. An invariant that relates the
    record to an object can break from either side, so both sides call `_check_object`.

    A run reports only its first violation, so the order of the checks matters.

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
        self._current_submission = 0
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
        self._starts = _StartChecker(self.fail)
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
                self.fail(
                    Invariant.RECORD_IS_DURABLE, f"version {version} was acknowledged with another content before"
                )
            return
        if version != len(known) + 1:
            self.fail(Invariant.RECORD_IS_DURABLE, f"version {version} is acknowledged, but {len(known) + 1} never was")
        known.append(batch)
        handlers = self._event_handlers
        for event in self._plain(batch):
            kind = event[KIND]
            if self._cancel_version is not None and kind in _AFTER_CANCEL:
                self.fail(
                    Invariant.NOTHING_AFTER_CANCEL,
                    f"{kind} at version {version}, after the cancel at {self._cancel_version}",
                )
            if self.held and kind in _LAUNCHES:
                self.fail(Invariant.NO_LAUNCH_WHILE_HELD, f"{kind} at version {version}, while the record says held")
            handler = handlers.get(kind)
            if handler is not None:
                handler(event, version)

    def survived(self, batches: Sequence[Batch]) -> None:
        """Check that the batches left after a power cut include all acknowledged ones."""
        if self._tampered:
            return
        for index, batch in enumerate(self.acknowledged):
            if index >= len(batches) or batches[index] != batch:
                self.fail(
                    Invariant.RECORD_IS_DURABLE, f"version {index + 1} was acknowledged and is lost after a power cut"
                )

    def _matching_proposals(self, version: int) -> list[_Proposal]:
        """Return the proposals that match an acknowledged batch.

        There can be several, because two processes may propose identical batches at the same time.
        """
        batch = self.acknowledged[version - 1]
        return [proposal for proposal in self._proposals_by_version.get(version, ()) if proposal.batch == batch]

    def _on_declared(self, event: PlainEvent, _version: int) -> None:
        self.manual = event["abandon"] == "manual"
        self._starts.retry_bound = event["timing"]["retry_bound"]

    def _on_submission(self, event: PlainEvent, version: int) -> None:
        submission = event["n"]
        self._current_submission = submission
        if submission > 1:
            self._check_resume_point(submission, event["resume"], version)

    def _check_resume_point(self, submission: int, resume: int, version: int) -> None:
        """Check that a submission resumes from a durable checkpoint step, and overlooks no newer one.

        We cannot tell which of several identical proposals won, so the weakest requirement applies.
        """
        durable_at_lookup = min(
            [proposal.durable_at_lookup for proposal in self._matching_proposals(version)], default=0
        )
        if resume < durable_at_lookup:
            self.fail(
                Invariant.RESUMES_FROM_NEWEST,
                f"submission {submission} resumes at {resume}, below the durable publication {durable_at_lookup}",
            )
        # This catches a supervisor that reuses an old lookup, which the check above would accept.
        durable_earlier = min(
            [proposal.durable_at_proposal for proposal in self._matching_proposals(version - 1)], default=0
        )
        if resume < durable_earlier:
            self.fail(
                Invariant.RESUMES_FROM_NEWEST,
                f"submission {submission} resumes at {resume}, {durable_earlier} was durable before version {version - 1}",
            )
        if resume not in self._durable_steps:
            self.fail(
                Invariant.RESUMES_FROM_NEWEST, f"submission {submission} resumes at {resume}, which is not durable"
            )

    def _on_attempt(self, event: PlainEvent, _version: int) -> None:
        self._starts.authorise(submission=event["n"], attempt=event["a"])

    def _on_abandoned(self, _event: PlainEvent, _version: int) -> None:
        self.any_abandon = True

    def _on_seen(self, event: PlainEvent, _version: int) -> None:
        self._known_objects.add(event["obj"])

    def _on_chosen(self, event: PlainEvent, _version: int) -> None:
        submission = event["n"]
        obj = event["obj"]
        if self._canonical_by_submission.setdefault(submission, obj) != obj:
            self.fail(
                Invariant.CANONICAL_IS_FINAL,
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
            self.fail(Invariant.VERIFIED_STAYS_ENDED, f"{obj} is recorded as stopped while its requeue bit is set")
        self._check_object(obj)

    def _on_hold(self, _event: PlainEvent, _version: int) -> None:
        self.held = True

    def _on_release(self, event: PlainEvent, _version: int) -> None:
        self.held = False
        if event["by"] == "cessation":
            if self._trainers:
                self.fail(
                    Invariant.CESSATION_IS_FINAL,
                    f"released by cessation while {', '.join(sorted(self._trainers))} is alive",
                )
            self._ceased.add(self._current_submission)

    def _on_resubmit(self, _event: PlainEvent, _version: int) -> None:
        self.held = False

    def _on_cancel(self, _event: PlainEvent, version: int) -> None:
        if self._cancel_version is None:
            self._cancel_version = version

    def _on_outcome(self, event: PlainEvent, version: int) -> None:
        outcome = "gave_up" if event[KIND] == "give_up" else event["state"]
        if self.outcome is not None:
            self.fail(
                Invariant.SINGLE_OUTCOME, f"outcome {outcome} at version {version}; it was {self.outcome} already"
            )
        self.outcome = outcome

    def _on_cleanup(self, _event: PlainEvent, version: int) -> None:
        self.cleaned = True
        for obj in sorted(
            self._known_objects.union(*[proposal.listed for proposal in self._matching_proposals(version)])
        ):
            job_object = self.objects.get(obj)
            if job_object is not None and job_object.alive:
                self.fail(Invariant.CLEANUP_IS_COMPLETE, f"clean-up is complete while {obj} is alive")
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
                self.fail(
                    Invariant.CESSATION_IS_FINAL, f"{obj} lives on after its submission was released by cessation"
                )
            job_object.alive = alive
        elif field == "held":
            must_stay_held = self.held and self._cancel_version is None and self.outcome is None
            if job_object.alive and old and must_stay_held:
                self.fail(Invariant.HOLD_IS_KEPT, f"the hold of {obj} is undone while the record says held")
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
            self.fail(
                Invariant.RESUMES_FROM_NEWEST,
                f"the durable publication {self.greatest_durable} is lost after a power cut",
            )

    def stop_landed(self, obj: str) -> None:
        """Check that a Stop does not hit the object that is supposed to be running."""
        job_object = self.objects.get(obj)
        if job_object is not None and job_object.alive and self.running_canonical() == obj:
            self.fail(
                Invariant.CANONICAL_NOT_STOPPED,
                f"a Stop lands on {obj}, the canonical object of the running submission",
            )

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
            self.fail(Invariant.TAMPERING_IS_REFUSED, f"{incarnation} sends {call} after it refused the record")
        if call == "Open":
            self._opens_sent.add(subject)
            if self._cancel_version is not None and self._cancel_version <= version:
                self.fail(
                    Invariant.NO_OPEN_AFTER_CANCEL,
                    f"Open of {subject} from version {version}, the cancel is at {self._cancel_version}",
                )
        elif call == "Start":
            self._starts.check_sent(subject)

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
                self.fail(Invariant.RECORD_IS_DURABLE, f"{incarnation} refuses a record that nobody has touched")
        elif incarnation in self._reads_after_tampering:
            self.fail(Invariant.TAMPERING_IS_REFUSED, f"{incarnation} accepts a record that was tampered with")
        self._reads_after_tampering.discard(incarnation)

    # --- what must hold at any time ------------------------------------------------------------------------------

    def _check_object(self, obj: str) -> None:
        """Update `_runnable_objects` for an object, and check the invariants that the object can break."""
        job_object = self.objects.get(obj)
        if job_object is None:
            return
        if job_object.can_run:
            self._check_not_verified(obj)
            self._check_opened(job_object)
            self._runnable_objects.add(obj)
            self._check_runnable_objects()
            return
        self._runnable_objects.discard(obj)
        if job_object.opened:
            self._check_opened(job_object)
        if job_object.alive:  # It is still gated.
            self._check_not_verified(obj)
            self._check_nothing_alive()

    def _check_not_verified(self, live_obj: str) -> None:
        if live_obj in self._verified:
            self.fail(Invariant.VERIFIED_STAYS_ENDED, f"{live_obj} is alive, but is recorded as stopped")

    def _check_opened(self, job_object: ObjectMirror) -> None:
        if job_object.name not in self._opens_sent and not job_object.revived:
            self.fail(Invariant.RUNS_ONLY_IF_OPENED, f"{job_object.name} is open, but no Open was ever sent for it")
        if job_object.name in self._retired:
            self.fail(Invariant.RETIRED_NEVER_RUNS, f"{job_object.name} is retired and opened")

    def _check_runnable_objects(self) -> None:
        """Check that at most one object can run, and none after settlement or clean-up."""
        runnable = self._runnable_objects
        if not runnable:
            return
        if len(runnable) > 1:
            self.fail(Invariant.ONE_OBJECT_RUNS, f"{' and '.join(sorted(runnable))} are opened and alive at once")
        if self.settled:
            self.fail(Invariant.IDLE_AFTER_SETTLEMENT, f"{min(runnable)} is alive and not gated after settlement")
        if self.cleaned:
            self.fail(Invariant.CLEANUP_IS_COMPLETE, f"{min(runnable)} is opened and alive after clean-up was complete")

    def _check_nothing_alive(self) -> None:
        """Check that not even a gated object outlives the settlement, under the manual policy.

        An abandoned Start may still create an object at any time, so runs with one are exempt.
        """
        if self.settled and self.manual and not self.any_abandon:
            for job_object in self.objects.values():
                if job_object.alive:
                    self.fail(
                        Invariant.IDLE_AFTER_SETTLEMENT,
                        f"{job_object.name} is alive after settlement, manual and without an Abandon",
                    )

    def everything(self) -> None:
        """Recheck all objects."""
        for obj in self.objects:
            self._check_object(obj)
        self._check_runnable_objects()
        self._check_nothing_alive()
