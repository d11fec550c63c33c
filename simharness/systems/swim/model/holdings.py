"""The members, names and metadata that a node must hold, given its inputs so far."""

from collections.abc import Iterable, Sequence
from typing import Final

import orjson

from simharness.systems.swim.diagnostics import Transition
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.members import MemberState
from simharness.systems.swim.messages import MetadataEntry, NameEntry, Record
from simharness.systems.swim.model.steps import Start, Step

Entry = NameEntry | MetadataEntry
Key = tuple[NodeId, str | None]
"""The owner of an entry, and the name. None stands for the metadata of the owner."""

_TOMBSTONE_LIFE: Final = 3_600
"""In logical time."""


def key_of(entry: Entry) -> Key:
    """Return what an entry is about. A node holds one entry for each key."""
    return entry.node, entry.name if isinstance(entry, NameEntry) else None


def as_json(entry: Entry) -> bytes:
    """Return an entry as it is on the wire. Size limits and the digest are defined on this text."""
    node = list(entry.node)
    if isinstance(entry, MetadataEntry):
        texts = {"relay_url": entry.relay_url, "node_name": entry.node_name}
        return orjson.dumps({"node_id": node, **texts, "generation": entry.generation})
    counters = {"timestamp": entry.timestamp, "generation": entry.generation, "tombstone": entry.tombstone}
    return orjson.dumps({"name": entry.name, "actor_addr": list(entry.actor_addr), "node_id": node, **counters})


def fitting(entries: Iterable[Entry], room: int | None) -> int:
    """Return how many of the first entries fit into `room` bytes, each with a separator. None is no limit."""
    count = used = 0
    for entry in entries:
        used += len(as_json(entry)) + 1
        if room is not None and used > room:
            break
        count += 1
    return count


def _precedence(entry: NameEntry) -> tuple[int, int, NodeId, bool, NodeId]:
    return entry.timestamp, entry.generation, entry.node, entry.tombstone, entry.actor_addr


class Holdings:
    """The state that the rules of names and of joins compare the messages of a node with."""

    def __init__(self, start: Start) -> None:
        self._node = start.node
        self._clock = 0
        self._registered: list[str] = []
        self.members = {node: Record(node, MemberState.ALIVE, incarnation) for node, incarnation in start.members}
        self.entries: dict[Key, Entry] = {}
        self.owed: dict[Key, int] = {}
        """How many more probes must carry an entry, in the order in which the entries became news."""
        self.causes: dict[Key, list[Step]] = {}
        """For the report: the step that stored an entry, and the latest one that brought a different entry."""
        self.unsettled: dict[str, None] = {}
        """The names whose owner may have changed since the node was last asked."""
        self.current: Step | None = None
        """The step that is being followed."""
        for name in start.config.names:
            self.register(name)
        if (start.config.relay_url, start.config.node_name) != (None, None):
            self.publish(start.config.relay_url, start.config.node_name)

    def follow(self, change: Transition) -> None:
        """Take a change of the membership as given. Other rules verify it."""
        self.members[change.peer] = Record(change.peer, MemberState[change.after.upper()], change.incarnation)
        if "Dead" in (change.before, change.after):
            self.unsettled.update({entry.name: None for entry in self.names() if entry.node == change.peer})

    def is_dead(self, node: NodeId) -> bool:
        """Return whether the node holds another one Dead."""
        return node in self.members and self.members[node].state is MemberState.DEAD

    def living(self) -> list[NodeId]:
        """Return the other members that are not Dead, in the order of ids."""
        return sorted([node for node, member in self.members.items() if member.state is not MemberState.DEAD])

    def names(self) -> list[NameEntry]:
        """Return the registrations and the tombstones."""
        return [entry for entry in self.entries.values() if isinstance(entry, NameEntry)]

    def metadata(self) -> list[MetadataEntry]:
        """Return the metadata of all nodes."""
        return [entry for entry in self.entries.values() if isinstance(entry, MetadataEntry)]

    def winner(self, name: str) -> NameEntry | None:
        """Return the latest registration of a name that is not withdrawn, and whose owner is not Dead."""
        rivals = [entry for entry in self.names() if entry.name == name and not entry.tombstone]
        return max([entry for entry in rivals if not self.is_dead(entry.node)], key=_precedence, default=None)

    def register(self, name: str) -> None:
        """Follow a registration by this process."""
        if name not in self._registered:
            self._registered.append(name)
        self._write(name, self._node)

    def withdraw(self, names: Sequence[str] | None = None) -> list[NameEntry]:
        """Follow the withdrawal of some names of this process, or of all. Return the tombstones."""
        gone = [name for name in self._registered if names is None or name in names]
        self._registered = [name for name in self._registered if name not in gone]
        return [self._write(name, self._node) for name in gone]

    def publish(self, relay_url: str | None, node_name: str | None, above: int = 0) -> None:
        """Follow new metadata of this process."""
        held = self.entries.get((self._node, None))
        generation = max(above, held.generation if held else 0) + 1
        self._store(MetadataEntry(self._node, relay_url, node_name, generation), news=True)

    def receive(self, entry: Entry, *, news: bool) -> None:
        """Follow a received entry. With `news`, the node must pass it on if it wins."""
        key = key_of(entry)
        held = self.entries.get(key)
        if entry == held:
            return
        if self.current is not None:
            self.causes[key] = [*self.causes.get(key, [])[:1], self.current]
        if isinstance(entry, NameEntry):
            if not isinstance(held, NameEntry) or _precedence(entry) > _precedence(held):
                self._accept(entry, news=news)
            return
        own = held if isinstance(held, MetadataEntry) else MetadataEntry(entry.node, None, None, 0)
        if entry.node != self._node and entry.generation > own.generation:
            self._store(entry, news=news)
        elif entry.node == self._node and entry.generation >= own.generation:  # an earlier process wrote it
            self.publish(own.relay_url, own.node_name, above=entry.generation)

    def forget_old_tombstones(self) -> None:
        """Drop the old tombstones that no probe must carry any more."""
        for entry in self.names():
            if entry.tombstone and key_of(entry) not in self.owed and self._clock - entry.timestamp > _TOMBSTONE_LIFE:
                del self.entries[key_of(entry)]

    def _accept(self, entry: NameEntry, *, news: bool) -> None:
        self._clock = max(self._clock, entry.timestamp + 1)
        self._store(entry, news=news)
        if entry.node != self._node:
            return
        # An earlier process wrote the entry. It stays only if it says what this process would say.
        if entry.name not in self._registered:
            if not entry.tombstone:
                self._write(entry.name, entry.actor_addr)
        elif entry.tombstone or entry.actor_addr != self._node:
            self._write(entry.name, self._node)

    def _write(self, name: str, address: NodeId) -> NameEntry:
        self._clock += 1
        held = self.entries.get((self._node, name))
        generation = held.generation + 1 if held else 1
        entry = NameEntry(name, address, self._node, self._clock, generation, name not in self._registered)
        self._store(entry, news=True)
        return entry

    def _store(self, entry: Entry, *, news: bool) -> None:
        key = key_of(entry)
        self.entries[key] = entry
        self.causes[key] = [] if self.current is None else [self.current]
        if isinstance(entry, NameEntry):
            self.unsettled[entry.name] = None
        if news:  # the bit length of n - 1 is ceil(log2 n), for a cluster of n
            self.owed[key] = 3 * max(1, len(self.living()).bit_length())
