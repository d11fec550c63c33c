"""Reconstruct the connection-cache records that the real SWIM deployment ("production") would write.

Production records a cache hit or miss for every send, whereas the simulator records only changes in
a connection's state. `from_bundle` inserts the missing records, so that the counts are comparable.

A *dial* is an attempt to open a connection. A connection's *generation* is the number of dials on
its link so far. The *emitter* is the node that recorded an event.
"""

from collections import Counter
from typing import Any

from simharness.simulator.bundle.reader import EventLine
from simharness.systems.swim.production_format.node_names import NodeNames

_CLOSING_TRANSITIONS = ("idle_cooled", "invalidated")


class ConnectionTracker:
    """Derives cache records. Call `derive_record` for every event of a run, in order.

    Args:
        hops: The relay between two hosts. Pairs without a relay are connected directly.
        names: The names of the nodes.
    """

    def __init__(self, hops: dict[tuple[str, str], str], names: NodeNames) -> None:
        self._hops = hops
        self._names = names
        self._dials = Counter[tuple[str, str]]()

    def derive_record(
        self, emitter: str, line: EventLine, payload: dict[str, Any], following: EventLine | None
    ) -> dict[str, Any] | None:
        """Return the cache record that production would have written just before an event, if any.

        Args:
            emitter: The node that recorded the event.
            line: The event, as simharness recorded it.
            payload: The same event in production's format.
            following: The next event. After a send, it shows whether a dial was needed.
        """
        event = line.event
        if payload["type"] == "MessageSent":
            return self._lookup_record(emitter, event["peer"], payload["peer"], next_of(line, following))
        if payload["type"] == "DialStarted":
            self._dials[emitter, event["to"]] += 1
        elif event.get("kind") == "CacheStateChange" and event.get("transition") in _CLOSING_TRANSITIONS:
            return self._invalidation_record(emitter, event)
        return None

    def _invalidation_record(self, emitter: str, event: dict[str, Any]) -> dict[str, Any] | None:
        to = event.get("to")
        if type(to) is not str or event.get("from") != emitter:
            return None
        peer = self._names.id_of(to)
        if peer is None:
            return None
        return {
            "type": "ConnectionCacheInvalidated",
            "peer": peer,
            "generation": self._generation(emitter, to),
            "reason": "connection-closed",
        }

    def _lookup_record(
        self, emitter: str, to: str, peer: list[int], following: dict[str, Any]
    ) -> dict[str, Any] | None:
        if following.get("kind") == "DialStart":
            return {"type": "ConnectionCacheMiss", "peer": peer}
        if following.get("kind") == "DropOnSend" and following.get("reason") != "lossy":
            return None  # The network refused the send. A randomly lost message still counts as a hit.
        first_hop = self._hops.get((emitter, to), to)
        generation = self._generation(emitter, first_hop)
        return {"type": "ConnectionCacheHit", "peer": peer, "generation": generation}

    def _generation(self, emitter: str, hop: str) -> int:
        return max(1, self._dials[emitter, hop])  # there was at least one dial, even if no event recorded it


def next_of(line: EventLine, following: EventLine | None) -> dict[str, Any]:
    """Return the following event if the same host recorded it at the same instant, or else `{}`."""
    if following is None or (following.virtual_time_ns, following.host_id) != (line.virtual_time_ns, line.host_id):
        return {}
    return following.event
