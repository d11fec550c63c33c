"""Counts the events of a run, for the faults that wait for one."""

from collections.abc import Container

from simharness.simulator.process_formats.interactions import Site


class _PeerCount:
    """The events of one kind that one peer has recorded."""

    def __init__(self) -> None:
        self.number = 0
        self.latest_ns = 0
        self.latest_index = 0
        """The index of its latest event among all events."""


class EventCounts:
    """How often each peer has recorded each kind of event and visited each site, and when last."""

    def __init__(self) -> None:
        self._events = 0
        self._by_kind: dict[str | Site, dict[str, _PeerCount]] = {}

    def add(self, kind: str | Site, peer: str, at_ns: int) -> None:
        """Count one event."""
        by_peer = self._by_kind.get(kind)
        count = None if by_peer is None else by_peer.get(peer)
        if count is None:
            count = self._by_kind.setdefault(kind, {})[peer] = _PeerCount()
        count.number += 1
        count.latest_ns = at_ns
        count.latest_index = self._events = self._events + 1

    def kinds(self) -> tuple[str, ...]:
        """Return the kinds of events that have occurred."""
        return tuple([kind for kind in self._by_kind if isinstance(kind, str)])

    def number(self, kind: str | Site, peers: Container[str] | None = None) -> int:
        """Return how many events of a kind these peers have recorded, or all."""
        return sum(count.number for _, count in self._counts(kind, peers))

    def latest(self, kind: str | Site, peers: Container[str] | None = None) -> tuple[int, str]:
        """Return time and peer of the latest event of a kind that these peers have recorded, or any."""
        peer, count = max(self._counts(kind, peers), key=lambda pair: pair[1].latest_index)
        return count.latest_ns, peer

    def _counts(self, kind: str | Site, peers: Container[str] | None) -> list[tuple[str, _PeerCount]]:
        return [pair for pair in self._by_kind.get(kind, {}).items() if peers is None or pair[0] in peers]
