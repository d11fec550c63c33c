"""Keep destructive faults to a minority, because no replicated system promises to survive the loss of most copies.

Nothing says which services hold copies of the same data, as a primary and its standbys do. So only one service is hit.
"""

from collections.abc import Mapping


class Minority:
    """The peers that one kind of fault has hit in a run. A service of one or two replicas may still have one hit.

    Args:
        services: The service of each peer. Other peers have no limit.
        limit: How many peers of any services may be hit, in place of a minority.
    """

    def __init__(self, services: Mapping[str, str], limit: int | None = None) -> None:
        self._services = services
        self.limit = limit
        self._hit_peers: list[str] = []

    def redirect(self, peer: str) -> str:
        """Count a peer as hit, and return it. If there is no room for it, return the peer that was hit last."""
        if peer not in self._services or peer in self._hit_peers:
            return peer
        if self._hit_peers and not self._has_room_for(peer):
            return self._hit_peers[-1]
        self._hit_peers.append(peer)
        return peer

    def _has_room_for(self, peer: str) -> bool:
        if self.limit is not None:
            return len(self._hit_peers) < self.limit
        replicas = [other for other, service in self._services.items() if service == self._services[peer]]
        return all(hit in replicas for hit in self._hit_peers) and len(self._hit_peers) < (len(replicas) - 1) // 2
