"""Properties that bound how soon a joining SWIM node knows the cluster, and how soon gossip spreads names.

A node joins by asking a *seed* peer for the members, their service names and their metadata. Later
changes spread by gossip, and by *anti-entropy*, a slower periodic comparison between two nodes.

`sim.space` draws one value per keyword and passes them, as `numbers`, to a `_build_...` function.
An `_expect_...` function derives the assertions from the `Facts` (peers, faults, end time) of a run.
"""

from collections.abc import Iterator
from typing import Any, Final

import simharness as sim
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.peers import PeerKill
from simharness.stateful.strategies import Numbers, peer_ids
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.assertions.true_views import ViewsAreTrue
from simharness.systems.swim.config import MIN_LIFEGUARD_BYTES, MIN_MESSAGE_BYTES
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.protocol_checks import traffic_settles
from simharness.systems.swim.strategies import swim_cluster

_INTERVAL_MS: Final = 500
_TIMEOUT_MS: Final = 200
_SUSPICION_MS: Final = 2_000
_SUSPICION_FACTOR: Final = 3
_SMALL_CLUSTER: Final = 8

_SETTINGS: Final = {
    "latency_ms": range(5, 46, 5),
    "lifeguard": (0, 1),
    "message_bytes": (MIN_MESSAGE_BYTES, 4_096, MIN_MESSAGE_BYTES, 1_500, 0),
    "updates": (6, 1, 2, 20),
    "fanout": (3, 1, 2),
    "names": (1, 0, 3, 10),
    "text_bytes": (10, 100, 250),
}
"""The values that `_build_cluster` can receive. Many long names and a low size limit force nodes to split messages."""


def _build_cluster(
    numbers: Numbers, overrides: dict[str, dict[str, Any]], snapshots_ms: tuple[int, ...], *, joining: bool
) -> sim.Scenario:
    """Return a fault-free cluster that ends at its last snapshot. `overrides` maps peers to their extra settings."""
    config: dict[str, Any] = {
        "max_message_bytes": numbers["message_bytes"],
        "max_piggyback": numbers["updates"],
        "indirect_ping_fanout": numbers["fanout"],
    }
    if numbers["lifeguard"]:
        config["lifeguard"] = {"max_suspicion_factor": _SUSPICION_FACTOR, "max_health_score": 3, "confirmations": 2}
        if numbers["message_bytes"]:  # 0 means no limit.
            config["max_message_bytes"] = max(numbers["message_bytes"], MIN_LIFEGUARD_BYTES)
    ids = peer_ids(numbers["peers"])
    # In a large cluster only the seed has names, because other names may need many anti-entropy rounds to reach it.
    publishers = (*ids[:3], *ids[-2:]) if len(ids) <= _SMALL_CLUSTER else ids[:1]

    def peer_config(peer: str) -> dict[str, Any]:
        if peer not in publishers or not numbers["names"]:
            return overrides.get(peer, {})
        count = numbers["names"] if peer == ids[0] else 1
        names = [f"{peer}-{index}-".ljust(numbers["text_bytes"], "x") for index in range(count)]
        metadata = {"node_name": names[0]} if peer == ids[0] else {"relay_url": names[0], "node_name": peer}
        return {"names": ["shared", *names], "metadata": metadata, **overrides.get(peer, {})}

    return swim_cluster(
        numbers,
        duration_ms=snapshots_ms[-1],
        occupancy="wire",
        interval_ms=_INTERVAL_MS,
        timeout_ms=_TIMEOUT_MS,
        suspicion_ms=_SUSPICION_MS,
        config=config,
        own=peer_config,
        joining=joining,
        snapshots_ms=snapshots_ms,
    )


def _final_members(facts: Facts) -> tuple[str, ...]:
    """Return the peers that are up at the end and have not left."""
    last_fault = {mutation.peer: mutation for mutation in facts.mutations if hasattr(mutation, "peer")}
    members = []
    for peer in facts.scenario.peers:
        is_killed = isinstance(last_fault.get(peer.id), PeerKill)
        if not is_killed and "leave_at_ns" not in peer.kind_config:
            members.append(peer.id)
    return tuple(members)


