"""Convert snapshots between simharness bundles and the real SWIM deployment ("production").

Production calls a node's SWIM state its *tier-2 state* (specification §9.3), and identifies nodes in
it by hexadecimal ids. A bundle's snapshot has the same fields plus some of its own, such as a host
name after each id. `tier2` strips these additions for an export, and `from_body` adds the host names
when an archive is read.
"""

from typing import Any, Final

from simharness.systems.swim.production_format.node_names import NodeNames, is_hex_id

_TIER2_FIELDS: Final[tuple[str, ...]] = (
    "config",
    "self_node_id_hex",
    "self_incarnation",
    "metadata_local_version",
    "peers",
    "recent_messages",
    "scraped_at_ms",
)
"""Production's fields, in production's order."""

_PEER_LISTS: Final = ("peers", "recent_messages")
"""The fields whose entries each refer to a peer."""


def tier2(snapshot: dict[str, Any]) -> dict[str, Any] | None:
    """Return the tier-2 state of a host's snapshot with exactly production's fields, or None if the host runs no SWIM node.

    Raises:
        ValueError: If the state is malformed.
    """
    if "self_node_id_hex" not in snapshot:
        return None
    state: dict[str, Any] = {field: snapshot[field] for field in _TIER2_FIELDS if field in snapshot}
    if not is_hex_id(state["self_node_id_hex"]):
        raise ValueError("self_node_id_hex: must be 64 hexadecimal digits")
    for field in _PEER_LISTS:
        if field in state:
            state[field] = [_without_peer_name(entry) for entry in _checked_peer_entries(state, field)]
    return state


def opinions(state: dict[str, Any] | None) -> dict[str, str]:
    """Return the state of each peer in a tier-2 state, by the peer's id in hex."""
    peers = [] if state is None else state.get("peers", [])
    return {peer["peer_node_id_hex"]: str(peer.get("state")) for peer in peers}


def from_body(body: dict[str, Any], names: NodeNames) -> dict[str, Any]:
    """Convert the body of a production snapshot, keeping its SWIM state and its name registry.

    Raises:
        ValueError: If the SWIM state is malformed. `Archive` parses the message as `field: rule`.
    """
    swim = body.get("swim")
    snapshot = {} if swim is None else _with_host_names(swim, names)
    registry = body.get("registry")
    if isinstance(registry, dict) and isinstance(registry.get("entries"), list):
        live = [entry for entry in registry["entries"] if isinstance(entry, dict) and not entry.get("is_tombstone")]
        snapshot["name_registry"] = {
            str(entry.get("name")): _host_name(entry.get("owner_node_id_hex"), names) for entry in live
        }
    return snapshot


def _with_host_names(swim: Any, names: NodeNames) -> dict[str, Any]:
    if not isinstance(swim, dict) or not is_hex_id(swim.get("self_node_id_hex")):
        raise ValueError("body.swim.self_node_id_hex: must be 64 hexadecimal digits")
    state: dict[str, Any] = {}
    for field, value in swim.items():
        if field in _PEER_LISTS:
            state[field] = [_with_peer_name(entry, names) for entry in _checked_peer_entries(swim, field)]
        else:
            state[field] = value
        if field == "self_node_id_hex":
            state["self_id"] = _host_name(value, names)
    return state


def _checked_peer_entries(state: dict[str, Any], field: str) -> list[dict[str, Any]]:
    entries = state[field]
    if not isinstance(entries, list):
        raise ValueError(f"{field}: must be an array")  # noqa: TRY004  # malformed input is a ValueError here
    for index, entry in enumerate(entries):
        if not isinstance(entry, dict) or not is_hex_id(entry.get("peer_node_id_hex")):
            raise ValueError(f"{field}[{index}].peer_node_id_hex: must be 64 hexadecimal digits")
    return entries


def _without_peer_name(entry: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in entry.items() if name != "peer"}


def _with_peer_name(entry: dict[str, Any], names: NodeNames) -> dict[str, Any]:
    named_entry: dict[str, Any] = {}
    for name, value in entry.items():
        named_entry[name] = value
        if name == "peer_node_id_hex":
            named_entry["peer"] = _host_name(value, names)
    return named_entry


def _host_name(id_hex: Any, names: NodeNames) -> str:
    return names.name_of(bytes.fromhex(id_hex)) if is_hex_id(id_hex) else str(id_hex)
