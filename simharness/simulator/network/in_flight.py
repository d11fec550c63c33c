"""Bookkeeping for the faults that cut messages off: which are in flight, and which peers are partitioned.

The engine's queue delivers messages. `LinkNetwork` keeps its own `Inbox` per host only to find the
deliveries that a partition or a crash cancels. Faults are rare compared with sends, so adding a
message is cheap, and searching is a linear scan.
"""

from collections.abc import Callable
from typing import Final

import msgspec

_MIN_PRUNE_SIZE: Final = 16


class InFlight(msgspec.Struct, gc=False):
    """A delivery that is scheduled but has not arrived."""

    at_ns: int
    message_id: int
    source: str
    target: str
    sent_at_ns: int
    relay: str | None
    relay_until_ns: int
    """When the message leaves the relay. It is lost if the relay dies earlier. 0 on a direct route."""


class Inbox:
    """The deliveries in flight to one host.

    The inbox is not told when a message arrives, so it also holds past deliveries until they are
    pruned. A delivery that is due right now counts as in flight, because the timed faults of an
    instant are applied before its deliveries.
    """

    def __init__(self) -> None:
        self._flights: list[InFlight] = []
        self._prune_above = _MIN_PRUNE_SIZE

    def add(self, flight: InFlight, now_ns: int) -> None:
        """Add a delivery. Whenever the list has doubled, remove the deliveries that arrived before `now_ns`."""
        flights = self._flights
        flights.append(flight)
        if len(flights) > self._prune_above:
            flights[:] = [kept for kept in flights if kept.at_ns >= now_ns]
            self._prune_above = max(_MIN_PRUNE_SIZE, 2 * len(flights))

    def take(self, at_ns: int, matches: Callable[[InFlight], bool]) -> list[InFlight]:
        """Remove and return every matching delivery that is in flight at `at_ns`."""
        flights = [flight for flight in self._flights if flight.at_ns >= at_ns]
        taken = [flight for flight in flights if matches(flight)]
        if taken:
            taken_ids = {flight.message_id for flight in taken}
            flights = [flight for flight in flights if flight.message_id not in taken_ids]
        self._flights = flights
        return taken


class Cuts:
    """The active one-way cuts between groups of peers. A partition consists of two cuts (§5.5).

    Each cut has its own bit. `_senders` maps a peer to the bits of the cuts that have it on the
    sending side, and `_receivers` does the same for the receiving side. A message is blocked if
    the masks of its source and target share a bit.
    """

    def __init__(self) -> None:
        self.heal()

    def heal(self) -> None:
        """Clear every partition."""
        self._next_bit = 1
        self._senders: dict[str, int] = {}
        self._receivers: dict[str, int] = {}

    def cut(self, senders: tuple[str, ...], receivers: tuple[str, ...]) -> None:
        """Add a cut from one group to another; earlier cuts stay active."""
        for side, peers in ((self._senders, senders), (self._receivers, receivers)):
            for peer in peers:
                side[peer] = side.get(peer, 0) | self._next_bit
        self._next_bit <<= 1

    def severs(self, source: str, target: str) -> bool:
        """Tell whether messages from one peer to another are cut off."""
        return bool(self._senders.get(source, 0) & self._receivers.get(target, 0))
