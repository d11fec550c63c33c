"""Collect the evidence of what faults did in one run, such as lost or delayed messages.

A partition between peers that never talk has tested nothing, so coverage only counts faults with a
visible effect. Each fault kind in `kinds.py` has an `effect` function that queries this evidence.
Attribution is approximate: many queries count everything since the fault began.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from simharness.simulator.engine.records import EventRecord
from simharness.simulator.scenario.links import Delay, LinkRef
from simharness.simulator.scenario.mutations import (
    DiskCrash,
    DiskFull,
    DiskSyncFailure,
    Heal,
    LatencySpike,
    Mutation,
    OneWayCut,
    Partition,
    PeerKill,
    PeerMutation,
    PeerPause,
    PeerResurrect,
    PeerSlow,
    RelayBuffer,
    Restart,
    SlowDisk,
    Stall,
)
from simharness.support.units import U64_MAX


class Delivery(NamedTuple):
    """One message that reached its host."""

    source: str
    target: str
    sent_at_ns: int
    at_ns: int
    delay: Delay
    message_kind: str


class LeaderChange(NamedTuple):
    """From `at_ns` on, `peer` is the leader."""

    at_ns: int
    peer: str
    is_guess: bool


class Effects:
    """The evidence from one run, collected in two phases.

    During the run, the engine calls this object as its `DeliveryObserver`, to report what the
    records do not show. Afterwards, `complete` adds the recorded events and mutations. The queries
    are only valid after that.
    """

    def __init__(self) -> None:
        self.deliveries: list[Delivery] = []
        self.message_kinds: Counter[str] = Counter()
        self.copied_at: list[int] = []
        """The times of duplicate deliveries."""
        self.held_calls: list[tuple[str, int]] = []
        """The peer and the time of each host call that a pause held back."""
        self.skewed_calls: list[tuple[str, int]] = []
        """The peer and the time of each host call that saw a wrong clock."""
        self.leaders: list[LeaderChange] = []
        """The first leader and each change, as far as the search knows or guesses them."""
        self.events: Sequence[EventRecord] = ()
        self.drops: Sequence[EventRecord] = ()
        self.mutations: Sequence[Mutation] = ()
        self.blocks: Sequence[range] = ()
        """As in `RunCoverage`. `count` in `coverage/counters.py` sets it."""
        self.effective: Sequence[Mutation] = ()
        """Those of `mutations` that had an effect. `count` in `coverage/counters.py` sets it."""

    def complete(self, events: Sequence[EventRecord], mutations: Sequence[Mutation]) -> None:
        """Add the events and the mutations of the run."""
        self.events = events
        self.mutations = mutations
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

    def dropped_messages(self, fault: Mutation, *reasons: str, until_ns: int = U64_MAX) -> list[tuple[str, str]]:
        """Return source and target of each message that was refused or lost for one of these reasons since the fault."""
        later_drops = (drop.event for drop in self.drops if fault.at_ns <= drop.virtual_time_ns <= until_ns)
        return [(event["from"], event["to"]) for event in later_drops if event["reason"] in reasons]

    def count_delayed_on_links(self, fault: LatencySpike | RelayBuffer, term: str) -> int:
        """Count the deliveries during a fault in which this field of `Delay` is non-zero.

        A link may be the leg of a relayed route, so it is enough that one of its ends matches.
        """
        sources = {link.source for link in fault.links}
        targets = {link.target for link in fault.links}
        end_ns = fault.over_ns()
        during = (item for item in self.deliveries if item.at_ns >= fault.at_ns and item.sent_at_ns < end_ns)
        return sum(
            bool(getattr(item.delay, term)) and (item.source in sources or item.target in targets) for item in during
        )

    def count_delayed(self, fault: Mutation, *terms: str) -> int:
        """Count the deliveries since the fault in which one of the named fields of `Delay` is non-zero."""
        delays = (delivery.delay for delivery in self.deliveries if delivery.at_ns >= fault.at_ns)
        return sum(any(getattr(delay, term) for term in terms) for delay in delays)

    def sent_over(self, links: Sequence[LinkRef], start_ns: int, end_ns: int) -> Iterable[Delivery]:
        """Return the deliveries that were sent over one of these links in [start, end)."""
        pairs = {(link.source, link.target) for link in links}
        in_window = (delivery for delivery in self.deliveries if start_ns <= delivery.sent_at_ns < end_ns)
        return [delivery for delivery in in_window if (delivery.source, delivery.target) in pairs]

    def event_times(self, peer: str) -> list[int]:
        """Return the times of the events that a peer recorded."""
        peer_records = (event for event in self.events if event.host_id == peer and event.kind_tag != "engine")
        return [event.virtual_time_ns for event in peer_records]

    def count_activity(self, peer: str, at_ns: int) -> int:
        """Return how many messages a peer received or sent after a time, and how many events it recorded."""
        exchanged = [
            delivery
            for delivery in self.deliveries
            if delivery.sent_at_ns >= at_ns and peer in (delivery.source, delivery.target)
        ]
        return len(exchanged) + sum(acted_ns > at_ns for acted_ns in self.event_times(peer))

    def count_disk_errors(self, fault: DiskCrash | DiskFull | DiskSyncFailure, reason: str) -> int:
        """Count the disk operations that failed for `reason` during a fault."""
        refused = [
            record for record in self.events if record.host_id == fault.peer and record.event["kind"] == "DiskFault"
        ]
        end_ns = fault.at_ns + fault.duration_ns
        return sum(
            record.event["reason"] == reason and fault.at_ns <= record.virtual_time_ns < end_ns for record in refused
        )

    def count_events(self, fault: Stall | SlowDisk, event_kind: str) -> int:
        """Count the events of one kind that the peer of a fault recorded during the fault."""
        peer_records = (record for record in self.events if record.host_id == fault.peer)
        times = [record.virtual_time_ns for record in peer_records if record.event["kind"] == event_kind]
        return sum(fault.at_ns <= at_ns < fault.at_ns + fault.duration_ns for at_ns in times)

    def is_killed(self, peer: str, at_ns: int) -> bool:
        """Return whether a peer was killed before a time, and neither a resurrection nor a restart has started it by then."""
        of_peer = [item for item in self.mutations if peer in item.peers_hit()]
        kills_ns = [item.at_ns for item in of_peer if isinstance(item, PeerKill) and item.at_ns < at_ns]
        steps = [step for item in of_peer if isinstance(item, Restart) for step in item.steps() if step.peer == peer]
        starts_ns = [item.at_ns for item in of_peer + steps if isinstance(item, PeerResurrect) and item.at_ns <= at_ns]
        return bool(kills_ns) and max(kills_ns) > max(starts_ns, default=-1)

    def healed_ns(self, cut: Partition | OneWayCut) -> int:
        """Return when a cut ended, or `U64_MAX` if it never did."""
        heals_ns = [item.at_ns for item in self.mutations if isinstance(item, Heal) and item.at_ns > cut.at_ns]
        return min(heals_ns, default=U64_MAX)

    def repeated_ns(self, fault: PeerMutation) -> int:
        """Return when the next fault of the same kind hit the same peer, or `U64_MAX` if none did."""
        alike = (item for item in self.mutations if isinstance(item, type(fault)) and item.peer == fault.peer)
        return min((item.at_ns for item in alike if item.at_ns > fault.over_ns()), default=U64_MAX)

    def count_healed(self, at_ns: int) -> int:
        """Count the messages that got through after a heal at `at_ns`, between peers that it reconnected."""
        earlier_heals = [item.at_ns for item in self.mutations if isinstance(item, Heal) and item.at_ns < at_ns]
        since_ns = max(earlier_heals, default=0)
        cuts = [item for item in self.mutations if isinstance(item, Partition | OneWayCut)]
        cuts = [item for item in cuts if since_ns <= item.at_ns <= at_ns]
        pairs = {pair for cut in cuts for a in cut.peers_a for b in cut.peers_b for pair in ((a, b), (b, a))}
        return sum(item.sent_at_ns >= at_ns and (item.source, item.target) in pairs for item in self.deliveries)

    def count_late_receipts(self, fault: PeerSlow) -> int:
        """Count the messages that waited in a slow peer's queue.

        A message has waited if the peer processed it at a time when nothing was delivered and no
        pause ended.
        """
        prompt_times = {(item.target, item.at_ns) for item in self.deliveries}
        prompt_times |= {
            (item.peer, item.at_ns + item.duration_ns) for item in self.mutations if isinstance(item, PeerPause)
        }
        received = (
            item for item in self.events if item.host_id == fault.peer and item.event["kind"] == "MessageReceived"
        )
        times = [item.virtual_time_ns for item in received if item.virtual_time_ns >= fault.at_ns]
        return sum((fault.peer, at_ns) not in prompt_times for at_ns in times)
