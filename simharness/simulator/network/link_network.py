"""The network: routes sends and applies mutations (§5, §5A). It has no queue and no clock; callers pass the time."""

from collections.abc import Callable
from operator import add
from typing import Final, NamedTuple, assert_never

from msgspec.structs import astuple, replace

from simharness.simulator.network.in_flight import Cuts, Inbox, InFlight
from simharness.simulator.network.link import Link
from simharness.simulator.network.network_events import relay_dequeue, relay_drop, relay_enqueue
from simharness.simulator.network.relay import Relay, Slot
from simharness.simulator.network.results import (
    Arrive,
    Dial,
    Drop,
    InvalidatedDelivery,
    LostReason,
    MutationEffect,
    Notice,
    SendOutcome,
)
from simharness.simulator.rng.streams import Root, Stream
from simharness.simulator.scenario.links import NO_DELAY, Delay, LinkPolicy
from simharness.simulator.scenario.mutations import (
    DuplicateBurst,
    Heal,
    LinkMutation,
    MessageDelay,
    MessageLoss,
    Mutation,
    OneWayCut,
    Partition,
    PeerKill,
    PeerMutation,
    RelayBoot,
    RelayCapacityChange,
    RelayKill,
    RelayPeerConnDown,
    Restart,
)
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.topology import DirectRoute, Topology
from simharness.support.units import PPM

_FAILED = Drop("dial_failed")


class Way(NamedTuple):
    """The state of two hosts and of the route between them that decides a dial."""

    source: str
    target: str
    generation: int
    """It changes whenever one of the two processes starts again, which closes their connection."""
    is_cut: bool
    """The target's process has ended, or nothing gets through to it or back. That closes a connection, and no dial is answered."""


class Connections:
    """The connections of a run, at most one for each pair of hosts. Messages of both directions use it."""

    def __init__(self, root: Root) -> None:
        self._root = root
        self._used: dict[frozenset[str], tuple[int, int]] = {}
        """Generation and last use of each connection."""
        self._failed: dict[str, tuple[int, int]] = {}
        """Generation and number of the dials that have failed for the current message of each host."""
        self._streams: dict[tuple[str, str], Stream] = {}

    def dial(self, way: Way, policy: LinkPolicy, now_ns: int) -> Dial | Drop | None:
        """Return None if a message can use an open connection, else the next dial, or a `Drop` after the last retry."""
        pair = frozenset((way.source, way.target))
        generation, used_ns = self._used.get(pair, (-1, 0))
        dialled, failed = self._failed.pop(way.source, (-1, 0))
        is_idle = now_ns - used_ns > policy.cache_invalidate_after_idle_ns
        if generation == way.generation and not (way.is_cut or is_idle):
            self._used[pair] = generation, max(now_ns, used_ns)
            return None
        if dialled != way.generation:
            failed = 0
        if failed > policy.dial_retries:
            return _FAILED
        if self._fails(way, policy.dial_failure_prob_ppm) or way.is_cut:
            self._failed[way.source] = way.generation, failed + 1
            return Dial(now_ns + max(1, policy.dial_timeout_ns), succeeds=False)
        until_ns = now_ns + max(1, policy.cold_dial_penalty_ns)
        self._used[pair] = way.generation, until_ns
        return Dial(until_ns, succeeds=True)

    def _fails(self, way: Way, prob_ppm: int) -> bool:
        """Draw whether a dial fails by chance. No other draw uses the stream of an ordered pair."""
        if not prob_ppm:
            return False
        edge = way.source, way.target
        if edge not in self._streams:
            self._streams[edge] = self._root.dials(*edge)
        return self._streams[edge].u32() % PPM < prob_ppm


_NO_ROUTE: Final = Drop("no_route")
_PARTITIONED: Final = Drop("partitioned")
_LOSSY: Final = Drop("lossy")
_MESSAGE_LOSS: Final = Drop("message_loss")
_NOTHING: Final = MutationEffect()


class Relayed:
    """A host pair's route through a relay."""

    __slots__ = ("inbound", "outbound", "relay")

    def __init__(self, inbound: Link, relay: Relay, outbound: Link) -> None:
        self.inbound, self.relay, self.outbound = inbound, relay, outbound


