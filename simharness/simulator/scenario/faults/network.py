"""The faults of the network between peers: cuts, bad links, and lost or late messages of one kind."""

from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, ClassVar, Self

import msgspec

from simharness.simulator.scenario.fault_interfaces import Draw, Evidence, Targets
from simharness.simulator.scenario.links import Delay, LinkPolicy, LinkRef
from simharness.simulator.scenario.mutations import (
    OUTAGE_SYMPTOMS,
    HasRelays,
    LastingFault,
    LinkMutation,
    Mutation,
    NetworkMutation,
    Recovery,
    TimedFault,
    list_names,
    smaller_groups,
)
from simharness.support.units import U64_MAX, seconds

# --- cuts ------------------------------------------------------------------------------------------------------------


class Cut(LastingFault, frozen=True, kw_only=True):
    """The family of faults that separate two groups of peers."""

    if TYPE_CHECKING:
        peers_a: tuple[str, ...]
        peers_b: tuple[str, ...]

    is_two_way: ClassVar[bool] = False
    """Whether it also stops the messages from `peers_b` to `peers_a`."""
    is_default = True
    follows_events = True
    symptoms = OUTAGE_SYMPTOMS

    def peers_hit(self) -> tuple[str, ...]:
        """Return the peers on both sides."""
        return (*self.peers_a, *self.peers_b)

    def _with_target(self, _peer: str, cut: LinkRef, _links: tuple[LinkRef, ...], /) -> Self:
        return msgspec.structs.replace(self, peers_a=(cut.source,), peers_b=(cut.target,))

    def end(self, at_ns: int, _scenario: HasRelays, /) -> tuple[Mutation, ...]:
        """Return a heal, which ends all other cuts too."""
        return (Heal(at_ns=at_ns),)

    @classmethod
    def is_possible(cls, state: Targets, /) -> bool:
        """Tell whether two peers can talk."""
        return len(state.senders) > 1

    @classmethod
    def draw_target(cls, draw: Draw, /) -> dict[str, Any]:
        """Draw a side of peers that faults may hit. The other side is the rest, or a random group of it."""
        peers = draw.state.peers
        group = draw.group(draw.state.exposed, max_size=len(peers) - 1)
        rest = tuple(peer for peer in peers if peer not in group)
        includes_all_peers = draw.pick((False, True))
        return {"peers_a": group, "peers_b": rest if includes_all_peers else draw.group(rest, max_size=len(rest))}

    def severs(self, source: str, target: str) -> bool:
        """Tell whether the cut stops the messages from one peer to another."""
        is_reverse = source in self.peers_b and target in self.peers_a
        return (source in self.peers_a and target in self.peers_b) or (self.is_two_way and is_reverse)

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the messages that the cut stopped before its heal."""
        heals_ns = [item.at_ns for item in evidence.mutations if isinstance(item, Heal) and item.at_ns > self.at_ns]
        until_ns = min(heals_ns) + 1 if heals_ns else U64_MAX
        lost = evidence.dropped_messages("partitioned", "partition", from_ns=self.at_ns, until_ns=until_ns)
        return sum(self.severs(source, target) for source, target in lost)

    def narrower(self, may_hit_one: Callable[[Iterable[str]], bool], /) -> Iterator[Self]:
        """Yield variants with one smaller side."""
        for peers in filter(may_hit_one, smaller_groups(self.peers_a)):
            yield msgspec.structs.replace(self, peers_a=peers)
        for peers in smaller_groups(self.peers_b):
            yield msgspec.structs.replace(self, peers_b=peers)


class Partition(Cut, frozen=True, kw_only=True, tag="partition"):
    """Cut the network between two groups of peers in both directions, also through relays (§5.5).

    Example:
        >>> state.inject(sim.fault.Partition(at_ns=0, peers_a=("a",), peers_b=("b",)))
        >>> state.call("b", "get", "x").ok, state.call("c", "get", "x").ok
        (False, True)
    """

    peers_a: tuple[str, ...]
    peers_b: tuple[str, ...]

    is_two_way = True
    plan_weight = 12

    def describe(self) -> str:
        """Name both sides."""
        return f"network cut: {list_names(self.peers_a)} | {list_names(self.peers_b)}"


class OneWayCut(Cut, frozen=True, kw_only=True, tag="one_way_cut"):
    """Cut the network from `peers_a` to `peers_b`, also through relays. The other direction stays open.

    Example:
        >>> state.inject(sim.fault.OneWayCut(at_ns=0, peers_a=("a",), peers_b=("b",)))
        >>> state.call("b", "put", "x", 7).outcome, state.call("c", "get", "x").result
        ('unknown', 7)
    """

    peers_a: tuple[str, ...]
    peers_b: tuple[str, ...]

    plan_weight = 2

    def describe(self) -> str:
        """Name both sides."""
        return f"one way cut: {list_names(self.peers_a)} to {list_names(self.peers_b)}"


class Heal(NetworkMutation, Recovery, frozen=True, kw_only=True, tag="heal"):
    """End all partitions and one-way cuts (§5.5).

    In a property without it, a cut lasts until the quiet phase.

    Example:
        >>> state.inject(sim.fault.Partition(at_ns=0, peers_a=("a",), peers_b=("b",)))
        >>> state.inject(sim.fault.Heal(at_ns=1 * S))
        >>> state.advance(1_000)
        >>> state.call("b", "get", "x").ok
        True
    """

    is_default = True
    needs_observer = True

    @classmethod
    def is_possible(cls, state: Targets, /) -> bool:
        """Tell whether there is a cut to heal."""
        return state.is_cut

    @classmethod
    def applies_to(cls, state: Targets, /) -> bool:
        """Tell whether a cut is possible."""
        return Cut.is_possible(state)

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the messages that got through afterwards, between peers that the heal reconnected."""
        heals_ns = [item.at_ns for item in evidence.mutations if isinstance(item, Heal) and item.at_ns < self.at_ns]
        since_ns = max(heals_ns, default=0)
        cuts = [item for item in evidence.mutations if isinstance(item, Cut) and since_ns <= item.at_ns <= self.at_ns]
        pairs = {pair for cut in cuts for a in cut.peers_a for b in cut.peers_b for pair in ((a, b), (b, a))}
        return sum(
            item.sent_at_ns >= self.at_ns and (item.source, item.target) in pairs for item in evidence.deliveries
        )


