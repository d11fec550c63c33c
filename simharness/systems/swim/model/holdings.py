"""Model rules for the names and metadata that a node stores.

An *entry* is a name registration, a tombstone that withdraws a registration, or a node's metadata.
Only its owner writes an entry; other nodes keep the latest version that they receive. After a
restart, an owner may receive entries that its earlier process wrote, and must override those that
are no longer true.

The model reads the node's entries after a step, and checks that the input justifies each change.
The node is thus free to choose its timestamps and generations, how it breaks ties, and when it
deletes an old tombstone.

Names are versioned by a logical *timestamp*, and metadata by a *generation*. For example, node a
registers "db" at timestamp 7 and restarts without that name. When gossip brings the old entry back,
a must write a tombstone with a timestamp above 7. Any other node must simply keep the later entry.

A *step* is one input of the node with its outputs. `report` raises, unless the rule is switched off.
"""

from collections.abc import Sequence

from simharness.systems.swim.diagnostics import Transition
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.messages import JoinRequest, MetadataEntry, NameEntry
from simharness.systems.swim.model.gossip import gossip_of
from simharness.systems.swim.model.rules import Rule, Rules
from simharness.systems.swim.model.steps import Start, Step, leaves
from simharness.systems.swim.names import COLLECT_AFTER, rank
from simharness.systems.swim.operations import Farewell, Register, SetMetadata, Unregister

Entry = NameEntry | MetadataEntry
Key = tuple[NodeId, str | None]
"""The owner of an entry, and the name. None stands for the metadata of the owner."""


class HoldingRule(Rule):
    """The rules of the entries that a node holds."""

    LATEST_OWNER_HAS_THE_NAME = (
        "A name resolves to its latest registration that is not withdrawn and whose owner is not Dead."
    )
    LATEST_NAME_ENTRY_WINS = (
        "Of the entries of another node for a name, a node holds the one with the highest timestamp. "
        "All nodes break ties alike."
    )
    LATEST_METADATA_WINS = "Of the metadata of another node, a node holds the first one of the highest generation."
    ONLY_OLD_TOMBSTONES_ARE_DELETED = "A node deletes no entry but a tombstone that has reached the age for collection."
    OWNER_WRITES_ITS_NAMES = (
        "A node writes an entry, later than all that it has seen, exactly when it registers or withdraws a name, "
        "or when an entry of its earlier process says something else."
    )
    OWNER_WRITES_ITS_METADATA = (
        "A node publishes its metadata with a higher generation exactly when it is set, "
        "or when metadata of its earlier process would win."
    )


def key_of(entry: Entry) -> Key:
    """Return what an entry is about. A node holds one entry for each key."""
    return entry.node, entry.name if isinstance(entry, NameEntry) else None


def _precedence(entry: Entry) -> tuple[object, ...]:
    """Return the sort key by which the highest of several competing entries wins.

    The entry itself is the final tie-breaker. If the node's `rank` left a tie to the order of
    arrival, the node would thus disagree with the model and break a rule.
    """
    return (entry.timestamp, rank(entry), entry) if isinstance(entry, NameEntry) else (entry.generation,)


