"""The supervisor's main loop: read the job's record, decide, perform one action, and repeat.

The record is the append-only event log that all supervisors of a job share, and `decide.py` makes
the decisions. The loop is a generator that yields its I/O calls (see `effects.py`). Each start of a
supervisor, called an *incarnation*, gets a new generator, which a crash may close at any yield.

The lock only avoids duplicate work. Safety comes from the commits, which succeed only if the record
has not changed since it was read.
"""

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
    """The job is finished and its record is closed."""
    DRAINED = "drained"
    """The supervisor was asked to shut down gracefully."""
    REFUSED = "refused"
    """The record is corrupt."""
    TOMBSTONED = "tombstoned"
    """The record has been closed and deleted."""


def supervisor(ctx: Context, store: Store, bugs: Bugs = NO_BUGS) -> Process[Ending]:
    """Supervise a job until its record is closed.

    Args:
        ctx: The facts that this incarnation can read without a call.
        store: The job's record.
        bugs: The enabled planted bugs.

    Raises:
        Illegal: If the record contains an event that violates the protocol.
    """
    return _Incarnation(ctx, store, bugs).run()


class _Incarnation:
    """One run of the main loop. Call `run` once."""

    __slots__ = ("_bugs", "_commits", "_ctx", "_local_view", "_state", "_store")

    def __init__(self, ctx: Context, store: Store, bugs: Bugs) -> None:
        self._ctx = ctx
        self._store = store
        self._bugs = bugs
        self._local_view = LocalView()
        self._state = JobState()
        """The record as last read. Even our own commits only appear here after the next read."""
        self._commits = 0
        """The number of commits so far, which makes their mutation ids unique."""

    def run(self) -> Process[Ending]:
        try:
            while True:
                # Before a graceful exit, record everything that we have learnt from replies.
                if self._ctx.draining and not self._local_view.facts:
                    return Ending.DRAINED
                if not self._ctx.owns_lock():
                    yield from self._acquire_lock()
                    continue
                reply = yield from self._store.read(self._state.version)
                if not isinstance(reply, Batches):
                    if isinstance(reply, Tombstoned):
                        return Ending.TOMBSTONED
                    yield Sleep(until_ns=self._ctx.now() + STORE_RETRY_NS)
                    continue
                self._state = extend(self._state, reply.batches, self._bugs)
                self._local_view.drop_recorded_facts(self._state)
                decision = next_step(self._state, self._local_view, self._ctx.now(), self._ctx.incarnation, self._bugs)
                self._local_view.find_is_unused = False
                ending = yield from self._perform(decision)
                if ending is not None:
                    return ending
        except RecordCorrupt:
            return Ending.REFUSED

    def _acquire_lock(self) -> Process[None]:
        """Try to take the lock, and back off if that fails."""
        if self._ctx.may_acquire():
            reply = yield AcquireLock()
            if isinstance(reply, Ok):
                return
        yield Sleep(until_ns=self._ctx.now() + LOCK_RETRY_NS)

    def _perform(self, decision: Decision) -> Process[Ending | None]:
        """Carry out a decision. Return why the loop must end, or None to continue."""
        match decision:
            case Done():
                return Ending.DONE
            case Wait(until_ns=until):
                yield Sleep(until_ns=until)
            case Resolve():
                newest_step = yield from resolve(self._bugs)
                self._local_view.checkpoint = ResolvedCheckpoint(self._state.version, newest_step)
            case SendCall(call=call, then=then):
                yield from self._send(call)
                if then:
                    return (yield from self._commit(then))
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
            retry_index = min(self._local_view.failed_finds, len(FIND_RETRIES_NS)) - 1
            yield Sleep(until_ns=self._ctx.now() + FIND_RETRIES_NS[retry_index])

    def _commit(self, batch: Batch) -> Process[Ending | None]:
        """Try to append a batch. A failure needs no handling, since the loop rereads and decides again."""
        reply = yield from self._commit_with_retries(batch)
        if isinstance(reply, Committed):
            self._local_view.facts = [fact for fact in self._local_view.facts if fact not in batch]
        return Ending.TOMBSTONED if isinstance(reply, Tombstoned) else None

    def _commit_with_retries(self, batch: Batch) -> Process[CommitReply]:
        """Commit, retrying a few times if the result is unknown. The mutation id makes this idempotent."""
        self._commits += 1
        mutation_id = f"{self._ctx.incarnation}#{self._commits}"
        reply = yield from self._store.commit(self._state.version, batch, mutation_id)
        for _ in range(COMMIT_RETRIES):
            if not isinstance(reply, Unknown):
                break
            yield Sleep(until_ns=self._ctx.now() + STORE_RETRY_NS)
            reply = yield from self._store.commit(self._state.version, batch, mutation_id)
        return reply