# --- links -----------------------------------------------------------------------------------------------------------


def _delays_during(fault: LinkMutation, evidence: Evidence) -> list[Delay]:
    """Return the delays of the messages that were on their way during a fault.

    A link may be the leg of a relayed route, so it is enough that one of its ends matches.
    """
    sources = {link.source for link in fault.links}
    targets = {link.target for link in fault.links}
    end_ns = fault.over_ns()
    during = (item for item in evidence.deliveries if item.at_ns >= fault.at_ns and item.sent_at_ns < end_ns)
    return [item.delay for item in during if item.source in sources or item.target in targets]


class PolicyMutation(LinkMutation, frozen=True, kw_only=True):
    """Changes the policy of its links for a while."""

    follows_events = True

    @abstractmethod
    def changed(self, policy: LinkPolicy) -> LinkPolicy:
        """Return the policy of a link while this mutation is active."""
        raise NotImplementedError(f"{type(self).__name__} must define `changed`")


class LatencySpike(LinkMutation, frozen=True, kw_only=True, tag="latency_spike"):
    """Multiply the latency and the jitter of some links by `factor_x100 / 100` for `duration_ns` (§5.5).

    Example:
        >>> links = (sim.scenario.LinkRef(source="b", target="a"),)
        >>> spike = sim.fault.LatencySpike(at_ns=0, links=links, factor_x100=9_000, duration_ns=S)
        >>> state.inject(spike)
        >>> state.call("b", "get", "x").ok, state.now_ns // MS
        (True, 92)
    """

    links: tuple[LinkRef, ...]
    factor_x100: int
    duration_ns: int

    drawn_from = {"factor_x100": "factor_x100", "duration_ns": "duration_ms"}
    is_default = True
    follows_events = True
    needs_observer = True

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the delayed messages."""
        return sum(bool(delay.latency_spike) for delay in _delays_during(self, evidence))


class LossBurst(PolicyMutation, frozen=True, kw_only=True, tag="loss_burst"):
    """Drop each message on some links with probability `prob_ppm` for `duration_ns` (§5.5).

    Example:
        >>> replies = (sim.scenario.LinkRef(source="a", target="b"),)
        >>> burst = sim.fault.LossBurst(at_ns=0, links=replies, prob_ppm=10**6, duration_ns=S)
        >>> state.inject(burst)
        >>> state.call("b", "put", "x", 7).outcome, state.call("c", "get", "x").result
        ('unknown', 7)
    """

    links: tuple[LinkRef, ...]
    prob_ppm: int
    duration_ns: int

    drawn_from = {"prob_ppm": "loss_ppm", "duration_ns": "duration_ms"}
    is_default = True

    def changed(self, policy: LinkPolicy) -> LinkPolicy:
        """Return the policy of a link while this mutation is active.

        :meta private:
        """
        return msgspec.structs.replace(policy, loss_prob_ppm=self.prob_ppm)

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the lost messages. A relayed route is given by its legs, so only one end must match."""
        lost = evidence.dropped_messages("lossy", from_ns=self.at_ns, until_ns=self.over_ns())
        return sum(
            any(source == link.source or target == link.target for link in self.links) for source, target in lost
        )


