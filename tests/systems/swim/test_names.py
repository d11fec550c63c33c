"""Names and metadata."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from simharness.systems.swim.bugs import with_bugs
from simharness.systems.swim.config import Bug
from simharness.systems.swim.ids import NodeId, node_id
from simharness.systems.swim.members import MemberList, MemberState
from simharness.systems.swim.messages import (
    Ack,
    JoinRequest,
    JoinResponse,
    MetadataEntry,
    MetadataGossip,
    NameEntry,
    Ping,
    RegistryGossip,
)
from simharness.systems.swim.names import COLLECT_AFTER, PACKET_BYTES, Metadata, Registry
from simharness.systems.swim.wire import TAGS, decode, encode, unpack
from tests.systems.swim.driver import MS, Cluster, alone, constant, next_ping, rumour, sent

ALIVE, SUSPECT, DEAD = MemberState
A, B = node_id("a"), node_id("b")
ENTRIES = st.builds(
    NameEntry,
    st.sampled_from(["x", "y"]),
    st.just(A),
    st.sampled_from([node_id(host) for host in "bcd"]),
    st.integers(1, 4),
    st.integers(1, 3),
    st.booleans(),
)


def registry(*others: str, bugs: frozenset[Bug] = frozenset()) -> Registry:
    members = MemberList(A)
    members.preload([(node_id(other), 0) for other in others])
    return with_bugs(Registry, bugs)(members)


def entry(name: str, owner: NodeId, timestamp: int, *, tombstone: bool = False) -> NameEntry:
    return NameEntry(name, owner, owner, timestamp, 1, tombstone)


@given(entries=st.lists(ENTRIES, max_size=10), data=st.data())
def test_last_writer_wins_in_any_order(entries: list[NameEntry], data: st.DataObject) -> None:
    """The latest entry of each owner counts. Of those that are not tombstones, the latest resolves."""
    found = []
    for order in (entries, data.draw(st.permutations(entries))):
        names = registry("b")
        for one in order:
            names.merge(one)
        found.append(names.live())
    latest = {(one.name, one.node): one for one in sorted(entries, key=lambda one: one[3:])}
    best = sorted((one for one in latest.values() if not one.tombstone), key=lambda one: (*one[3:5], one.node))
    assert found[0] == found[1] == {one.name: one for one in best}


def test_the_clock_passes_what_it_has_seen() -> None:
    """A registration after a remote entry beats it."""
    names = registry("b")
    names.merge(entry("x", B, 41))
    names.register("x", A)
    assert names.live()["x"] == NameEntry("x", A, A, 43, 1, tombstone=False)


def test_budget_and_order_of_sending() -> None:
    """The least sent come first, and each is sent three times ceil(log2 n)."""
    names = registry("b", "c", "d")
    for number in range(10):
        names.register(f"n{number}", A)
    order = []
    while names.pending:
        order += [one.name for one in names.take(1_000)]
    assert order == [f"n{number}" for number in range(10)] * 6


def test_own_tombstone_is_answered_unless_the_name_was_given_up() -> None:
    """The owner registers anew above its tombstone; after `unregister` it does not."""
    names = registry("b")
    names.register("x", A)
    names.merge(entry("x", A, 50, tombstone=True))
    assert names.live()["x"].timestamp == 52
    names.unregister("x")
    names.merge(entry("x", A, 90, tombstone=True))
    assert names.live() == {}
    stuck = registry("b", bugs=frozenset({Bug.FALSE_DEATH_ERASES_NAMES}))
    stuck.register("x", A)
    stuck.merge(entry("x", A, 50, tombstone=True))
    assert stuck.live() == {}


def test_a_name_of_two_goes_to_the_owner_that_is_left() -> None:
    """A name that a later writer took is left to it, until it gives the name up or dies."""
    names = registry("b")
    names.register("x", A)
    names.merge(entry("x", B, 50))
    assert names.live()["x"].node == B
    names.merge(entry("x", B, 60, tombstone=True))
    assert names.live()["x"].node == A
    names.merge(entry("x", B, 70))
    lost = registry("b", bugs=frozenset({Bug.NAME_DIES_WITH_ONE_OWNER}))
    lost.register("x", A)
    lost.merge(entry("x", B, 60))
    for one in (names, lost):
        one._members.apply(B, DEAD, 0)
    assert names.live()["x"].node == A
    assert lost.live() == {}
    names._members.apply(B, ALIVE, 1)
    assert names.live()["x"].node == B


def test_a_name_of_an_earlier_process_is_withdrawn() -> None:
    names = registry("b")
    names.merge(entry("x", A, 50))
    assert [(one.timestamp, one.tombstone) for one in names.take(1_000)] == [(52, True)]


def test_old_tombstones_are_collected() -> None:
    """Only tombstones, only when no longer gossiped, only past the limit."""
    names = registry("b")
    names.merge(entry("x", B, 1, tombstone=True))
    names.merge(entry("y", B, COLLECT_AFTER + 1))
    names.collect()
    assert {one.name for one in names.entries()} == {"x", "y"}  # still to be sent
    while names.pending:
        names.take(10**6)
    names.collect()
    assert {one.name for one in names.entries()} == {"y"}


def test_names_must_fit() -> None:
    """An empty or too long name is refused by its own node."""
    for name in ("", "n" * 255, "\x01" * 43):
        with pytest.raises(ValueError, match="non-empty"):
            registry().register(name, A)
    registry().register("n" * 254, A)


def test_metadata_generations() -> None:
    """The higher generation wins."""
    metadata = Metadata(MemberList(A))
    metadata.set_local("url", None)
    metadata.set_local("url", "me")
    assert metadata.version(A) == 2
    metadata.merge(MetadataEntry(B, None, "b", 3))
    metadata.merge(MetadataEntry(B, None, "old", 2))
    assert [one.node_name for one in metadata.take(10**6)] == ["me", "b"]


@pytest.mark.parametrize("address", ["new.example", None])
def test_metadata_of_a_restarted_node_replaces_the_old(address: str | None) -> None:
    """Both processes begin with generation 1, or the second has no metadata."""
    observer = Metadata(MemberList(A))
    for relay_url in ("old.example", address):
        process = Metadata(MemberList(B))
        if relay_url:
            process.set_local(relay_url, None)
        for known in observer.entries():
            process.merge(known)
        for one in process.entries():
            observer.merge(one)
    assert [one.relay_url for one in observer.entries()] == [address]


def test_names_and_metadata_need_no_message_of_their_own() -> None:
    """They fill a Ping or an Ack up to the size of a packet."""
    node = alone(names=tuple("uvwxyz"), relay_url="url")
    [ack] = sent(node.handle(Ping(sender=B, sequence=1), 0))
    assert 1_000 < len(encode(ack.message)) <= PACKET_BYTES
    other = alone("b", "ac")
    other.handle(decode(TAGS[Ack], encode(ack.message)), 0)
    other.handle(next_ping(node)[1].message, 0)
    assert [other.resolve(name) for name in "uvwx"] == [A] * 4
    assert other._names.metadata.version(A) == 1


def test_combined_piggyback() -> None:
    """Bug B2: every message carries the wrapper, names and metadata nested in it, and no frames follow."""
    node = alone(names=("x",), relay_url="url", bugs=frozenset({Bug.COMBINED_PIGGYBACK}))
    out = sent(node.handle(rumour(("c", DEAD, 0), sender="c"), 0))
    assert len(out) == 1
    gossip = unpack(out[0].message.piggyback)
    assert [update.state for update in gossip.updates] == [DEAD]
    assert [one.name for one in gossip.names] == ["x"]
    assert [one.relay_url for one in gossip.metadata] == ["url"]
    other = alone("b", "ac")
    other.handle(out[0].message, 0)
    assert other.resolve("x") == A
    idle = alone(bugs=frozenset({Bug.COMBINED_PIGGYBACK}))
    assert len(next_ping(idle)[1].message.piggyback) == 45  # the wrapper is written even when all parts are empty


@pytest.mark.parametrize("bugs", [(), (Bug.COMBINED_PIGGYBACK,), (Bug.NAMES_SENT_AGAIN,)])
@pytest.mark.parametrize("peer", ["c", "z"])
def test_a_refutation_or_a_join_repeats_no_names(bugs: tuple[Bug, ...], peer: str) -> None:
    node = alone(names=("x",), bugs=frozenset(bugs))
    node._names.registry.pending.clear()
    node.handle(rumour((peer, ALIVE, 99)), 0)
    assert bool(node._names.registry.pending) is bool(bugs)


def resolved(cluster: Cluster, name: str) -> list[NodeId | None]:
    return [cluster.nodes[host].resolve(name) for host in cluster.hosts]


def false_death(**changes: Any) -> Cluster:
    """Three nodes; `c` is cut off until both others hold it Dead, then comes back."""
    cut = {"on": False}

    def delay(source: str, target: str, _now: int) -> int | None:
        return None if cut["on"] and "c" in (source, target) else 5 * MS

    cluster = Cluster("abc", delay, names=("x",), **changes)
    for host in "abc":
        cluster.nodes[host].unregister("x")
        cluster.nodes[host].register(f"name-{host}")
    cluster.run(10_000 * MS)
    assert resolved(cluster, "name-c") == [node_id("c")] * 3
    cut["on"] = True
    cluster.run(25_000 * MS)
    assert resolved(cluster, "name-c")[:2] == [None, None]
    cut["on"] = False
    cluster.run(60_000 * MS)
    return cluster


def test_a_false_death_does_not_erase_names() -> None:
    """After a partition every name resolves everywhere again, the cut-off node's view of the others included."""
    cluster = false_death()
    for host in "abc":
        assert resolved(cluster, f"name-{host}") == [node_id(host)] * 3


