"""Reads a run from an archive of production's collector, packed or unpacked.

All files are checked when the archive is opened. Production refuses a whole archive because of one unknown record type. This reader
accepts and counts them.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from operator import attrgetter
from types import MappingProxyType
from typing import Annotated, Any

import msgspec

from simharness.simulator.bundle.reader import EventLine, SnapshotFile
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.production_format.archive_files import (
    EVENTS,
    EXACT,
    EXACT_SNAPSHOTS,
    SNAPSHOTS,
    ArchiveFiles,
)
from simharness.systems.swim.production_format.capture import CaptureFacts, Exact, ExactTime, NodeEvent, NodeSnapshot
from simharness.systems.swim.production_format.event_translation import from_production, tag_of
from simharness.systems.swim.production_format.event_types import TYPES, record_fault
from simharness.systems.swim.production_format.manifest import HexId, Identity, read_index
from simharness.systems.swim.production_format.node_names import Node, NodeNames
from simharness.systems.swim.production_format.states import from_body


class _Row(msgspec.Struct):
    """How well a node can reach one peer."""

    peer_node_id_hex: HexId


class _Body(msgspec.Struct):
    reachability: list[_Row]


class _Document(msgspec.Struct):
    """The required fields of a snapshot file."""

    identity: Identity
    run_id: str
    snapshot_id: str
    wall_ms: Annotated[int, msgspec.Meta(ge=0)]
    monotonic_seq: Annotated[int, msgspec.Meta(ge=0)]
    body: _Body


class _Files:
    """The event files or the snapshot files of one node, with the earliest time in them."""

    def __init__(self, paths: Sequence[str]) -> None:
        self.paths = paths
        self.first_ms: int | None = None
        self.ordered = True
        """Whether the items are sorted by (`wall_ms`, `monotonic_seq`)."""
        self._last = (0, 0)

    def see(self, item: dict[str, Any]) -> None:
        """Process the next item."""
        at_ms = item["wall_ms"]
        position = (at_ms, item["monotonic_seq"])
        self.ordered = self.ordered and self._last <= position
        self._last = position
        self.first_ms = at_ms if self.first_ms is None else min(self.first_ms, at_ms)


class Archive:
    """A run in an archive. Each call of an iterating method starts again from the beginning.

    Args:
        store: Its files.

    Raises:
        InputError: If anything in it is malformed.
    """

    def __init__(self, store: ArchiveFiles) -> None:
        self._store = store
        index = read_index(store)
        self.facts: CaptureFacts = index.facts
        self.nodes: tuple[Node, ...] = index.nodes
        self.names: NodeNames = NodeNames(index.nodes)
        self._exact = index.simulated
        below = defaultdict[str, list[str]](list)
        for path in store.paths:
            below["/".join(path.split("/", 2)[:2])].append(path)
        self._events = {node.label: _Files(below[f"{node.label}/{EVENTS}"]) for node in self.nodes}
        self._snapshots = {node.label: _Files(below[f"{node.label}/{SNAPSHOTS}"]) for node in self.nodes}
        unknown = Counter[str]()
        for label in self._events:
            self._check_events(label, unknown)
            self._check_snapshots(label)
        self.unknown_types = MappingProxyType(dict(sorted(unknown.items())))
        """Number of records of each type that production's schema does not know, by type name."""
        times = [files.first_ms for files in (*self._events.values(), *self._snapshots.values())]
        self._first_ms = min([at_ms for at_ms in (self.facts.start_ms, *times) if at_ms is not None], default=0)

    def events(self) -> Iterator[NodeEvent]:
        """Yield the event records by (`wall_ms`, label, `monotonic_seq`)."""
        return merge(*(self._node_events(node.label) for node in self.nodes), key=_event_place)

    def snapshots(self) -> Iterator[NodeSnapshot]:
        """Yield the snapshots by (`wall_ms`, label, `monotonic_seq`)."""
        return merge(*(self._node_snapshots(node.label) for node in self.nodes), key=_snapshot_place)

    def event_lines(self) -> Iterator[EventLine]:
        """Yield the events in the form of a bundle. `virtual_time_ns` counts from the first record.

        An exported bundle keeps its original order. Other archives use the order of `events`.
        """
        if self._exact:
            return merge(*(self._recorded(node) for node in self.nodes), key=attrgetter("line"))
        hosts = {node.label: node for node in self.nodes}
        return (
            self._line(hosts[event.label], event.record, Exact(self._virtual_ns(event.record["wall_ms"]), number, ""))
            for number, event in enumerate(self.events())
        )

    def snapshot_files(self) -> Iterator[SnapshotFile]:
        """Yield the snapshots in the form of a bundle, by time, host and number.

        They have the tier-2 state with host ids, and the names if the node reported them.
        """
        files = (self._snapshot_file(node) for node in self.nodes if not node.synthetic)
        return merge(*files, key=attrgetter("virtual_time_ns", "host_id", "number"))

    # --- checking --------------------------------------------------------------------------------------------------

    def _check_events(self, label: str, unknown: Counter[str]) -> None:
        """Check the event files of a node, and that the additional files of an export match them record by record."""
        last_line = -1
        for path in self._events[label].paths:
            records = self._store.read_typed(path, list[Any])
            for index, record in enumerate(records):
                fault = record_fault(record)
                if fault is not None:
                    self._store.refuse(path, f"[{index}].{fault[0]}".removesuffix(".(root)"), fault[1])
                self._events[label].see(record)
                if record["type"] not in TYPES:
                    unknown[record["type"]] += 1
            if not self._exact:
                continue
            beside = _beside(path)
            rows = self._store.read_typed(beside, list[Exact | None])
            if len(rows) != len(records):
                self._store.refuse(beside, "(root)", f"must have one entry for each record of {path}")
            for index, (row, record) in enumerate(zip(rows, records, strict=True)):
                if row is not None:
                    if row.virtual_time_ns // NS_PER_MS != record["wall_ms"] or row.line <= last_line:
                        self._store.refuse(beside, f"[{index}]", f"does not agree with {path}")
                    last_line = row.line

    def _check_snapshots(self, label: str) -> None:
        for path in self._snapshots[label].paths:
            document: dict[str, Any] = self._store.read_json(path)
            self._store.typed(path, document, _Document)
            try:
                from_body(document["body"], self.names)
            except ValueError as error:
                field, _, rule = str(error).partition(": ")
                self._store.refuse(path, field, rule)
            self._snapshots[label].see(document)
        if self._exact and len(self._snapshot_times(label)) != len(self._snapshots[label].paths):
            self._store.refuse(_exact_snapshots(label), "(root)", "must have one entry for each snapshot")

    # --- reading ---------------------------------------------------------------------------------------------------

    def _node_events(self, label: str) -> Iterator[NodeEvent]:
        """Yield a node's records by (`wall_ms`, `monotonic_seq`).

        If they are already sorted, only one file at a time is in memory.
        """
        files = self._events[label]
        records = (event for path in files.paths for event in self._batch(label, path))
        return records if files.ordered else iter(sorted(records, key=_event_place))

    def _batch(self, label: str, path: str) -> Iterator[NodeEvent]:
        records = self._store.read_json(path)
        rows = self._store.read_typed(_beside(path), list[Exact | None]) if self._exact else [None] * len(records)
        return (NodeEvent(label, record, row) for record, row in zip(records, rows, strict=True))

    def _node_snapshots(self, label: str) -> Iterator[NodeSnapshot]:
        """Yield a node's snapshots, numbered in order. If they are already sorted, only one file at a time is in memory."""
        files = self._snapshots[label]
        times = self._snapshot_times(label) if self._exact else [None] * len(files.paths)
        snapshots: Iterable[NodeSnapshot] = (
            NodeSnapshot(label, 0, self._store.read_json(path), exact)
            for path, exact in zip(files.paths, times, strict=True)
        )
        if not files.ordered:
            snapshots = sorted(snapshots, key=_snapshot_place)
        return (snapshot._replace(number=number) for number, snapshot in enumerate(snapshots))

    def _snapshot_times(self, label: str) -> list[ExactTime]:
        return self._store.read_typed(_exact_snapshots(label), list[ExactTime])

    def _recorded(self, node: Node) -> Iterator[EventLine]:
        """Yield the events that a simulation recorded at one node, without the records that the export derived."""
        for event in self._node_events(node.label):
            if event.exact is not None:
                yield self._line(node, event.record, event.exact)

    def _line(self, node: Node, record: dict[str, Any], exact: Exact) -> EventLine:
        event = from_production(record, node.name, self.names)
        host = None if node.synthetic else node.name
        return EventLine(exact.line, exact.virtual_time_ns, host, exact.kind_tag or tag_of(event.get("kind")), event)

    def _snapshot_file(self, node: Node) -> Iterator[SnapshotFile]:
        for snapshot in self._node_snapshots(node.label):
            state = from_body(snapshot.document["body"], self.names)
            tag = "swim" if "self_node_id_hex" in state else "production"
            at_ns, tag = snapshot.exact or (self._virtual_ns(snapshot.document["wall_ms"]), tag)
            yield SnapshotFile(at_ns, node.name, snapshot.number, tag, state)

    def _virtual_ns(self, at_ms: int) -> int:
        return (at_ms - self._first_ms) * NS_PER_MS


def _beside(path: str) -> str:
    label, _, name = path.split("/", 2)
    return f"{label}/{EXACT}/{name}"


def _exact_snapshots(label: str) -> str:
    return f"{label}/{EXACT}/{EXACT_SNAPSHOTS}"


def _event_place(event: NodeEvent) -> tuple[int, str, int]:
    return event.record["wall_ms"], event.label, event.record["monotonic_seq"]


def _snapshot_place(snapshot: NodeSnapshot) -> tuple[int, str, int]:
    return snapshot.document["wall_ms"], snapshot.label, snapshot.document["monotonic_seq"]
