"""Names and metadata that SWIM messages carry: last-writer-wins records with tombstones."""

from collections.abc import Callable, Iterable
from typing import Final, TypeVar

from simharness.systems.swim.config import MAX_TEXT_BYTES, SwimConfig, json_text_bytes
from simharness.systems.swim.dissemination import UNBOUNDED, transmit_budget
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.members import MemberList, MemberState
from simharness.systems.swim.messages import MetadataEntry, MetadataGossip, NameEntry, RegistryGossip
from simharness.systems.swim.wire import encode, metadata_json, name_json

NAMES_A_MESSAGE: Final = 8
METADATA_A_MESSAGE: Final = 4
COLLECT_EVERY_TICKS: Final = 1_000
COLLECT_AFTER: Final = 3_600
"""Logical time after which a tombstone may be deleted, if it is no longer sent."""

_TRANSMITS: Final = 3

_Entry = TypeVar("_Entry", NameEntry, MetadataEntry)
_Key = TypeVar("_Key")


def _take(
    pending: dict[_Key, int], known: dict[_Key, _Entry], limit: int, room: int, text: Callable[[_Entry], bytes]
) -> list[_Entry]:
    """Return the first pending entries that fit into `room` bytes of JSON. Each one loses one message of its budget."""
    taken: list[_Entry] = []
    for key in list(pending)[:limit]:
        entry = known[key]
        room -= len(text(entry)) + 1
        if room < 0:
            break
        taken.append(entry)
        pending[key] -= 1
        if not pending[key]:
            del pending[key]
    return taken


def _split(entries: Iterable[_Entry], limit: int, room: int, text: Callable[[_Entry], bytes]) -> list[list[_Entry]]:
    """Return the entries in parts. Each has at most `limit` entries and fits into `room` bytes of JSON."""
    known = dict(enumerate(entries))
    pending = dict.fromkeys(known, 1)
    parts = []
    while pending:
        parts.append(_take(pending, known, limit, room, text))
    return parts


def _rank(entry: NameEntry) -> tuple[int, int, NodeId, bool]:
    """Return the sort key of an entry. Between two entries of one name, the higher key wins.

    A restarted process starts its counters at zero, so its new claim can get the same rank as a tombstone of its earlier process.
    The tombstone then wins. The owner learns of it and claims the name again with a higher rank. Without this rule, nodes would
    keep whichever entry arrived first and never agree.
    """
    return entry.timestamp, entry.generation, entry.node, entry.tombstone


