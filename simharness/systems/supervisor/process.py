"""The supervisor's loop, one generator an incarnation: reads, decides, does one thing, reads again (§6.1 of the design)."""

from enum import StrEnum
from typing import Final

from simharness.systems.supervisor.checkpoint import resolve
from simharness.systems.supervisor.config import NO_BUGS, SECOND, Bugs, SupervisorBug
from simharness.systems.supervisor.decide import next_step
from simharness.systems.supervisor.effects import (
    AcquireLock,
    BackendCall,
    Batches,
    Ceased,
    CommitReply,
    Committed,
    Context,
    Created,
    Find,
    Found,
    Ok,
    Process,
    Refused,
    Sleep,
    Store,
    Tombstoned,
    Unknown,
)
from simharness.systems.supervisor.events import Batch
from simharness.systems.supervisor.local_view import LocalView, ResolvedCheckpoint
from simharness.systems.supervisor.record_transitions import extend
from simharness.systems.supervisor.state import JobState
from simharness.systems.supervisor.steps import CommitBatch, Decision, Done, Resolve, SendCall, Wait
from simharness.systems.supervisor.store.codec import RecordCorrupt

LOCK_RETRY_NS: Final = 3 * SECOND
STORE_RETRY_NS: Final = SECOND
FIND_RETRIES_NS: Final = (1 * SECOND, 2 * SECOND, 4 * SECOND, 8 * SECOND)
"""How long to wait after each Find that got no answer; the last value is for all later ones."""
COMMIT_RETRIES: Final = 3
"""How often a commit whose reply was lost is sent again, under the same mutation id."""


class Ending(StrEnum):
    """Why an incarnation ended by itself. Its runner releases the lock."""

    DONE = "done"
    DRAINED = "drained"
    REFUSED = "refused"
    """The record cannot be trusted: it did not act again."""
    TOMBSTONED = "tombstoned"


def supervisor(ctx: Context, store: Store, bugs: Bugs = NO_BUGS) -> Process[Ending]:
    """Supervise a job until its record is closed.

    Args:
        ctx: The facts that this incarnation can read without a call.
        store: The job's record.
        bugs: The enabled planted bugs.

    Raises:
        Illegal: If the record holds what no supervisor and no operator may have put there.
    """
    return _Incarnation(ctx, store, bugs).run()


class _Incarnation:
    """State of the loop between two of its rounds."""

    __slots__ = ("_bugs", "_commits", "_ctx", "_local_view", "_state", "_store")

    def __init__(self, ctx: Context, store: Store, bugs: Bugs) -> None:
        self._ctx = ctx
        self._store = store
        self._bugs = bugs
        self._local_view = LocalView()
        self._state = JobState()
        self._commits = 0

    def run(self) -> Process[Ending]:
        try:
            while True:
                if self._ctx.draining and not self._local_view.facts:  # nothing learnt is dropped
                    return Ending.DRAINED
                if not self._ctx.owns_lock():
                    yield from self._acquire()
                    continue
                reply = yield from self._store.read(self._state.version)
                if not isinstance(reply, Batches):
                    if isinstance(reply, Tombstoned):
                        return Ending.TOMBSTONED
                    yield Sleep(until_ns=self._ctx.now() + STORE_RETRY_NS)
                    continue
                self._state = extend(self._state, reply.batches, self._bugs)
                self._local_view.drop_recorded_facts(self._state)
                step = next_step(self._state, self._local_view, self._ctx.now(), self._ctx.incarnation, self._bugs)
                self._local_view.unread = False
                ending = yield from self._perform(step)
                if ending is not None:
                    return ending
        except RecordCorrupt:
            return Ending.REFUSED

    def _acquire(self) -> Process[None]:
        """Ask for the lock if there is a chance; safety does not rest on it."""
        if self._ctx.may_acquire():
            reply = yield AcquireLock()
            if isinstance(reply, Ok):
                return
        yield Sleep(until_ns=self._ctx.now() + LOCK_RETRY_NS)

    def _perform(self, step: Decision) -> Process[Ending | None]:
        match step:
            case Done():
                return Ending.DONE
            case Wait(until_ns=until):
                yield Sleep(until_ns=until)
            case Resolve():
                newest = yield from resolve(self._bugs)
                self._local_view.checkpoint = ResolvedCheckpoint(self._state.version, newest)
            case SendCall(call=call, then=then):
                yield from self._send(call)
                return (yield from self._commit(then)) if then else None
            case CommitBatch(batch=batch):
                return (yield from self._commit(batch))
        return None

    def _send(self, call: BackendCall) -> Process[None]:
        sent_at = self._ctx.now()
        self._local_view.sending(call, sent_at)
        reply = yield call
        assert isinstance(reply, (Found, Ok, Refused, Unknown, Created, Ceased)), "a reply of another call"
        if isinstance(reply, Unknown) and SupervisorBug.UNKNOWN_MEANS_REFUSED in self._bugs:
            reply = Refused()
        self._local_view.learn(call, reply, self._state, sent_at, self._ctx.now())
        if isinstance(call, Find) and not isinstance(reply, Found):
            last = len(FIND_RETRIES_NS) - 1
            yield Sleep(until_ns=self._ctx.now() + FIND_RETRIES_NS[min(self._local_view.unanswered - 1, last)])

    def _commit(self, batch: Batch) -> Process[Ending | None]:
        reply = yield from self._until_known(batch)
        if isinstance(reply, Committed):
            self._local_view.facts = [fact for fact in self._local_view.facts if fact not in batch]
        return Ending.TOMBSTONED if isinstance(reply, Tombstoned) else None

    def _until_known(self, batch: Batch) -> Process[CommitReply]:
        """Commit; if the reply is lost, again under the same mutation id, so that it is in the record at most once."""
        self._commits += 1
        mutation_id = f"{self._ctx.incarnation}#{self._commits}"
        reply = yield from self._store.commit(self._state.version, batch, mutation_id)
        for _ in range(COMMIT_RETRIES):
            if not isinstance(reply, Unknown):
                break
            yield Sleep(until_ns=self._ctx.now() + STORE_RETRY_NS)
            reply = yield from self._store.commit(self._state.version, batch, mutation_id)
        return reply
