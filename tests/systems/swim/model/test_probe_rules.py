"""The rules of probes hold for the real node, and each fault of a node breaks the rule that describes it."""

import hashlib
import pkgutil
from collections.abc import Callable
from typing import Any

import pytest

import simharness as sim
from simharness.systems.swim.diagnostics import ProbeSent
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.messages import Ack
from simharness.systems.swim.outbox import Outgoing
from simharness.systems.swim.probe import ProbeCycle, SendPing
from simharness.systems.swim.strategies import short_fault, swim_cluster
from tests.systems.swim.driver import events
from tests.systems.swim.model.lockstep import broken_rule

MS = sim.NS_PER_MS
PACKAGE = "simharness.systems.swim"


def cluster(**config: Any) -> sim.Scenario:
    """One peer dies and another is paused several times. Sends fail, and some Acks come late."""
    pauses = [fault for at_ms in range(2_000, 9_000, 1_030) for fault in short_fault("pause", at_ms, 300, ("b",), ())]
    return swim_cluster(
        {"peers": 5, "latency_ms": 70, "jitter_ms": 30, "loss_ppm": 100_000},
        duration_ms=20_000,
        timeout_ms=200,
        script=(sim.fault.PeerKill(at_ns=1_000 * MS, peer="a"), *pauses),
        config={"dead_reprobe_interval_ns": 1_000 * MS, **config},
    )


@pytest.mark.slow
@pytest.mark.parametrize("lifeguard", [False, True])
def test_the_node_keeps_the_rules(*, lifeguard: bool) -> None:
    """The scenario of the other tests breaks no rule by itself."""
    assert broken_rule(cluster(lifeguard=lifeguard)) is None


PLANTED_BUGS = [
    ("PROBE_KEY_SHARED", "PING_HAS_NEW_SEQUENCE"),
    ("RELAY_LEAKS_REQUESTS", "RELAY_FORGETS_OLD_REQUESTS"),
    ("DEMAND_QUEUE_STUCK", "DOUBT_DEMANDS_A_PROBE"),
    ("OWN_PAUSE_COUNTED", "PAUSE_REPEATS_THE_PROBE"),
    ("NO_BACKOFF", "LATE_ACK_RAISES_BACKOFF"),
    ("TIMER_SURVIVES_ACK", "SUSPICION_RUNS_UNTIL_ANSWERED"),
]


@pytest.mark.parametrize(("bug", "rule"), PLANTED_BUGS)
def test_a_planted_bug_breaks_its_rule(bug: str, rule: str) -> None:
    """The first broken rule names the cause."""
    assert broken_rule(cluster(), bugs=[bug]) == rule


CHANGED_FUNCTIONS: list[tuple[str, Callable[..., Any], str]] = [
    (
        "outbox.Outbox.ack",
        lambda real, box, to, sequence, out: real(box, to, sequence + 1, out),
        "PING_GETS_ONE_ACK",
    ),
    (
        "outbox.Outbox.forward_ack",
        lambda real, box, to, target, sequence, out: real(box, to, target, sequence + 1, out),
        "RELAY_FORWARDS_THE_ACK",
    ),
    ("outbox.pack_updates", lambda real, texts: real(texts)[:-1], "GOSSIP_IS_READABLE"),
    (
        "outbox.Outbox.ping",
        lambda real, *given: real(*given) if events(given[-1], ProbeSent) else None,
        "REQUEST_IS_RELAYED",
    ),
    (
        "outbox.Outbox.ack",
        lambda _real, _box, to, sequence, out: out.append(Outgoing(to, Ack(sender=to, sequence=sequence))),
        "PROBE_NAMES_ITS_SENDER",
    ),
    ("node.ProbeSent", lambda real, to, sequence, kind: real(to, sequence + 1, kind), "PROBES_ARE_REPORTED"),
    ("node.nack_after", lambda real, timeout: real(timeout) + 1, "RELAY_REPORTS_SILENCE"),
    (
        "probe.ProbeCycle._fail",
        lambda real, cycle, *given: cycle._backoff_of.clear() or real(cycle, *given),
        "LATE_ACK_RAISES_BACKOFF",
    ),
    ("probe.ProbeCycle._matches", lambda *_: False, "ACK_ANSWERS_ITS_PROBE"),
    ("probe.ProbeCycle._budget", lambda real, cycle: real(cycle) - 1, "PROBE_TIMES_OUT_ON_TIME"),
    ("probe.ProbeCycle._relays_to", lambda real, *given: real(*given)[1:], "RELAYS_ARE_ASKED"),
    ("probe.ProbeCycle._is_outdated", lambda *_: True, "FAILED_PROBE_SUSPECTS"),
    ("probe.ProbeCycle._reprobe", lambda *_: None, "DEAD_ARE_REPROBED"),
    ("probe.ProbeCycle._next_target", lambda *_: None, "PROBES_KEEP_THEIR_PACE"),
    ("probe.ProbeCycle._next_target", lambda _, cycle: cycle._members.alive_members()[-1], "PROBES_GO_ROUND"),
    ("probe.ProbeCycle._ask_suspect", lambda *_: None, "SUSPECT_IS_PINGED"),
    ("probe.ProbeCycle._end_of", lambda real, *given: real(*given) - 1, "SUSPICION_ENDS_ON_TIME"),
    ("probe.ProbeCycle._end_of", lambda real, *given: real(*given) + 200, "SUSPICION_ENDS_ON_TIME"),
    (
        "probe.ProbeCycle._relays_to",
        lambda real, cycle, peer: real(cycle, peer) if cycle._phase == 1 and peer == cycle._target else [],
        "LAST_CALLS_PRECEDE_DEATH",
    ),
    ("probe.ProbeCycle.nack_received", lambda *_: None, "HEALTH_FOLLOWS_PROBES"),
    (
        "probe.ProbeCycle.state",
        lambda real, cycle: real(cycle)._replace(accusers=lambda peer: [*cycle._accusations.of(peer)] * 2),
        "EACH_ACCUSER_CONFIRMS_ONCE",
    ),
    ("lifeguard.log2_fixed", lambda _, value: value, "CONFIRMATIONS_SHORTEN_SUSPICION"),
]
NEED_LIFEGUARD = (
    "RELAY_REPORTS_SILENCE",
    "HEALTH_FOLLOWS_PROBES",
    "EACH_ACCUSER_CONFIRMS_ONCE",
    "CONFIRMATIONS_SHORTEN_SUSPICION",
)


