"""The rules of Raft, one by one. Each planted bug breaks the test of its rule, and no other."""

from collections.abc import Callable
from typing import Final

import pytest

from simharness.simulator.disk.crash import CrashDisk
from simharness.systems.raft.bugs import BUG_CLASSES
from simharness.systems.raft.log import Log
from simharness.systems.raft.messages import Appended, AppendEntries, Entry, RequestVote, ServerMessage, Vote
from simharness.systems.raft.raft import Outgoing, Raft, Timing

MS: Final = 1_000_000
LATE_NS: Final = 1_000 * MS
"""After every election timeout."""


class Machine:
    """Keeps the commands that it was given."""

    def __init__(self) -> None:
        self.commands: list[str] = []

    def apply(self, index: int, entry: Entry) -> None:
        self.commands.append(entry.command)

    def save(self) -> str:
        return ",".join(self.commands)

    def load(self, state: str) -> None:
        self.commands = state.split(",")


class Zero:
    """Draws 0: the election timeout is the shortest."""

    def below(self, bound: int) -> int:
        return 0


class Server:
    """The server `a` of three, by hand."""

    def __init__(self, algorithm: type[Raft], disk: CrashDisk | None = None) -> None:
        self.disk, self.machine = disk or CrashDisk(), Machine()
        self.raft = algorithm(
            server_id="a",
            others=["b", "c"],
            log=Log(self.disk),
            machine=self.machine,
            random=Zero(),
            timing=Timing(),
            snapshot_every=2,
        )
        self.raft.tick(0)

    def hears(self, message: ServerMessage, now_ns: int = LATE_NS) -> list[ServerMessage]:
        """Deliver a message; return what the server sends."""
        self.raft.outputs.clear()
        self.raft.receive(message, now_ns)
        return [output.message for output in self.raft.outputs if isinstance(output, Outgoing)]

    def wins(self, now_ns: int = LATE_NS) -> None:
        """Become the leader of the next term."""
        self.raft.tick(now_ns)
        self.hears(Vote(term=self.raft.term, voter="b", granted=True), now_ns)
        assert self.raft.role == "leader"


def append(
    previous: tuple[int, int], *terms: int, commit: int = 0, term: int = 1, sent_at_ns: int = 0
) -> AppendEntries:
    """Entries of these terms from the leader b, after the entry (index, term)."""
    entries = tuple(Entry(number, f"{previous[0] + place}") for place, number in enumerate(terms, start=1))
    return AppendEntries(
        term=term,
        leader="b",
        previous_index=previous[0],
        previous_term=previous[1],
        entries=entries,
        commit_index=commit,
        sent_at_ns=sent_at_ns,
    )


def confirm(server: Server, index: int, now_ns: int, sent_at_ns: int) -> None:
    """The follower b holds everything up to an index."""
    server.hears(
        Appended(term=server.raft.term, follower="b", success=True, match_index=index, sent_at_ns=sent_at_ns), now_ns
    )


def remembers_its_vote(algorithm: type[Raft]) -> None:
    """After a loss of power, no second candidate gets a vote of the same term."""
    server = Server(algorithm)
    (vote,) = server.hears(RequestVote(term=5, candidate="b", last_index=0, last_term=0))
    assert isinstance(vote, Vote)
    assert vote.granted
    server.disk.power_cut()
    (vote,) = Server(algorithm, server.disk).hears(RequestVote(term=5, candidate="c", last_index=0, last_term=0))
    assert isinstance(vote, Vote)
    assert not vote.granted


def commits_only_its_own_term(algorithm: type[Raft]) -> None:
    """An entry of an earlier term is committed with the next one of the leader's own term."""
    server = Server(algorithm)
    server.hears(append((0, 0), 1))
    server.wins(2 * LATE_NS)
    confirm(server, 1, 2 * LATE_NS, 2 * LATE_NS)
    assert server.machine.commands == []
    server.raft.propose("x", 2 * LATE_NS)
    confirm(server, 2, 2 * LATE_NS, 2 * LATE_NS)
    assert server.machine.commands == ["1", "x"]


def keeps_what_a_late_message_lacks(algorithm: type[Raft]) -> None:
    """A message that was overtaken removes nothing."""
    server = Server(algorithm)
    server.hears(append((0, 0), 1, 1))
    server.hears(append((0, 0), 1))
    assert server.raft.log.last_index == 2


def follows_a_leader_that_it_hears(algorithm: type[Raft]) -> None:
    """No election starts while heartbeats arrive."""
    server = Server(algorithm)
    for now_ns in range(0, LATE_NS, 100 * MS):
        server.hears(append((0, 0)), now_ns)
        server.raft.tick(now_ns)
    assert server.raft.role == "follower"


def reads_only_under_a_lease(algorithm: type[Raft]) -> None:
    """A leader that was paused does not answer reads."""
    server = Server(algorithm)
    server.wins()
    server.raft.propose("x", LATE_NS)
    confirm(server, 1, LATE_NS, LATE_NS)
    server.raft.tick(LATE_NS)
    assert server.raft.may_read(LATE_NS + 100 * MS)
    assert not server.raft.may_read(LATE_NS + 5_000 * MS)


def knows_the_term_of_its_snapshot(algorithm: type[Raft]) -> None:
    """A candidate with an older log gets no vote of a server whose whole log is a snapshot."""
    server = Server(algorithm)
    server.hears(append((0, 0), 3, 3, commit=2, term=3))
    assert len(server.raft.log) == 0
    (vote,) = server.hears(RequestVote(term=4, candidate="c", last_index=9, last_term=2), 2 * LATE_NS)
    assert isinstance(vote, Vote)
    assert not vote.granted


RULES: Final[dict[str, Callable[[type[Raft]], None]]] = {
    "vote_not_saved": remembers_its_vote,
    "old_term_committed": commits_only_its_own_term,
    "stale_append_truncates": keeps_what_a_late_message_lacks,
    "election_timer_not_reset": follows_a_leader_that_it_hears,
    "lease_outlives_pause": reads_only_under_a_lease,
    "snapshot_without_term": knows_the_term_of_its_snapshot,
}


@pytest.mark.parametrize("bug", RULES)
def test_the_rule_holds_and_its_bug_breaks_it(bug: str) -> None:
    RULES[bug](Raft)
    for name, planted in BUG_CLASSES.items():
        if name == bug:
            with pytest.raises(AssertionError):
                RULES[bug](planted)
        else:
            RULES[bug](planted)
