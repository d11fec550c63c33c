"""The contents of one snapshot, parsed once for all assertions that read it."""

from functools import cached_property
from typing import Any, Final

MISSING: Final = "Unknown"
"""The state of a peer for which the observer has no entry."""


class SnapshotView:
    """The snapshot of a host. `body` is the whole JSON object. A host that has a view of other peers lists them under `peers`."""

    def __init__(self, body: dict[str, Any]) -> None:
        self.body = body

    @cached_property
    def states(self) -> dict[str, str]:
        """The states of the peers that the host has an entry for."""
        peers = self.body.get("peers")
        entries = peers if isinstance(peers, list) else []
        return {
            entry["peer"]: str(entry.get("state", MISSING))
            for entry in entries
            if isinstance(entry, dict) and type(entry.get("peer")) is str
        }

    def state(self, peer: str) -> str:
        """Return the state of one peer."""
        return self.states.get(peer, MISSING)
