"""One state machine for operating a cluster. Its rules are what an operator does, and the faults that happen meanwhile."""

from collections.abc import Iterator
from itertools import permutations
from typing import Any, ClassVar, Final

from hypothesis import strategies as st
from hypothesis.stateful import precondition, rule

import simharness as sim
from simharness.search.draws.numbers import pick
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import (
    GiveCommand,
    LossBurst,
    Mutation,
    PeerKill,
    PeerResurrect,
    RelayCapacityChange,
)
from simharness.stateful.strategies import Numbers, peer_ids
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.assertions import AllAliveAt, NoFlapWhileProbesOk
from simharness.systems.swim.assertions.true_views import ViewsAreTrue
from simharness.systems.swim.config import MIN_LIFEGUARD_BYTES, MIN_MESSAGE_BYTES
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import OWN_RELAY, RELAY, behind, swim_cluster
from simharness.systems.swim.stray_messages import STRAY_MESSAGES

_TICK_MS, _INTERVAL_MS = 20, 240
_RULES_MS: Final = 8_000
_QUIET_MS: Final = 20_000
"""Enough for one round of anti-entropy with each peer. It is also the time between two collections of tombstones."""
_SEED: Final = "a"
"""The seed of all other peers."""


def _script(numbers: Numbers, ids: tuple[str, ...]) -> tuple[Mutation, ...]:
    """Switch the newcomers off. While the rules run, all links may lose messages, or the queue of the relay may be short."""
    script: list[Mutation] = [PeerKill(at_ns=0, peer=peer) for peer in ids[max(2, len(ids) - numbers["newcomers"]) :]]
    end_ns = _RULES_MS * NS_PER_MS
    if numbers["relayed"]:
        # The queue must grow again: anti-entropy sends a whole state at once, and never repairs what does not fit.
        script += [
            RelayCapacityChange(at_ns=at_ns, relay=RELAY, egress_capacity_bps_per_link=bps, queue_depth_bytes=size)
            for at_ns, bps, size in ((0, 30_000, 3_000), (end_ns, 100_000_000, 1_000_000))
        ]
    elif numbers["burst_ppm"]:
        links = tuple(sim.scenario.LinkRef(source=source, target=target) for source, target in permutations(ids, 2))
        script.append(LossBurst(at_ns=0, links=links, prob_ppm=numbers["burst_ppm"], duration_ns=end_ns))
    return tuple(script)


def _cluster(numbers: Numbers) -> sim.Scenario:
    """Return a cluster with drawn settings. Its last `newcomers` peers are switched off until they join."""
    ids = peer_ids(numbers["peers"])
    config: dict[str, Any] = {
        "max_message_bytes": numbers["message_bytes"],
        "max_piggyback": numbers["updates"],
        "indirect_ping_fanout": numbers["fanout"],
        "gossip_lambda": numbers["gossip_lambda"],
        "initial_incarnation": numbers["incarnation"],
    }
    if numbers["lifeguard"]:
        confirmations = numbers["confirmations"]
        config["lifeguard"] = {"max_suspicion_factor": 3, "max_health_score": 3, "confirmations": confirmations}
        config["max_message_bytes"] = numbers["message_bytes"] and max(numbers["message_bytes"], MIN_LIFEGUARD_BYTES)

    def own(peer: str) -> dict[str, Any]:
        settings: dict[str, Any] = {"seeds": [ids[1] if peer == _SEED else _SEED]} if numbers["joining"] else {}
        if numbers["names"] and peer != ids[1]:
            # Long texts, many names and a low limit make messages with several parts.
            count = numbers["names"] if peer == _SEED else 1
            names = [f"{peer}-{place}-".ljust(numbers["text_bytes"], "x") for place in range(count)]
            settings |= {"names": names, "metadata": {"node_name": names[0], "relay_url": "relay-{instance}"}}
        return settings

    cluster = swim_cluster(
        numbers,
        duration_ms=_RULES_MS,
        occupancy="wire",
        tick_ms=_TICK_MS,
        interval_ms=_INTERVAL_MS,
        timeout_ms=numbers["timeout_ms"],
        suspicion_ms=numbers["suspicion_ms"],
        config=config,
        own=own,
        joining=bool(numbers["joining"]),
        script=_script(numbers, ids),
    )
    return behind(OWN_RELAY, cluster) if numbers["relayed"] else cluster


