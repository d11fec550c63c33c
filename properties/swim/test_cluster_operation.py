"""A Hypothesis state machine that operates a SWIM cluster while faults strike.

Each example draws a cluster from `_SETTINGS`. Hypothesis then interleaves the operator's actions
(the `@rule` methods) with random faults. A fault-free *quiet phase* follows, after which every node
must know the true members, service names and metadata. Gossip spreads this state, and
*anti-entropy*, a periodic comparison between two nodes, repairs what gossip has missed.
"""

from collections.abc import Iterator
from itertools import permutations
from typing import Any, ClassVar, Final

from hypothesis import strategies as st
from hypothesis.stateful import precondition, rule

import simharness as sim
from simharness.search.draws.numbers import pick
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.command import GiveCommand
from simharness.simulator.scenario.faults.network import LossBurst
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.faults.relays import RelayCapacityChange
from simharness.simulator.scenario.mutations import Mutation
from simharness.stateful.strategies import Numbers, peer_ids
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.assertions import AllAliveAt, NoFlapWhileProbesOk
from simharness.systems.swim.assertions.true_views import ViewsAreTrue
from simharness.systems.swim.config import MIN_LIFEGUARD_BYTES, MIN_MESSAGE_BYTES
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import OWN_RELAY, RELAY, behind, swim_cluster
from simharness.systems.swim.stray_messages import STRAY_MESSAGES

_TICK_MS: Final = 20
_INTERVAL_MS: Final = 240
_OPERATIONS_MS: Final = 8_000
_QUIET_MS: Final = 20_000
"""Enough for one round of anti-entropy with each peer. It is also the time between two collections of tombstones."""
_SEED_PEER: Final = "a"
"""The peer that all others contact in order to join."""


def _scripted_faults(numbers: Numbers, ids: tuple[str, ...]) -> tuple[Mutation, ...]:
    """Keep the newcomers down at first, and optionally degrade the network for as long as the operations last."""
    founder_count = max(2, len(ids) - numbers["newcomers"])
    script: list[Mutation] = [PeerKill(at_ns=0, peer=peer) for peer in ids[founder_count:]]
    end_ns = _OPERATIONS_MS * NS_PER_MS
    if numbers["relayed"]:
        # Restore the queue afterwards: anti-entropy sends a whole state at once, and never repairs what does not fit.
        script += [
            RelayCapacityChange(at_ns=0, relay=RELAY, egress_capacity_bps_per_link=30_000, queue_depth_bytes=3_000),
            RelayCapacityChange(
                at_ns=end_ns, relay=RELAY, egress_capacity_bps_per_link=100_000_000, queue_depth_bytes=1_000_000
            ),
        ]
    elif numbers["burst_ppm"]:
        links = tuple(sim.scenario.LinkRef(source=source, target=target) for source, target in permutations(ids, 2))
        script.append(LossBurst(at_ns=0, links=links, prob_ppm=numbers["burst_ppm"], duration_ns=end_ns))
    return tuple(script)


def _build_cluster(numbers: Numbers) -> sim.Scenario:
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
        if numbers["message_bytes"]:  # 0 means no limit.
            config["max_message_bytes"] = max(numbers["message_bytes"], MIN_LIFEGUARD_BYTES)

    def peer_config(peer: str) -> dict[str, Any]:
        settings: dict[str, Any] = {}
        if numbers["joining"]:
            settings["seeds"] = [ids[1] if peer == _SEED_PEER else _SEED_PEER]
        if numbers["names"] and peer != ids[1]:
            # Many long names and a low size limit force nodes to split their messages.
            count = numbers["names"] if peer == _SEED_PEER else 1
            names = [f"{peer}-{index}-".ljust(numbers["text_bytes"], "x") for index in range(count)]
            settings |= {"names": names, "metadata": {"node_name": names[0], "relay_url": "relay-{instance}"}}
        return settings

    cluster = swim_cluster(
        numbers,
        duration_ms=_OPERATIONS_MS,
        occupancy="wire",
        tick_ms=_TICK_MS,
        interval_ms=_INTERVAL_MS,
        timeout_ms=numbers["timeout_ms"],
        suspicion_ms=numbers["suspicion_ms"],
        config=config,
        own=peer_config,
        joining=bool(numbers["joining"]),
        script=_scripted_faults(numbers, ids),
    )
    return behind(OWN_RELAY, cluster) if numbers["relayed"] else cluster