def test_a_false_death_erases_names_with_the_bug() -> None:
    """FALSE_DEATH_ERASES_NAMES: the tombstones win for good."""
    cluster = false_death(bugs=frozenset({Bug.FALSE_DEATH_ERASES_NAMES}))
    assert resolved(cluster, "name-c") == [None] * 3


def test_names_reach_a_newcomer_and_a_restarted_owner_keeps_its_name() -> None:
    """Joiner learns all names; a killed owner's name is buried, and resolves again after a fresh restart."""
    cluster = Cluster("abcd", constant(5 * MS), joining={"d": ["a"]}, names=("x",))
    cluster.run(10_000 * MS)
    assert None not in resolved(cluster, "x")
    owner = next(host for host in "abcd" if cluster.nodes["a"].resolve("x") == node_id(host))
    cluster.kill(owner)
    cluster.run(25_000 * MS)
    cluster.resurrect(owner, preserve=False)
    cluster.run(60_000 * MS)
    assert len(set(resolved(cluster, "x"))) == 1
    assert None not in resolved(cluster, "x")


def test_a_node_that_joins_gets_all_names_and_metadata() -> None:
    """They follow the membership, in messages of limited size, although nothing is pending any more."""
    names = tuple(f"name-{number:02}" for number in range(20))
    node = alone("a", "b", names=names, node_name="first", max_message_bytes=1_400)
    node._names.registry.pending.clear()
    answer = [output.message for output in sent(node.handle(JoinRequest(sender=B), 0))]
    assert type(answer[0]) is JoinResponse
    told = [message for message in answer if isinstance(message, RegistryGossip)]
    assert [name.name for message in told for name in message.entries] == list(names)
    assert max(len(encode(message)) for message in answer) <= 1_400
    assert [entry.node_name for entry in answer[-1].entries] == ["first"]


def test_receipts_name_their_sender() -> None:
    """Frames carry `from` before their entries."""
    assert encode(RegistryGossip(sender=A, entries=())).startswith(b'{"from":[')
    assert encode(MetadataGossip(sender=A, entries=())).endswith(b',"entries":[]}')
