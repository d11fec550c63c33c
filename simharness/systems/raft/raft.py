"""The Raft algorithm for one server: elections, replication, snapshots, and reads under a lease.

Source: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm (Extended Version)", 2014, cited as "paper". The
lease is from Ongaro's dissertation, section 6.4.1, cited as "dissertation".

The algorithm does no network input or output. Its caller passes messages and the time, and sends `outputs`. Only the log is written
directly, because an answer must not leave the server before its data is on the disk.

Some steps, such as `_save_ballot` and `_may_commit`, are separate methods so that `bugs.py` can
override them with faulty versions.
"""

from collections.abc import Sequence
from typing import Any, Final, Literal, NamedTuple, Protocol

import msgspec

from simharness.systems.raft.log import Ballot, Log, Snapshot
from simharness.systems.raft.messages import (
    Appended,
    AppendEntries,
    Entry,
    InstallSnapshot,
    Message,
    RequestVote,
    ServerMessage,
    Vote,
)

NO_COMMAND: Final = ""


class Timing(msgspec.Struct, frozen=True, kw_only=True):
    """Periods in nanoseconds, by the server's own clock."""

    heartbeat_ns: int = 100_000_000
    election_timeout_ns: int = 300_000_000
    """Minimum time that a server waits for its leader. The maximum is twice as long."""

    @property
    def lease_ns(self) -> int:
        """How long a leader may answer reads after a majority has heard from it.

        It is shorter than the election timeout, because clocks drift.
        """
        return self.election_timeout_ns * 8 // 10


class Outgoing(NamedTuple):
    """A message to send."""

    to: str
    message: Message


class ServerEvent(NamedTuple):
    """An event for the caller to record, such as `BecameLeader`. The checks read these events."""

    kind: str
    details: dict[str, Any]


class StateMachine(Protocol):
    """Executes the commands of the log."""

    def apply(self, index: int, entry: Entry) -> None:
        """Execute a committed entry."""

    def save(self) -> str:
        """Return the whole state."""

    def load(self, state: str) -> None:
        """Replace the whole state."""


class Random(Protocol):
    """A source of random numbers."""

    def below(self, bound: int) -> int:
        """Return an integer from 0 to `bound` - 1."""


