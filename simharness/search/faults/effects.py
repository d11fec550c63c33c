"""Counts the effects of faults in one run: lost messages, delays, and host calls that came at another time or not at all.

A fault counts only if its effect is visible, not if it was merely injected (ruling K8).
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from simharness.simulator.engine.records import EventRecord
from simharness.simulator.process_formats.program_events import PROGRAM_STALLED
from simharness.simulator.scenario.links import Delay, LinkRef
from simharness.simulator.scenario.mutations import (
    DiskCrash,
    DiskFull,
    DiskSyncFailure,
    Heal,
    Mutation,
    OneWayCut,
    Partition,
    PeerPause,
    PeerSlow,
    Stall,
)


class Delivery(NamedTuple):
    """One message that reached its host."""

    source: str
    target: str
    sent_at_ns: int
    at_ns: int
    delay: Delay
    message_kind: str


class Effects:
    """A `DeliveryObserver` that stores effects which no record shows. `complete` adds the records of the finished run."""

    def __init__(self) -> None:
        self.deliveries: list[Delivery] = []
        self.message_kinds: Counter[str] = Counter()
        self.copied_at: list[int] = []
        self.held_calls: list[tuple[str, int]] = []
        self.skewed_calls: list[tuple[str, int]] = []
        self.events: Sequence[EventRecord] = ()
        self.drops: Sequence[EventRecord] = ()
        self.mutations: Sequence[Mutation] = ()

    def complete(self, events: Sequence[EventRecord], mutations: Sequence[Mutation]) -> None:
        """Add the events and the mutations of the run."""
        self.events, self.mutations = events, mutations
        self.drops = [record for record in events if record.event["kind"] in ("DropOnSend", "DropOnDelivery")]

    # --- the observer ------------------------------------------------------------------------------------------------

    def delivered(self, source: str, target: str, tag: str, sent_at_ns: int, at_ns: int, delay: Delay) -> None:
        """Store one delivery."""
        self.deliveries.append(Delivery(source, target, sent_at_ns, at_ns, delay, tag))
        self.message_kinds[tag] += 1

    def duplicated(self, source: str, target: str, at_ns: int) -> None:
        """Store one duplicate delivery."""
        del source, target
        self.copied_at.append(at_ns)

    def held(self, host_id: str, at_ns: int) -> None:
        """Store one call that a pause suppresses."""
        self.held_calls.append((host_id, at_ns))

    def skewed(self, host_id: str, at_ns: int, shown_ns: int) -> None:
        """Store one call with a wrong clock time."""
        del shown_ns
        self.skewed_calls.append((host_id, at_ns))

    # --- counts ------------------------------------------------------------------------------------------------------

    def lost(self, fault: Mutation, *reasons: str) -> list[tuple[str, str]]:
        """Return source and target of each message that was refused or lost for one of these reasons since the fault."""
        since = (drop.event for drop in self.drops if drop.virtual_time_ns >= fault.at_ns)
        return [(event["from"], event["to"]) for event in since if event["reason"] in reasons]

    def delayed(self, fault: Mutation, *terms: str) -> int:
        """Return how many messages that arrived since the fault have one of these terms in their delay."""
        late = (delivery.delay for delivery in self.deliveries if delivery.at_ns >= fault.at_ns)
        return sum(any(getattr(delay, term) for term in terms) for delay in late)

    def sent_over(self, links: Sequence[LinkRef], start_ns: int, end_ns: int) -> Iterable[Delivery]:
        """Return the deliveries that were sent over one of these links in [start, end)."""
        pairs = {(link.source, link.target) for link in links}
        timely = (delivery for delivery in self.deliveries if start_ns <= delivery.sent_at_ns < end_ns)
        return [delivery for delivery in timely if (delivery.source, delivery.target) in pairs]

    def acted(self, peer: str) -> list[int]:
        """Return the times of the events that a peer recorded."""
        own = (event for event in self.events if event.host_id == peer and event.kind_tag != "engine")
        return [event.virtual_time_ns for event in own]

    def called(self, peer: str, at_ns: int) -> int:
        """Return how many messages a peer received or sent after a time, and how many events it recorded."""
        exchanged = [
            delivery
            for delivery in self.deliveries
            if delivery.sent_at_ns >= at_ns and peer in (delivery.source, delivery.target)
        ]
        return len(exchanged) + sum(acted_ns > at_ns for acted_ns in self.acted(peer))

    def disk_refused(self, fault: DiskCrash | DiskFull | DiskSyncFailure, reason: str) -> int:
        """Return how many changes of its disk a peer was refused during a fault."""
        refused = [
            record for record in self.events if record.host_id == fault.peer and record.event["kind"] == "DiskFault"
        ]
        end_ns = fault.at_ns + fault.duration_ns
        return sum(
            record.event["reason"] == reason and fault.at_ns <= record.virtual_time_ns < end_ns for record in refused
        )

    def stalled(self, fault: Stall) -> int:
        """Return how often a program has stalled during a fault."""
        own = (record for record in self.events if record.host_id == fault.peer)
        times = [record.virtual_time_ns for record in own if record.event["kind"] == PROGRAM_STALLED]
        return sum(fault.at_ns <= at_ns < fault.at_ns + fault.duration_ns for at_ns in times)

    def healed(self, at_ns: int) -> int:
        """Return how many messages were delivered, from `at_ns` on, between peers that were separated until then."""
        earlier = [item.at_ns for item in self.mutations if isinstance(item, Heal) and item.at_ns < at_ns]
        since_ns = max(earlier, default=0)
        cuts = [item for item in self.mutations if isinstance(item, Partition | OneWayCut)]
        cuts = [item for item in cuts if since_ns <= item.at_ns <= at_ns]
        pairs = {pair for cut in cuts for a in cut.peers_a for b in cut.peers_b for pair in ((a, b), (b, a))}
        return sum(item.sent_at_ns >= at_ns and (item.source, item.target) in pairs for item in self.deliveries)

    def late_receipts(self, fault: PeerSlow) -> int:
        """Return how many messages a slow peer processed at a time without a delivery: they had waited in its queue."""
        handed = {(item.target, item.at_ns) for item in self.deliveries}
        handed |= {(item.peer, item.at_ns + item.duration_ns) for item in self.mutations if isinstance(item, PeerPause)}
        received = (
            item for item in self.events if item.host_id == fault.peer and item.event["kind"] == "MessageReceived"
        )
        times = [item.virtual_time_ns for item in received if item.virtual_time_ns >= fault.at_ns]
        return sum((fault.peer, at_ns) not in handed for at_ns in times)
