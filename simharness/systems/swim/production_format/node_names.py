"""Convert between the three ways of referring to a node.

- The *name* is the host id that a scenario and its events use.
- The *node id* is the 32-byte key that the real SWIM deployment ("production") uses, as an array of
  bytes or in hex. A simulated node's id is the SHA-256 of its name.
- The *label*, such as `stage-0`, names the node's directory in an archive and appears in reports.
"""

import hashlib
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple, TypeGuard

from simharness.simulator.scenario.scenario import is_valid_id
from simharness.systems.swim.ids import ID_BYTES, node_id

ENGINE: Final = "engine"
"""The role of the node that owns records without a host or relay, such as injected faults."""

ENGINE_ID: Final = hashlib.sha256(b".engine").digest()
"""The engine's node id. It cannot clash with a host's, because host ids never start with a dot."""

RELAY: Final = "relay"
STAGE: Final = "stage"
SHORT: Final = 8
"""Number of hex digits in a shortened node id."""

LABEL: Final = r"(?!\.)[A-Za-z0-9._-]{1,128}"
LABEL_RULE: Final = "a label is 1 to 128 characters of A-Z a-z 0-9 . _ - and does not start with a dot"

_LABEL: Final = re.compile(LABEL)
_HEX: Final = re.compile(r"[0-9a-f]{64}")


def is_label(text: str) -> bool:
    """Return whether `text` is valid as a label. Labels are used in names of directories and files."""
    return _LABEL.fullmatch(text) is not None


def is_hex_id(text: Any) -> TypeGuard[str]:
    """Return whether `text` is a node id in lower-case hex."""
    return isinstance(text, str) and _HEX.fullmatch(text) is not None


def is_node_id(value: Any) -> TypeGuard[list[int]]:
    """Return whether `value` is a node id as an array of 32 bytes."""
    if not isinstance(value, list) or len(value) != ID_BYTES:
        return False
    return all(type(byte) is int and byte in range(256) for byte in value)


class Node(NamedTuple):
    """One node of a run."""

    label: str
    node_id: bytes | None
    """None if the node is missing from the manifest and has no boot record."""
    name: str
    """The host id, or the label if the host id is unknown. Empty for the engine."""
    identity: dict[str, Any] | None
    """The boot record, in which a node describes itself when it starts."""
    role: str | None = None
    stage_index: int | None = None
    synthetic: bool = False
    """Whether the node stands for a simulated relay or for the engine, and not for a process. Its records have no host."""
    finalize: Any = None
    """The finalize record, which says how the node's process ended."""
    finalize_recorded: bool = False
    orphan: bool = False
    """Whether the manifest does not list the node."""


class NodeNames:
    """Finds the nodes of a run by id or name. An unknown id gets a name that is derived from the id."""

    def __init__(self, nodes: Iterable[Node]) -> None:
        identified = [(node, node.node_id) for node in nodes if node.node_id is not None]
        self._ids = {node.name: [*id_bytes] for node, id_bytes in identified if node.name}
        self._names = {id_bytes: node.name for node, id_bytes in identified}
        self._labels = {id_bytes: node.label for node, id_bytes in identified}

    def id_of(self, name: str) -> list[int] | None:
        """Return the id that `name_of` maps to this name, or None if there is no such id."""
        if name in self._ids:
            return self._ids[name]
        # `name_of` uses hex only for unknown ids. The hex of a known id would not survive a round trip.
        if is_hex_id(name) and bytes.fromhex(name) not in self._names:
            return list(bytes.fromhex(name))
        return None

    def name_of(self, node: Sequence[int]) -> str:
        """Return the host id of a node, or its hex if it is unknown."""
        id_bytes = bytes(node)
        return self._names.get(id_bytes) or id_bytes.hex()

    def label_of(self, node: Sequence[int]) -> str:
        """Return the label of a node, or the first hex digits of an unknown one."""
        id_bytes = bytes(node)
        return self._labels.get(id_bytes) or f"node-{id_bytes.hex()[:SHORT]}"

    def label_of_hex(self, text: Any) -> str:
        """Return the label of the node with this id in hex. Other text is returned unchanged."""
        return self.label_of(bytes.fromhex(text)) if is_hex_id(text) else str(text)


def host_of(identity: dict[str, Any] | None, id_bytes: bytes | None) -> str | None:
    """Return the `hostname` of a boot record if its SHA-256 is the node's id, else None."""
    hostname = None if identity is None else identity.get("hostname")
    if isinstance(hostname, str) and is_valid_id(hostname) and node_id(hostname) == id_bytes:
        return hostname
    return None


def labelled(nodes: Sequence[Node]) -> tuple[Node, ...]:
    """Label the nodes as production would, and sort them by label.

    Nodes that would share a label are told apart by the first digits of their ids.
    """
    label_counts = Counter(_preferred_label(node) for node in nodes)
    labelled_nodes = []
    for node in nodes:
        label = _preferred_label(node)
        if label_counts[label] > 1:
            label += f"-{_short_id(node)}"
        labelled_nodes.append(node._replace(label=label))
    return tuple(sorted(labelled_nodes, key=lambda node: node.label))


def _preferred_label(node: Node) -> str:
    if node.identity is None or node.role is None:
        return f"node-{_short_id(node)}"
    if node.role == STAGE and node.stage_index is not None:
        return f"{STAGE}-{node.stage_index}"
    return node.role


def _short_id(node: Node) -> str:
    assert node.node_id is not None
    assert len(node.node_id) == ID_BYTES
    return node.node_id.hex()[:SHORT]
