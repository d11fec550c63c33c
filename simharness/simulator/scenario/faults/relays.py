"""The faults of relays (§5A)."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, Self

import msgspec

from simharness.simulator.scenario.fault_interfaces import Draw, Evidence, Targets
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import (
    OUTAGE_SYMPTOMS,
    HasRelays,
    LastingFault,
    Mutation,
    NetworkMutation,
    Recovery,
    TimedFault,
)

_LIMITS: Final = ("ingress_capacity_bps", "egress_capacity_bps_per_link", "queue_depth_bytes")


class _RelayMutation(NetworkMutation, frozen=True, kw_only=True):
    """The family of mutations that hit one relay. By default it must be running."""

    if TYPE_CHECKING:
        relay: str

    @classmethod
    def is_possible(cls, state: Targets, /) -> bool:
        """Tell whether a relay is running."""
        return any(map(state.relay_is_up, state.relays))

    @classmethod
    def draw_target(cls, draw: Draw, /) -> dict[str, Any]:
        """Draw a running relay."""
        return {"relay": draw.pick(draw.state.relays, draw.state.relay_is_up)}

    def describe(self) -> str:
        """Name the relay."""
        return f"{super().describe()}: {self.relay}"


class RelayKill(_RelayMutation, LastingFault, frozen=True, kw_only=True, tag="relay_kill"):
    """Stop a relay. Messages in its queues or on their way to it are lost (§5.5).

    Example:
        >>> state.inject(sim.fault.RelayKill(at_ns=0, relay="R"))
        >>> state.call("b", "get", "x").ok, state.call("c", "get", "x").ok
        (True, False)
    """

    relay: str

    is_default = True
    symptoms = OUTAGE_SYMPTOMS

    def end(self, at_ns: int, _scenario: HasRelays, /) -> tuple[Mutation, ...]:
        """Return the restart of the relay."""
        return (RelayBoot(at_ns=at_ns, relay=self.relay),)

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the lost messages."""
        return len(evidence.dropped_messages("relay_down", from_ns=self.at_ns))


class RelayBoot(_RelayMutation, Recovery, frozen=True, kw_only=True, tag="relay_boot"):
    """Restart a relay, with a cold-start penalty. On a running relay only the penalty applies again.

    Example:
        >>> state.inject(sim.fault.RelayKill(at_ns=0, relay="R"))
        >>> state.inject(sim.fault.RelayBoot(at_ns=100 * MS, relay="R"))
        >>> state.advance(200)
        >>> state.call("c", "get", "x").ok
        True
    """

    relay: str

    is_default = True
    needs_observer = True

    @classmethod
    def is_possible(cls, state: Targets, /) -> bool:
        """Tell whether a relay is down."""
        return not all(map(state.relay_is_up, state.relays))

    @classmethod
    def applies_to(cls, state: Targets, /) -> bool:
        """Tell whether a relay can be killed."""
        return RelayKill.is_possible(state)

    @classmethod
    def draw_target(cls, draw: Draw, /) -> dict[str, Any]:
        """Draw a relay that is down."""
        return {"relay": draw.pick(draw.state.relays, lambda relay: not draw.state.relay_is_up(relay))}

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the messages that paid the cold-start penalty."""
        return sum(bool(delay.relay_cold_start) for delay in evidence.delays_since(self.at_ns))


class RelayCapacityChange(_RelayMutation, LastingFault, frozen=True, kw_only=True, tag="relay_capacity_change"):
    """Change a relay's limits for messages sent from now on. None leaves a limit unchanged (§5.5).

    Example:
        >>> state.inject(sim.fault.RelayCapacityChange(at_ns=0, relay="R", queue_depth_bytes=200))
        >>> state.call("c", "put", "x", "small").ok, state.call("c", "put", "x", "large" * 99).ok
        (True, False)
    """

    relay: str
    ingress_capacity_bps: int | None = None
    egress_capacity_bps_per_link: int | None = None
    queue_depth_bytes: int | None = None

    needs_observer = True
    symptoms = OUTAGE_SYMPTOMS

    def end(self, at_ns: int, scenario: HasRelays, /) -> tuple[Mutation, ...]:
        """Return the change back to the limits that the scenario declares."""
        (declared,) = [relay for relay in scenario.relays if relay.id == self.relay]
        change_back = RelayCapacityChange(
            at_ns=at_ns,
            relay=declared.id,
            ingress_capacity_bps=declared.ingress_capacity_bps,
            egress_capacity_bps_per_link=declared.egress_capacity_bps_per_link,
            queue_depth_bytes=declared.queue_depth_bytes,
        )
        return (change_back,)

    def is_end(self, scenario: HasRelays, /) -> bool:
        """Tell whether each limit that this change sets is the declared one."""
        return not any(self.faulty_settings(scenario).values())

    def faulty_settings(self, scenario: HasRelays, /) -> Mapping[tuple[str, ...], bool]:
        """Return the limits that this change sets. Each needs its own repair."""
        (change_back,) = self.end(self.at_ns, scenario)
        limits = [limit for limit in _LIMITS if getattr(self, limit) is not None]
        return {(self.relay, limit): getattr(self, limit) != getattr(change_back, limit) for limit in limits}

    def mistakes(self) -> Iterator[tuple[str, str]]:
        """Refuse a change that changes nothing."""
        if all(getattr(self, limit) is None for limit in _LIMITS):
            yield "", f"changes nothing; give at least one of {', '.join(_LIMITS)}"

    @classmethod
    def draw(cls, draw: Draw, at_ns: int, /) -> Self:
        """Draw a new value for one limit of a running relay."""
        target = cls.draw_target(draw)
        limit = draw.pick(("egress_capacity_bps_per_link", "ingress_capacity_bps", "queue_depth_bytes"))
        value = draw.value("queue_bytes" if limit == "queue_depth_bytes" else "capacity_bps")
        return cls(at_ns=at_ns, **target, **{limit: value})

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the messages that a relay dropped or queued."""
        dropped = evidence.dropped_messages("relay_queue_full", from_ns=self.at_ns)
        queued = [delay for delay in evidence.delays_since(self.at_ns) if delay.relay_egress or delay.relay_ingress]
        return len(dropped) + len(queued)