class BandwidthDrop(PolicyMutation, frozen=True, kw_only=True, tag="bandwidth_drop"):
    """Divide the bandwidth of some links by `factor_x100 / 100` for `duration_ns`.

    At least one byte per second remains.

    Example:
        >>> links = (sim.scenario.LinkRef(source="b", target="a"),)
        >>> drop = sim.fault.BandwidthDrop(at_ns=0, links=links, factor_x100=10**6, duration_ns=S)
        >>> state.inject(drop)
        >>> state.call("b", "put", "x", "large" * 1_000).ok, state.now_ns // MS
        (True, 409)
    """

    links: tuple[LinkRef, ...]
    factor_x100: int
    duration_ns: int

    drawn_from = {"factor_x100": "factor_x100", "duration_ns": "duration_ms"}
    needs_observer = True

    def changed(self, policy: LinkPolicy) -> LinkPolicy:
        """Return the policy of a link while this mutation is active.

        :meta private:
        """
        bandwidth_bps = max(1, policy.bandwidth_bps * 100 // max(1, self.factor_x100))
        return msgspec.structs.replace(policy, bandwidth_bps=bandwidth_bps)

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the messages that took time to transmit."""
        pairs = {(link.source, link.target) for link in self.links}
        sent = (item for item in evidence.deliveries if self.at_ns <= item.sent_at_ns < self.over_ns())
        return sum(item.delay.serialisation > 0 for item in sent if (item.source, item.target) in pairs)


class RelayBuffer(LinkMutation, frozen=True, kw_only=True, tag="relay_buffer"):
    """Delay each message on some links by at least `floor_ns` for `duration_ns` (§5.5).

    The links need no relay.

    Example:
        >>> links = (sim.scenario.LinkRef(source="b", target="a"),)
        >>> held = sim.fault.RelayBuffer(at_ns=0, links=links, floor_ns=300 * MS, duration_ns=S)
        >>> state.inject(held)
        >>> state.call("b", "get", "x").ok, state.now_ns // MS
        (True, 302)
    """

    links: tuple[LinkRef, ...]
    floor_ns: int
    duration_ns: int

    drawn_from = {"floor_ns": "floor_ms", "duration_ns": "duration_ms"}
    needs_observer = True

    def over_ns(self) -> int:
        """Return when a message that was sent at the last moment has been held for long enough."""
        return self.at_ns + self.duration_ns + self.floor_ns

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the delayed messages."""
        return sum(bool(delay.relay_buffer) for delay in _delays_during(self, evidence))

    def describe(self) -> str:
        """Name the delay and the links."""
        delay = f"delay of {seconds(self.floor_ns)}" if self.floor_ns else "delay"
        return f"{delay}: {self._link_names()}"


class DuplicateBurst(LinkMutation, frozen=True, kw_only=True, tag="duplicate_burst"):
    """Deliver each message on some links twice, with the probability `prob_ppm`, for `duration_ns`.

    Example:
        >>> links = (sim.scenario.LinkRef(source="b", target="a"),)
        >>> twice = sim.fault.DuplicateBurst(at_ns=0, links=links, prob_ppm=10**6, duration_ns=S)
        >>> run = sim.simulate(replace(scenario, mutations=(twice, *scenario.mutations)))
        >>> len(run.trace.of_kind("Stored"))  # of one put
        2
    """

    links: tuple[LinkRef, ...]
    prob_ppm: int
    duration_ns: int

    drawn_from = {"prob_ppm": "duplicate_ppm", "duration_ns": "duration_ms"}
    is_default = True
    needs_observer = True

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the duplicates."""
        return sum(at_ns >= self.at_ns for at_ns in evidence.copied_at)


# --- messages of one kind --------------------------------------------------------------------------------------------


class _MessageFault(NetworkMutation, TimedFault, frozen=True, kw_only=True):
    """The family of faults that hit every message of one kind."""

    if TYPE_CHECKING:
        message_kind: str

    is_default = True
    needs_observer = True
    symptoms = OUTAGE_SYMPTOMS

    @classmethod
    def is_possible(cls, state: Targets, /) -> bool:
        """Tell whether a message has been delivered, so that we know a kind."""
        return bool(state.message_kinds)

    @classmethod
    def applies_to(cls, state: Targets, /) -> bool:
        """Tell whether any peer can send."""
        return bool(state.senders)

    @classmethod
    def can_follow_event(cls, state: Targets, /) -> bool:
        """Tell whether the fault is possible. It does not depend on the peer."""
        return cls.is_possible(state)

    @classmethod
    def draw_target(cls, draw: Draw, /) -> dict[str, Any]:
        """Draw a kind of message, the rarest first."""
        counts = draw.state.message_kinds
        return {"message_kind": draw.pick(sorted(counts, key=lambda name: (counts[name], name)))}

    def describe(self) -> str:
        """Name the kind of message."""
        return f"{super().describe()}: {self.message_kind}"


class MessageLoss(_MessageFault, frozen=True, kw_only=True, tag="message_loss"):
    """Drop every message of one kind that is sent within `duration_ns`.

    Example:
        >>> state.inject(sim.fault.MessageLoss(at_ns=0, message_kind="put", duration_ns=5 * S))
        >>> state.call("b", "put", "x", 7).ok, state.call("b", "get", "x").ok
        (False, True)
    """

    message_kind: str
    duration_ns: int

    drawn_from = {"duration_ns": "duration_ms"}

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the lost messages."""
        return len(evidence.dropped_messages("message_loss", from_ns=self.at_ns))


class MessageDelay(_MessageFault, frozen=True, kw_only=True, tag="message_delay"):
    """Add `delay_ns` to every message of one kind that is sent within `duration_ns`, so that others overtake it.

    Example:
        >>> late = sim.fault.MessageDelay(at_ns=0, message_kind="put", delay_ns=S, duration_ns=S)
        >>> state.inject(late)
        >>> put = state.submit("b", "put", "x", 7)
        >>> state.call("c", "get", "x").result is None
        True
    """

    message_kind: str
    delay_ns: int
    duration_ns: int

    drawn_from = {"delay_ns": "duration_ms", "duration_ns": "duration_ms"}

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the delayed messages. The network reports this fault's delay in the field `relay_buffer`."""
        return sum(
            delivery.message_kind == self.message_kind and delivery.delay.relay_buffer >= self.delay_ns > 0
            for delivery in evidence.deliveries
            if self.at_ns <= delivery.sent_at_ns < self.at_ns + self.duration_ns
        )
