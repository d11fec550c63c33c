"""The simulated network, which routes messages and applies network faults (§5, §5A).

The network has no clock and delivers nothing itself. The engine calls `send` with the current time,
and learns at once when the message will arrive or why it is dropped. If a later fault destroys
messages in flight, `apply_mutation` tells the engine which deliveries to cancel.

A *route* between two hosts is either a direct `Link`, or two links with a `Relay` between them. The
links of a route are its *legs*. A *notice* is a network event for the engine to record.
"""

from collections.abc import Callable
from operator import add
from typing import Final

from msgspec.structs import astuple, replace

from simharness.simulator.network.connections import Connections, RouteState
from simharness.simulator.network.in_flight import Cuts, Inbox, InFlight
from simharness.simulator.network.link import Link
from simharness.simulator.network.network_events import relay_dequeue, relay_drop, relay_enqueue
from simharness.simulator.network.relay import Relay, Slot
from simharness.simulator.network.results import (
    NO_MESSAGE_ID,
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
from simharness.simulator.scenario.faults.network import Cut, DuplicateBurst, Heal, MessageDelay, MessageLoss
from simharness.simulator.scenario.faults.peers import PeerKill
from simharness.simulator.scenario.faults.relays import RelayBoot, RelayCapacityChange, RelayKill, RelayPeerConnDown
from simharness.simulator.scenario.links import NO_DELAY, Delay
from simharness.simulator.scenario.mutations import LinkMutation, Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.topology import DirectRoute, Topology
from simharness.support.units import PPM

_NO_ROUTE: Final = Drop("no_route")
_PARTITIONED: Final = Drop("partitioned")
_LOSSY: Final = Drop("lossy")
_MESSAGE_LOSS: Final = Drop("message_loss")
_NO_EFFECT: Final = MutationEffect()


class Relayed:
    """A host pair's route through a relay."""

    __slots__ = ("inbound", "outbound", "relay")

    def __init__(self, inbound: Link, relay: Relay, outbound: Link) -> None:
        self.inbound = inbound
        self.relay = relay
        self.outbound = outbound


class LinkNetwork:
    """The links and relays of one run.

    Legs and routes are created on first use, so the unused links of a large mesh cost nothing.

    A message's whole journey is computed when it is sent. A later fault can cancel the delivery,
    but never changes its time. Every accepted message must be added to its target's inbox, where
    such faults look for it.

    Args:
        scenario: Declares the peers, links and relays.
        root: The source of random numbers. By default it is built from the scenario's seed.
        splits_delays: Whether to compute the `Delay` breakdown of each delivery, which only observers
            read.
    """

    def __init__(self, scenario: Scenario, root: Root | None = None, *, splits_delays: bool = True) -> None:
        self._splits_delays = splits_delays
        self._topology = Topology(scenario)
        self._root = root or Root(scenario.seed)
        self._relays = {decl.id: Relay(decl) for decl in scenario.relays}
        # Indexed by source and then by target.
        self._routes: dict[str, dict[str, Link | Relayed]] = {peer.id: {} for peer in scenario.peers}
        self._relay_legs: dict[tuple[str, str], Link] = {}  # shared by all routes that use them
        self._inboxes = {peer.id: Inbox() for peer in scenario.peers}
        self._cuts = Cuts()
        self._partitioned = False  # lets `send` skip the lookup in `_cuts`
        self._message_faults: list[MessageLoss | MessageDelay] = []
        self._next_id = 0
        self._copying_until_ns = 0  # when the last burst of duplicates ends
        self._copy_streams: dict[tuple[str, str], Stream] = {}
        self._connections = Connections(self._root)

    # --- sends (§5.4, §5A.3) ---------------------------------------------------------------------------------------

    def send(self, source: str, target: str, byte_len: int, sent_at_ns: int, tag: str = "") -> SendOutcome:  # noqa: C901  # hot path
        """Route one message of `byte_len` bytes on the wire; `sent_at_ns` never decreases from call to call.

        A refused message leaves the links unchanged, apart from their random draws. The exception is
        a message that is dropped at a full relay or beyond, which has used the route up to that point.
        """
        routes_from_source = self._routes.get(source)
        if routes_from_source is None:
            return _NO_ROUTE
        route = routes_from_source.get(target) or self._create_route(source, target)
        if route is None:
            return _NO_ROUTE
        if self._partitioned and self._cuts.severs(source, target):
            return _PARTITIONED
        late_ns = 0
        if self._message_faults:
            fault = self._find_message_fault(tag, sent_at_ns)
            if type(fault) is MessageDelay:
                late_ns = fault.delay_ns
            elif fault is not None:
                return _MESSAGE_LOSS
        if isinstance(route, Relayed):
            return self._forward(route, source, target, byte_len, sent_at_ns, tag, late_ns)
        message_id = self._next_id
        self._next_id = message_id + 1
        arrive = route.transmit(message_id, byte_len, sent_at_ns, sent_at_ns)
        if arrive is None:
            return _LOSSY
        if late_ns:
            arrive = _delay_arrival(arrive, late_ns)
        self._inboxes[target].add(InFlight(arrive.at_ns, message_id, source, target, sent_at_ns, None, 0), sent_at_ns)
        if sent_at_ns < self._copying_until_ns:
            return self._maybe_duplicate(arrive, source, target, byte_len, sent_at_ns, ((route, sent_at_ns),), tag)
        return arrive

    def _find_message_fault(self, tag: str, now_ns: int) -> MessageLoss | MessageDelay | None:
        """Return the newest active fault that names this type tag, or the part of the tag after `::`."""
        names = (tag, tag.rpartition("::")[2])
        for fault in reversed(self._message_faults):
            if fault.message_kind in names and now_ns < fault.at_ns + fault.duration_ns:
                return fault
        return None

    def _forward(
        self, route: Relayed, source: str, target: str, byte_len: int, sent_at_ns: int, tag: str, late_ns: int
    ) -> SendOutcome:
        """Send a message over the inbound leg, through the relay and over the outbound leg (§5A.3).

        The outbound leg uses up its draws even if the message is lost on the way there, so that
        one loss does not shift the draws of later messages. `late_ns` comes from a `MessageDelay`.
        """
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
            # Add 1 ns, so that killing the relay in the instant of arrival still cancels the drop notice.
            relay.track_notices(arrival + 1, message_id, sent_at_ns)
            notice = relay_drop(arrival, relay.id, source, target, byte_len, "queue_full")
            return Drop("relay_queue_full", message_id, (*inbound.notices, notice))
        departure_ns = slot.egress_end_ns
        relay.track_notices(departure_ns, message_id, sent_at_ns)
        notices = (
            *inbound.notices,
            relay_enqueue(arrival, relay.id, source, target, byte_len),
            relay_dequeue(departure_ns, relay.id, source, target, byte_len),
        )
        outbound = route.outbound.transmit(message_id, byte_len, departure_ns, sent_at_ns)
        if outbound is None:
            return Drop("lossy", message_id, notices)
        delay = _combine_delays(inbound.delay, outbound.delay, slot, arrival) if self._splits_delays else NO_DELAY
        arrive = Arrive(outbound.at_ns, message_id, notices + outbound.notices, delay)
        if late_ns:
            arrive = _delay_arrival(arrive, late_ns)
        flight = InFlight(arrive.at_ns, message_id, source, target, sent_at_ns, relay.id, departure_ns)
        self._inboxes[target].add(flight, sent_at_ns)
        if sent_at_ns < self._copying_until_ns:
            legs = ((route.inbound, sent_at_ns), (route.outbound, departure_ns))
            return self._maybe_duplicate(arrive, source, target, byte_len, sent_at_ns, legs, tag)
        return arrive

    def _maybe_duplicate(
        self,
        arrive: Arrive,
        source: str,
        target: str,
        byte_len: int,
        sent_at_ns: int,
        legs: tuple[tuple[Link, int], ...],
        tag: str,
    ) -> Arrive:
        """Draw whether a `DuplicateBurst` copies a message. If so, send the copy and set `arrive.duplicate`.

        `legs` pairs each leg with the time at which the message enters it, which decides whether a
        burst is active. Copies draw from a separate stream, so the originals keep their random numbers.
        """
        burst_probabilities = []
        for leg, entered_ns in legs:
            prob_ppm = leg.duplicate_ppm(entered_ns)
            if prob_ppm is not None:
                burst_probabilities.append(prob_ppm)
        if not burst_probabilities:
            return arrive
        stream = self._copy_streams.get((source, target))
        if stream is None:
            stream = self._copy_streams[source, target] = self._root.duplicates(source, target)
        if stream.u32() % PPM >= max(burst_probabilities):
            return arrive
        for leg, _ in legs:
            leg.override_draws(stream.triple())
        until_ns = self._copying_until_ns
        self._copying_until_ns = 0  # do not duplicate the copy
        copy = self.send(source, target, byte_len, sent_at_ns, tag)
        self._copying_until_ns = until_ns
        for leg, _ in legs:
            leg.restore_draws()
        if isinstance(copy, Arrive):
            copy.is_copy = True
        arrive.duplicate = copy
        return arrive

    def dial(self, source: str, target: str, now_ns: int, *, generation: int, is_gone: bool) -> Dial | Drop | None:
        """Connect two hosts, if dials can fail on the first leg of their route. See `Network.dial`."""
        route = self._routes[source].get(target) or self._create_route(source, target)
        first_leg = route.inbound if isinstance(route, Relayed) else route
        if first_leg is None or not first_leg.policy.dials_can_fail:
            return None
        is_partitioned = self._cuts.severs(source, target) or self._cuts.severs(target, source)
        is_relay_down = isinstance(route, Relayed) and not route.relay.up
        is_cut = is_gone or is_partitioned or is_relay_down
        return self._connections.dial(RouteState(source, target, generation, is_cut), first_leg.policy, now_ns)

    def _refused(self, relay: Relay, source: str, target: str, byte_len: int, sent_at_ns: int) -> Drop | None:
        """Return a `Drop` if the relay is down, either entirely or for this pair of hosts."""
        if not relay.up:
            notice = relay_drop(sent_at_ns, relay.id, source, target, byte_len, "down")
            return Drop("relay_down", NO_MESSAGE_ID, (notice,))
        if relay.is_down_for(source, target, sent_at_ns):
            notice = relay_drop(sent_at_ns, relay.id, source, target, byte_len, "peer_conn_down")
            return Drop("relay_peer_conn_down", NO_MESSAGE_ID, (notice,))
        return None

    # --- routes and legs -------------------------------------------------------------------------------------------

    def set_latency(self, latency_ns: int) -> None:
        """Change the latency of all direct routes. Messages in flight keep their arrival times."""
        for source, by_target in self._routes.items():
            for target in self._routes:
                route = by_target.get(target) or self._create_route(source, target)
                if isinstance(route, Link):
                    route.set_latency(latency_ns)

    def _create_route(self, source: str, target: str) -> Link | Relayed | None:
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

    def _legs_named_by(self, mutation: LinkMutation) -> list[Link]:
        """Return the legs that a mutation names; a relayed pair means both its legs."""
        legs = []
        endpoints = [pair for ref in mutation.links for pair in self._topology.legs_named(ref)]
        for source, target in endpoints:
            if source in self._relays or target in self._relays:
                legs.append(self._relay_leg(source, target))
            else:
                leg = self._routes[source].get(target) or self._create_route(source, target)
                assert isinstance(leg, Link), "a leg between hosts is their direct route"
                legs.append(leg)
        return legs

    def _legs_touching(self, vertex: str) -> list[Link]:
        """Return the existing legs that start or end at a host or relay, in an order independent of first use."""
        legs = [leg for pair, leg in self._relay_legs.items() if vertex in pair]
        routes = [*self._routes.get(vertex, {}).values()]
        routes += [by_target[vertex] for by_target in self._routes.values() if vertex in by_target]
        legs += [route for route in routes if isinstance(route, Link)]
        return sorted(legs, key=lambda leg: (leg.source, leg.target))

    # --- mutations (§5.5) ------------------------------------------------------------------------------------------

    def apply_mutation(self, mutation: Mutation, at_ns: int) -> MutationEffect:
        """Apply a mutation at `at_ns`, not before the last send.

        Kinds that do not concern the network have no effect.
        """
        if isinstance(mutation, LinkMutation):
            self._add_effect(mutation, at_ns)
            return _NO_EFFECT
        match mutation:
            case Cut():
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
        return _NO_EFFECT

    def _add_effect(self, mutation: LinkMutation, at_ns: int) -> None:
        """Add a mutation to every leg that it names. Messages in flight keep their arrival times."""
        end_ns = at_ns + mutation.duration_ns
        for leg in self._legs_named_by(mutation):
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
        return _NO_EFFECT

    def _partition(self, mutation: Cut, at_ns: int) -> MutationEffect:
        """Cut the host pairs, relayed routes included. Links keep their state."""
        self._cuts.cut(mutation.peers_a, mutation.peers_b)
        if mutation.is_two_way:
            self._cuts.cut(mutation.peers_b, mutation.peers_a)
        self._partitioned = True
        lost: list[InvalidatedDelivery] = []
        severs = self._cuts.severs
        for target in (*mutation.peers_a, *mutation.peers_b):
            lost += self._cancel_deliveries(
                target, at_ns, "partition", lambda flight: severs(flight.source, flight.target)
            )
        return MutationEffect(_in_queue_order(lost))

    def _kill_peer(self, kill: PeerKill, at_ns: int) -> MutationEffect:
        """Cancel every delivery to the peer, unless they are kept, and close its connections."""
        lost = [] if kill.keep_in_flight else self._cancel_deliveries(kill.peer, at_ns, "host_killed", lambda _: True)
        return MutationEffect(_in_queue_order(lost), self._invalidate_legs(kill.peer, at_ns))

    def _kill_relay(self, relay: Relay, at_ns: int) -> MutationEffect:
        """Cancel the messages that have not left the relay. A message whose egress ends now has left it."""
        lost: list[InvalidatedDelivery] = []
        for target in self._inboxes:
            lost += self._cancel_deliveries(
                target, at_ns, "relay_down", lambda flight: _has_yet_to_leave(flight, relay.id, at_ns)
            )
        return MutationEffect(
            invalidated=_in_queue_order(lost),
            notices=self._invalidate_legs(relay.id, at_ns),
            killed_messages=relay.kill(at_ns),
            relay_emptied=relay.id,
        )

    def _disconnect(self, mutation: RelayPeerConnDown, relay: Relay, at_ns: int) -> MutationEffect:
        """Refuse one ordered pair at a relay. Its messages at the relay or on their way to it are lost."""
        source = mutation.source
        target = mutation.target
        relay.take_down(source, target, at_ns, mutation.duration_ns)

        def is_affected(flight: InFlight) -> bool:
            return flight.source == source and _has_yet_to_leave(flight, relay.id, at_ns)

        return MutationEffect(
            _in_queue_order(self._cancel_deliveries(target, at_ns, "relay_peer_conn_down", is_affected))
        )

    def _cancel_deliveries(
        self, target: str, at_ns: int, reason: LostReason, matches: Callable[[InFlight], bool]
    ) -> list[InvalidatedDelivery]:
        return [
            InvalidatedDelivery(flight.at_ns, flight.message_id, flight.source, target, flight.sent_at_ns, reason)
            for flight in self._inboxes[target].take(at_ns, matches)
        ]

    def _invalidate_legs(self, vertex: str, at_ns: int) -> tuple[Notice, ...]:
        notices = (leg.invalidate(at_ns) for leg in self._legs_touching(vertex))
        return tuple(notice for notice in notices if notice is not None)


def _has_yet_to_leave(flight: InFlight, relay: str, at_ns: int) -> bool:
    """Tell whether a delivery is routed through the relay and has not left it at `at_ns`."""
    return flight.relay == relay and flight.relay_until_ns > at_ns


def _in_queue_order(lost: list[InvalidatedDelivery]) -> tuple[InvalidatedDelivery, ...]:
    return tuple(sorted(lost, key=lambda delivery: (delivery.at_ns, delivery.message_id)))


def _delay_arrival(arrive: Arrive, late_ns: int) -> Arrive:
    """Add the delay of a `MessageDelay` fault, which the breakdown counts as `relay_buffer`."""
    delay = replace(arrive.delay, relay_buffer=arrive.delay.relay_buffer + late_ns)
    return Arrive(arrive.at_ns + late_ns, arrive.message_id, arrive.notices, delay)


def _combine_delays(inbound: Delay, outbound: Delay, slot: Slot, arrival_ns: int) -> Delay:
    """Return the delay breakdown of a relayed message: the sum of both legs, plus the time at the relay."""
    edges = Delay(*map(add, astuple(inbound), astuple(outbound)))
    ingress = slot.ingress_end_ns - arrival_ns
    egress = slot.egress_end_ns - slot.ingress_end_ns - slot.cold_start_ns
    return replace(edges, relay_ingress=ingress, relay_egress=egress, relay_cold_start=slot.cold_start_ns)
