"""The rules of membership and gossip hold for a real node, and each names what a faulty node does wrong."""

from collections.abc import Sequence
from typing import Any

import pytest

from simharness.systems.swim import dissemination
from simharness.systems.swim import node as node_module
from simharness.systems.swim.bugs import node_class
from simharness.systems.swim.config import MAX_INCARNATION, Bug, Lifeguard, SwimConfig
from simharness.systems.swim.diagnostics import GossipReceived
from simharness.systems.swim.dissemination import GossipQueue
from simharness.systems.swim.ids import Directory, NodeId, node_id
from simharness.systems.swim.lifeguard import Accusations
from simharness.systems.swim.members import MemberList, MemberState
from simharness.systems.swim.messages import Ack, JoinRequest, Ping, PingReq
from simharness.systems.swim.model.membership_rules import MembershipRules
from simharness.systems.swim.model.rules import Broken
from simharness.systems.swim.model.steps import FailedSend, Input, Sent, Start, Step, Tick
from simharness.systems.swim.node import SwimNode
from simharness.systems.swim.outbox import Outbox, Outgoing, Output
from simharness.systems.swim.unverified_suspicions import UnverifiedSuspicions
from simharness.systems.swim.wire import pack_updates, update_json

A, B, C, D = map(node_id, "abcd")
ALIVE, SUSPECT, DEAD = MemberState


def ping(*claims: tuple[Any, ...]) -> Ping:
    return Ping(B, 1, pack_updates([update_json(*claim) for claim in claims]))


def first_broken(inputs: Sequence[Input], *bugs: Bug, off: Sequence[str] = ()) -> str | None:
    """Give the inputs to node `a` of four, and return the name of the first rule that it breaks."""
    config = SwimConfig(
        tick_period_ns=1,
        probe_interval=50,
        probe_timeout=50,
        suspicion_timeout=3,
        gossip_lambda=1,
        lifeguard=Lifeguard(max_suspicion_factor=3, max_health_score=3, confirmations=2),
    )
    start = Start(
        A,
        config,
        ((B, 0), (C, 0), (D, 0)),
        (),
        0,
        restarted=False,
        directory=Directory(tuple("abcd")),
        resolve=lambda _: None,
        detector=lambda: node.detector(),  # noqa: PLW0108  # the node does not exist yet
        rules_off=off,
    )
    node = node_class(frozenset(bugs))(directory=start.directory, self_id=A, config=config, members=start.members)
    rules, tick = MembershipRules(start), 0
    for given in inputs:
        if isinstance(given, Tick):
            tick += 1
            outputs = node.tick(tick)
        elif isinstance(given, FailedSend):
            outputs = node.report_send_failure(given.to, tick, queue_full=given.queue_full)
        else:
            outputs = node.handle(given, tick)
        sent = tuple(Sent(output.to, output.message) for output in outputs if isinstance(output, Outgoing))
        events = tuple(output for output in outputs if not isinstance(output, Outgoing))
        try:
            rules.step(Step(tick, tick, given, sent, events))
        except Broken as broken:
            return broken.rule.name
    return None


PLANTED_BUGS: list[tuple[str, Bug, list[Input]]] = [
    ("ACCUSATION_IS_REFUTED", Bug.REFUTE_STALE_CLAIM, [ping((A, SUSPECT, 0))] * 2),
    ("ACCUSATION_IS_REFUTED", Bug.ONE_STEP_REFUTE, [ping((A, DEAD, 4))]),
    ("RUMOUR_IS_VERIFIED_FIRST", Bug.DEATH_RUMOUR_BELIEVED, [ping((C, DEAD, 0))]),
    ("RUMOUR_IS_VERIFIED_FIRST", Bug.HEARSAY_OVER_EVIDENCE, [Ack(C, 9), ping((C, SUSPECT, 0))]),
    ("ANSWER_DROPS_HELD_CLAIM", Bug.CLAIM_SURVIVES_ACK, [Ack(C, 9), ping((C, SUSPECT, 0)), Ack(C, 9), Tick(1)]),
    (
        "FAILED_SEND_SPENDS_NO_GOSSIP",
        Bug.FAILED_SEND_SPENDS_GOSSIP,
        [ping((C, ALIVE, 1)), FailedSend(B, queue_full=False), ping()],
    ),
    ("CONGESTION_STOPS_GOSSIP", Bug.GOSSIP_FILLS_QUEUE, [ping((C, ALIVE, 1)), FailedSend(B, queue_full=True)]),
    ("RECEIVER_IS_TOLD_THE_CLAIM", Bug.REPROBE_SPREADS_DEATH, [ping((B, SUSPECT, 0))] * 3),
]


@pytest.mark.parametrize(("rule", "bug", "inputs"), PLANTED_BUGS)
def test_a_planted_bug_breaks_its_rule(rule: str, bug: Bug, inputs: list[Input]) -> None:
    assert first_broken(inputs) is None
    assert first_broken(inputs, bug) == rule


ENQUEUE, TAKE, ACCUSE = GossipQueue.enqueue, GossipQueue.take, Accusations.accuse