def _true_in_the_end(facts: Facts) -> Iterator[Assertion]:
    """Require true views at the end of the quiet phase. At its start, each peer that is down starts again."""
    if facts.quiet_from_ns is not None:
        end_ns = facts.quiet_from_ns + _QUIET_MS * NS_PER_MS
        yield ViewsAreTrue(at_ns=end_ns)
        yield AllAliveAt(at_ns=end_ns, peers=facts.peers("swim"))


def _peers(*, is_up: bool, but: str = "") -> st.SearchStrategy[str]:
    return st.runner().flatmap(lambda machine: pick([peer for peer in machine.those(is_up=is_up) if peer != but]))


_RUNNING: Final = _peers(is_up=True)
_NAMES: Final = st.sampled_from(("db", "cache", "long".ljust(250, "x")))
_TEXTS: Final = st.sampled_from(("one", "two", None, "long".ljust(250, "x")))
_PAUSE_MS: Final = st.sampled_from((100, 20, 40, 300, 700))
"""The time after an operation. After a short one, the next operation overtakes its gossip."""

_SETTINGS: Final = {
    "peers": (4, 3, 5, 6),
    "latency_ms": (10, 5, 20, 30),
    "jitter_ms": (0, 0, 3),
    "burst_ppm": (0, 100_000, 300_000),
    "relayed": (0, 0, 0, 0, 1),
    "joining": (0, 1),
    "newcomers": (0, 1, 2),
    "timeout_ms": (160, 200, 300),
    "suspicion_ms": (800, 400, 1_600),
    "lifeguard": (0, 1),
    "confirmations": (2, 0, 1, 3),
    "message_bytes": (MIN_MESSAGE_BYTES, 4_096, 1_500, 0),
    "updates": (6, 1, 2, 20),
    "fanout": (3, 1, 2),
    "gossip_lambda": (3, 1, 2),
    "incarnation": (0, 0, 50),
    "names": (1, 0, 3, 10),
    "text_bytes": (10, 100, 250),
}