class LinkNetwork:
    """The links and relays of one run.

    Legs and routes are created on first use, so unused links of a large mesh cost nothing. The whole path of a relayed message is
    computed at its send. Later changes of state or policy do not affect it (§5A.3, rulings R1, R9, N16).

    Without `splits_delays`, the `delay` of a delivery is not computed. Only observers read it.
    """

    def __init__(self, scenario: Scenario, root: Root | None = None, *, splits_delays: bool = True) -> None:
        self._splits_delays = splits_delays
        self._topology = Topology(scenario)
        self._root = root or Root(scenario.seed)
        self._relays = {decl.id: Relay(decl) for decl in scenario.relays}
        self._routes: dict[str, dict[str, Link | Relayed]] = {peer.id: {} for peer in scenario.peers}
        self._relay_legs: dict[tuple[str, str], Link] = {}
        self._inboxes = {peer.id: Inbox() for peer in scenario.peers}
        self._cuts = Cuts()
        self._partitioned = False
        self._message_faults: list[MessageLoss | MessageDelay] = []
        self._next_id = 0
        self._copying_until_ns = 0  # when the last burst of duplicates ends
        self._copy_streams: dict[tuple[str, str], Stream] = {}
        self._connections = Connections(self._root)

    # --- sends (§5.4, §5A.3) ---------------------------------------------------------------------------------------

    def send(self, source: str, target: str, byte_len: int, sent_at_ns: int, tag: str = "") -> SendOutcome:
        """Route one message of `byte_len` bytes on the wire; `sent_at_ns` never decreases from call to call.

        A refused send does not change the last send, the last arrival, the cache or the deliveries in flight (ruling N7). There is
        one exception: a message that a full relay refuses, or that is lost after the relay, has used the parts before it.
        """
        row = self._routes.get(source)
        route = None if row is None else row.get(target) or self._open(source, target)
        if route is None:
            return _NO_ROUTE
        if self._partitioned and self._cuts.severs(source, target):
            return _PARTITIONED
        late_ns = self._late_ns(tag, sent_at_ns) if self._message_faults else 0
        if late_ns is None:
            return _MESSAGE_LOSS
        if isinstance(route, Relayed):
            return self._forward(route, source, target, byte_len, sent_at_ns, tag, late_ns)
        message_id = self._next_id
        self._next_id = message_id + 1
        arrive = route.transmit(message_id, byte_len, sent_at_ns, sent_at_ns)
        if arrive is None:
            return _LOSSY
        if late_ns:
            arrive = _later(arrive, late_ns)
        self._inboxes[target].add(InFlight(arrive.at_ns, message_id, source, target, sent_at_ns, None, 0), sent_at_ns)
        if sent_at_ns < self._copying_until_ns:
            return self._perhaps_twice(arrive, source, target, byte_len, sent_at_ns, ((route, sent_at_ns),), tag)
        return arrive

    def _late_ns(self, tag: str, now_ns: int) -> int | None:
        """Return how much later a message of this type arrives, or None if it is lost. The latest fault applies (ruling N16).

        Faults name a type tag, or the last part of one.
        """
        names = (tag, tag.rpartition("::")[2])
        for fault in reversed(self._message_faults):
            if fault.message_kind in names and now_ns < fault.at_ns + fault.duration_ns:
                return fault.delay_ns if isinstance(fault, MessageDelay) else None
        return 0

    def _forward(
        self, route: Relayed, source: str, target: str, byte_len: int, sent_at_ns: int, tag: str, late_ns: int
    ) -> SendOutcome:
        """Compose inbound leg, relay and outbound leg (§5A.3). Each leg makes its draws, even if the other loses the message."""
        relay = route.relay
        refused = self._refused(relay, source, target, byte_len, sent_at_ns)
        if refused is not None:
            return refused
        message_id = self._next_id
        self._next_id = message_id + 1
        inbound = route.inbound.transmit(message_id, byte_len, sent_at_ns, sent_at_ns)
        if inbound is None:
            route.outbound.skip_draws()
            return _LOSSY
        arrival = inbound.at_ns
        slot = relay.admit(target, byte_len, arrival, sent_at_ns)
        if slot is None:
            route.outbound.skip_draws()
            relay.expect(arrival + 1, message_id, sent_at_ns)
            notice = relay_drop(arrival, relay.id, source, target, byte_len, "queue_full")
            return Drop("relay_queue_full", message_id, (*inbound.notices, notice))
        until = slot.egress_end_ns
        relay.expect(until, message_id, sent_at_ns)
        notices = (
            *inbound.notices,
            relay_enqueue(arrival, relay.id, source, target, byte_len),
            relay_dequeue(until, relay.id, source, target, byte_len),
        )
        outbound = route.outbound.transmit(message_id, byte_len, until, sent_at_ns)
        if outbound is None:
            return Drop("lossy", message_id, notices)
        delay = _composed(inbound.delay, outbound.delay, slot, arrival) if self._splits_delays else NO_DELAY
        arrive = Arrive(outbound.at_ns, message_id, notices + outbound.notices, delay)
        if late_ns:
            arrive = _later(arrive, late_ns)
        flight = InFlight(arrive.at_ns, message_id, source, target, sent_at_ns, relay.id, until)
        self._inboxes[target].add(flight, sent_at_ns)
        if sent_at_ns < self._copying_until_ns:
            legs = ((route.inbound, sent_at_ns), (route.outbound, until))
            return self._perhaps_twice(arrive, source, target, byte_len, sent_at_ns, legs, tag)
        return arrive

    def _perhaps_twice(
        self,
        arrive: Arrive,
        source: str,
        target: str,
        byte_len: int,
        sent_at_ns: int,
        legs: tuple[tuple[Link, int], ...],
        tag: str,
    ) -> Arrive:
        """Decide by a random draw whether a message is duplicated; if so, send the copy at once (ruling N24).

        Each leg is given with the time at which the message entered it. This time decides which mutations are active (ruling N16).
        """
        bursts = [ppm for leg, entered_ns in legs if (ppm := leg.duplicate_ppm(entered_ns)) is not None]
        if not bursts:
            return arrive
        stream = self._copy_streams.get((source, target))
        if stream is None:
            stream = self._copy_streams[source, target] = self._root.duplicates(source, target)
        if stream.u32() % PPM >= max(bursts):
            return arrive
        for leg, _ in legs:
            leg.borrow_draws(stream.triple())
        until_ns, self._copying_until_ns = self._copying_until_ns, 0  # a copy has no copy
        copy = self.send(source, target, byte_len, sent_at_ns, tag)
        self._copying_until_ns = until_ns
        for leg, _ in legs:
            leg.take_back()
        if isinstance(copy, Arrive):
            copy.is_copy = True
        arrive.duplicate = copy
        return arrive

    def dial(self, source: str, target: str, now_ns: int, *, generation: int, is_gone: bool) -> Dial | Drop | None:
        """Connect two hosts before a message is sent, if the dials of the first leg can fail (ruling N27)."""
        route = self._routes[source].get(target) or self._open(source, target)
        first = route.inbound if isinstance(route, Relayed) else route
        if first is None or not first.policy.dials_can_fail:
            return None
        is_cut = is_gone or self._cuts.severs(source, target) or self._cuts.severs(target, source)
        is_cut |= isinstance(route, Relayed) and not route.relay.up
        return self._connections.dial(Way(source, target, generation, is_cut), first.policy, now_ns)

    def _refused(self, relay: Relay, source: str, target: str, byte_len: int, sent_at_ns: int) -> Drop | None:
        """Return a `Drop` if the relay is down, or down for this pair; else None (rulings R6, N22)."""
        refusal = None if relay.up else "down"
        if refusal is None and relay.is_down_for(source, target, sent_at_ns):
            refusal = "peer_conn_down"
        if refusal is None:
            return None
        notice = relay_drop(sent_at_ns, relay.id, source, target, byte_len, refusal)
        return Drop("relay_down" if refusal == "down" else "relay_peer_conn_down", -1, (notice,))

    # --- routes and legs -------------------------------------------------------------------------------------------

    def set_latency(self, latency_ns: int) -> None:
        """Change the latency of all direct routes. Messages in flight keep their arrival times."""
        for source, row in self._routes.items():
            for target in self._routes:
                if isinstance(route := row.get(target) or self._open(source, target), Link):
                    route.set_latency(latency_ns)

    def _open(self, source: str, target: str) -> Link | Relayed | None:
        """Resolve and store the route of a host pair on first use."""
        if source == target or target not in self._inboxes:
            return None
        declared = self._topology.route(source, target)
        if declared is None:
            return None
        route: Link | Relayed
        if isinstance(declared, DirectRoute):
            route = Link(source, target, declared.policy, self._root, from_host=True, splits_delays=self._splits_delays)
        else:
            relay = self._relays[declared.relay]
            route = Relayed(self._relay_leg(source, relay.id), relay, self._relay_leg(relay.id, target))
        self._routes[source][target] = route
        return route

    def _relay_leg(self, source: str, target: str) -> Link:
        leg = self._relay_legs.get((source, target))
        if leg is None:
            policy = self._topology.leg(source, target)
            assert policy is not None, "a route has both its legs"
            leg = Link(
                source, target, policy, self._root, from_host=source in self._inboxes, splits_delays=self._splits_delays
            )
            self._relay_legs[source, target] = leg
        return leg

    def _named(self, mutation: LinkMutation) -> list[Link]:
        """Return the legs that a mutation names; a relayed pair means both its legs (ruling N17)."""
        legs = []
        for source, target in [name for ref in mutation.links for name in self._topology.legs_named(ref)]:
            if source in self._relays or target in self._relays:
                legs.append(self._relay_leg(source, target))
            else:
                leg = self._routes[source].get(target) or self._open(source, target)
                assert isinstance(leg, Link), "a leg between hosts is their direct route"
                legs.append(leg)
        return legs

    def _touching(self, vertex: str) -> list[Link]:
        """Return every leg in use that starts or ends at the vertex, sorted (§7.3)."""
        legs = [leg for pair, leg in self._relay_legs.items() if vertex in pair]
        routes = [*self._routes.get(vertex, {}).values()]
        routes += [row[vertex] for row in self._routes.values() if vertex in row]
        legs += [route for route in routes if isinstance(route, Link)]
        return sorted(legs, key=lambda leg: (leg.source, leg.target))

    # --- mutations (§5.5) ------------------------------------------------------------------------------------------

    def apply_mutation(self, mutation: Mutation, at_ns: int) -> MutationEffect:
        """Apply a mutation at `at_ns`, not before the last send. Kinds that do not concern the network have no effect."""
        if isinstance(mutation, LinkMutation):
            self._add_effect(mutation, at_ns)
            return _NOTHING
        match mutation:
            case Partition() | OneWayCut():
                return self._partition(mutation, at_ns)
            case Heal():
                self._cuts.heal()
                self._partitioned = False
            case PeerKill():
                return self._kill_peer(mutation, at_ns)
            case RelayKill() | RelayBoot() | RelayCapacityChange() | RelayPeerConnDown():
                return self._change_relay(mutation, at_ns)
            case MessageLoss() | MessageDelay():
                self._message_faults.append(mutation)
            case PeerMutation() | Restart():
                pass  # the engine applies these
            case _:
                assert_never(mutation)
        return _NOTHING

    def _add_effect(self, mutation: Mutation, at_ns: int) -> None:
        """Add a mutation to every leg that it names. Messages in flight keep their arrival times."""
        assert isinstance(mutation, LinkMutation), "only these name legs"
        end_ns = at_ns + mutation.duration_ns
        for leg in self._named(mutation):
            leg.effects = (*leg.effects, (end_ns, mutation))
        if isinstance(mutation, DuplicateBurst):
            self._copying_until_ns = max(self._copying_until_ns, end_ns)

    def _change_relay(
        self, mutation: RelayKill | RelayBoot | RelayCapacityChange | RelayPeerConnDown, at_ns: int
    ) -> MutationEffect:
        relay = self._relays[mutation.relay]
        match mutation:
            case RelayKill():
                return self._kill_relay(relay, at_ns)
            case RelayPeerConnDown():
                return self._disconnect(mutation, relay, at_ns)
            case RelayBoot():
                relay.boot()
            case RelayCapacityChange():
                relay.change(mutation)
        return _NOTHING

    def _partition(self, mutation: Partition | OneWayCut, at_ns: int) -> MutationEffect:
        """Cut the host pairs, relayed routes included (ruling N15). Links keep their state (ruling N14)."""
        self._cuts.cut(mutation.peers_a, mutation.peers_b)
        if isinstance(mutation, Partition):
            self._cuts.cut(mutation.peers_b, mutation.peers_a)
        self._partitioned = True
        lost: list[InvalidatedDelivery] = []
        severs = self._cuts.severs
        for target in (*mutation.peers_a, *mutation.peers_b):
            lost += self._lose(target, at_ns, "partition", lambda flight: severs(flight.source, flight.target))
        return MutationEffect(_in_queue_order(lost))

    def _kill_peer(self, kill: PeerKill, at_ns: int) -> MutationEffect:
        """Cancel every delivery to the peer, unless they are kept, and close its connections (ruling E13)."""
        lost = [] if kill.keep_in_flight else self._lose(kill.peer, at_ns, "host_killed", lambda _: True)
        return MutationEffect(_in_queue_order(lost), self._cool(kill.peer, at_ns))

    def _kill_relay(self, relay: Relay, at_ns: int) -> MutationEffect:
        """Cancel the messages that have not left the relay. A message whose egress ends now has left it (ruling R6)."""
        lost: list[InvalidatedDelivery] = []
        for target in self._inboxes:
            lost += self._lose(target, at_ns, "relay_down", lambda flight: _is_before(flight, relay.id, at_ns))
        return MutationEffect(_in_queue_order(lost), self._cool(relay.id, at_ns), relay.kill(at_ns), relay.id)

    def _disconnect(self, mutation: RelayPeerConnDown, relay: Relay, at_ns: int) -> MutationEffect:
        """Refuse one ordered pair at a relay. Its messages at the relay or on their way to it are lost."""
        source, target = mutation.source, mutation.target
        relay.take_down(source, target, at_ns, mutation.duration_ns)

        def lost_with_it(flight: InFlight) -> bool:
            return flight.source == source and _is_before(flight, relay.id, at_ns)

        return MutationEffect(_in_queue_order(self._lose(target, at_ns, "relay_peer_conn_down", lost_with_it)))

    def _lose(
        self, target: str, at_ns: int, reason: LostReason, wanted: Callable[[InFlight], bool]
    ) -> list[InvalidatedDelivery]:
        return [
            InvalidatedDelivery(flight.at_ns, flight.message_id, flight.source, target, flight.sent_at_ns, reason)
            for flight in self._inboxes[target].take(at_ns, wanted)
        ]

    def _cool(self, vertex: str, at_ns: int) -> tuple[Notice, ...]:
        notices = (leg.invalidate(at_ns) for leg in self._touching(vertex))
        return tuple(notice for notice in notices if notice is not None)