class Registry:
    """Names and their owners. The clock is logical: it is always above every timestamp that it has seen."""

    __slots__ = ("_clock", "_entries", "_members", "_own", "_pending")

    def __init__(self, members: MemberList) -> None:
        self._members = members
        self._clock = 0
        self._entries: dict[str, NameEntry] = {}
        self._pending: dict[str, int] = {}
        self._own: dict[str, NodeId] = {}

    def __bool__(self) -> bool:
        return bool(self._entries)

    @property
    def pending(self) -> bool:
        """Whether any entry still has to be sent."""
        return bool(self._pending)

    def entries(self) -> Iterable[NameEntry]:
        """Return all entries, tombstones included."""
        return self._entries.values()

    def live(self) -> dict[str, NameEntry]:
        """Return the registrations that are not tombstones, sorted by name."""
        return {name: self._entries[name] for name in sorted(self._entries) if not self._entries[name].tombstone}

    def register(self, name: str, actor_addr: NodeId) -> None:
        """Register `name` for this node.

        Raises:
            ValueError: If the name is empty or longer than `MAX_TEXT_BYTES` as JSON text.
        """
        if not name or json_text_bytes(name) > MAX_TEXT_BYTES:
            raise ValueError(f"a name is non-empty and at most {MAX_TEXT_BYTES} bytes as JSON text")
        self._own[name] = actor_addr
        self._write(name, actor_addr, self._members.self_id, tombstone=False)

    def unregister(self, name: str) -> NameEntry | None:
        """Replace a name of this node by a tombstone, permanently, and return the tombstone.

        Names of other nodes are not changed, even if this node had registered them before.
        """
        actor_addr = self._own.pop(name, None)
        known = self._entries.get(name)
        own = self._members.self_id
        if actor_addr is None or (known is not None and known.node != own):
            return None
        return self._write(name, actor_addr, own, tombstone=True)

    def merge(self, entry: NameEntry) -> None:
        """Merge a received entry. If it is new, pass it on."""
        known = self._entries.get(entry.name)
        if known is not None and _rank(entry) <= _rank(known):
            return
        self._entries[entry.name] = entry
        self._clock = max(self._clock, entry.timestamp + 1)
        self._queue(entry.name)
        if entry.tombstone and self._claims(entry):
            self.reassert((entry.name,))

    def _claims(self, tombstone: NameEntry) -> bool:
        """Return whether this node also registers the name of a tombstone. The name then passes to this node."""
        return tombstone.name in self._own

    def reassert(self, names: Iterable[str] | None = None) -> None:
        """Register the own names again, with a higher rank than any known tombstone."""
        for name in self._own if names is None else names:
            self._write(name, self._own[name], self._members.self_id, tombstone=False)

    def bury(self, owner: NodeId) -> None:
        """Replace every name of a Dead node by a tombstone. If this node registers the same name, it takes the name over."""
        for name, entry in list(self._entries.items()):
            if entry.node == owner and not entry.tombstone:
                tombstone = self._write(name, entry.actor_addr, owner, tombstone=True)
                if self._claims(tombstone):
                    self.reassert((name,))

    def disown(self) -> list[NameEntry]:
        """Replace all own names by tombstones and return them. This node is leaving and does not claim the names again."""
        tombstones = [self.unregister(name) for name in list(self._own)]
        return [tombstone for tombstone in tombstones if tombstone is not None]

    def standing_against(self, owner: NodeId, entries: Iterable[NameEntry]) -> list[NameEntry]:
        """Return the tombstones that beat these registrations of `owner`. A restarted owner does not know of them."""
        pairs = [(entry, self._entries.get(entry.name)) for entry in entries if entry.node == owner]
        return [
            known for entry, known in pairs if known is not None and known.tombstone and _rank(entry) < _rank(known)
        ]

    def requeue_all(self) -> None:
        """Send everything again, for a peer that may have no data."""
        for name in self._entries:
            self._queue(name)

    def give_back(self, entries: Iterable[NameEntry]) -> None:
        """Give each of these entries one message of its budget back, because the message that carried them was not sent."""
        for entry in entries:
            if entry.name in self._entries:
                self._pending[entry.name] = self._pending.get(entry.name, 0) + 1

    def take(self, limit: int, room: int) -> list[NameEntry]:
        """Return the next entries to send."""
        return _take(self._pending, self._entries, limit, room, name_json)

    def collect(self) -> None:
        """Delete old tombstones that are no longer sent."""
        for name, entry in list(self._entries.items()):
            if entry.tombstone and name not in self._pending and self._clock - entry.timestamp > COLLECT_AFTER:
                del self._entries[name]

    def _write(self, name: str, actor_addr: NodeId, owner: NodeId, *, tombstone: bool) -> NameEntry:
        self._clock += 1
        known = self._entries.get(name)
        generation = 1 if known is None else known.generation + 1
        entry = self._entries[name] = NameEntry(name, actor_addr, owner, self._clock, generation, tombstone)
        self._queue(name)
        return entry

    def _queue(self, name: str) -> None:
        self._pending[name] = transmit_budget(_TRANSMITS, self._members.cluster_size)


class Metadata:
    """Metadata of all known nodes: the newest generation of each."""

    __slots__ = ("_entries", "_members", "_pending")

    def __init__(self, members: MemberList) -> None:
        self._members = members
        self._entries: dict[NodeId, MetadataEntry] = {}
        self._pending: dict[NodeId, int] = {}

    @property
    def pending(self) -> bool:
        """Whether any entry still has to be sent."""
        return bool(self._pending)

    def entries(self) -> Iterable[MetadataEntry]:
        """Return all entries."""
        return self._entries.values()

    def version(self, node: NodeId) -> int | None:
        """Return the generation known of `node`, or None."""
        entry = self._entries.get(node)
        return None if entry is None else entry.generation

    def set_local(self, relay_url: str | None, node_name: str | None) -> None:
        """Publish this node's own metadata with the next generation."""
        own = self._members.self_id
        self._entries[own] = MetadataEntry(own, relay_url, node_name, (self.version(own) or 0) + 1)
        self._queue(own)

    def merge(self, entry: MetadataEntry) -> None:
        """Merge a received entry. If it is new, pass it on."""
        if entry.generation > (self.version(entry.node) or 0):
            self._entries[entry.node] = entry
            self._queue(entry.node)

    def reassert(self) -> None:
        """Send the own entry again, because every node that held this node Dead has deleted it."""
        if self._members.self_id in self._entries:
            self._queue(self._members.self_id)

    def forget(self, node: NodeId) -> None:
        """Delete the metadata of a Dead node."""
        self._entries.pop(node, None)
        self._pending.pop(node, None)

    def requeue_all(self) -> None:
        """Send everything again, for a peer that may have no data."""
        for node in self._entries:
            self._queue(node)

    def give_back(self, entries: Iterable[MetadataEntry]) -> None:
        """Give each of these entries one message of its budget back, because the message that carried them was not sent."""
        for entry in entries:
            if entry.node in self._entries:
                self._pending[entry.node] = self._pending.get(entry.node, 0) + 1

    def take(self, limit: int, room: int) -> list[MetadataEntry]:
        """Return the next entries to send."""
        return _take(self._pending, self._entries, limit, room, metadata_json)

    def _queue(self, node: NodeId) -> None:
        self._pending[node] = transmit_budget(_TRANSMITS, self._members.cluster_size)