def change(monkeypatch: pytest.MonkeyPatch, name: str, new: Any) -> None:
    """Replace a constant, or wrap a function."""
    real = pkgutil.resolve_name(f"{PACKAGE}.{name}")
    monkeypatch.setattr(f"{PACKAGE}.{name}", (lambda *given: new(real, *given)) if callable(new) else new)


@pytest.mark.slow
@pytest.mark.parametrize(("function", "fault", "rule"), CHANGED_FUNCTIONS)
def test_a_changed_function_breaks_its_rule(
    monkeypatch: pytest.MonkeyPatch, function: str, fault: Callable[..., Any], rule: str
) -> None:
    """The first broken rule names the cause."""
    change(monkeypatch, function, fault)
    assert broken_rule(cluster(lifeguard=rule in NEED_LIFEGUARD)) == rule


ROUNDS: dict[ProbeCycle, list[NodeId]] = {}


def shuffled_target(_real: object, cycle: ProbeCycle) -> NodeId | None:
    """Shuffle the members for each round, as the SWIM paper does."""
    members = [peer for peer in cycle._members.alive_members() if peer not in cycle.state().suspects]
    members.sort(key=lambda peer: hashlib.sha256(cycle._members.self_id + peer + b"%d" % cycle._tick).digest())
    ROUNDS[cycle] = [peer for peer in ROUNDS.get(cycle, []) if peer in members] or members
    return ROUNDS[cycle].pop() if members else None


def pushed_refutation(real: Any, node: Any, *arguments: Any) -> None:
    """Tell all members of a new incarnation at once."""
    before = node.members.self_incarnation
    real(node, *arguments)
    for peer in node.members.alive_members() if node.members.self_incarnation > before else ():
        node._perform([SendPing(peer, node._probe.next_sequence())], arguments[-1])


HARMLESS_CHANGES: dict[str, Any] = {
    "node.SwimNode._answer_claim": pushed_refutation,
    "probe.ProbeCycle._next_target": shuffled_target,
    "probe.ProbeCycle._relays_to": lambda real, cycle, target: [
        peer for peer in reversed(cycle._members.alive_members()) if peer != target
    ][: len(real(cycle, target))],
    "probe.ProbeCycle._pinged_anyway": lambda *_: (),
    "probe.ProbeCycle._last_call_at": lambda real, *given: real(*given) - 1,
    "probe.ProbeCycle._budget": lambda real, cycle: real(cycle) + 1,
    "probe.ProbeCycle.next_sequence": lambda real, cycle: 2 * real(cycle),
    "indirect_probes.IndirectProbes.__init__": lambda real, probes, lifetime: real(probes, 4 * lifetime),
    "probe.LAST_CALLS": 3,
    "node.nack_after": lambda _, timeout: timeout * 2 // 3,
    "lifeguard._FRACTION_BITS": 16,
}


@pytest.mark.slow
@pytest.mark.parametrize("name", HARMLESS_CHANGES)
def test_a_harmless_change_breaks_no_rule(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    """The protocol leaves these choices to the node."""
    change(monkeypatch, name, HARMLESS_CHANGES[name])
    assert broken_rule(cluster(lifeguard=True, indirect_ping_fanout=2)) is None


@pytest.mark.slow
@pytest.mark.parametrize("bug", ["DEMAND_QUEUE_STUCK", "NO_BACKOFF", "TIMER_SURVIVES_ACK"])
def test_the_model_follows_a_rule_that_is_off(bug: str) -> None:
    """Each of these bugs breaks one rule, and no other rule is blamed for it."""
    assert broken_rule(cluster(rules_off=[dict(PLANTED_BUGS)[bug]]), bugs=[bug]) is None