def _is_before(flight: InFlight, relay: str, at_ns: int) -> bool:
    """Tell whether a delivery is routed through the relay and has not left it at `at_ns`."""
    return flight.relay == relay and flight.relay_until_ns > at_ns


def _in_queue_order(lost: list[InvalidatedDelivery]) -> tuple[InvalidatedDelivery, ...]:
    return tuple(sorted(lost, key=lambda delivery: (delivery.at_ns, delivery.message_id)))


def _later(arrive: Arrive, late_ns: int) -> Arrive:
    delay = replace(arrive.delay, relay_buffer=arrive.delay.relay_buffer + late_ns)
    return Arrive(arrive.at_ns + late_ns, arrive.message_id, arrive.notices, delay)


def _composed(inbound: Delay, outbound: Delay, slot: Slot, arrival_ns: int) -> Delay:
    """Return the delay of a relayed delivery: the edge terms of both legs added up, and the relay's own."""
    edges = Delay(*map(add, astuple(inbound), astuple(outbound)))
    ingress = slot.ingress_end_ns - arrival_ns
    egress = slot.egress_end_ns - slot.ingress_end_ns - slot.cold_start_ns
    return replace(edges, relay_ingress=ingress, relay_egress=egress, relay_cold_start=slot.cold_start_ns)
