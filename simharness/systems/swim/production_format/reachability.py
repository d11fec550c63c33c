"""Build the `reachability` block of a snapshot from a node's event records.

The block has a row for each peer, with the latest traffic, the latest connection attempt (dial) and
the node's SWIM opinion of that peer. The real deployment writes it into every snapshot, so
`from_bundle` reconstructs it for simharness runs. Values that are not available stay null.
"""

from collections import deque
from typing import Any, Final

_HISTORY_LENGTH: Final = 32
_INITIAL_ROW: Final[dict[str, Any]] = {
    "last_inbound_packet_at_ms": None,
    "last_inbound_via": None,
    "last_outbound_success_at_ms": None,
    "last_outbound_via": None,
    "last_dial_started_at_ms": None,
    "last_dial_outcome": None,
    "last_dial_duration_ms": None,
    "current_swim_opinion": "Unknown",
    "current_swim_opinion_since_ms": None,
    "swim_transition_history": None,
    "metadata_version_seen": None,
    "metadata_relay_url_seen": None,
}


class Reachability:
    """One node's view of its peers. Pass its records to `follow` in order, and call `rows` at any time.

    `_peers` and `_histories` always have the same keys, which are node ids in hex.
    """

    def __init__(self) -> None:
        self._peers: dict[str, dict[str, Any]] = {}
        self._histories: dict[str, deque[dict[str, Any]]] = {}

    def follow(self, record: dict[str, Any]) -> None:
        """Update the row of the peer that a record refers to, if any."""
        peer = record.get("peer")
        if type(peer) is not list:
            return
        at_ms = record["wall_ms"]
        changed: dict[str, Any] = {}
        match record["type"]:
            case "MessageReceived":
                changed = {"last_inbound_packet_at_ms": at_ms}
            case "MessageSent":
                changed = {"last_outbound_success_at_ms": at_ms}
            case "DialStarted":
                changed = {"last_dial_started_at_ms": at_ms}
            case "DialOutcome":
                changed = {
                    "last_dial_outcome": outcome_text(record["outcome"]),
                    "last_dial_duration_ms": record["duration_ms"],
                }
            case "SwimMetadataReceived":
                changed = {"metadata_version_seen": record["version"]}
            case "SwimTransition":
                changed = {"current_swim_opinion": record["to"], "current_swim_opinion_since_ms": at_ms}
        if not changed:
            return
        peer_hex = bytes(peer).hex()
        self._ensure_row(peer_hex).update(changed)
        if record["type"] == "SwimTransition":
            transition = {"from": record["from"], "to": record["to"], "at_ms": at_ms, "reason": record["reason"]}
            self._histories[peer_hex].append(transition)

    def rows(self, states: dict[str, str]) -> list[dict[str, Any]]:
        """Return the block, sorted by peer.

        `states` holds each peer's SWIM state according to the snapshot. If it differs from the last
        recorded transition, the snapshot wins and the time of the change is unknown.
        """
        for peer_hex in states:
            self._ensure_row(peer_hex)
        rows = []
        for peer_hex in sorted(self._peers):
            row = {
                "peer_node_id_hex": peer_hex,
                **self._peers[peer_hex],
                "swim_transition_history": [*self._histories[peer_hex]],
            }
            state = states.get(peer_hex, row["current_swim_opinion"])
            if state != row["current_swim_opinion"]:
                row |= {"current_swim_opinion": state, "current_swim_opinion_since_ms": None}
            rows.append(row)
        return rows

    def _ensure_row(self, peer_hex: str) -> dict[str, Any]:
        if peer_hex not in self._peers:
            self._peers[peer_hex] = dict(_INITIAL_ROW)
            self._histories[peer_hex] = deque(maxlen=_HISTORY_LENGTH)
        return self._peers[peer_hex]


def outcome_text(outcome: Any) -> str:
    """Format a dial's outcome, which is either a string or `{"Error": message}`."""
    return f"Error({outcome['Error']})" if isinstance(outcome, dict) else str(outcome)
