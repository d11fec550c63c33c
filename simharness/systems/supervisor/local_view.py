"""The memory of one incarnation: what it has seen, sent and learnt (§5.1 of the design). It ends with the incarnation."""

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
    """A Find: the instant before it was sent, the version read before that, and what it showed, by object."""

    start: int
    version: int
    views: Mapping[str, View]


class CessationAnswer(NamedTuple):
    """The answer about an object, and the version at which the question was sent."""

    version: int
    obj: str
    ceased: bool


class ResolvedCheckpoint(NamedTuple):
    """The greatest checkpoint, and the version at which it was looked for."""

    version: int
    step: int


class LocalView:
    """Memory of one incarnation.

    Timeouts that decide a question or an outcome start in the record, not here, because a restart would reset them.
    """

    __slots__ = (
        "cessation",
        "checkpoint",
        "facts",
        "find",
        "first_find_at",
        "last",
        "listed",
        "sent",
        "unanswered",
        "unread",
    )

    def __init__(self) -> None:
        self.find: FindEvidence | None = None
        self.unread = False
        """Whether nothing has been decided since the last Find was answered."""
        self.unanswered = 0
        """How many Finds in a row got no answer."""
        self.sent: set[tuple[int, int] | str] = set()
        """Pairs (submission, attempt) and call ids that this incarnation has sent."""
        self.facts: list[JobEvent] = []
        """Facts from replies that the record does not have yet."""
        self.last: dict[tuple[str, str], int] = {}
        """(operation, object) -> when it was sent last."""
        self.listed: dict[str, int] = {}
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
                self.last["start", f"{submission}/{attempt}"] = now
            case BoundedCall(call_id=call_id):
                self.sent.add(call_id)
            case Find():
                self.last["find", ""] = now
                self.first_find_at = now if self.first_find_at is None else self.first_find_at
            case _:
                self.last[type(call).__name__.lower(), call.obj] = now

    def learn(self, call: BackendCall, reply: BackendReply, state: JobState, sent_at: int, now: int) -> None:
        """Keep what a reply says. An unknown one says nothing."""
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
                self.facts.append(StopSent(obj=obj, at=now))
            case Find(), Found(views=views):
                self.unread = True
                self.unanswered = 0
                self.listed |= dict.fromkeys((view.obj for view in views), now)
                self.find = FindEvidence(sent_at, state.version, {view.obj: view for view in views})
            case Find(), _:
                self.unanswered += 1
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
