"""Maps between the names of a run's nodes: host id, 32-byte node id, label."""

import hashlib
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple, TypeGuard

from simharness.simulator.scenario.scenario import is_valid_id
from simharness.systems.swim.ids import ID_BYTES, node_id

ENGINE: Final = "engine"
"""Role of the node that holds records without a host or relay, such as mutations."""

ENGINE_ID: Final = hashlib.sha256(b".engine").digest()
"""Node id of the engine. No host can have it, because a host id does not start with a dot (ruling L9)."""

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
    bytewise = isinstance(value, list) and all(type(byte) is int and byte in range(256) for byte in value)
    return bytewise and len(value) == ID_BYTES


class Node(NamedTuple):
    """One node of a run."""

    label: str
    node_id: bytes | None
    """None for a directory that neither the manifest nor a boot record explains."""
    name: str
    """The host id, or the label if the host id is unknown. Empty for the engine."""
    identity: dict[str, Any] | None
    """The boot record."""
    role: str | None = None
    stage_index: int | None = None
    synthetic: bool = False
    """Whether the node stands for a simulated relay or for the engine, and not for a process. Its records have no host."""
    finalize: Any = None
    finalize_recorded: bool = False
    orphan: bool = False
    """Whether the manifest does not list the node."""


class NodeNames:
    """Finds the nodes of a run by id or name. An unknown id gets a name that is derived from the id."""

    def __init__(self, nodes: Iterable[Node]) -> None:
        known = [(node, node.node_id) for node in nodes if node.node_id is not None]
        self._ids = {node.name: [*key] for node, key in known if node.name}
        self._names = {key: node.name for node, key in known}
        self._labels = {key: node.label for node, key in known}

    def id_of(self, name: str) -> list[int] | None:
        """Return the id of a node by its name. A name that is an id in hex gives that id. None if the name is unknown."""
        node = self._ids.get(name)
        if node is None and is_hex_id(name):
            key = bytes.fromhex(name)
            return None if key in self._names else [*key]
        return node

    def name_of(self, node: Sequence[int]) -> str:
        """Return the host id of a node, or its hex if it is unknown."""
        key = bytes(node)
        return self._names.get(key) or key.hex()

    def label_of(self, node: Sequence[int]) -> str:
        """Return the label of a node, or the first hex digits of an unknown one."""
        key = bytes(node)
        return self._labels.get(key) or f"node-{key.hex()[:SHORT]}"

    def label_of_hex(self, text: Any) -> str:
        """Return the label of the node with this id in hex. Other text is returned unchanged."""
        return self.label_of(bytes.fromhex(text)) if is_hex_id(text) else str(text)


def host_of(identity: dict[str, Any] | None, key: bytes | None) -> str | None:
    """Return the `hostname` of a boot record if its SHA-256 is the node's id, else None."""
    hostname = None if identity is None else identity.get("hostname")
    return hostname if isinstance(hostname, str) and is_valid_id(hostname) and node_id(hostname) == key else None


def labelled(nodes: Sequence[Node]) -> tuple[Node, ...]:
    """Give every node the same label as the collector would, and sort by label.

    The label is the role, with an index for a stage. Without a boot record, it is the first digits of the id. If two labels are
    equal, the digits are appended to both.
    """
    wanted = [_label(node) for node in nodes]
    counts = Counter(wanted)
    unique = [
        label if counts[label] == 1 else f"{label}-{_short(node)}" for node, label in zip(nodes, wanted, strict=True)
    ]
    named = [node._replace(label=label) for node, label in zip(nodes, unique, strict=True)]
    return tuple(sorted(named, key=lambda node: node.label))


def _label(node: Node) -> str:
    if node.identity is None or node.role is None:
        return f"node-{_short(node)}"
    if node.role == STAGE and node.stage_index is not None:
        return f"{STAGE}-{node.stage_index}"
    return node.role


def _short(node: Node) -> str:
    assert node.node_id is not None
    assert len(node.node_id) == ID_BYTES
    return node.node_id.hex()[:SHORT]
