"""Anti-entropy, and the backoff under overload."""

from typing import Any

import msgspec
import pytest

import simharness as sim
from simharness.support.units import NS_PER_S
from simharness.systems.swim.checks import only_dead_peers_declared_dead
from simharness.systems.swim.diagnostics import ProbeTimedOut
from simharness.systems.swim.ids import node_id
from simharness.systems.swim.members import MemberState
from simharness.systems.swim.messages import JoinRequest, JoinResponse, Ping, Record
from simharness.systems.swim.node import SwimNode
from simharness.systems.swim.strategies import short_fault, swim_cluster
from tests.systems.swim.driver import TICK, ack_of, alone, events, next_ping, rumour, run_ticks, sent, view

ALIVE, SUSPECT, DEAD = MemberState
A, B, C = map(node_id, "abc")


def exchange(first: SwimNode, second: SwimNode) -> list[str]:
    """Let `first` compare its state with `second`. Return the types of all messages."""
    nodes = {node.members.self_id: node for node in (first, second)}
    request = JoinRequest(sender=first.members.self_id, digest=first._anti_entropy.digest())
    queue: list[tuple[Any, Any]] = [(second.members.self_id, request)]
    for to, message in queue:
        queue += [(output.to, output.message) for output in sent(nodes[to].handle(message, 0))]
    return [type(message).__name__ for _, message in queue]


def test_one_exchange_makes_both_states_equal_and_the_next_is_one_message() -> None:
    first, second = alone("a", "bc", names=("x",)), alone("b", "ad", names=("y",), node_name="second")
    exchange(first, second)
    assert (view(first, "d"), view(second, "c")) == ((ALIVE, 0), (ALIVE, 0))
    assert (first.resolve("y"), second.resolve("x"), first._names.metadata.version(B)) == (B, A, 1)
    assert exchange(second, first) == ["JoinRequest"]


def test_a_node_that_only_lags_sends_no_state() -> None:
    assert exchange(alone("a", "b"), alone("b", "ac")) == ["JoinRequest", "JoinResponse", "JoinRequest"]


def test_a_death_in_another_list_is_verified_or_refuted() -> None:
    node = alone()
    node.handle(JoinResponse(members=(Record(C, DEAD, 0), Record(A, DEAD, 4), Record(B, ALIVE, 0))), 0)
    assert (view(node, "c"), node.unverified_claims) == ((ALIVE, 0), {C: 0})
    assert node.members.self_incarnation == 5


def test_a_node_takes_the_incarnation_of_its_earlier_process() -> None:
    """Otherwise the others would ignore its announcement that it leaves."""
    node = alone()
    node.handle(JoinResponse(members=(Record(A, ALIVE, 4), Record(B, ALIVE, 0))), 0)
    assert node.members.self_incarnation == 4


def test_each_member_is_asked_in_turn() -> None:
    node = alone(others="bcd", probe_timeout=1_000, suspicion_timeout=2_000)
    asked = [output.to for output in sent(run_ticks(node, 399), JoinRequest)]
    assert sorted(asked) == sorted(map(node_id, "bcd"))


@pytest.mark.slow
def test_the_cost_of_a_join_grows_no_faster_than_the_cluster() -> None:
    """The bytes after a join, above those of a quiet cluster, are at most three times as many for twice the peers."""

    def cost(peers: int, join_at_s: int) -> int:
        def own(peer: str) -> dict[str, object]:
            late = {"seeds": ["b"], "join_at_ns": join_at_s * NS_PER_S}
            return late if peer == "a" else {"seeds": ["c" if peer == "b" else "b"], "names": [peer]}

        numbers = {"peers": peers + 1, "latency_ms": 20}
        run = sim.simulate(swim_cluster(numbers, duration_ms=45_000, occupancy="wire", joining=True, own=own))
        return sum(line.event["size"] for line in run.trace.of_kind("MessageSent"))

    small, large = (cost(peers, 30) - cost(peers, 100) for peers in (8, 16))
    assert 0 < large <= 3 * small


def test_a_late_ack_doubles_the_timeout_and_a_timely_one_restores_it() -> None:
    node, now, budgets = alone(others="b"), 0, []
    for wait in (3, 6, 0, 0, 3):
        now, ping = next_ping(node, now)
        budgets += [event.budget_ticks for event in events(run_ticks(node, wait, now), ProbeTimedOut)]
        now += wait
        node.handle(ack_of(ping), now * TICK)
    assert budgets == [3, 6, 3]


def test_a_fast_ack_after_a_failed_send_does_not_cancel_a_later_backoff() -> None:
    """That Ack comes before the tick from which its probe counts. The factor of the peer's timeout must still not fall below 1."""
    node = alone()
    [ping] = sent(node.report_send_failure(B, 0))
    node.handle(ack_of(ping), 0)
    now, budgets = 0, []
    # The timely Ack of C ends the backoff of the whole node, so only that of B is left.
    for peer, wait in ((B, 4), (C, 0), (B, 7)):
        [ping] = sent(node.report_send_failure(peer, now * TICK))
        budgets += [event.budget_ticks for event in events(run_ticks(node, wait, now), ProbeTimedOut)]
        now += wait
        node.handle(ack_of(ping), now * TICK)
    assert budgets == [3, 6]


@pytest.mark.parametrize("queue_full", [False, True])
def test_a_full_queue_stops_the_gossip_until_a_probe_is_answered(queue_full: bool) -> None:
    node = alone()
    node.handle(rumour(("z", ALIVE, 0)), 0)
    [ping] = sent(node.report_send_failure(B, 0, queue_full=queue_full))
    assert bool(ping.message.piggyback) is not queue_full
    node.handle(ack_of(ping), 0)
    assert sent(node.handle(Ping(sender=C, sequence=1), 0))[0].message.piggyback


@pytest.mark.slow
def test_two_outages_make_no_peer_dead() -> None:
    """Each lasts 4 s, and a suspicion 5 s. They need more than a probe interval and a round trip between them."""
    script = [one for at_ms in (5_000, 10_100) for one in short_fault("outage", at_ms, 4_000, ("b",), ("a", "c"))]
    cluster = swim_cluster(
        {"peers": 3, "latency_ms": 20},
        duration_ms=25_000,
        occupancy="wire",
        tick_ms=100,
        interval_ms=1_000,
        timeout_ms=500,
        suspicion_ms=5_000,
        script=tuple(script),
    )
    for seed in range(20):
        run = sim.simulate(msgspec.structs.replace(cluster, seed=seed))
        assert not only_dead_peers_declared_dead(run.trace).violations
