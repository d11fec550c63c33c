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
from simharness.systems.supervisor.events import AttemptFailed, CallClosed, Event, ObjectSeen, StopSent
from simharness.systems.supervisor.state import State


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

    No wait that decides a question or an outcome begins here: a restart would begin it again. Those are in the record.
    """

    __slots__ = ("cess", "ckpt", "facts", "find", "first_look", "last", "listed", "sent", "unanswered", "unread")

    def __init__(self) -> None:
        self.find: FindEvidence | None = None
        self.unread = False
        """Whether nothing has been decided since the last Find was answered."""
        self.unanswered = 0
        """How many Finds in a row got no answer."""
        self.sent: set[tuple[int, int] | str] = set()
        """Attempts (n, a) and call ids that this incarnation has sent."""
        self.facts: list[Event] = []
        """Facts from replies that the record does not have yet."""
        self.last: dict[tuple[str, str], int] = {}
        """(operation, object) -> when it was sent last."""
        self.listed: dict[str, int] = {}
        """When a Find listed each object last."""
        self.cess: CessationAnswer | None = None
        self.ckpt: ResolvedCheckpoint | None = None
        self.first_look: int | None = None
        """When the first Find was sent: only the bug WAITS_START_ANEW asks."""

    def sending(self, call: BackendCall, now: int) -> None:
        """Note that a call goes out now: before it does, so that a reply is not needed to know it was sent (R2)."""
        match call:
            case Start(n=n, a=a):
                self.sent.add((n, a))
                self.last["start", f"{n}/{a}"] = now
            case BoundedCall(cid=cid):
                self.sent.add(cid)
            case Find():
                self.first_look = now if self.first_look is None else self.first_look
            case _:
                self.last[type(call).__name__.lower(), call.obj] = now

    def learn(self, call: BackendCall, reply: BackendReply, s: State, sent_at: int, now: int) -> None:
        """Keep what a reply says. An unknown one says nothing."""
        match call, reply:
            case Start(n=n, a=a), Created(obj=obj):
                self.facts.append(ObjectSeen(job=s.declared.job, n=n, a=a, obj=obj))
            case Start(n=n, a=a), Refused():
                self.facts.append(AttemptFailed(n=n, a=a))
            case BoundedCall(cid=cid), Ok():
                self.facts.append(CallClosed(cid=cid, how="ok"))
            case BoundedCall(cid=cid), Refused():
                self.facts.append(CallClosed(cid=cid, how="refused"))
            case Stop(obj=obj), _:
                self.facts.append(StopSent(obj=obj, at=now))
            case Find(), Found(views=views):
                self.unread, self.unanswered = True, 0
                self.listed |= dict.fromkeys((view.obj for view in views), now)
                self.find = FindEvidence(sent_at, s.version, {view.obj: view for view in views})
            case Find(), _:
                self.unanswered += 1
            case _, Ceased(ceased=ceased) if not isinstance(call, Start):
                self.cess = CessationAnswer(s.version, call.obj, ceased)

    def drop_old_news(self, s: State) -> None:
        """Forget the facts that the record knows by now."""
        self.facts = [fact for fact in self.facts if is_news(s, fact)]


def is_news(s: State, fact: Event) -> bool:
    """Tell whether the record does not know a fact yet and can still take it."""
    match fact:
        case ObjectSeen(obj=obj):
            return obj not in s.objs
        case AttemptFailed(n=n, a=a):
            return s.sub(n).attempts[a - 1].status == "authorised"
        case CallClosed(cid=cid):
            return cid in s.calls and s.calls[cid].closed is None
        case StopSent(obj=obj):
            return not s.objs[obj].verified and s.objs[obj].stopping_since is None
    return False