def _expect_true_views(facts: Facts) -> Iterator[Assertion]:
    """Require true views at the end of the quiet phase, which begins by restarting every peer that is down."""
    if facts.quiet_from_ns is not None:
        end_ns = facts.quiet_from_ns + _QUIET_MS * NS_PER_MS
        yield ViewsAreTrue(at_ns=end_ns)
        yield AllAliveAt(at_ns=end_ns, peers=facts.peers("swim"))


def _pick_peer(*, is_up: bool, excluding: str = "") -> st.SearchStrategy[str]:
    """Return a strategy for a peer that is up (or down) at the moment when a rule draws it."""

    def pick_from(machine: "ClusterOperation") -> st.SearchStrategy[str]:
        return pick([peer for peer in machine.peers_by_status(is_up=is_up) if peer != excluding])

    return st.runner().flatmap(pick_from)


_RUNNING_PEERS: Final = _pick_peer(is_up=True)
_NAMES: Final = st.sampled_from(("db", "cache", "long".ljust(250, "x")))
_METADATA_VALUES: Final = st.sampled_from(("one", "two", None, "long".ljust(250, "x")))
_WAITS_MS: Final = st.sampled_from((100, 20, 40, 300, 700))
"""How long to wait after an operation. A short wait lets the next operation race with the gossip about this one."""