class Names:
    """The names and the metadata of one node. They follow changes of its membership list."""

    __slots__ = ("_room", "_self_id", "metadata", "registry")

    def __init__(self, members: MemberList, registry: Registry, config: SwimConfig) -> None:
        self.registry = registry
        self.metadata = Metadata(members)
        self._self_id = members.self_id
        empty = len(encode(RegistryGossip(sender=members.self_id, entries=())))
        self._room = config.max_message_bytes - empty if config.max_message_bytes else UNBOUNDED
        for name in config.names:
            self.registry.register(name, members.self_id)
        if config.relay_url is not None or config.node_name is not None:
            self.metadata.set_local(config.relay_url, config.node_name)

    def member_changed(self, node: NodeId, before: MemberState | None, state: MemberState) -> None:
        """Update names and metadata after a membership change."""
        if state is MemberState.DEAD:
            self.registry.bury(node)
            self.metadata.forget(node)
        elif state is MemberState.ALIVE and self._may_know_nothing(before):
            self.registry.requeue_all()
            self.metadata.requeue_all()

    def _may_know_nothing(self, before: MemberState | None) -> bool:
        """Return whether a node that is Alive again needs all names and metadata: it is new, or was Dead."""
        return before is None or before is MemberState.DEAD

    def wrap(self, membership: bytes) -> bytes:
        """Return the gossip of a message with these membership bytes."""
        return membership

    def frames(self) -> list[RegistryGossip | MetadataGossip]:
        """Return the pending names and metadata, in messages of limited size. They follow a Ping or an Ack to the same peer."""
        frames: list[RegistryGossip | MetadataGossip] = []
        if self.registry.pending:
            names = self.registry.take(NAMES_A_MESSAGE, self._room)
            frames.append(RegistryGossip(sender=self._self_id, entries=tuple(names)))
        if self.metadata.pending:
            metadata = self.metadata.take(METADATA_A_MESSAGE, self._room)
            frames.append(MetadataGossip(sender=self._self_id, entries=tuple(metadata)))
        return frames

    def self_refuted(self) -> None:
        """Send the own names and metadata again after a refutation, because nodes that believed the claim may have deleted them."""
        self.registry.reassert()
        self.metadata.reassert()

    def give_back(self, frames: Iterable[RegistryGossip | MetadataGossip]) -> None:
        """Give the content of these messages one message of its budget back, because they were not sent."""
        for frame in frames:
            if isinstance(frame, RegistryGossip):
                self.registry.give_back(frame.entries)
            else:
                self.metadata.give_back(frame.entries)

    def farewell(self) -> list[RegistryGossip]:
        """Withdraw the own names, and return the messages that report it."""
        return self.pack(self.registry.disown())

    def pack(self, entries: Iterable[NameEntry]) -> list[RegistryGossip]:
        """Return these entries in as few messages as the size limits allow."""
        parts = _split(entries, NAMES_A_MESSAGE, self._room, name_json)
        return [RegistryGossip(sender=self._self_id, entries=tuple(part)) for part in parts]

    def everything(self) -> list[RegistryGossip | MetadataGossip]:
        """Return all names and metadata, for a node that has just started."""
        parts = _split(self.metadata.entries(), METADATA_A_MESSAGE, self._room, metadata_json)
        return [
            *self.pack(self.registry.entries()),
            *[MetadataGossip(sender=self._self_id, entries=tuple(part)) for part in parts],
        ]

    def absorb(self, names: Iterable[NameEntry], metadata: Iterable[MetadataEntry]) -> None:
        """Merge the names and metadata of a message."""
        for name in names:
            self.registry.merge(name)
        for entry in metadata:
            self.metadata.merge(entry)
