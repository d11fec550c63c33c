"""Track what simulated processes have been told about the job's record.

The record is an append-only log of event batches, and its *version* is the number of batches. A
batch is *acknowledged* once a commit has succeeded or a read has returned it. The checks judge only
acknowledged batches, because a power cut may still lose the others.

Supervisors and the operator access the record through a `WatchedStore`, which reports to the run's
single `Ledger`.
"""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from simharness.systems.supervisor import effects
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import Bugs
from simharness.systems.supervisor.record_transitions import Illegal, extend
from simharness.systems.supervisor.state import JobState
from simharness.systems.supervisor.store.codec import RecordCorrupt
from simharness.systems.supervisor.world.invariants import Invariant, InvariantChecker

_COUNTER_BY_EVENT: Final[Mapping[type, str]] = {
    ev.AttemptAbandoned: "attempt_abandoned",
    ev.ObjectRetired: "object_retired",
    ev.ResubmitRequested: "resubmitted",
    ev.GiveUp: "gave_up",
    ev.FenceAuthorised: "node_fenced",
}


class _Proposal(NamedTuple):
    """A batch that is being committed, with the version and state that would result."""

    version: int
    batch: ev.Batch
    state: JobState


class Ledger:
    """The job's state at every acknowledged version.

    States are computed with the supervisor's own transition rules, which also checks that every
    batch is legal (invariant 9). Versions are first acknowledged in order, and may then be
    acknowledged again by each reader.

    Args:
        checker: Is notified of every proposed and acknowledged batch.
        coverage: The run's coverage counters, which this class adds to.
        bugs: The enabled planted bugs.
        judge: Checks each newly acknowledged event, given the state after its batch.
        purged: Returns whether the scheduler has deleted any of the job's objects.
    """

    def __init__(
        self,
        checker: InvariantChecker,
        coverage: set[str],
        bugs: Bugs,
        judge: Callable[[JobState, ev.JobEvent], None],
        purged: Callable[[], bool],
    ) -> None:
        self._checker = checker
        self._coverage = coverage
        self._bugs = bugs
        self._judge = judge
        self._purged = purged
        self._states = [JobState()]
        """Indexed by version, starting with the empty record."""
        self._proposal: _Proposal | None = None
        """The latest proposal, cached so that `acknowledge` rarely has to apply a batch again."""
        self.tampered = False
        """Whether a fault has corrupted the record's files. The ledger stops advancing from then on."""

    @property
    def state(self) -> JobState:
        """The state of the acknowledged record."""
        return self._states[-1]

    def at(self, version: int) -> JobState:
        """Return what the record says at a version that was acknowledged."""
        return self._states[version]

    def propose(self, incarnation: str, expected: int, batch: ev.Batch) -> None:
        """Take note of a batch that is about to be appended.

        Raises:
            Violation: If it is illegal there.
        """
        self._checker.proposed(incarnation, expected + 1, batch)
        if not self.tampered:
            self._proposal = _Proposal(expected + 1, batch, self._state_after(expected, batch))

    def acknowledge(self, version: int, batch: ev.Batch) -> None:
        """Mark a batch as part of the record once a process was told of it."""
        if self.tampered:
            return
        states = self._states
        self._checker.acknowledge(version, batch)
        if version < len(states):
            return
        proposal = self._proposal
        if proposal is not None and proposal.version == version and proposal.batch is batch:
            states.append(proposal.state)
        else:
            states.append(self._state_after(version - 1, batch))
        for event in batch:
            self._count(event)
            self._judge(states[-1], event)

    def _state_after(self, version: int, batch: ev.Batch) -> JobState:
        try:
            return extend(self._states[version], (batch,), self._bugs)
        except Illegal as illegal:
            message = f"version {version + 1}: {illegal.kind} is illegal: {illegal.rule}"
            raise self._checker.broken(Invariant.BATCHES_ARE_LEGAL, message) from None

    def _count(self, event: ev.JobEvent) -> None:
        coverage = self._coverage
        if (name := _COUNTER_BY_EVENT.get(type(event))) is not None:
            coverage.add(name)
        match event:
            case ev.Settled():
                self._count_settlement()
            case ev.Hold(by=by):
                coverage.add(f"hold_by_{by}")
            case ev.Release(by="cessation"):
                coverage.add("cessation_resume")
            case ev.OutcomeDecided(state=state, cause=cause):
                coverage.update((f"outcome_{state}", f"outcome_{cause}"))
            case ev.EscalationRaised(kind=kind):
                coverage.add(f"esc_{kind}")
            case ev.EscalationAnswered(answer="node_confirmed_dead"):
                coverage.add("node_confirmed_dead")

    def _count_settlement(self) -> None:
        if self._checker.manual and not self._checker.any_abandon:
            self._coverage.add("manual_settled_without_abandon")
        if self._purged():
            self._coverage.add("settled_after_purge")


class CommitWatch:
    """The progress of a process's current commit, used to aim faults at it."""

    __slots__ = ("batch", "linked", "lost_id")

    def __init__(self) -> None:
        self.batch: ev.Batch | None = None
        """The batch being committed, or None between commits."""
        self.linked = False
        """Whether the batch's file has been linked to its final name. Set by `Calls`."""
        self.lost_id: str | None = None
        """The mutation id of a commit that took effect and whose reply was lost."""


class WatchedStore:
    """Wraps a `Store` for one incarnation (one start of a process), and reports its results."""

    def __init__(
        self,
        inner: effects.Store,
        incarnation: str,
        ledger: Ledger,
        checker: InvariantChecker,
        coverage: set[str],
        watch: CommitWatch,
        owns_lock: Callable[[], bool],
    ) -> None:
        self._inner = inner
        self._incarnation = incarnation
        self._ledger = ledger
        self._checker = checker
        self._coverage = coverage
        self._watch = watch
        self._owns_lock = owns_lock

    def read(self, have: int) -> effects.Process[effects.ReadReply]:
        """Read the batches after the first `have`, and mark them as acknowledged."""
        try:
            reply = yield from self._inner.read(have)
        except RecordCorrupt:
            self._report_refusal()
            raise
        if isinstance(reply, effects.Batches):
            self._checker.read_ends(self._incarnation, refused=False)
            acknowledge = self._ledger.acknowledge
            for version, batch in enumerate(reply.batches, have + 1):
                acknowledge(version, batch)
        return reply

    def commit(self, expected: int, batch: ev.Batch, mutation_id: str) -> effects.Process[effects.CommitReply]:
        """Commit a batch, and mark it as acknowledged if that succeeds."""
        watch = self._watch
        self._ledger.propose(self._incarnation, expected, batch)
        watch.batch = batch
        watch.linked = False
        try:
            reply = yield from self._inner.commit(expected, batch, mutation_id)
        except RecordCorrupt:
            self._report_refusal()
            raise
        watch.batch = None
        if isinstance(reply, effects.Committed):
            self._ledger.acknowledge(reply.version, batch)
            if not self._owns_lock():
                self._coverage.add("revoked_owner_commit")
            if mutation_id == watch.lost_id and not watch.linked:
                # The retry found its batch already in the record.
                self._coverage.add("lost_commit_retried")
        elif isinstance(reply, effects.Unknown):
            if watch.linked:
                watch.lost_id = mutation_id
        elif isinstance(reply, effects.Tombstoned):
            self._coverage.add("tombstone_refused_commit")
        return reply

    def _report_refusal(self) -> None:
        self._checker.read_ends(self._incarnation, refused=True)
        self._coverage.add("corrupt_refused")