# The values that `_build_cluster` can receive. Flags are 0 or 1, and a repeated value is more likely.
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
    """Every node follows the protocol under any mix of operations and faults, and ends up with a true view.

    Peers join, leave and restart. They register, take over and withdraw names, and change their
    metadata. Faults hit links and processes meanwhile, for less or more than a suspicion timeout.
    Each example draws the settings too. The invariants are the model of the protocol and the
    assertions below.
    """

    scenarios = sim.space(_build_cluster, **_SETTINGS)
    faults = sim.faults(
        sim.fault.Partition,
        sim.fault.OneWayCut,
        sim.fault.Heal,
        sim.fault.LossBurst,
        sim.fault.LatencySpike,
        sim.fault.DuplicateBurst,
        sim.fault.MessageLoss,
        sim.fault.MessageDelay,
        sim.fault.PeerKill,
        sim.fault.PeerResurrect,
        sim.fault.PeerPause,
        sim.fault.PeerSlow,
        duration_ms=st.sampled_from((2_000, 100, 300, 600, 1_000, 4_000)),
        factor_x100=st.sampled_from((1_000, 300, 2_000)),
        # A peer that has left must restart afresh, or it would never rejoin.
        preserve_state=st.just(value=False),
        events=None,
    )
    assertions: ClassVar[tuple[AssertionTemplate, ...]] = (
        NoFlapWhileProbesOk.each_peer(),
        AssertionTemplate(_expect_true_views),
    )
    step_ms = st.sampled_from((1_000, 100, 300))
    max_duration_ms = _OPERATIONS_MS
    quiet_ms = _QUIET_MS
    max_steps = 40
    max_examples = 40

    def peers_by_status(self, *, is_up: bool) -> list[str]:
        """Return the peers that are currently up, or those that are down."""
        return [peer for peer in self.peers() if self.run.fault_state.is_up(peer) == is_up]

    def _can_operate(self, *, is_up: bool, excluding: str = "") -> bool:
        """Return whether there is still time for an operation, and a suitable peer to perform it on."""
        return self.now_ns < _OPERATIONS_MS * NS_PER_MS and any(
            peer != excluding for peer in self.peers_by_status(is_up=is_up)
        )

    def _operate(self, peer: str, call: str, then_ms: int, **fields: str | None) -> None:
        """Give `peer` the command `call`, then let `then_ms` of simulated time pass."""
        self.submit(peer, call, argument=fields or None)
        self.advance(then_ms)

    @precondition(lambda self: self._can_operate(is_up=False))
    @rule(peer=_pick_peer(is_up=False), then_ms=_WAITS_MS)
    def join(self, peer: str, then_ms: int) -> None:
        """Start a newcomer, or a peer that was killed."""
        self.inject(PeerResurrect(at_ns=self.now_ns, peer=peer))
        self.advance(then_ms)

    @precondition(lambda self: self._can_operate(is_up=True))
    @rule(peer=_RUNNING_PEERS, then_ms=st.sampled_from((1_000, 20, 300)))
    def leave(self, peer: str, then_ms: int) -> None:
        """Make a peer leave, then kill it. If it kept running, a node that missed the news would hold it Alive."""
        self._operate(peer, "leave", then_ms)
        if self.run.fault_state.is_up(peer):
            self.inject(PeerKill(at_ns=self.now_ns, peer=peer))

    @precondition(lambda self: self._can_operate(is_up=True))
    @rule(peer=_RUNNING_PEERS, down_ms=_WAITS_MS)
    def restart_peer(self, peer: str, down_ms: int) -> None:
        """Restart a peer without its state. Messages in flight may reach the new process."""
        self.inject(PeerKill(at_ns=self.now_ns, peer=peer, keep_in_flight=True))
        self.advance(down_ms)
        if not self.run.fault_state.is_up(peer):
            self.join(peer, _TICK_MS)

    @precondition(lambda self: self._can_operate(is_up=True))
    @rule(peer=_RUNNING_PEERS, name=_NAMES, then_ms=_WAITS_MS)
    def register(self, peer: str, name: str, then_ms: int) -> None:
        """Register one of a few names, so that peers compete for them."""
        self._operate(peer, "register", then_ms, name=name)

    @precondition(lambda self: self._can_operate(is_up=True))
    @rule(peer=_RUNNING_PEERS, which=st.integers(0, 5), then_ms=_WAITS_MS)
    def take_over(self, peer: str, which: int, then_ms: int) -> None:
        """Register a name that another peer has registered."""
        names = [name for owner, name in self._registrations() if owner != peer] or ["db"]
        self._operate(peer, "register", then_ms, name=names[which % len(names)])

    @precondition(lambda self: self._can_operate(is_up=True))
    @rule(which=st.integers(0, 5), then_ms=_WAITS_MS)
    def withdraw(self, which: int, then_ms: int) -> None:
        """Withdraw a registration. The peer may have lost it in a restart."""
        registrations = self._registrations() or [(_SEED_PEER, "db")]
        peer, name = registrations[which % len(registrations)]
        self._operate(peer, "unregister", then_ms, name=name)

    @precondition(lambda self: self._can_operate(is_up=True))
    @rule(peer=_RUNNING_PEERS, relay_url=_METADATA_VALUES, node_name=_METADATA_VALUES, then_ms=_WAITS_MS)
    def change_metadata(self, peer: str, relay_url: str | None, node_name: str | None, then_ms: int) -> None:
        """Replace a peer's metadata."""
        self._operate(peer, "set_metadata", then_ms, relay_url=relay_url, node_name=node_name)

    @precondition(lambda self: self._can_operate(is_up=True, excluding=_SEED_PEER))
    @rule(
        peer=_pick_peer(is_up=True, excluding=_SEED_PEER),
        which=st.sampled_from(tuple(STRAY_MESSAGES)),
        then_ms=_WAITS_MS,
    )
    def receive_stray(self, peer: str, which: str, then_ms: int) -> None:
        """Hand a peer a message that no node of this cluster would send."""
        self.submit(peer, "receive", *STRAY_MESSAGES[which])
        self.advance(then_ms)

    def _registrations(self) -> list[tuple[str, str]]:
        """Return the owner and the name of each registration so far, the latest first."""
        commands = [
            command for command in self.run.mutations if isinstance(command, GiveCommand) and command.call == "register"
        ]
        declared = [(peer.id, name) for peer in self.run.base.peers for name in peer.kind_config["names"][:1]]
        return [(command.peer, command.argument["name"]) for command in reversed(commands)] + declared


class LargeClusterOperation(ClusterOperation):
    """Every node follows the protocol in a cluster so large that its member list spans three messages or more.

    The runs are short and have neither network faults nor a quiet phase, because a large cluster
    takes long to settle.
    """

    scenarios = sim.space(
        _build_cluster, **{**_SETTINGS, "peers": (16, 20), "message_bytes": (MIN_MESSAGE_BYTES,), "joining": (1, 0)}
    )
    faults = sim.SimulationMachine.faults
    assertions = ()
    max_duration_ms = 2_000
    quiet_ms = 0
    max_steps = 8
    max_examples = 4
