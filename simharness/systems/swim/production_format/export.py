"""Convert a simharness bundle into an archive like those of the real SWIM deployment ("production").

This implements `simharness swim export`. `from_bundle.Simulated` translates the events and
snapshots, and this module writes them in the layout that `archive_files` describes. The *exact*
files keep the details that production's format has no fields for, such as nanosecond times.

The same bundle always gives the same bytes. The archive is built in a temporary directory and then
renamed, so it is never seen half-written.
"""

import gzip
import hashlib
import tarfile
from collections import Counter
from pathlib import Path
from typing import Any, Final, NamedTuple

from simharness.simulator.bundle.files import check_output_file, structured_io, temporary_directory
from simharness.support.canonical_json import compact, pretty
from simharness.systems.swim.production_format.archive_files import (
    BOOT,
    EVENTS,
    EXACT,
    EXACT_SNAPSHOTS,
    FINALIZE,
    MANIFEST,
    SNAPSHOTS,
)
from simharness.systems.swim.production_format.capture import Exact, ExactTime, NodeEvent, NodeSnapshot
from simharness.systems.swim.production_format.event_types import CUSTOM
from simharness.systems.swim.production_format.from_bundle import SUBSTITUTIONS, Simulated
from simharness.systems.swim.production_format.node_names import Node, is_label

_RECORDS_PER_FILE: Final = 256

_TREE: Final = "tree"
_PACKED: Final = "archive.tar.gz"
_GZIP_MAGIC: Final = b"\x1f\x8b"
_COMPRESSION_LEVEL: Final = 6


class Exported(NamedTuple):
    """Where an archive was written, and how much it contains."""

    archive: Path
    sha256: str
    nodes: int
    typed: int
    """Events that have their own record type in production."""
    custom: int
    """Events that had to be wrapped in a `Custom` record."""
    derived: int
    """Records that were added because production would have written them."""
    snapshots: int
    substitutions: tuple[str, ...]


def export(capture: Simulated, final: Path) -> Exported:
    """Write a bundle as the archive `final`. An older archive there is replaced.

    Raises:
        InputError: If a file of the bundle is malformed, `final` exists and is not a gzip file, or the operating system refuses a
            write.
    """
    with structured_io(final):
        check_output_file(final, lambda data: data.startswith(_GZIP_MAGIC), by="export")
        with temporary_directory(final) as temporary:
            writer = _TreeWriter(capture, temporary.joinpath(_TREE))
            writer.write()
            packed = temporary.joinpath(_PACKED)
            sha256 = _pack(temporary.joinpath(_TREE), capture.facts.run_id, capture.nodes, packed)
            packed.replace(final)
    return Exported(
        archive=final,
        sha256=sha256,
        nodes=len(capture.nodes),
        typed=writer.counts["typed"],
        custom=writer.counts["custom"],
        derived=writer.counts["derived"],
        snapshots=writer.counts["snapshots"],
        substitutions=substitutions(capture),
    )


def substitutions(capture: Simulated) -> tuple[str, ...]:
    """Return the notes that list where a stand-in replaces a value that only production has."""
    return (*capture.bundle.manifest["substitutions"], *SUBSTITUTIONS)


class _Pending:
    """One node's buffered output, already encoded as JSON."""

    def __init__(self) -> None:
        self.records: list[bytes] = []
        self.exact: list[bytes] = []
        """One entry for each of `records`. Both lists are flushed together."""
        self.batches = 0
        """The number of event files written so far."""
        self.times: list[bytes] = []
        """The exact time of every snapshot so far. These go into a single file at the end."""


