"""Messages in flight. Only mutations need them, so a send costs one append, plus a rare removal of old entries."""

from collections.abc import Callable
from typing import Final

import msgspec

_FEW: Final = 16


class InFlight(msgspec.Struct, gc=False):
    """A delivery that is scheduled but has not arrived."""

    at_ns: int
    message_id: int
    source: str
    target: str
    sent_at_ns: int
    relay: str | None
    relay_until_ns: int
    """The end of its egress at the relay. If the relay dies before this time, the message is lost. 0 on a direct route."""


class Inbox:
    """The deliveries in flight to one host: those that arrive now or later (ruling E1)."""

    def __init__(self) -> None:
        self._flights: list[InFlight] = []
        self._limit = _FEW

    def add(self, flight: InFlight, now_ns: int) -> None:
        """Add a delivery. Whenever the list has doubled, remove the deliveries that arrived before `now_ns`."""
        flights = self._flights
        flights.append(flight)
        if len(flights) > self._limit:
            flights[:] = [kept for kept in flights if kept.at_ns >= now_ns]
            self._limit = max(_FEW, 2 * len(flights))

    def take(self, at_ns: int, wanted: Callable[[InFlight], bool]) -> list[InFlight]:
        """Remove and return every matching delivery that is in flight at `at_ns`."""
        flights = [flight for flight in self._flights if flight.at_ns >= at_ns]
        taken = [flight for flight in flights if wanted(flight)]
        if taken:
            gone = {flight.message_id for flight in taken}
            flights = [flight for flight in flights if flight.message_id not in gone]
        self._flights = flights
        return taken


class Cuts:
    """The active cuts (§5.5): each peer has one bit for each cut that it may not send over, and for each that cannot reach it."""

    def __init__(self) -> None:
        self.heal()

    def heal(self) -> None:
        """Clear every partition (ruling N13)."""
        self._bit = 1
        self._senders: dict[str, int] = {}
        self._receivers: dict[str, int] = {}

    def cut(self, senders: tuple[str, ...], receivers: tuple[str, ...]) -> None:
        """Add a cut from one group to another; earlier cuts stay active (ruling N13)."""
        for side, peers in ((self._senders, senders), (self._receivers, receivers)):
            for peer in peers:
                side[peer] = side.get(peer, 0) | self._bit
        self._bit <<= 1

    def severs(self, source: str, target: str) -> bool:
        """Tell whether messages from one peer to another are cut off."""
        return bool(self._senders.get(source, 0) & self._receivers.get(target, 0))
