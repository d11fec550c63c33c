"""What one supervisor process remembers in addition to the job's record (its durable event log).

The loop in `process.py` updates a `LocalView` around each scheduler call, and `decide.py` reads it.
This memory belongs to one *incarnation* (one start of the process) and is lost in a crash.

Observations are stored with the record version at which they began, because they are valid only
until the record changes.
"""

from collections.abc import Mapping
from typing import NamedTuple

from simharness.systems.supervisor.effects import (
    BackendCall,
    BackendReply,
    BoundedCall,
    Ceased,
    Created,
    Find,
    Found,
    Ok,
    Refused,
    Start,
    Stop,
    View,
)
from simharness.systems.supervisor.events import AttemptFailed, CallClosed, JobEvent, ObjectSeen, StopSent
from simharness.systems.supervisor.state import JobState


class FindEvidence(NamedTuple):
    """The result of a Find, the call that lists the job's objects in the scheduler."""

    start: int
    """When the Find was sent."""
    version: int
    views: Mapping[str, View]
    """The listed objects, by name."""


class CessationAnswer(NamedTuple):
    """The scheduler's answer to whether all processes of an ended object have exited."""

    version: int
    obj: str
    ceased: bool


class ResolvedCheckpoint(NamedTuple):
    """The step of the newest checkpoint that a lookup found."""

    version: int
    step: int


class LocalView:
    """The volatile memory of one incarnation.

    Call `sending` before each scheduler call, `learn` with its reply, and `drop_recorded_facts`
    after each read of the record. Do not keep the timers for operator questions or outcomes here,
    because a restart would reset them. They belong in the record.
    """

    __slots__ = (
        "cessation",
        "checkpoint",
        "facts",
        "failed_finds",
        "find",
        "find_is_unused",
        "first_find_at",
        "last_listed_at",
        "last_sent_at",
        "sent",
    )

    def __init__(self) -> None:
        self.find: FindEvidence | None = None
        """The latest successful Find."""
        self.find_is_unused = False
        """Whether nothing has been decided since the last Find was answered."""
        self.failed_finds = 0
        """How many Finds in a row got no answer."""
        self.sent: set[tuple[int, int] | str] = set()
        """The calls that must not be sent again: (submission, attempt) for a Start, otherwise the call
        id."""
        self.facts: list[JobEvent] = []
        """Facts from replies that the record does not have yet."""
        self.last_sent_at: dict[tuple[str, str], int] = {}
        """When each (operation, subject) was last sent. A Find has the subject ""."""
        self.last_listed_at: dict[str, int] = {}
        """When a Find listed each object last."""
        self.cessation: CessationAnswer | None = None
        self.checkpoint: ResolvedCheckpoint | None = None
        self.first_find_at: int | None = None
        """When the first Find was sent: only the bug WAITS_START_ANEW reads this."""

    def sending(self, call: BackendCall, now: int) -> None:
        """Note a call before it is sent, so that it counts as sent even without a reply."""
        match call:
            case Start(submission=submission, attempt=attempt):
                self.sent.add((submission, attempt))
                self.last_sent_at["start", f"{submission}/{attempt}"] = now
            case BoundedCall(call_id=call_id):
                self.sent.add(call_id)
            case Find():
                self.last_sent_at["find", ""] = now
                if self.first_find_at is None:
                    self.first_find_at = now
            case _:
                self.last_sent_at[type(call).__name__.lower(), call.obj] = now

    def learn(self, call: BackendCall, reply: BackendReply, state: JobState, sent_at: int, now: int) -> None:
        """Remember a call's reply. `state` is the record as it was read before the call."""
        match call, reply:
            case Start(submission=submission, attempt=attempt), Created(obj=obj):
                self.facts.append(ObjectSeen(job=state.declared.job, submission=submission, attempt=attempt, obj=obj))
            case Start(submission=submission, attempt=attempt), Refused():
                self.facts.append(AttemptFailed(submission=submission, attempt=attempt))
            case BoundedCall(call_id=call_id), Ok():
                self.facts.append(CallClosed(call_id=call_id, how="ok"))
            case BoundedCall(call_id=call_id), Refused():
                self.facts.append(CallClosed(call_id=call_id, how="refused"))
            case Stop(obj=obj), _:
                # No reply proves that the object has ended, so we only record that we tried.
                self.facts.append(StopSent(obj=obj, at=now))
            case Find(), Found(views=views):
                self.find_is_unused = True
                self.failed_finds = 0
                self.last_listed_at |= dict.fromkeys((view.obj for view in views), now)
                self.find = FindEvidence(sent_at, state.version, {view.obj: view for view in views})
            case Find(), _:
                self.failed_finds += 1
            case _, Ceased(ceased=ceased) if not isinstance(call, Start):
                self.cessation = CessationAnswer(state.version, call.obj, ceased)

    def drop_recorded_facts(self, state: JobState) -> None:
        """Forget the facts that the record knows by now."""
        self.facts = [fact for fact in self.facts if is_unrecorded(state, fact)]


def is_unrecorded(state: JobState, fact: JobEvent) -> bool:
    """Return whether the record does not know a fact yet and can still take it."""
    match fact:
        case ObjectSeen(obj=obj):
            return obj not in state.objects
        case AttemptFailed(submission=submission, attempt=attempt):
            return state.submission(submission).attempts[attempt - 1].status == "authorised"
        case CallClosed(call_id=call_id):
            return call_id in state.calls and state.calls[call_id].closed is None
        case StopSent(obj=obj):
            return not state.objects[obj].verified and state.objects[obj].stopping_since is None
    return False
