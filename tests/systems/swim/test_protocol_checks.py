"""The check of the traffic passes on a real run, and fails if its events are changed. So does `ViewsAreTrue`."""

from typing import Any

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.systems.swim import protocol_checks
from simharness.systems.swim.assertions.true_views import ViewsAreTrue
from simharness.systems.swim.strategies import short_fault, swim_cluster

END_MS = 24_000


def cluster(*script: Any, **options: Any) -> sim.Scenario:
    numbers = {"peers": 5, "latency_ms": 20}
    return swim_cluster(
        numbers, duration_ms=END_MS, timeout_ms=200, occupancy="wire", script=script, snapshots_ms=(END_MS,), **options
    )


@pytest.fixture(scope="module")
def trace() -> sim.Trace:
    """The first peer dies, and later the second leaves."""
    death = sim.fault.PeerKill(at_ns=sim.NS_PER_MS, peer="a")
    own = {"b": {"leave_at_ns": 10_000 * sim.NS_PER_MS}}
    return sim.simulate(cluster(death, own=lambda peer: own.get(peer, {}))).trace


@pytest.mark.parametrize(
    ("name", "fields", "change"),
    [
        ("traffic_settles", {"kind": "MessageSent", "peer": "c"}, {"message_kind": "swactor_dist::JoinResponse"}),
        (
            "traffic_settles",
            {"kind": "MessageSent", "peer": "c", "message_kind": "swactor_dist::Ping"},
            {"kind": "Gone"},
        ),
    ],
)
def test_changed_events_fail(trace: sim.Trace, name: str, fields: dict, change: dict) -> None:
    """The events of one member that have the fields `fields` are changed."""
    check = getattr(protocol_checks, name)
    judged, broken = check(trace)
    assert judged
    assert not broken
    events = [
        line._replace(kind=change.get("kind", line.kind), event={**line.event, **change})
        if line.host == "d" and fields.items() <= line.event.items()
        else line
        for line in trace.events
    ]
    assert check(trace._replace(events=events)).violations


def outcome(scenario: sim.Scenario, members: str, at_ms: int = END_MS) -> str:
    claim = ViewsAreTrue(at_ns=at_ms * sim.NS_PER_MS, observers=("b", "c"), members=tuple(members))
    return sim.simulate(replace(scenario, assertions=(claim,))).verdicts[0].outcome


def test_views_are_compared_with_the_members() -> None:
    """A dead peer must not count as a member, and a living one must."""
    scenario = cluster(sim.fault.PeerKill(at_ns=sim.NS_PER_MS, peer="a"))
    assert [outcome(scenario, members) for members in ("bcde", "abcde", "bcd")] == ["Pass", "Fail", "Fail"]
    assert outcome(scenario, "bcde", END_MS - 1) == "Inconclusive"


@pytest.mark.parametrize("published", [{"names": ["x"]}, {"metadata": {"node_name": "x"}}])
def test_a_view_needs_names_and_metadata(published: dict) -> None:
    """At first each peer knows all members, but nothing that they publish."""
    scenario = swim_cluster(
        {"peers": 3, "latency_ms": 20},
        duration_ms=4_000,
        snapshots_ms=(1, 4_000),
        own={"a": published, "b": {}, "c": {}}.get,
    )
    assert [outcome(scenario, "abc", at_ms) for at_ms in (1, 4_000)] == ["Fail", "Pass"]


@pytest.mark.parametrize("limit", [{"max_piggyback": 1}, {"max_message_bytes": 1_000}])
def test_mutual_claims_are_refuted_if_only_one_update_fits(limit: dict) -> None:
    """A peer that hears nothing and the others hold each other Dead. Then the claims must leave room for the refutations."""
    scenario = cluster(*short_fault("inbound", 1_000, 7_000, ("b",), tuple("acde")), config=limit)
    assert outcome(scenario, "abcde") == "Pass"