class Raft:
    """One Raft server.

    Call `tick` regularly and `receive` for each message. Any public method may append to `outputs`,
    which the caller must drain in order. Only `log` survives a restart. Between calls,
    `log.snapshot.last_index <= applied_index == commit_index <= log.last_index`.

    Args:
        server_id: The id of this server.
        others: The ids of the other servers.
        log: The durable state of this server.
        machine: Executes committed commands.
        random: Varies the election timeouts, so that servers rarely become candidates at the same time.
        timing: Periods; the same for all servers.
        snapshot_every: Number of applied entries between two snapshots.
    """

    def __init__(
        self,
        *,
        server_id: str,
        others: Sequence[str],
        log: Log,
        machine: StateMachine,
        random: Random,
        timing: Timing,
        snapshot_every: int,
    ) -> None:
        self.id = server_id
        self.others = tuple(others)
        self.log = log
        self.machine = machine
        self.outputs: list[Outgoing | ServerEvent] = []
        self.role: Literal["follower", "candidate", "leader"] = "follower"
        self.leader: str | None = None
        self.commit_index = self.applied_index = log.snapshot.last_index
        if log.snapshot.last_index:
            machine.load(log.snapshot.state)
        self._random = random
        self._timing = timing
        self._snapshot_every = snapshot_every

        # When a leader was last heard. The first tick or message also counts, because this server
        # may have confirmed a leader's lease just before it restarted. None until then.
        self._heard_leader_ns: int | None = None
        self._election_deadline_ns = 0

        # Candidate state: the servers that have voted for this server in the current term.
        self._votes: list[str] = []

        # Leader state, keyed by follower and reset after each election victory.
        self._next_index: dict[str, int] = {}  # The next entry to send.
        self._match_index: dict[str, int] = {}  # The last entry known to be replicated.
        self._confirmed_ns: dict[str, int] = {}  # When the latest answered message was sent.
        self._next_heartbeat_ns = 0

    @property
    def term(self) -> int:
        """The current term."""
        return self.log.ballot.term

    # --- what the caller may do ---------------------------------------------------------------------------------------

    def tick(self, now_ns: int) -> None:
        """Advance to the given time. Call this several times in each heartbeat period."""
        if self._heard_leader_ns is None:
            self._hear_leader(now_ns)
        if self.role == "leader":
            if now_ns >= self._next_heartbeat_ns:
                self._send_entries(now_ns)
                self._commit_what_a_majority_has()  # Without other servers, no answer would trigger the commit.
        elif now_ns >= self._election_deadline_ns:
            self._start_election(now_ns)

    def receive(self, message: ServerMessage, now_ns: int) -> None:
        """Handle a message from another server."""
        if self._heard_leader_ns is None:
            self._hear_leader(now_ns)
        if isinstance(message, RequestVote) and self._heard_leader_recently(now_ns):
            # The leader's lease relies on its followers not voting for a new leader yet.
            return
        if message.term > self.term:
            self._enter_term(message.term)
        match message:
            case RequestVote():
                self._answer_candidate(message, now_ns)
            case Vote():
                self._count_vote(message, now_ns)
            case AppendEntries() | InstallSnapshot():
                self._answer_leader(message, now_ns)
            case Appended():
                self._handle_appended(message, now_ns)

    def propose(self, command: str, now_ns: int) -> int | None:
        """Append a command to the log of a leader.

        Returns:
            The index at which it will be applied unless another leader replaces it first, or None if this is not a leader.
        """
        if self.role != "leader":
            return None
        self.log.write_after(self.log.last_index, [Entry(self.term, command)])
        self._send_entries(now_ns)
        return self.log.last_index

    def may_read(self, now_ns: int) -> bool:
        """Return whether a read from the local state machine would be linearizable.

        A leader with no entry from its own term also proposes a no-op, so that a later read can succeed.
        """
        if self.role != "leader" or now_ns >= self._lease_end_ns(now_ns):
            return False
        if self.log.last_term != self.term:
            self.propose(NO_COMMAND, now_ns)
        # A leader does not know which entries are committed until it has committed an entry of its current term (paper, section 8).
        return self.log.term_at(self.commit_index) == self.term

    # --- elections (paper, section 5.2) -------------------------------------------------------------------------------

    def _enter_term(self, term: int, vote: str | None = None) -> None:
        """Begin a term in which no leader is known yet."""
        self._save_ballot(Ballot(term, vote))
        self.role = "follower"
        self.leader = None

    def _hear_leader(self, now_ns: int) -> None:
        """Restart the election timer after a message of the leader."""
        self._heard_leader_ns = now_ns
        self._restart_election_timer(now_ns)

    def _heard_leader_recently(self, now_ns: int) -> bool:
        """Return whether a leader may have been heard within the minimum election timeout."""
        return self._heard_leader_ns is None or now_ns < self._heard_leader_ns + self._timing.election_timeout_ns

    def _restart_election_timer(self, now_ns: int) -> None:
        timeout_ns = self._timing.election_timeout_ns
        self._election_deadline_ns = now_ns + timeout_ns + self._random.below(timeout_ns)

    def _start_election(self, now_ns: int) -> None:
        self._enter_term(self.term + 1, vote=self.id)
        self.role = "candidate"
        self._votes = [self.id]
        self._restart_election_timer(now_ns)
        self._record("ElectionStarted", term=self.term)
        request = RequestVote(
            term=self.term, candidate=self.id, last_index=self.log.last_index, last_term=self.log.last_term
        )
        self._send_to_others(request)
        self._become_leader_with_majority(now_ns)

    def _answer_candidate(self, request: RequestVote, now_ns: int) -> None:
        """Vote once per term, and only for a candidate whose log is at least as recent as this one (paper, section 5.4.1)."""
        is_up_to_date = (request.last_term, request.last_index) >= (self.log.last_term, self.log.last_index)
        can_vote = self.log.ballot.voted_for in (None, request.candidate)
        granted = request.term == self.term and can_vote and is_up_to_date
        if granted:
            self._save_ballot(Ballot(self.term, request.candidate))
            self._restart_election_timer(now_ns)
            self._record("Voted", term=self.term, candidate=request.candidate)
        self._send(request.candidate, Vote(term=self.term, voter=self.id, granted=granted))

    def _save_ballot(self, ballot: Ballot) -> None:
        """Write the term and the vote to the disk before a message reports them."""
        self.log.save_ballot(ballot)

    def _count_vote(self, vote: Vote, now_ns: int) -> None:
        if self.role == "candidate" and vote.term == self.term and vote.granted and vote.voter not in self._votes:
            self._votes.append(vote.voter)
            self._become_leader_with_majority(now_ns)

    def _become_leader_with_majority(self, now_ns: int) -> None:
        cluster_size = len(self.others) + 1
        if len(self._votes) <= cluster_size // 2:
            return
        self.role = "leader"
        self.leader = self.id
        self._next_index = dict.fromkeys(self.others, self.log.last_index + 1)
        self._match_index = dict.fromkeys(self.others, 0)
        self._confirmed_ns = {}
        self._record("BecameLeader", term=self.term)
        self._send_entries(now_ns)

    # --- replication, as leader (paper, section 5.3) ------------------------------------------------------------------

    def _send_entries(self, now_ns: int) -> None:
        """Send the missing entries to every follower, or a heartbeat if none are missing."""
        self._next_heartbeat_ns = now_ns + self._timing.heartbeat_ns
        for follower in self.others:
            self._send_entries_to(follower, now_ns)

    def _send_entries_to(self, follower: str, now_ns: int) -> None:
        previous_index = self._next_index[follower] - 1
        previous_term = self.log.term_at(previous_index)
        if previous_term is None:
            # The entries that the follower needs have been compacted into the snapshot.
            snapshot = self.log.snapshot
            message: ServerMessage = InstallSnapshot(
                term=self.term,
                leader=self.id,
                last_index=snapshot.last_index,
                last_term=snapshot.last_term,
                state=snapshot.state,
                sent_at_ns=now_ns,
            )
        else:
            message = AppendEntries(
                term=self.term,
                leader=self.id,
                previous_index=previous_index,
                previous_term=previous_term,
                entries=self.log.entries_after(previous_index),
                commit_index=self.commit_index,
                sent_at_ns=now_ns,
            )
        self._send(follower, message)

    def _handle_appended(self, answer: Appended, now_ns: int) -> None:
        if self.role != "leader" or answer.term != self.term:
            return
        follower = answer.follower
        # The lease counts from the time of sending, because the follower started its own wait for this leader later.
        self._confirmed_ns[follower] = max(self._confirmed_ns.get(follower, 0), answer.sent_at_ns)
        if answer.success:
            self._match_index[follower] = max(self._match_index[follower], answer.match_index)
            self._next_index[follower] = self._match_index[follower] + 1
            self._commit_what_a_majority_has()
            return
        next_index = max(self._match_index[follower], answer.match_index) + 1
        # The logs differ, so back up and retry. A rejection that would not move us back is outdated.
        if next_index < self._next_index[follower]:
            self._next_index[follower] = next_index
            self._send_entries_to(follower, now_ns)

    def _commit_what_a_majority_has(self) -> None:
        # The lower median is the highest index that a majority of the servers has reached.
        last_indices = sorted([self.log.last_index, *self._match_index.values()])
        index = last_indices[(len(last_indices) - 1) // 2]
        if index > self.commit_index and self._may_commit(index):
            self.commit_index = index
            self._apply_committed()

    def _may_commit(self, index: int) -> bool:
        """Return whether an entry that a majority holds may be committed.

        An entry from an earlier term could still be overwritten, so it is committed only together
        with a later entry from the current term (paper, section 5.4.2).
        """
        return self.log.term_at(index) == self.term

    # --- replication, as follower (paper, section 5.3) ----------------------------------------------------------------

    def _answer_leader(self, message: AppendEntries | InstallSnapshot, now_ns: int) -> None:
        if message.term != self.term:
            # The sender has been deposed, and will step down when it sees our term.
            success = False
            match_index = self.log.last_index
        else:
            self.role = "follower"
            self.leader = message.leader
            self._hear_leader(now_ns)
            if isinstance(message, InstallSnapshot):
                success = True
                match_index = message.last_index
                self._install_snapshot(message)
            else:
                success, match_index = self._append_entries(message)
        answer = Appended(
            term=self.term,
            follower=self.id,
            success=success,
            match_index=match_index,
            sent_at_ns=message.sent_at_ns,
        )
        self._send(message.leader, answer)

    def _append_entries(self, message: AppendEntries) -> tuple[bool, int]:
        """Append the leader's entries if the log contains the entry before them. Return (success, match_index)."""
        previous_index = message.previous_index
        entries = message.entries
        already_in_snapshot = self.log.snapshot.last_index - previous_index
        if already_in_snapshot > 0:
            # No need to compare terms: a snapshot has only committed entries, which every leader has too.
            previous_index += already_in_snapshot
            entries = entries[already_in_snapshot:]
        elif self.log.term_at(previous_index) != message.previous_term:
            return False, min(previous_index - 1, self.log.last_index)
        self._write_entries(previous_index, entries)
        match_index = previous_index + len(entries)
        if message.commit_index > self.commit_index:
            self.commit_index = max(self.commit_index, min(message.commit_index, match_index))
            self._apply_committed()
        return True, match_index

    def _write_entries(self, previous_index: int, entries: Sequence[Entry]) -> None:
        """Write the entries, starting with the first one that differs.

        A late message may end before the log does; it removes nothing.
        """
        for offset, entry in enumerate(entries):
            if self.log.term_at(previous_index + offset + 1) != entry.term:
                self.log.write_after(previous_index + offset, entries[offset:])
                return

    # --- the state machine and its snapshots (paper, section 7) -------------------------------------------------------

    def _apply_committed(self) -> None:
        while self.applied_index < self.commit_index:
            self.applied_index += 1
            entry = self.log.entry(self.applied_index)
            self._record("Applied", index=self.applied_index, term=entry.term, command=entry.command)
            self.machine.apply(self.applied_index, entry)
        if self.applied_index - self.log.snapshot.last_index >= self._snapshot_every:
            self._write_snapshot()

    def _write_snapshot(self) -> None:
        """Replace the applied entries by a snapshot of the state."""
        index = self.applied_index
        snapshot = Snapshot(index, self._snapshot_term(index), self.machine.save())
        self.log.save_snapshot(snapshot, self.log.entries_after(index))
        self._record("SnapshotWritten", index=index, term=snapshot.last_term)

    def _snapshot_term(self, index: int) -> int:
        """Return the term of the last entry in a snapshot. Elections and appends need it."""
        term = self.log.term_at(index)
        assert term is not None
        return term

    def _install_snapshot(self, message: InstallSnapshot) -> None:
        """Load the leader's snapshot, unless this server has already applied all the entries that it covers."""
        if message.last_index <= self.applied_index:
            return
        log_matches = self.log.term_at(message.last_index) == message.last_term
        kept_entries = self.log.entries_after(message.last_index) if log_matches else ()
        self.log.save_snapshot(Snapshot(message.last_index, message.last_term, message.state), kept_entries)
        self.machine.load(message.state)
        self.applied_index = message.last_index
        self.commit_index = max(self.commit_index, message.last_index)
        self._record("SnapshotInstalled", index=message.last_index, term=message.last_term)

    def _lease_end_ns(self, now_ns: int) -> int:
        """Return the time until which a majority of servers refuses to vote for another leader (dissertation, section 6.4.1)."""
        # The lower median is the latest time that a majority has confirmed, counting the leader itself.
        times_ns = sorted([now_ns, *(self._confirmed_ns.get(follower, 0) for follower in self.others)])
        return times_ns[(len(times_ns) - 1) // 2] + self._timing.lease_ns

    # --- outputs ------------------------------------------------------------------------------------------------------

    def _send(self, to: str, message: Message) -> None:
        self.outputs.append(Outgoing(to, message))

    def _send_to_others(self, message: Message) -> None:
        for server in self.others:
            self._send(server, message)

    def _record(self, kind: str, **details: Any) -> None:
        self.outputs.append(ServerEvent(kind, details))
