"""Read a run from an archive in the format of the real SWIM deployment ("production").

An archive has a directory of event and snapshot files for each node, named after the node's
*label*. `Archive` merges them into chronological streams, either in production's format (`events`,
`snapshots`) or in the format of a simharness bundle (`event_lines`, `snapshot_files`).
`from_bundle.Simulated` offers the same interface for a bundle.

An archive that simharness exported also has *exact* files, which keep the nanosecond times and the
original event order that production's format would lose.

Production rejects an archive that contains an unknown record type. This reader only counts them.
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


class _ReachabilityRow(msgspec.Struct):
    """How well a node can reach one peer."""

    peer_node_id_hex: HexId


class _SnapshotBody(msgspec.Struct):
    reachability: list[_ReachabilityRow]


class _SnapshotDocument(msgspec.Struct):
    """The required fields of a snapshot file."""

    identity: Identity
    run_id: str
    snapshot_id: str
    wall_ms: Annotated[int, msgspec.Meta(ge=0)]
    monotonic_seq: Annotated[int, msgspec.Meta(ge=0)]
    body: _SnapshotBody


class _FileSeries:
    """A node's event files or its snapshot files.

    `first_ms` (the earliest time) and `ordered` are valid once every item has been passed to `observe`.
    """

    def __init__(self, paths: Sequence[str]) -> None:
        self.paths = paths
        self.first_ms: int | None = None
        self.ordered = True
        """Whether the items are sorted by (`wall_ms`, `monotonic_seq`)."""
        self._last = (0, 0)

    def observe(self, item: dict[str, Any]) -> None:
        """Take note of the next record or snapshot, in file order."""
        at_ms = item["wall_ms"]
        position = (at_ms, item["monotonic_seq"])
        self.ordered = self.ordered and self._last <= position
        self._last = position
        self.first_ms = at_ms if self.first_ms is None else min(self.first_ms, at_ms)


class Archive:
    """A run in an archive.

    The constructor validates all files, so the other methods can trust their contents. Each
    iteration reads the files again from the beginning.

    Raises:
        InputError: If a file is malformed.
    """

    def __init__(self, store: ArchiveFiles) -> None:
        self._store = store
        index = read_index(store)
        self.facts: CaptureFacts = index.facts
        self.nodes: tuple[Node, ...] = index.nodes
        self.names: NodeNames = NodeNames(index.nodes)
        self._is_export = index.simulated

        paths_by_folder = defaultdict[str, list[str]](list)
        for path in store.paths:
            folder = "/".join(path.split("/")[:2])
            paths_by_folder[folder].append(path)
        self._event_series = {node.label: _FileSeries(paths_by_folder[f"{node.label}/{EVENTS}"]) for node in self.nodes}
        self._snapshot_series = {
            node.label: _FileSeries(paths_by_folder[f"{node.label}/{SNAPSHOTS}"]) for node in self.nodes
        }

        unknown = Counter[str]()
        for label in self._event_series:
            self._check_events(label, unknown)
            self._check_snapshots(label)
        self.unknown_types = MappingProxyType(dict(sorted(unknown.items())))
        """Number of records of each type that production's schema does not know, by type name."""
        times = [files.first_ms for files in (*self._event_series.values(), *self._snapshot_series.values())]
        self._first_ms = min([at_ms for at_ms in (self.facts.start_ms, *times) if at_ms is not None], default=0)
        """The wall-clock time that corresponds to virtual time 0."""

    def events(self) -> Iterator[NodeEvent]:
        """Yield the event records by (`wall_ms`, label, `monotonic_seq`)."""
        return merge(*(self._node_events(node.label) for node in self.nodes), key=_event_sort_key)

    def snapshots(self) -> Iterator[NodeSnapshot]:
        """Yield the snapshots by (`wall_ms`, label, `monotonic_seq`)."""
        return merge(*(self._node_snapshots(node.label) for node in self.nodes), key=_snapshot_sort_key)

    def event_lines(self) -> Iterator[EventLine]:
        """Yield the events in the form of a bundle. `virtual_time_ns` counts from the first record.

        An exported bundle keeps its original order. Other archives use the order of `events`.
        """
        if self._is_export:
            yield from merge(*(self._original_lines(node) for node in self.nodes), key=attrgetter("line"))
            return
        nodes_by_label = {node.label: node for node in self.nodes}
        for number, event in enumerate(self.events()):
            exact = Exact(virtual_time_ns=self._virtual_ns(event.record["wall_ms"]), line=number, kind_tag="")
            yield self._to_event_line(nodes_by_label[event.label], event.record, exact)

    def snapshot_files(self) -> Iterator[SnapshotFile]:
        """Yield the snapshots in the form of a bundle, by time, host and number.

        Each snapshot holds the node's SWIM state and its name registry, if the node reported them.
        """
        files = (self._node_snapshot_files(node) for node in self.nodes if not node.synthetic)
        return merge(*files, key=attrgetter("virtual_time_ns", "host_id", "number"))

    # --- checking --------------------------------------------------------------------------------------------------

    def _check_events(self, label: str, unknown: Counter[str]) -> None:
        """Validate a node's event files, and count unknown record types in `unknown`."""
        last_line = -1
        for path in self._event_series[label].paths:
            records = self._store.read_typed(path, list[Any])
            for index, record in enumerate(records):
                fault = record_fault(record)
                if fault is not None:
                    field, rule = fault
                    self._store.refuse(path, f"[{index}].{field}".removesuffix(".(root)"), rule)
                self._event_series[label].observe(record)
                if record["type"] not in TYPES:
                    unknown[record["type"]] += 1
            if self._is_export:
                last_line = self._check_exact_file(path, records, last_line)

    def _check_exact_file(self, path: str, records: Sequence[dict[str, Any]], last_line: int) -> int:
        """Check that the event file `path` matches its exact file, record by record.

        Line numbers must increase across a node's files, so this returns the updated `last_line`.
        """
        exact_path = _exact_events_path(path)
        rows = self._store.read_typed(exact_path, list[Exact | None])
        if len(rows) != len(records):
            self._store.refuse(exact_path, "(root)", f"must have one entry for each record of {path}")
        for index, (row, record) in enumerate(zip(rows, records, strict=True)):
            if row is None:
                continue  # The export derived this record, so it has no line in the bundle.
            if row.virtual_time_ns // NS_PER_MS != record["wall_ms"] or row.line <= last_line:
                self._store.refuse(exact_path, f"[{index}]", f"does not agree with {path}")
            last_line = row.line
        return last_line

    def _check_snapshots(self, label: str) -> None:
        for path in self._snapshot_series[label].paths:
            document: dict[str, Any] = self._store.read_json(path)
            self._store.typed(path, document, _SnapshotDocument)
            try:
                from_body(document["body"], self.names)
            except ValueError as error:
                field, _, rule = str(error).partition(": ")
                self._store.refuse(path, field, rule)
            self._snapshot_series[label].observe(document)
        if self._is_export and len(self._snapshot_times(label)) != len(self._snapshot_series[label].paths):
            self._store.refuse(_exact_snapshots_path(label), "(root)", "must have one entry for each snapshot")

    # --- reading ---------------------------------------------------------------------------------------------------

    def _node_events(self, label: str) -> Iterator[NodeEvent]:
        """Yield a node's records by (`wall_ms`, `monotonic_seq`).

        If they are already sorted, only one file at a time is in memory.
        """
        files = self._event_series[label]
        records = (event for path in files.paths for event in self._read_batch(label, path))
        return records if files.ordered else iter(sorted(records, key=_event_sort_key))

    def _read_batch(self, label: str, path: str) -> Iterator[NodeEvent]:
        records = self._store.read_json(path)
        rows = (
            self._store.read_typed(_exact_events_path(path), list[Exact | None])
            if self._is_export
            else [None] * len(records)
        )
        return (NodeEvent(label, record, row) for record, row in zip(records, rows, strict=True))

    def _node_snapshots(self, label: str) -> Iterator[NodeSnapshot]:
        """Yield a node's snapshots, numbered in order. If they are already sorted, only one file at a time is in memory."""
        files = self._snapshot_series[label]
        times = self._snapshot_times(label) if self._is_export else [None] * len(files.paths)
        snapshots: Iterable[NodeSnapshot] = (
            NodeSnapshot(label, 0, self._store.read_json(path), exact)
            for path, exact in zip(files.paths, times, strict=True)
        )
        if not files.ordered:
            snapshots = sorted(snapshots, key=_snapshot_sort_key)
        return (snapshot._replace(number=number) for number, snapshot in enumerate(snapshots))

    def _snapshot_times(self, label: str) -> list[ExactTime]:
        return self._store.read_typed(_exact_snapshots_path(label), list[ExactTime])

    def _original_lines(self, node: Node) -> Iterator[EventLine]:
        """Yield the events that a simulation recorded at one node, without the records that the export derived."""
        for event in self._node_events(node.label):
            if event.exact is not None:
                yield self._to_event_line(node, event.record, event.exact)

    def _to_event_line(self, node: Node, record: dict[str, Any], exact: Exact) -> EventLine:
        event = from_production(record, node.name, self.names)
        host = None if node.synthetic else node.name
        return EventLine(exact.line, exact.virtual_time_ns, host, exact.kind_tag or tag_of(event.get("kind")), event)

    def _node_snapshot_files(self, node: Node) -> Iterator[SnapshotFile]:
        for snapshot in self._node_snapshots(node.label):
            state = from_body(snapshot.document["body"], self.names)
            if snapshot.exact is not None:
                at_ns, tag = snapshot.exact
            else:
                at_ns = self._virtual_ns(snapshot.document["wall_ms"])
                tag = "swim" if "self_node_id_hex" in state else "production"
            yield SnapshotFile(at_ns, node.name, snapshot.number, tag, state)

    def _virtual_ns(self, at_ms: int) -> int:
        return (at_ms - self._first_ms) * NS_PER_MS


def _exact_events_path(path: str) -> str:
    label, _, name = path.split("/", 2)
    return f"{label}/{EXACT}/{name}"


def _exact_snapshots_path(label: str) -> str:
    return f"{label}/{EXACT}/{EXACT_SNAPSHOTS}"


def _event_sort_key(event: NodeEvent) -> tuple[int, str, int]:
    return event.record["wall_ms"], event.label, event.record["monotonic_seq"]


def _snapshot_sort_key(snapshot: NodeSnapshot) -> tuple[int, str, int]:
    return snapshot.document["wall_ms"], snapshot.label, snapshot.document["monotonic_seq"]
