"""Writes the summary and the tables of a run into a directory. The directory appears only when it is complete."""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from simharness.simulator.bundle.files import check_output_directory, write_directory
from simharness.support.errors import UsageError
from simharness.systems.swim.production_format.capture import NodeEvent
from simharness.systems.swim.production_format.event_types import ENVELOPE
from simharness.systems.swim.production_format.node_names import Node, NodeNames
from simharness.systems.swim.production_format.open_run import Capture
from simharness.systems.swim.production_format.reachability import outcome_text
from simharness.systems.swim.summary.sections import UNKNOWN, Summary, cell, entries, flag

SUMMARY: Final = "summary.md"
REACHABILITY: Final = "reachability.tsv"
MAX_NODES: Final = 64
"""Maximum number of nodes with timelines if none are named, because there is one file per ordered pair."""
_TIMELINE_HEAD: Final = b"time_ms\tsource\tkind\tpeer\tdetails\n"
_BETWEEN: Final = (
    *("SwimTransition", "DialStarted", "DialOutcome", "IrohConnTypeChanged", "SwimMetadataReceived"),
    *("ConnectionCacheHit", "ConnectionCacheMiss", "ConnectionCacheInvalidated", "NodeMapUpdate"),
    *("MessageSent", "MessageReceived", "Error"),
)
"""The types that a timeline shows."""
_HELD_ROWS: Final = 1_024

_MARKUP: Final = re.compile(r"<(?=[a-zA-Z/!?])|(?<=\])\(")
"""Where an HTML tag begins, or the address of a link or an image. Text of a bundle is never markup."""


class Rendered(NamedTuple):
    """The written files."""

    directory: Path
    files: tuple[str, ...]


def render(capture: Capture, final: Path, nodes: Sequence[str] = ()) -> Rendered:
    """Write `summary.md`, `reachability.tsv` and the timelines into the directory `final`. An earlier summary there is replaced.

    Args:
        capture: The run.
        final: The output directory.
        nodes: Labels of the nodes that get timelines. Empty for all nodes of the manifest.

    Raises:
        InputError: If the run is malformed, a label is unknown, there are too many nodes, `final` contains other files, or the
            operating system refuses a write.
    """
    labels = _timeline_labels(capture, nodes)
    with write_directory(final, _check_replaceable) as new:
        _write(capture, labels, new)
        files = tuple(sorted(path.name for path in new.iterdir()))
    return Rendered(final, files)


def _write(capture: Capture, labels: list[str], root: Path) -> None:
    summary = Summary(capture)
    timelines = _Timelines(labels, capture.names, root)
    for event in capture.events():
        timelines.event(event)
        summary.event(event)
    timelines.finish()
    nodes = [node for node in capture.nodes if not node.orphan]
    with root.joinpath(REACHABILITY).open("wb") as file:
        file.write(_row("time_ms", "observer", *(node.label for node in nodes)))
        for snapshot in capture.snapshots():
            rows = entries(snapshot.document["body"], "reachability")
            opinions = {row.get("peer_node_id_hex"): row.get("current_swim_opinion") for row in rows}
            cells = [_opinion(node, snapshot.label, opinions) for node in nodes]
            file.write(_row(str(snapshot.document["wall_ms"]), snapshot.label, *cells))
            summary.snapshot(snapshot)
    root.joinpath(SUMMARY).write_bytes(_text(capture, summary).encode())


def _row(*cells: str) -> bytes:
    return ("\t".join(cells) + "\n").encode()


def _opinion(node: Node, observer: str, opinions: dict[Any, Any]) -> str:
    if node.label == observer:
        return "-"
    held = None if node.node_id is None else opinions.get(node.node_id.hex())
    return UNKNOWN if held is None else cell(held)


def _text(capture: Capture, summary: Summary) -> str:
    lines = ["# Diagnostics summary", "", f"`{cell(capture.facts.run_id)}`", *summary.lines()]
    return _MARKUP.sub(r"\\\g<0>", "\n".join(lines)) + "\n"


def _timeline_labels(capture: Capture, nodes: Sequence[str]) -> list[str]:
    """Return the labels of the nodes that get timelines, in manifest order."""
    known = [node.label for node in capture.nodes if not node.orphan]
    for label in nodes:
        if label not in known:
            raise UsageError("--node", f"no node is called {cell(label)}: {', '.join(known)}")
    labels = [label for label in known if label in nodes] if nodes else known
    if len(labels) > MAX_NODES:
        rule = f"{len(labels)} nodes would give {len(labels) * (len(labels) - 1)} timelines; name those that matter"
        raise UsageError("--node", rule)
    names = [_timeline_name(first, other) for first in labels for other in labels if first != other]
    if len(dict.fromkeys(names)) != len(names):
        raise UsageError("--node", "labels that contain -to- make timelines share a name")
    return labels


def _check_replaceable(final: Path) -> None:
    check_output_directory(final, _is_rendering, "a rendering")


def _is_rendering(directory: Path) -> bool:
    names = [path.name for path in directory.iterdir()]
    return SUMMARY in names and all(
        name in (SUMMARY, REACHABILITY) or (name.startswith("timeline-") and name.endswith(".tsv")) for name in names
    )


class _Timelines:
    """Writes `timeline-<a>-to-<b>.tsv` for every ordered pair of the given nodes.

    It holds the records of each node that name the other.
    """

    def __init__(self, labels: list[str], names: NodeNames, root: Path) -> None:
        self._names, self._root = names, root
        self._place = {label: index for index, label in enumerate(labels)}
        self._pairs = [(first, other) for index, first in enumerate(labels) for other in labels[index + 1 :]]
        self._rows = {pair: [_TIMELINE_HEAD] for pair in self._pairs}

    def event(self, event: NodeEvent) -> None:
        """Add a record to the timeline of its two nodes, if there is one."""
        record = event.record
        peer = record.get("peer")
        if record["type"] not in _BETWEEN or peer is None or event.label not in self._place:
            return
        named = self._names.label_of(peer)
        if named not in self._place or named == event.label:
            return
        first, other = sorted((event.label, named), key=self._place.__getitem__)
        rows = self._rows[first, other]
        cells = (str(record["wall_ms"]), event.label, record["type"], named, _details(record))
        rows.append(_row(*cells))
        if len(rows) >= _HELD_ROWS:
            self._flush((first, other))

    def finish(self) -> None:
        """Write the remaining records, then copy each timeline for the other direction, which has the same content."""
        for first, other in self._pairs:
            self._flush((first, other))
            self._root.joinpath(_timeline_name(other, first)).write_bytes(
                self._root.joinpath(_timeline_name(first, other)).read_bytes()
            )

    def _flush(self, pair: tuple[str, str]) -> None:
        with self._root.joinpath(_timeline_name(*pair)).open("ab") as file:
            file.write(b"".join(self._rows[pair]))
        self._rows[pair].clear()


def _timeline_name(first: str, other: str) -> str:
    """Return the file name of a timeline."""
    return f"timeline-{first}-to-{other}.tsv"


def _details(record: dict[str, Any]) -> str:
    if record["type"] == "SwimTransition":
        return f"{record['from']} -> {record['to']} ({cell(record['reason'])})"
    pairs = ((name, value) for name, value in record.items() if name not in ENVELOPE and name != "peer")
    return " ".join(f"{cell(name)}={_value(value)}" for name, value in pairs)


def _value(value: Any) -> str:
    if isinstance(value, bool):
        return flag(value)
    return cell(outcome_text(value) if isinstance(value, dict) and "Error" in value else value)