def accuse_again(accusations: Accusations, *arguments: Any) -> bool:
    ACCUSE(accusations, *arguments)
    return True


def suspect_without_a_probe(node: SwimNode, peer: NodeId, *_: Any, **__: Any) -> list[Output]:
    out: list[Output] = []
    node._suspect(peer, out)
    return out


def enqueue_next_incarnation(queue: GossipQueue, node: NodeId, state: MemberState, number: int, *rest: Any) -> None:
    ENQUEUE(queue, node, state, number + 1, *rest)


def enqueue_without_renewal(queue: GossipQueue, *arguments: Any) -> None:
    left = [(entry, entry.remaining) for entry in queue.taken]
    ENQUEUE(queue, *arguments)
    for entry, remaining in left:
        entry.remaining = remaining


FAULTY_PARTS: list[tuple[str, tuple[Any, str, Any], list[Input]]] = [
    ("STRONGER_CLAIM_WINS", (MemberList, "apply", lambda *_: False), [ping((C, ALIVE, 1))]),
    ("FIRST_CONTACT_ADDS_MEMBER", (MemberList, "apply", lambda *_: False), [Ping(node_id("e"), 1)]),
    ("FAILED_PROBE_SUSPECTS", (MemberList, "suspect", lambda *_: False), [Tick(1)] * 150),
    (
        "HELD_SUSPICION_EXPIRES",
        (UnverifiedSuspicions, "expired", lambda *_: []),
        [Ack(C, 9), ping((C, SUSPECT, 0)), *[Tick(1)] * 53],
    ),
    ("MALFORMED_CLAIM_IS_REFUSED", (SwimNode, "_validate_claim", lambda *_: True), [ping((C, DEAD, MAX_INCARNATION))]),
    ("JOIN_RESPONSE_LISTS_ALL", (MemberList, "__iter__", lambda _: iter(())), [JoinRequest(sender=B)]),
    ("UPDATE_IS_SENT_ITS_BUDGET", (MemberList, "cluster_size", 2), [ping((C, ALIVE, 1))] * 3),
    (
        "NEWER_UPDATE_RENEWS_BUDGET",
        (GossipQueue, "enqueue", enqueue_without_renewal),
        [ping((C, ALIVE, 1)), ping((C, ALIVE, 2)), ping()],
    ),
    (
        "CHANGE_HAS_A_CAUSE",
        (SwimNode, "report_send_failure", suspect_without_a_probe),
        [FailedSend(B, queue_full=False)],
    ),
    (
        "GOSSIP_IS_REPORTED",
        (node_module, "GossipReceived", lambda source, size, _: GossipReceived(source, size, 0)),
        [ping((C, ALIVE, 1))],
    ),
    ("GOSSIP_IS_NEWS", (GossipQueue, "enqueue", enqueue_next_incarnation), [ping((C, ALIVE, 1))]),
    ("GOSSIP_ENDS", (dissemination, "transmit_budget", lambda *_: -1), [ping((C, ALIVE, 1))] * 9),
    ("ACCUSER_COUNTS_ONCE", (Accusations, "accuse", accuse_again), [ping((C, SUSPECT, 0, D)), ping(), ping()] * 2),
    (
        "REFUTATION_IS_URGENT",
        (GossipQueue, "take", lambda queue, limit, room, *_: TAKE(queue, limit, room)),
        [ping(*[(node_id(host), DEAD, 0) for host in "efghijklmnopa"])],
    ),
    (
        "MESSAGE_KEEPS_ITS_LIMITS",
        (GossipQueue, "take", lambda queue, *_: TAKE(queue, 99)),
        [ping(*[(node_id(host), ALIVE, 0) for host in "efghijklmnop"])],
    ),
    (
        "NO_GOSSIP_FOR_THE_DEAD",
        (Outbox, "_wasted_on", lambda *_: False),
        [ping((B, DEAD, 0), (C, ALIVE, 1)), PingReq(sender=D, target=B, sequence=1)],
    ),
]


@pytest.mark.parametrize(("rule", "fault", "inputs"), FAULTY_PARTS)
def test_a_faulty_part_breaks_its_rule(
    rule: str, fault: tuple[Any, str, Any], inputs: list[Input], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert first_broken(inputs) is None
    monkeypatch.setattr(*fault)
    assert first_broken(inputs) == rule
    assert first_broken(inputs, off=[rule]) == ("UPDATE_IS_SENT_ITS_BUDGET" if rule == "GOSSIP_IS_NEWS" else None)


def test_the_model_follows_a_node_that_breaks_a_rule_that_is_off() -> None:
    """It takes over the believed death, accepts its gossip, and still finds the second bug."""
    inputs, off = [ping((C, DEAD, 0)), ping((C, ALIVE, 1)), ping((A, DEAD, 4))], ["RUMOUR_IS_VERIFIED_FIRST"]
    assert first_broken(inputs, Bug.DEATH_RUMOUR_BELIEVED, off=off) is None
    assert first_broken(inputs, Bug.DEATH_RUMOUR_BELIEVED, Bug.ONE_STEP_REFUTE, off=off) == "ACCUSATION_IS_REFUTED"
