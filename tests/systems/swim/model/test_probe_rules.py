"""The rules of probes hold for the real node, and each fault of a node breaks the rule that describes it."""

import pkgutil
from collections.abc import Callable
from typing import Any

import pytest

import simharness as sim
from simharness.systems.swim.diagnostics import ProbeSent
from simharness.systems.swim.messages import Ack
from simharness.systems.swim.outbox import Outgoing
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
        script=(sim.mutations.PeerKill(at_ns=1_000 * MS, peer="a"), *pauses),
        config={"dead_reprobe_interval_ns": 1_000 * MS, **config},
    )


@pytest.mark.parametrize("lifeguard", [False, True])
def test_the_node_keeps_the_rules(*, lifeguard: bool) -> None:
    """The scenario of the other tests breaks no rule by itself."""
    assert broken_rule(cluster(lifeguard=lifeguard)) is None


PLANTED_BUGS = [
    ("PROBE_KEY_SHARED", "PING_HAS_NEXT_SEQUENCE"),
    ("CHANGE_RESTARTS_ROUND", "PROBES_GO_ROUND"),
    ("DEMAND_QUEUE_STUCK", "DOUBT_DEMANDS_A_PROBE"),
    ("OWN_PAUSE_COUNTED", "PAUSE_REPEATS_THE_PROBE"),
    ("NO_BACKOFF", "SUSPECT_IS_PINGED"),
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
    ("probe.ProbeCycle._matches", lambda *_: False, "ACK_ANSWERS_ITS_PROBE"),
    ("probe.ProbeCycle._budget", lambda real, cycle: real(cycle) + 1, "PROBE_TIMES_OUT_ON_TIME"),
    ("probe.ProbeCycle._relays_to", lambda real, *given: real(*given)[1:], "RELAYS_ARE_ASKED"),
    ("probe.ProbeCycle._is_outdated", lambda *_: True, "FAILED_PROBE_SUSPECTS"),
    ("probe.ProbeCycle._reprobe", lambda *_: None, "DEAD_ARE_REPROBED"),
    ("probe.ProbeCycle._last_call_at", lambda real, *given: real(*given) - 1, "SUSPECT_IS_PINGED"),
    (
        "probe.ProbeCycle._next_event",
        lambda real, cycle, peer, suspicion: real(cycle, peer, suspicion) + (suspicion.last_calls == 2),
        "SUSPICION_ENDS_ON_TIME",
    ),
]


@pytest.mark.parametrize(("function", "fault", "rule"), CHANGED_FUNCTIONS)
def test_a_changed_function_breaks_its_rule(
    monkeypatch: pytest.MonkeyPatch, function: str, fault: Callable[..., Any], rule: str
) -> None:
    """The last two are a last call that is early, and a death that is late, although no late Ack has moved the end."""
    real = pkgutil.resolve_name(f"{PACKAGE}.{function}")
    monkeypatch.setattr(f"{PACKAGE}.{function}", lambda *given: fault(real, *given))
    assert broken_rule(cluster(lifeguard=rule == "RELAY_REPORTS_SILENCE")) == rule
