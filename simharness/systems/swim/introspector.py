"""Render a node's state as JSON for snapshots.

The format is the production system's *tier-2 state*: the node's settings, its view of each peer
with the times of their last contacts, and its most recently received messages. The node reports
contacts and changes to its `Introspector`, but the protocol never reads anything back.
"""

from collections import deque
from functools import lru_cache
from typing import Final

import msgspec
import orjson

from simharness.systems.swim.config import SwimConfig
from simharness.systems.swim.ids import Directory, NodeId
from simharness.systems.swim.members import STATE_NAMES, MemberList, MemberState
from simharness.systems.swim.names import Metadata

_MAX_RECENT_MESSAGES: Final = 64

_NS_PER_MS: Final = 1_000_000


class _Contact(msgspec.Struct, gc=False):
    """When a peer was last pinged and last heard, and since when it is suspected. In ns; None if never, or if not suspected."""

    ping_sent_ns: int | None = None
    ack_received_ns: int | None = None
    ping_received_ns: int | None = None
    suspected_ns: int | None = None


_CONTACT_FIELDS: Final = (
    b"last_ping_sent_at_ms",
    b"last_ack_received_at_ms",
    b"last_ping_received_at_ms",
    b"suspect_started_at_ms",
)


@lru_cache(maxsize=65_536)
def _opinion_json(id_fields: bytes, state: str, incarnation: int) -> bytes:
    # Cached: in a quiet cluster most nodes hold the same opinion of a peer, and have exchanged no message with it.
    return b'{%b,"state":"%b","incarnation":%d' % (id_fields, state.encode(), incarnation)