def _expect_true_views(facts: Facts) -> Iterator[Assertion]:
    yield ViewsAreTrue(at_ns=facts.scenario.duration_ns, observers=_final_members(facts), members=_final_members(facts))


_LATE_JOIN_MS: Final = 10_000


def _build_late_join(numbers: Numbers) -> sim.Scenario:
    """Let the peers join through the first peer. The last peer joins late, possibly after another has left.

    The first snapshot comes just over one round trip after that join, and the second at the end.
    """
    first, second, *others, last = peer_ids(numbers["peers"])
    overrides: dict[str, dict[str, Any]] = {peer: {"seeds": [first]} for peer in (second, *others)}
    overrides[first] = {"seeds": [second]}
    overrides[last] = {"seeds": [first], "join_at_ns": _LATE_JOIN_MS * NS_PER_MS}
    if numbers["leaves"] and others:
        overrides[others[0]]["leave_at_ns"] = _LATE_JOIN_MS // 2 * NS_PER_MS
    answered_ms = _LATE_JOIN_MS + 2 * numbers["latency_ms"] + 60
    end_ms = _LATE_JOIN_MS + max(numbers["peers"] + 2, 26) * _INTERVAL_MS  # the newcomer has pinged each member
    return _build_cluster(numbers, overrides, (answered_ms, end_ms), joining=True)


def _expect_informed_newcomer(facts: Facts) -> Iterator[Assertion]:
    members = _final_members(facts)
    yield ViewsAreTrue(at_ns=facts.scenario.snapshots[0].at_ns, observers=members[-1:], members=members)


class Joins(SwimProperty):
    """A newcomer knows all members, names and metadata one round trip after it has asked. Soon all members know it too.

    The cluster has up to 32 members, and the message size limit may be at its minimum. The join
    response then has several parts.
    """

    scenarios = sim.space(_build_late_join, peers=(*range(3, 17), 32), leaves=(0, 1), **_SETTINGS)
    assertions = (
        AssertionTemplate(_expect_informed_newcomer),
        AssertionTemplate(_expect_true_views),
    )
    max_examples = 16


_FIXED_SETTINGS: Final = {"lifeguard": 0, "names": 0, "message_bytes": 4_096, "fanout": 3, "updates": 6}
_SPREAD_MS: Final = 4_000
"""The deadline for gossip. It falls before the first round of anti-entropy."""


def _build_two_publishers(numbers: Numbers) -> sim.Scenario:
    """Let two peers publish a name and metadata. The first of them leaves later."""
    first, *_, last = peer_ids(numbers["peers"])
    overrides: dict[str, dict[str, Any]] = {
        peer: {"names": [peer], "metadata": {"node_name": peer}} for peer in (first, last)
    }
    overrides[first]["leave_at_ns"] = (_SPREAD_MS + _INTERVAL_MS) * NS_PER_MS
    return _build_cluster({**_FIXED_SETTINGS, **numbers}, overrides, (_SPREAD_MS, 5 * _SPREAD_MS), joining=False)


def _expect_spread_by_gossip(facts: Facts) -> Iterator[Assertion]:
    peers = facts.peers("swim")
    yield ViewsAreTrue(at_ns=_SPREAD_MS * NS_PER_MS, observers=peers, members=peers)
    yield ViewsAreTrue(at_ns=facts.scenario.duration_ns, observers=peers, members=_final_members(facts))


class NamesByGossip(SwimProperty):
    """Gossip alone spreads names and metadata, before any states are compared. A peer that leaves withdraws its names.

    Anti-entropy repairs what gossip misses, so a property with a later deadline would not notice
    that gossip is broken.
    """

    scenarios = sim.space(_build_two_publishers, peers=range(3, 9), latency_ms=_SETTINGS["latency_ms"])
    assertions = (AssertionTemplate(_expect_spread_by_gossip), traffic_settles)
    max_examples = 10
