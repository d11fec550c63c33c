"""How soon a newcomer knows the cluster, and how soon gossip spreads names."""

from collections.abc import Iterator
from typing import Any, Final

import simharness as sim
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import Mutation, PeerKill
from simharness.stateful.strategies import Numbers, peer_ids
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.assertions.true_views import ViewsAreTrue
from simharness.systems.swim.config import MIN_LIFEGUARD_BYTES, MIN_MESSAGE_BYTES
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.protocol_checks import traffic_settles
from simharness.systems.swim.strategies import swim_cluster

_INTERVAL_MS, _TIMEOUT_MS, _SUSPICION_MS = 500, 200, 2_000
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
"""The numbers that `_cluster` reads. Long texts, many names and a low limit make messages with several parts."""


def _cluster(
    numbers: Numbers, own: dict[str, dict[str, Any]], script: list[Mutation], at_ms: tuple[int, ...], *, joining: bool
) -> sim.Scenario:
    """Return a cluster that ends at its last snapshot. `own` has further settings of some peers."""
    config: dict[str, Any] = {
        "max_message_bytes": numbers["message_bytes"],
        "max_piggyback": numbers["updates"],
        "indirect_ping_fanout": numbers["fanout"],
    }
    if numbers["lifeguard"]:
        config["lifeguard"] = {"max_suspicion_factor": _SUSPICION_FACTOR, "max_health_score": 3, "confirmations": 2}
        config["max_message_bytes"] = numbers["message_bytes"] and max(numbers["message_bytes"], MIN_LIFEGUARD_BYTES)
    ids = peer_ids(numbers["peers"])
    # In a large cluster a name may need many rounds of anti-entropy to reach the seed. There only the seed has names.
    publishers = (*ids[:3], *ids[-2:]) if len(ids) <= _SMALL_CLUSTER else ids[:1]

    def settings(peer: str) -> dict[str, Any]:
        if peer not in publishers or not numbers["names"]:
            return own.get(peer, {})
        count = numbers["names"] if peer == ids[0] else 1
        names = [f"{peer}-{place}-".ljust(numbers["text_bytes"], "x") for place in range(count)]
        metadata = {"node_name": names[0]} if peer == ids[0] else {"relay_url": names[0], "node_name": peer}
        return {"names": ["shared", *names], "metadata": metadata, **own.get(peer, {})}

    return swim_cluster(
        numbers,
        duration_ms=at_ms[-1],
        occupancy="wire",
        interval_ms=_INTERVAL_MS,
        timeout_ms=_TIMEOUT_MS,
        suspicion_ms=_SUSPICION_MS,
        config=config,
        own=settings,
        joining=joining,
        script=tuple(sorted(script, key=lambda mutation: mutation.at_ns)),
        snapshots_ms=at_ms,
    )


def _members(facts: Facts) -> tuple[str, ...]:
    """Return the peers that run at the end, and have not left."""
    last = {mutation.peer: mutation for mutation in facts.mutations if hasattr(mutation, "peer")}
    return tuple(
        peer.id
        for peer in facts.scenario.peers
        if not isinstance(last.get(peer.id), PeerKill) and "leave_at_ns" not in peer.kind_config
    )


def _true_in_the_end(facts: Facts) -> Iterator[Assertion]:
    yield ViewsAreTrue(at_ns=facts.scenario.duration_ns, observers=_members(facts), members=_members(facts))


_NEWCOMER_MS: Final = 10_000


def _growing(numbers: Numbers) -> sim.Scenario:
    """Let all peers but the last join through the first. The last joins when they have settled, and one of them may have left."""
    first, second, *others, last = peer_ids(numbers["peers"])
    own: dict[str, dict[str, Any]] = {peer: {"seeds": [first]} for peer in (second, *others)}
    own[first] = {"seeds": [second]}
    own[last] = {"seeds": [first], "join_at_ns": _NEWCOMER_MS * NS_PER_MS}
    if numbers["leaves"] and others:
        own[others[0]]["leave_at_ns"] = _NEWCOMER_MS // 2 * NS_PER_MS
    answered_ms = _NEWCOMER_MS + 2 * numbers["latency_ms"] + 60
    end_ms = _NEWCOMER_MS + max(numbers["peers"] + 2, 26) * _INTERVAL_MS  # the newcomer has pinged each member
    return _cluster(numbers, own, [], (answered_ms, end_ms), joining=True)


def _newcomer_knows_all(facts: Facts) -> Iterator[Assertion]:
    members = _members(facts)
    yield ViewsAreTrue(at_ns=facts.scenario.snapshots[0].at_ns, observers=members[-1:], members=members)


class Joins(SwimProperty):
    """A newcomer knows all members, names and metadata one round trip after it has asked. Soon all members know it too.

    The cluster has up to 32 members, and the limit of a message may be the lowest. The answer to a join then has several parts.
    """

    scenarios = sim.space(_growing, peers=(*range(3, 17), 32), leaves=(0, 1), **_SETTINGS)
    assertions = (
        AssertionTemplate(_newcomer_knows_all),
        AssertionTemplate(_true_in_the_end),
    )
    max_examples = 16


_PLAIN: Final = {"lifeguard": 0, "names": 0, "message_bytes": 4_096, "fanout": 3, "updates": 6}
_SPREAD_MS: Final = 4_000
"""The first round of anti-entropy comes later."""


def _publishing(numbers: Numbers) -> sim.Scenario:
    """Let two peers publish a name and metadata. The first of them leaves later."""
    first, *_, last = peer_ids(numbers["peers"])
    own: dict[str, dict[str, Any]] = {
        peer: {"names": [peer], "metadata": {"node_name": peer}} for peer in (first, last)
    }
    own[first]["leave_at_ns"] = (_SPREAD_MS + _INTERVAL_MS) * NS_PER_MS
    return _cluster({**_PLAIN, **numbers}, own, [], (_SPREAD_MS, 5 * _SPREAD_MS), joining=False)


def _known_by_gossip(facts: Facts) -> Iterator[Assertion]:
    peers = facts.peers("swim")
    yield ViewsAreTrue(at_ns=_SPREAD_MS * NS_PER_MS, observers=peers, members=peers)
    yield ViewsAreTrue(at_ns=facts.scenario.duration_ns, observers=peers, members=_members(facts))


class NamesByGossip(SwimProperty):
    """Gossip alone spreads names and metadata, before any states are compared. A peer that leaves withdraws its names.

    Anti-entropy repairs what gossip misses, so a property with a later deadline would not notice that gossip is broken.
    """

    scenarios = sim.space(_publishing, peers=range(3, 9), latency_ms=_SETTINGS["latency_ms"])
    assertions = (AssertionTemplate(_known_by_gossip), traffic_settles)
    max_examples = 10