class Introspector:
    """Records a node's contacts, and renders its snapshots incrementally.

    With many peers, rendering each of them for every snapshot would cost more than the protocol
    itself. Their JSON is therefore cached. After the first snapshot, every change to a peer must
    add it to `_stale_peers`.
    """

    __slots__ = (
        "_contacts",
        "_directory",
        "_members",
        "_metadata",
        "_new_messages",
        "_rendered_messages",
        "_rendered_peers",
        "_stale_peers",
    )

    def __init__(self, members: MemberList, metadata: Metadata, directory: Directory) -> None:
        self._members = members
        self._metadata = metadata
        self._directory = directory
        self._contacts: dict[NodeId, _Contact] = {}
        self._rendered_peers: dict[NodeId, bytes] = {}  # in the order of ids
        self._stale_peers: dict[NodeId, None] = {}  # an ordered set
        # The (kind, peer, time, sequence) of messages since the last snapshot, not rendered yet.
        self._new_messages: deque[tuple[str, NodeId, int, int | None]] = deque(maxlen=_MAX_RECENT_MESSAGES)
        self._rendered_messages: deque[bytes] = deque(maxlen=_MAX_RECENT_MESSAGES)

    def _touch_contact(self, peer: NodeId) -> _Contact:
        """Return a peer's contact record for an update, and mark its cached JSON as stale."""
        if self._rendered_peers:  # the first snapshot renders all entries anyway
            self._stale_peers[peer] = None
        contact = self._contacts.get(peer)
        if contact is None:
            self._contacts[peer] = contact = _Contact()
        return contact

    def ping_sent(self, peer: NodeId, now_ns: int) -> None:
        """Record a Ping to `peer`."""
        self._touch_contact(peer).ping_sent_ns = now_ns

    def ping_received(self, peer: NodeId, sequence: int, now_ns: int) -> None:
        """Record a Ping from `peer`."""
        self._touch_contact(peer).ping_received_ns = now_ns
        self._new_messages.append(("ping", peer, now_ns, sequence))

    def ack_received(self, peer: NodeId, sequence: int, now_ns: int) -> None:
        """Record an Ack from `peer`."""
        self._touch_contact(peer).ack_received_ns = now_ns
        self._new_messages.append(("ack", peer, now_ns, sequence))

    def received(self, kind: str, peer: NodeId, sequence: int | None, now_ns: int) -> None:
        """Record another message. For a JoinResponse, `sequence` is its number of records, as in production."""
        self._touch_contact(peer)
        self._new_messages.append((kind, peer, now_ns, sequence))

    def state_changed(self, peer: NodeId, state: MemberState, now_ns: int) -> None:
        """Record a new opinion. The start of a suspicion is kept while the suspicion lasts."""
        contact = self._touch_contact(peer)
        if state is not MemberState.SUSPECT:
            contact.suspected_ns = None
        elif contact.suspected_ns is None:
            contact.suspected_ns = now_ns

    def metadata_seen(self, peer: NodeId) -> None:
        """Record that `peer` published new metadata."""
        self._stale_peers[peer] = None

    def tier2(self, config: SwimConfig, now_ns: int) -> bytes:
        """Return the fields of the tier-2 state as JSON, in production's order and without the outer braces.

        Unknown values are left out. Each `*_node_id_hex` field is followed by a field with the host
        name of the same node.
        """
        members = self._members
        parts = [
            b'"config":' + _config_json(config),
            b'"self_node_id_hex":"%b"' % members.self_id.hex().encode(),
            b'"self_id":%b' % orjson.dumps(self._directory.name(members.self_id)),
            b'"self_incarnation":%d' % members.self_incarnation,
            b'"metadata_local_version":%d' % (self._metadata.version(members.self_id) or 0),
        ]
        peers = self._peers_json()
        if peers:
            parts.append(b'"peers":[%b]' % peers)
        self._rendered_messages.extend([self._message_json(*entry) for entry in self._new_messages])
        self._new_messages.clear()
        if self._rendered_messages:
            parts.append(b'"recent_messages":[%b]' % b",".join(self._rendered_messages))
        parts.append(b'"scraped_at_ms":%d' % (now_ns // _NS_PER_MS))
        return b",".join(parts)

    def _peers_json(self) -> bytes:
        """Render the stale peers again, and return the JSON objects of all peers, separated by commas."""
        rendered = self._rendered_peers
        count_before = len(self._rendered_peers)
        if not count_before:
            self._stale_peers.update(dict.fromkeys([*self._contacts, *(node for node, _ in self._members)]))
        self._stale_peers.pop(self._members.self_id, None)
        for node in self._stale_peers:
            member = self._members.get(node)
            state, incarnation = ("Unknown", 0) if member is None else (STATE_NAMES[member.state], member.incarnation)
            rendered[node] = self._peer_json(node, state, incarnation, self._contacts.get(node))
        self._stale_peers.clear()
        if len(rendered) > count_before:  # new peers were appended out of order
            rendered = self._rendered_peers = dict(sorted(rendered.items()))
        return b",".join(rendered.values())

    def _peer_json(self, node: NodeId, state: str, incarnation: int, contact: _Contact | None) -> bytes:
        text = _opinion_json(self._directory.json_fields(node), state, incarnation)
        if contact is not None:
            times = (contact.ping_sent_ns, contact.ack_received_ns, contact.ping_received_ns, contact.suspected_ns)
            for field, at_ns in zip(_CONTACT_FIELDS, times, strict=True):
                if at_ns is not None:
                    text += b',"%b":%d' % (field, at_ns // _NS_PER_MS)
        version = self._metadata.version(node)
        return text + (b"}" if version is None else b',"metadata_version_seen":%d}' % version)

    def _message_json(self, kind: str, peer: NodeId, at_ns: int, sequence: int | None) -> bytes:
        text = b'{"kind":"%b",%b,"at_ms":%d' % (kind.encode(), self._directory.json_fields(peer), at_ns // _NS_PER_MS)
        return text + (b"}" if sequence is None else b',"sequence":%d}' % sequence)


def _config_json(config: SwimConfig) -> bytes:
    return orjson.dumps(
        {
            "probe_interval_ticks": config.probe_interval,
            "probe_timeout_ticks": config.probe_timeout,
            "suspicion_timeout_ticks": config.suspicion_timeout,
            "indirect_probes_k": config.indirect_ping_fanout,
            "dead_reprobe_interval_ticks": config.dead_reprobe_interval,
            "gossip_fanout_lambda": config.gossip_lambda,
            "max_piggyback": config.max_piggyback,
            "probe_mode": "periodic",
        }
    )
