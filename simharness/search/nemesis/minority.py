"""Keep destructive faults to a minority, because no replicated system promises to survive the loss of most copies."""

from collections.abc import Mapping


class Minority:
    """The peers that one kind of fault has hit in a run. A group of one or two peers may still have one hit.

    Args:
        groups: The group of each peer. The peers of a group hold copies of the same data. Other peers have no limit.
        limit: How many peers of a group may be hit, in place of a minority.
    """

    def __init__(self, groups: Mapping[str, str], limit: int | None = None) -> None:
        self._groups = groups
        self.limit = limit
        self._hit_peers: list[str] = []

    def redirect(self, peer: str) -> str:
        """Count a peer as hit, and return it. If its group has no room, return the member that was hit last."""
        if peer not in self._groups:
            return peer
        group = [other for other, name in self._groups.items() if name == self._groups[peer]]
        hit_members = [other for other in self._hit_peers if other in group]
        if peer in hit_members:
            return peer
        if len(hit_members) >= (self.limit or max(1, (len(group) - 1) // 2)):
            return hit_members[-1]
        self._hit_peers.append(peer)
        return peer
