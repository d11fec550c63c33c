"""The outgoing links of one process. They use the same rules as the simulator (§5.4, §5.5)."""

from simharness.model.network import Arrive, Drop, SendOutcome
from simharness.network.in_flight import InFlight
from simharness.network.link_network import LinkNetwork, Relayed


class OwnLinks(LinkNetwork):
    """Applies the link rules to the messages of one process. For a relayed message, this covers the way to the relay.

    The relay's process applies the rest.
    """

    def next_hop(self, source: str, target: str) -> str:
        """Return the first hop of this pair: the relay or the target."""
        route = self._routes[source][target]
        return route.relay.id if isinstance(route, Relayed) else target

    def onward(
        self, relay: str, source: str, target: str, byte_len: int, sent_at_ns: int, now_ns: int
    ) -> Arrive | None:
        """Send a message from a relay to its target. Return None if it is lost.

        `sent_at_ns` is the time at which the source sent it.
        """
        message_id = self._next_id
        self._next_id = message_id + 1
        crossing = self._relay_leg(relay, target).transmit(message_id, byte_len, now_ns, now_ns)
        if crossing is None:
            return None
        flight = InFlight(crossing.at_ns, message_id, source, target, sent_at_ns, relay, now_ns)
        self._inboxes[target].add(flight, now_ns)
        return crossing

    def is_down_for(self, relay: str, source: str, target: str, now_ns: int) -> bool:
        """Return whether a relay refuses this ordered pair."""
        return self._relays[relay].is_down_for(source, target, now_ns)

    def _forward(
        self, route: Relayed, source: str, target: str, byte_len: int, sent_at_ns: int, tag: str, late_ns: int
    ) -> SendOutcome:
        """Send over the first leg of a relayed route. A live run has no faults of single kinds of messages."""
        del tag, late_ns
        refused = self._refused(route.relay, source, target, byte_len, sent_at_ns)
        if refused is not None:
            return refused
        message_id = self._next_id
        self._next_id = message_id + 1
        crossing = route.inbound.transmit(message_id, byte_len, sent_at_ns, sent_at_ns)
        return Drop("lossy") if crossing is None else crossing
