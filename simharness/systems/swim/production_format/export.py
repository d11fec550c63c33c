"""Writes a run as an archive of production's collector. The same run always gives the same bytes.

The files are written to a hidden directory beside the archive and packed there. The result is then renamed, so that the archive is
never incomplete.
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

_BATCH: Final = 256
"""Number of records per event file."""

_TREE: Final = "tree"
_PACKED: Final = "archive.tar.gz"
_GZIP: Final = b"\x1f\x8b"
_LEVEL: Final = 6


class Exported(NamedTuple):
    """The result of an export. A record is typed, `Custom`, or derived from others."""

    archive: Path
    sha256: str
    nodes: int
    typed: int
    custom: int
    derived: int
    snapshots: int
    substitutions: tuple[str, ...]


def export(capture: Simulated, final: Path) -> Exported:
    """Write a bundle as the archive `final`. An older archive there is replaced.

    Raises:
        InputError: If a file of the bundle is malformed, `final` exists and is not a gzip file, or the operating system refuses a
            write.
    """
    with structured_io(final):
        check_output_file(final, lambda data: data.startswith(_GZIP), by="export")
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
    """Return the substitutions for the manifest of an export: those of the bundle, then those of the format (§9.5)."""
    return (*capture.bundle.manifest["substitutions"], *SUBSTITUTIONS)


class _Pending:
    """The records of one node that are not written yet, and the number of those that are."""

    def __init__(self) -> None:
        self.records: list[bytes] = []
        self.exact: list[bytes] = []
        self.batches = 0
        self.times: list[bytes] = []


class _TreeWriter:
    """Writes the files of a run. It keeps at most one batch per node in memory."""

    def __init__(self, capture: Simulated, root: Path) -> None:
        self._capture, self._root = capture, root
        self._pending = {node.label: _Pending() for node in capture.nodes}
        self.counts = Counter[str]()

    def write(self) -> None:
        """Write all files."""
        self._root.mkdir()
        for node in self._capture.nodes:
            self._node(node)
        for event in self._capture.events():
            self._event(event)
        for snapshot in self._capture.snapshots():
            self._snapshot(snapshot)
        for label, pending in self._pending.items():
            self._flush(label, pending)
            self._put(label, EXACT, EXACT_SNAPSHOTS, data=_array(pending.times))
        self._root.joinpath(MANIFEST).write_bytes(pretty(self._manifest()))

    def _node(self, node: Node) -> None:
        assert is_label(node.label), node.label  # labels become directory names
        for directory in (EVENTS, SNAPSHOTS, EXACT):
            self._root.joinpath(node.label, directory).mkdir(parents=True)
        self._put(node.label, BOOT, data=pretty(node.identity))
        if node.finalize_recorded:
            self._put(node.label, FINALIZE, data=pretty(node.finalize))

    def _event(self, event: NodeEvent) -> None:
        pending = self._pending[event.label]
        pending.records.append(compact(event.record))
        pending.exact.append(_row(event.exact))
        if event.exact is None:
            self.counts["derived"] += 1
        else:
            self.counts["custom" if event.record["type"] == CUSTOM else "typed"] += 1
        if len(pending.records) == _BATCH:
            self._flush(event.label, pending)

    def _flush(self, label: str, pending: _Pending) -> None:
        if not pending.records:
            return
        pending.batches += 1
        name = f"events-{pending.batches:06}.json"
        self._put(label, EVENTS, name, data=_array(pending.records))
        self._put(label, EXACT, name, data=_array(pending.exact))
        pending.records.clear()
        pending.exact.clear()

    def _snapshot(self, snapshot: NodeSnapshot) -> None:
        self.counts["snapshots"] += 1
        times = self._pending[snapshot.label].times
        times.append(_row(snapshot.exact))
        name = f"snapshot-{len(times):06}.json"
        self._put(snapshot.label, SNAPSHOTS, name, data=pretty(snapshot.document))

    def _put(self, *path: str, data: bytes) -> None:
        self._root.joinpath(*path).write_bytes(data)

    def _manifest(self) -> dict[str, Any]:
        """Return the manifest: production's fields, then the origin of the run and its substitutions."""
        facts, source = self._capture.facts, self._capture.bundle.manifest
        stated = (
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
            "nodes": [self._listed(node) for node in self._capture.nodes],
            "simulated": {
                **{name: value for name, value in source.items() if name in stated},
                "events_ndjson_sha256": source["events_ndjson_sha256"],
            },
            "substitutions": substitutions(self._capture),
        }

    def _listed(self, node: Node) -> dict[str, Any]:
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


def _row(exact: Exact | ExactTime | None) -> bytes:
    return compact(None if exact is None else [*exact])


def _array(items: list[bytes]) -> bytes:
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
        gzip.GzipFile(filename="", mode="wb", compresslevel=_LEVEL, fileobj=file, mtime=0) as zipped,
        tarfile.open(fileobj=zipped, mode="w", format=tarfile.USTAR_FORMAT) as tar,
    ):
        tar.addfile(_entry(run_id, tarfile.DIRTYPE, 0o755))
        for path in paths:
            name = f"{run_id}/{path.relative_to(tree).as_posix()}"
            if path.is_dir():
                tar.addfile(_entry(name, tarfile.DIRTYPE, 0o755))
                continue
            entry = _entry(name, tarfile.REGTYPE, 0o644)
            entry.size = path.stat().st_size
            with path.open("rb") as content:
                tar.addfile(entry, content)
    with packed.open("rb") as written:
        return hashlib.file_digest(written, "sha256").hexdigest()


def _entry(name: str, kind: bytes, mode: int) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)  # the defaults are owner 0 without a name, and time 0
    entry.type, entry.mode = kind, mode
    return entry