class Holdings(Rules):
    """Mirrors and checks the entries of one process.

    `NameRules` calls `step` first, and then reads the public attributes. Membership changes are
    trusted here, because `MembershipRules` checks them.
    """

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        # What the application wants this node to publish: an ordered set of names, and its metadata.
        self._registered = dict.fromkeys(start.config.names)
        self._published = (start.config.relay_url, start.config.node_name)
        self._collectable: list[NameEntry] = []  # tombstones that are old enough to be deleted
        self.is_dead = {node: False for node, _ in start.members}
        """For every other known member, whether the node considers it Dead."""
        self.entries = {key_of(entry): entry for entry in start.entries()}
        """The entries as last read. The dict is replaced, never mutated, so a caller can keep the old one."""
        self._latest_timestamp = max([entry.timestamp for entry in self._name_entries()], default=0)
        self.causes: dict[Key, Step] = {}
        """The step that stored each entry."""
        self.changed: list[Entry] = []
        """The entries that the latest step stored."""

    def living(self) -> list[NodeId]:
        """Return the other members that are not Dead."""
        return [node for node, is_dead in self.is_dead.items() if not is_dead]

    def step(self, step: Step) -> None:
        """Check how a step changed the entries, and how the affected names now resolve."""
        gossip = gossip_of(step.input)
        written = self._apply_operation(step)
        self.changed = []
        # Read the entries only if they are allowed to change, or may be sent in an answer.
        if written or gossip.names or gossip.metadata or self._collectable or isinstance(step.input, JoinRequest):
            self._read_entries(step, written, [*gossip.names, *gossip.metadata])

        affected_names = [entry.name for entry in self.changed if isinstance(entry, NameEntry)]
        for event in step.events:
            if isinstance(event, Transition):
                self.is_dead[event.peer] = event.after == "Dead"
                affected_names += [entry.name for entry in self._name_entries() if entry.node == event.peer]
        for name in affected_names:
            self._check_resolution(name)

    def _check_resolution(self, name: str) -> None:
        candidates = [entry for entry in self._name_entries() if entry.name == name]
        valid = [entry for entry in candidates if not entry.tombstone and not self.is_dead.get(entry.node)]
        address = max(valid, key=_precedence).actor_addr if valid else None
        resolved = self.start.resolve(name)
        if resolved != address:
            expected = f"{name} at {self.show(address or 'no node')}, of {self.show(candidates)}"
            self.report(HoldingRule.LATEST_OWNER_HAS_THE_NAME, expected, self.show(resolved or "no node"))

    def _name_entries(self) -> list[NameEntry]:
        return [entry for entry in self.entries.values() if isinstance(entry, NameEntry)]

    def _apply_operation(self, step: Step) -> list[Key]:
        """Apply the application's request, if the step has one. Return the keys that the node must write."""
        operation = step.input
        self_id = self.start.node
        if isinstance(operation, Register):
            self._registered[operation.name] = None
            return [(self_id, operation.name)]
        if isinstance(operation, SetMetadata):
            self._published = operation.relay_url, operation.node_name
            return [(self_id, None)]
        if isinstance(operation, Unregister) and operation.name in self._registered:
            del self._registered[operation.name]
            return [(self_id, operation.name)]
        if isinstance(operation, Farewell) or leaves(self.start, step):
            withdrawn = self._registered
            self._registered = {}
            return [(self_id, name) for name in withdrawn]
        return []

    def _read_entries(self, step: Step, written: list[Key], received: list[Entry]) -> None:
        """Read the node's entries, and check each key that has changed or had a reason to change."""
        before = self.entries
        self.entries = {key_of(entry): entry for entry in self.start.entries()}
        self.changed = [entry for key, entry in self.entries.items() if entry != before.get(key)]
        deleted = [key for key in before if key not in self.entries]
        affected_keys = [*written, *deleted, *map(key_of, received), *map(key_of, self.changed)]
        for key in dict.fromkeys(affected_keys):
            candidates = [entry for entry in (before.get(key), *received) if entry and key_of(entry) == key]
            self._check_key(key, before.get(key), candidates, is_written=key in written)
        self.causes.update({key_of(entry): step for entry in self.changed})
        self._update_tombstone_ages()

    def _check_key(self, key: Key, before: Entry | None, candidates: list[Entry], *, is_written: bool) -> None:
        """Check what the node now stores under one key.

        Args:
            key: The owner and the name.
            before: The entry before this step.
            candidates: That entry, followed by the received ones. The first wins a tie.
            is_written: Whether the application's request requires a new entry.
        """
        stored = self.entries.get(key)
        winner = max(candidates, key=_precedence, default=None)
        owner, name = key
        if before is not None and stored is None:
            if winner not in self._collectable or is_written:
                rule = HoldingRule.ONLY_OLD_TOMBSTONES_ARE_DELETED
                self.report(rule, self.show(winner), "no entry", [self.causes.get(key)])
        elif owner == self.start.node and name is None:
            self._check_own_metadata(stored, before, candidates, is_written=is_written)
        elif owner == self.start.node:
            self._check_own_name(key, winner, is_written=is_written)
        elif stored != winner:
            rule = HoldingRule.LATEST_METADATA_WINS if name is None else HoldingRule.LATEST_NAME_ENTRY_WINS
            self.report(rule, self.show(winner or "no entry"), self.show(stored or "no entry"), [self.causes.get(key)])

    def _update_tombstone_ages(self) -> None:
        """Advance the logical clock, and work out which tombstones a later step may delete."""
        names = self._name_entries()
        self._latest_timestamp = max([self._latest_timestamp, *[entry.timestamp for entry in names]])
        # The clock of the node may be ahead of the latest timestamp, so half the age is enough.
        self._collectable = [
            entry
            for entry in names
            if entry.tombstone and self._latest_timestamp - entry.timestamp >= COLLECT_AFTER // 2
        ]

    def _check_own_name(self, key: Key, winner: Entry | None, *, is_written: bool) -> None:
        """Check a name of this node. `winner` is the entry that a plain merge would have kept."""
        _, name = key
        stored = self.entries.get(key)
        address = self.start.node if name in self._registered else None

        def is_up_to_date(entry: NameEntry) -> bool:
            return address == (None if entry.tombstone else entry.actor_addr)

        must_override = isinstance(winner, NameEntry) and not is_up_to_date(winner)
        if is_written or must_override:
            latest = max(self._latest_timestamp, winner.timestamp if isinstance(winner, NameEntry) else 0)
            if not (isinstance(stored, NameEntry) and is_up_to_date(stored) and stored.timestamp > latest):
                entry_kind = "registration" if address else "tombstone"
                expected = f"a {entry_kind} of {name} with a timestamp above {latest}"
                self.report(HoldingRule.OWNER_WRITES_ITS_NAMES, expected, self.show(stored or "no entry"))
        elif stored != winner:
            self.report(
                HoldingRule.OWNER_WRITES_ITS_NAMES, self.show(winner or "no entry"), self.show(stored or "no entry")
            )

    def _check_own_metadata(
        self, stored: Entry | None, before: Entry | None, candidates: Sequence[Entry], *, is_written: bool
    ) -> None:
        """Check that this node's metadata beats all other versions, and was not rewritten without need."""
        latest = max([entry.generation for entry in candidates if entry != stored], default=0)
        is_up_to_date = isinstance(stored, MetadataEntry) and (stored.relay_url, stored.node_name) == self._published
        if stored is None or not is_up_to_date or stored.generation <= latest:
            expected = f"{self._published} with a generation above {latest}"
            self.report(HoldingRule.OWNER_WRITES_ITS_METADATA, expected, self.show(stored or "no entry"))
        elif stored != before and not is_written:
            had_to_override = any(entry != before and entry.generation >= latest for entry in candidates)
            if not had_to_override:
                self.report(HoldingRule.OWNER_WRITES_ITS_METADATA, "no new generation", self.show(stored))
