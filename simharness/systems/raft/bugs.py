"""Six classic Raft bugs, planted on purpose to show that a search finds them.

Each bug is a subclass that overrides one step of `Raft`, so the correct algorithm needs no switches.
A scenario names bugs in its `bugs` setting, and `with_bugs` combines their classes.
`planted_bugs.py` lists the checks that must catch each bug.
"""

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
    """A leader commits an entry from an earlier term as soon as a majority has it (figure 8 of the Raft paper)."""

    def _may_commit(self, index: int) -> bool:
        del index
        return True


class StaleAppendTruncates(Raft):
    """A follower always truncates its log after a message's entries, so a delayed message deletes newer entries."""

    def _write_entries(self, previous_index: int, entries: Sequence[Entry]) -> None:
        self.log.write_after(previous_index, entries)


class ElectionTimerNotReset(Raft):
    """Messages from the leader do not restart a follower's election timer."""

    def _hear_leader(self, now_ns: int) -> None:
        is_startup = self._heard_leader_ns is None
        self._heard_leader_ns = now_ns
        if is_startup:
            self._restart_election_timer(now_ns)


class LeaseOutlivesPause(Raft):
    """A leader compares its lease with the time of its last tick. After a pause, that time is outdated."""

    _last_tick_ns = 0

    def tick(self, now_ns: int) -> None:
        """Cache the time for `may_read`."""
        self._last_tick_ns = now_ns
        super().tick(now_ns)

    def may_read(self, now_ns: int) -> bool:
        """Check the lease against the cached time instead of `now_ns`."""
        del now_ns
        return super().may_read(self._last_tick_ns)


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
    """Return a class that inherits from all the named bugs, or `Raft` itself if there are none."""
    bases = tuple([bug_class for bug, bug_class in BUG_CLASSES.items() if bug in bugs])
    return type("RaftWithBugs", bases, {}) if bases else Raft
