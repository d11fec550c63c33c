"""Event counters for triggered faults, such as "crash the peer that wins the third election".

The engine counts every event that a host records under the event's kind. In a run with a driver, it
also counts some events under their `Site`, so that a fault can follow one particular request.
"""

from collections.abc import Container

from simharness.simulator.scenario.triggers import Site


class _PeerCount:
    """The events of one kind that one peer has recorded."""

    def __init__(self) -> None:
        self.number = 0
        self.latest_ns = 0
        self.latest_index = 0
        """The position of the latest event among all counted events. Unlike times, positions never tie."""


class EventCounts:
    """How often, and how recently, each peer has recorded each event kind or visited each site.

    Queries take an optional `peers` filter, where None means all peers.
    """

    def __init__(self) -> None:
        self._total_events = 0
        self._by_kind: dict[str | Site, dict[str, _PeerCount]] = {}

    def add(self, kind: str | Site, peer: str, at_ns: int) -> None:
        """Count one event."""
        by_peer = self._by_kind.get(kind)
        count = None if by_peer is None else by_peer.get(peer)
        if count is None:
            count = _PeerCount()
            self._by_kind.setdefault(kind, {})[peer] = count
        self._total_events += 1
        count.number += 1
        count.latest_ns = at_ns
        count.latest_index = self._total_events

    def kinds(self) -> tuple[str, ...]:
        """Return the event kinds that have occurred, without the sites."""
        return tuple([kind for kind in self._by_kind if isinstance(kind, str)])

    def number(self, kind: str | Site, peers: Container[str] | None = None) -> int:
        """Return how many events of this kind `peers` have recorded."""
        return sum(count.number for count in self._counts_by_peer(kind, peers).values())

    def latest(self, kind: str | Site, peers: Container[str] | None = None) -> tuple[int, str]:
        """Return the time and peer of the latest event of this kind among `peers`. There must be one."""
        counts = self._counts_by_peer(kind, peers)
        latest_peer = max(counts, key=lambda peer: counts[peer].latest_index)
        return counts[latest_peer].latest_ns, latest_peer

    def _counts_by_peer(self, kind: str | Site, peers: Container[str] | None) -> dict[str, _PeerCount]:
        counts = self._by_kind.get(kind, {})
        if peers is None:
            return counts
        return {peer: count for peer, count in counts.items() if peer in peers}