class ClusterOperation(SwimProperty):
    """Whatever the operator does and whatever fails, each node keeps the rules of the protocol. Afterwards each view is true.

    Peers join, leave and restart. They register, take over and withdraw names, and change their metadata. Faults hit links and
    processes meanwhile, for less or more than a suspicion timeout. Each example draws the settings too. The invariants are the
    model of the protocol and the assertions below.
    """

    scenarios = sim.space(_cluster, **_SETTINGS)
    faults = sim.faults(
        *(
            sim.fault.Partition,
            sim.fault.OneWayCut,
            sim.fault.Heal,
            sim.fault.LossBurst,
            sim.fault.LatencySpike,
            sim.fault.DuplicateBurst,
        ),
        *(
            sim.fault.MessageLoss,
            sim.fault.MessageDelay,
            sim.fault.PeerKill,
            sim.fault.PeerResurrect,
            sim.fault.PeerPause,
            sim.fault.PeerSlow,
        ),
        duration_ms=st.sampled_from((2_000, 100, 300, 600, 1_000, 4_000)),
        factor_x100=st.sampled_from((1_000, 300, 2_000)),
        preserve_state=st.just(value=False),  # else the process of a peer that has left could go on for ever
        events=None,
    )
    assertions: ClassVar[tuple[AssertionTemplate, ...]] = (
        NoFlapWhileProbesOk.each_peer(),
        AssertionTemplate(_true_in_the_end),
    )
    step_ms = st.sampled_from((1_000, 100, 300))
    max_duration_ms = _RULES_MS
    quiet_ms = _QUIET_MS
    max_steps = 40
    max_examples = 40

    def those(self, *, is_up: bool) -> list[str]:
        """Return the peers whose process runs, or the others."""
        return [peer for peer in self.peers() if self.run.fault_state.is_up(peer) == is_up]

    def _has(self, *, is_up: bool, but: str = "") -> bool:
        """Tell whether there is time for an operation, and a peer for it."""
        return self.now_ns < _RULES_MS * NS_PER_MS and any(peer != but for peer in self.those(is_up=is_up))

    def _operate(self, peer: str, call: str, then_ms: int, **fields: str | None) -> None:
        self.submit(peer, call, argument=fields or None)
        self.advance(then_ms)

    @precondition(lambda self: self._has(is_up=False))
    @rule(peer=_peers(is_up=False), then_ms=_PAUSE_MS)
    def join(self, peer: str, then_ms: int) -> None:
        """Start a newcomer, or a peer that was killed."""
        self.inject(PeerResurrect(at_ns=self.now_ns, peer=peer))
        self.advance(then_ms)

    @precondition(lambda self: self._has(is_up=True))
    @rule(peer=_RUNNING, then_ms=st.sampled_from((1_000, 20, 300)))
    def leave(self, peer: str, then_ms: int) -> None:
        """Let a peer announce its own death, and end its process later. Else a peer that missed the news would hold it Alive."""
        self._operate(peer, "leave", then_ms)
        if self.run.fault_state.is_up(peer):
            self.inject(PeerKill(at_ns=self.now_ns, peer=peer))

    @precondition(lambda self: self._has(is_up=True))
    @rule(peer=_RUNNING, down_ms=_PAUSE_MS)
    def restart_peer(self, peer: str, down_ms: int) -> None:
        """Replace a process by one without memory. Messages in flight may reach the new one."""
        self.inject(PeerKill(at_ns=self.now_ns, peer=peer, keep_in_flight=True))
        self.advance(down_ms)
        if not self.run.fault_state.is_up(peer):
            self.join(peer, _TICK_MS)

    @precondition(lambda self: self._has(is_up=True))
    @rule(peer=_RUNNING, name=_NAMES, then_ms=_PAUSE_MS)
    def register(self, peer: str, name: str, then_ms: int) -> None:
        """Register one of a few names, so that peers compete for them."""
        self._operate(peer, "register", then_ms, name=name)

    @precondition(lambda self: self._has(is_up=True))
    @rule(peer=_RUNNING, which=st.integers(0, 5), then_ms=_PAUSE_MS)
    def take_over(self, peer: str, which: int, then_ms: int) -> None:
        """Register a name that another peer has registered."""
        names = [name for owner, name in self._registrations() if owner != peer] or ["db"]
        self._operate(peer, "register", then_ms, name=names[which % len(names)])

    @precondition(lambda self: self._has(is_up=True))
    @rule(which=st.integers(0, 5), then_ms=_PAUSE_MS)
    def withdraw(self, which: int, then_ms: int) -> None:
        """Withdraw a registration. The peer may have lost it in a restart."""
        known = self._registrations() or [(_SEED, "db")]
        peer, name = known[which % len(known)]
        self._operate(peer, "unregister", then_ms, name=name)

    @precondition(lambda self: self._has(is_up=True))
    @rule(peer=_RUNNING, relay_url=_TEXTS, node_name=_TEXTS, then_ms=_PAUSE_MS)
    def change_metadata(self, peer: str, relay_url: str | None, node_name: str | None, then_ms: int) -> None:
        """Publish other metadata."""
        self._operate(peer, "set_metadata", then_ms, relay_url=relay_url, node_name=node_name)

    @precondition(lambda self: self._has(is_up=True, but=_SEED))
    @rule(peer=_peers(is_up=True, but=_SEED), which=st.sampled_from(tuple(STRAY_MESSAGES)), then_ms=_PAUSE_MS)
    def receive_stray(self, peer: str, which: str, then_ms: int) -> None:
        """Hand a peer a message that no node of this cluster would send."""
        self.submit(peer, "receive", *STRAY_MESSAGES[which])
        self.advance(then_ms)

    def _registrations(self) -> list[tuple[str, str]]:
        """Return the owner and the name of each registration so far, the latest first."""
        orders = [order for order in self.run.mutations if isinstance(order, GiveCommand) and order.call == "register"]
        declared = [(peer.id, name) for peer in self.run.base.peers for name in peer.kind_config["names"][:1]]
        return [(order.peer, order.argument["name"]) for order in reversed(orders)] + declared


class LargeClusterOperation(ClusterOperation):
    """Each node keeps the rules of the protocol in a cluster whose member list needs three messages or more.

    The runs are short and have neither network faults nor a quiet phase, because a large cluster takes long to settle.
    """

    scenarios = sim.space(
        _cluster, **{**_SETTINGS, "peers": (16, 20), "message_bytes": (MIN_MESSAGE_BYTES,), "joining": (1, 0)}
    )
    faults = sim.SimulationMachine.faults
    assertions = ()
    max_duration_ms = 2_000
    quiet_ms = 0
    max_steps = 8
    max_examples = 4
