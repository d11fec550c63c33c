"""Node ids, and their mapping to host names.

The protocol identifies a node by 32 opaque bytes, whereas scenarios, traces and reports use host
names. An id is the hash of the name, and a `Directory` translates it back.
"""

import hashlib
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NewType

import orjson

NodeId = NewType("NodeId", bytes)
"""32 opaque bytes. Members are stored and iterated in the order of these bytes."""

ID_BYTES: Final = 32


@lru_cache(maxsize=65_536)
def node_id(host_id: str) -> NodeId:
    """Return the identity of a named host: SHA-256 of the name's UTF-8 bytes."""
    return NodeId(hashlib.sha256(host_id.encode()).digest())


class Directory:
    """Host names of the known ids. All nodes of a process can share one instance, because its answers never change."""

    __slots__ = ("_json_fields", "_names", "ids")

    def __init__(self, host_ids: Iterable[str]) -> None:
        self.ids = {host_id: node_id(host_id) for host_id in host_ids}
        self._names = {node: host_id for host_id, node in self.ids.items()}
        self._json_fields: dict[NodeId, bytes] = {}

    def host(self, node: NodeId) -> str | None:
        """Return the host name of `node`, or None if it is unknown."""
        return self._names.get(node)

    def name(self, node: NodeId) -> str:
        """Return the host name of `node`, or its lower-case hex if it is unknown."""
        return self._names.get(node) or node.hex()

    def json_fields(self, node: NodeId) -> bytes:
        """Return two JSON fields for `node`: its id in hex, then its host name."""
        fields = self._json_fields.get(node)
        if fields is None:
            fields = b'"peer_node_id_hex":"%b","peer":%b' % (node.hex().encode(), orjson.dumps(self.name(node)))
            if node in self._names:  # unknown ids from the network are not cached, so that the shared table cannot grow
                self._json_fields[node] = fields
        return fields
