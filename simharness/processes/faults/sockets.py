"""The faults of a process's TCP connections and DNS lookups. `net/socket_faults.py` applies them inside the process."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, Self

import msgspec

from simharness.simulator.scenario.fault_interfaces import Evidence, Targets
from simharness.simulator.scenario.mutations import OUTAGE_SYMPTOMS, Controls, LinkMutation, PeerMutation, TimedFault
from simharness.simulator.scenario.triggers import RECORDER
from simharness.support.units import U64_MAX

PROGRAM_SOCKET_FAULT: Final = "ProgramSocketFault"
"""A fault hit a connection or a DNS lookup."""


class _SocketFault(PeerMutation, frozen=True, kw_only=True):
    """The family of faults that need a process with a link."""

    symptoms = OUTAGE_SYMPTOMS

    @classmethod
    def is_possible(cls, state: Targets, /) -> bool:
        """Tell whether the fault has a target, and a link exists."""
        return LinkMutation.is_possible(state) and super().is_possible(state)

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the connections or lookups that were hit, until the next such fault of this peer."""
        alike = (item for item in evidence.mutations if isinstance(item, type(self)) and item.peer == self.peer)
        until_ns = min((item.at_ns for item in alike if item.at_ns > self.over_ns()), default=U64_MAX)
        hits = evidence.events_of(self.peer, PROGRAM_SOCKET_FAULT, self.at_ns, until_ns)
        return sum(hit.get("fault") == self.kind for hit in hits)


class _OnConnection(_SocketFault, frozen=True, kw_only=True):
    """The family of faults that hit one connection of a peer, and may name its other end."""

    if TYPE_CHECKING:
        other: str | None = None

    def peers_hit(self) -> tuple[str, ...]:
        if self.other is None:
            return (self.peer,)
        return (self.peer, self.other)

    def take_effect(self, run: Controls, /) -> None:
        """Pass the fault to the host."""
        run.notify(self.peer, self)

    def following_event(self, at_ns: int, recorder: str, /) -> Self:
        return msgspec.structs.replace(self, at_ns=at_ns, other=recorder if self.other == RECORDER else self.other)

    def at_peers(self, other_ends: Mapping[str, str | None], /) -> list[Self]:
        return [msgspec.structs.replace(self, peer=peer, other=other) for peer, other in other_ends.items()]


class ConnectionReset(_OnConnection, frozen=True, kw_only=True, tag="connection_reset"):
    """Reset one of a program's TCP connections at both ends, as a firewall would.

    Example:
        >>> second_oldest = sim.fault.ConnectionReset(at_ns=2 * S, peer="api", connection=1)
    """

    peer: str
    connection: int = 0
    """Its index among the open connections to other peers, oldest first, modulo their number."""
    other: str | None = None
    """Count only connections to this peer. If a request triggers the fault, only its connection counts."""
    port: int | None = None
    """Only the connections with this port at one end count."""
    late_ns: int | None = None
    """Only the other end sees the reset at once.

    Its data in flight reaches `peer` after this time, as through a proxy.
    """

    drawn_from = {"connection": "connection"}

    def over_ns(self) -> int:
        """Return when both ends have seen the reset."""
        return self.at_ns + (self.late_ns or 0)


class RequestLoss(ConnectionReset, frozen=True, kw_only=True, tag="request_loss"):
    """Makes the receiver discard a request. This is a step of `ProcessExit.loses_request`."""

    is_recorded = False


class ConnectionDrop(_OnConnection, TimedFault, frozen=True, kw_only=True, tag="connection_drop"):
    """Drop all packets on one of a program's TCP connections for `duration_ns`. The others still work.

    Example:
        >>> silent = sim.fault.ConnectionDrop(at_ns=2 * S, peer="api", duration_ns=30 * S)
    """

    peer: str
    duration_ns: int
    connection: int = 0
    """`connection`, `other` and `port` select the connection, as in `ConnectionReset`."""
    other: str | None = None
    port: int | None = None

    drawn_from = {"duration_ns": "duration_ms", "connection": "connection"}
    is_default = True


ConnectionFault = ConnectionReset | ConnectionDrop
"""A fault of one open connection. The host receives it as a message."""


class _DnsFault(_SocketFault, TimedFault, frozen=True, kw_only=True):
    """The family of faults that hit the lookups of a process."""

    precedes_start = True

    def take_effect(self, run: Controls, /) -> None:
        """Leave the fault for the host, so that it also reaches a process that starts later."""
        run.leave_for_host(self.peer, self)


class DnsFailure(_DnsFault, frozen=True, kw_only=True, tag="dns_failure"):
    """Fail a program's DNS lookups of other peers for `duration_ns`.

    Example:
        >>> while_it_starts = sim.fault.DnsFailure(at_ns=0, peer="api", duration_ns=3 * S)
    """

    peer: str
    duration_ns: int

    drawn_from = {"duration_ns": "duration_ms"}


class DnsDelay(_DnsFault, frozen=True, kw_only=True, tag="dns_delay"):
    """Make a program's DNS lookups of other peers take `delay_ns`, for `duration_ns`.

    Example:
        >>> slow = sim.fault.DnsDelay(at_ns=0, peer="api", delay_ns=5 * S, duration_ns=60 * S)
    """

    peer: str
    delay_ns: int
    duration_ns: int

    drawn_from = {"delay_ns": "duration_ms", "duration_ns": "duration_ms"}