class _TreeWriter:
    """Writes the unpacked archive, buffering at most one file of events per node.

    Call `write` once. Afterwards, `counts` holds the totals for `Exported`.
    """

    def __init__(self, capture: Simulated, root: Path) -> None:
        self._capture = capture
        self._root = root
        self._pending = {node.label: _Pending() for node in capture.nodes}
        self.counts = Counter[str]()

    def write(self) -> None:
        """Write all files."""
        self._root.mkdir()
        for node in self._capture.nodes:
            self._create_node_directory(node)
        for event in self._capture.events():
            self._add_event(event)
        for snapshot in self._capture.snapshots():
            self._write_snapshot(snapshot)
        for label, pending in self._pending.items():
            self._flush(label, pending)
            self._write_file(label, EXACT, EXACT_SNAPSHOTS, data=_json_array(pending.times))
        self._root.joinpath(MANIFEST).write_bytes(pretty(self._manifest()))

    def _create_node_directory(self, node: Node) -> None:
        assert is_label(node.label), node.label  # labels become directory names
        for directory in (EVENTS, SNAPSHOTS, EXACT):
            self._root.joinpath(node.label, directory).mkdir(parents=True)
        self._write_file(node.label, BOOT, data=pretty(node.identity))
        if node.finalize_recorded:
            self._write_file(node.label, FINALIZE, data=pretty(node.finalize))

    def _add_event(self, event: NodeEvent) -> None:
        pending = self._pending[event.label]
        pending.records.append(compact(event.record))
        pending.exact.append(_encode_exact(event.exact))
        if event.exact is None:
            self.counts["derived"] += 1
        else:
            self.counts["custom" if event.record["type"] == CUSTOM else "typed"] += 1
        if len(pending.records) == _RECORDS_PER_FILE:
            self._flush(event.label, pending)

    def _flush(self, label: str, pending: _Pending) -> None:
        if not pending.records:
            return
        pending.batches += 1
        name = f"events-{pending.batches:06}.json"
        self._write_file(label, EVENTS, name, data=_json_array(pending.records))
        self._write_file(label, EXACT, name, data=_json_array(pending.exact))
        pending.records.clear()
        pending.exact.clear()

    def _write_snapshot(self, snapshot: NodeSnapshot) -> None:
        self.counts["snapshots"] += 1
        times = self._pending[snapshot.label].times
        times.append(_encode_exact(snapshot.exact))
        name = f"snapshot-{len(times):06}.json"
        self._write_file(snapshot.label, SNAPSHOTS, name, data=pretty(snapshot.document))

    def _write_file(self, *path: str, data: bytes) -> None:
        self._root.joinpath(*path).write_bytes(data)

    def _manifest(self) -> dict[str, Any]:
        """Return the manifest: production's fields, then the origin of the run and its substitutions."""
        facts = self._capture.facts
        source = self._capture.bundle.manifest
        copied_fields = (
            "simulator_version",
            "scenario_path",
            "scenario_sha256",
            "seed",
            "duration_ns",
            "defects",
            "termination",
        )
        return {
            "run_id": facts.run_id,
            "run_start_collector_ms": facts.start_ms,
            "run_end_collector_ms": facts.end_ms,
            "finalize_received": facts.finalize_received,
            "nodes": [self._manifest_entry(node) for node in self._capture.nodes],
            "simulated": {
                **{name: value for name, value in source.items() if name in copied_fields},
                "events_ndjson_sha256": source["events_ndjson_sha256"],
            },
            "substitutions": substitutions(self._capture),
        }

    def _manifest_entry(self, node: Node) -> dict[str, Any]:
        pending = self._pending[node.label]
        return {
            "node_id_hex": (node.node_id or b"").hex(),
            "label": node.label,
            "role": node.role,
            "stage_index": node.stage_index,
            "boot_recorded": True,
            "event_batches": pending.batches,
            "snapshots": len(pending.times),
            "finalize_recorded": node.finalize_recorded,
        }


def _encode_exact(exact: Exact | ExactTime | None) -> bytes:
    return compact(None if exact is None else [*exact])


def _json_array(items: list[bytes]) -> bytes:
    return b"[" + b",\n".join(items) + b"]"


def _pack(tree: Path, run_id: str, nodes: tuple[Node, ...], packed: Path) -> str:
    """Pack a directory tree and return the SHA-256 of the archive.

    The manifest comes first, then the nodes in label order, each with its files in path order.
    """
    paths = [tree.joinpath(MANIFEST)]
    for node in nodes:
        directory = tree.joinpath(node.label)
        paths += [directory, *sorted(directory.rglob("*"))]
    with (
        packed.open("wb") as file,
        gzip.GzipFile(filename="", mode="wb", compresslevel=_COMPRESSION_LEVEL, fileobj=file, mtime=0) as zipped,
        tarfile.open(fileobj=zipped, mode="w", format=tarfile.USTAR_FORMAT) as tar,
    ):
        tar.addfile(_tar_entry(run_id, tarfile.DIRTYPE, 0o755))
        for path in paths:
            name = f"{run_id}/{path.relative_to(tree).as_posix()}"
            if path.is_dir():
                tar.addfile(_tar_entry(name, tarfile.DIRTYPE, 0o755))
                continue
            entry = _tar_entry(name, tarfile.REGTYPE, 0o644)
            entry.size = path.stat().st_size
            with path.open("rb") as content:
                tar.addfile(entry, content)
    with packed.open("rb") as written:
        return hashlib.file_digest(written, "sha256").hexdigest()


def _tar_entry(name: str, kind: bytes, mode: int) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)  # the defaults are owner 0 without a name, and time 0
    entry.type = kind
    entry.mode = mode
    return entry