class RelayPeerConnDown(
    TimedFault, frozen=True, kw_only=True, tag="relay_peer_conn_down", rename={"source": "from", "target": "to"}
):
    """Make a relay refuse the messages from `source` to `target` for `duration_ns`; 0 means permanently.

    Example:
        >>> state.inject(sim.fault.RelayPeerConnDown(at_ns=0, relay="R", source="a", target="c"))
        >>> state.call("c", "put", "x", 7).outcome, state.call("b", "get", "x").result
        ('unknown', 7)
    """

    relay: str
    source: str
    target: str
    duration_ns: int = 0

    drawn_from = {"duration_ns": "duration_ms"}
    is_default = True
    symptoms = OUTAGE_SYMPTOMS

    def peers_hit(self) -> tuple[str, ...]:
        """Return the sender and the receiver."""
        return (self.source, self.target)

    def _with_target(self, _peer: str, cut: LinkRef, _links: tuple[LinkRef, ...], /) -> Self:
        return msgspec.structs.replace(self, source=cut.source, target=cut.target)

    def faulty_settings(self, _scenario: HasRelays, /) -> Mapping[tuple[str, ...], bool]:
        """Return the connection if it stays down. Nothing can repair it."""
        return {(self.relay, self.source, self.target): True} if self.duration_ns == 0 else {}

    @classmethod
    def is_possible(cls, state: Targets, /) -> bool:
        """Tell whether a peer that faults may hit uses a relay."""
        return any(state.through(relay, peer) for relay in state.relays for peer in state.exposed)

    @classmethod
    def draw_target(cls, draw: Draw, /) -> dict[str, Any]:
        """Draw a relay, and a pair of peers that uses it."""
        state = draw.state
        relay = draw.pick(state.relays, lambda relay: any(state.through(relay, peer) for peer in state.exposed))
        source = draw.pick(state.exposed, lambda peer: state.through(relay, peer))
        target = draw.pick(state.peers, lambda peer: peer in state.through(relay, source))
        return {"relay": relay, "source": source, "target": target}

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the refused messages."""
        refused = evidence.dropped_messages("relay_peer_conn_down", from_ns=self.at_ns)
        return refused.count((self.source, self.target))

    def describe(self) -> str:
        """Name the relay."""
        return f"{super().describe()}: {self.relay}"
