"""Six classic bugs in Raft implementations. Each one replaces one method of `Raft`. `bugs` in a scenario switches them on."""

from collections.abc import Collection, Sequence
from typing import Final, Literal

from simharness.systems.raft.log import Ballot
from simharness.systems.raft.messages import Entry
from simharness.systems.raft.raft import Raft


class VoteNotSaved(Raft):
    """A server keeps its term and its vote in memory only."""

    def _save_ballot(self, ballot: Ballot) -> None:
        self.log.ballot = ballot


class OldTermCommitted(Raft):
    """A leader counts the replicas of an entry from an earlier term."""

    def _may_commit(self, index: int) -> bool:
        del index
        return True


class StaleAppendTruncates(Raft):
    """A follower replaces its log by the content of a message, even if the message is older than the log."""

    def _write_entries(self, previous_index: int, entries: Sequence[Entry]) -> None:
        self.log.write_after(previous_index, entries)


class ElectionTimerNotReset(Raft):
    """A message of the leader does not restart the election timer."""

    def _hear_leader(self, now_ns: int) -> None:
        first = self._heard_leader_ns is None
        self._heard_leader_ns = now_ns
        if first:
            self._restart_election_timer(now_ns)


class LeaseOutlivesPause(Raft):
    """A leader compares its lease with the time of its last tick. After a pause, that time is outdated."""

    _ticked_ns = 0

    def tick(self, now_ns: int) -> None:
        """Save the time."""
        self._ticked_ns = now_ns
        super().tick(now_ns)

    def may_read(self, now_ns: int) -> bool:
        """Ignore the time."""
        del now_ns
        return super().may_read(self._ticked_ns)


class SnapshotWithoutTerm(Raft):
    """A snapshot does not contain the term of its last entry."""

    def _snapshot_term(self, index: int) -> int:
        del index
        return 0


Bug = Literal[
    "vote_not_saved",
    "old_term_committed",
    "stale_append_truncates",
    "election_timer_not_reset",
    "lease_outlives_pause",
    "snapshot_without_term",
]
BUG_CLASSES: Final[dict[Bug, type[Raft]]] = {
    "vote_not_saved": VoteNotSaved,
    "old_term_committed": OldTermCommitted,
    "stale_append_truncates": StaleAppendTruncates,
    "election_timer_not_reset": ElectionTimerNotReset,
    "lease_outlives_pause": LeaseOutlivesPause,
    "snapshot_without_term": SnapshotWithoutTerm,
}


def with_bugs(bugs: Collection[str]) -> type[Raft]:
    """Return the algorithm with these bugs in it."""
    bases = tuple([faulty for bug, faulty in BUG_CLASSES.items() if bug in bugs])
    return type("RaftWithBugs", bases, {}) if bases else Raft
