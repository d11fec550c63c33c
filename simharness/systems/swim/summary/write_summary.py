"""Write the files of `simharness swim render`, which describe one SWIM run.

- `summary.md` is an overview. `sections.Summary` computes its content.
- `reachability.tsv` has a row per snapshot, with that node's opinion of every other node.
- `timeline-<a>-to-<b>.tsv` lists what two nodes recorded about each other.

Nodes are identified by their *label*. *Orphans*, which the run's manifest does not list, get no
column and no timelines. The output directory appears only when it is complete.
"""

import re
from collections.abc import Sequence
from itertools import combinations, permutations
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
"""The maximum number of nodes with timelines. The number of files grows quadratically."""
_TIMELINE_HEAD: Final = b"time_ms\tsource\tkind\tpeer\tdetails\n"
_TIMELINE_TYPES: Final = (
    "SwimTransition",
    "DialStarted",
    "DialOutcome",
    "IrohConnTypeChanged",
    "SwimMetadataReceived",
    "ConnectionCacheHit",
    "ConnectionCacheMiss",
    "ConnectionCacheInvalidated",
    "NodeMapUpdate",
    "MessageSent",
    "MessageReceived",
    "Error",
)
_MAX_BUFFERED_ROWS: Final = 1_024

_MARKUP: Final = re.compile(r"<(?=[a-zA-Z/!?])|(?<=\])\(")
"""The start of an HTML tag or a Markdown link target. Escaped, so that a run cannot inject markup."""


class Rendered(NamedTuple):
    """The written files."""

    directory: Path
    files: tuple[str, ...]


def render(capture: Capture, final: Path, nodes: Sequence[str] = ()) -> Rendered:
    """Write all files into the directory `final`, replacing an earlier summary there.

    Args:
        capture: The run.
        final: The output directory.
        nodes: Labels of the nodes that get timelines. Empty for all nodes of the manifest.

    Raises:
        InputError: If the run is malformed, a label is unknown, there are too many nodes, `final` contains other files, or the
            operating system refuses a write.
    """
    labels = _timeline_labels(capture, nodes)
    with write_directory(final, _check_replaceable) as staging:
        _write_files(capture, labels, staging)
        files = tuple(sorted(path.name for path in staging.iterdir()))
    return Rendered(final, files)


def _write_files(capture: Capture, labels: list[str], root: Path) -> None:
    summary = Summary(capture)
    timelines = _Timelines(labels, capture.names, root)
    for event in capture.events():
        timelines.add_event(event)
        summary.add_event(event)
    timelines.finish()

    nodes = [node for node in capture.nodes if not node.orphan]
    with root.joinpath(REACHABILITY).open("wb") as file:
        file.write(_tsv_row("time_ms", "observer", *(node.label for node in nodes)))
        for snapshot in capture.snapshots():
            rows = entries(snapshot.document["body"], "reachability")
            opinions = {row.get("peer_node_id_hex"): row.get("current_swim_opinion") for row in rows}
            cells = [_opinion_cell(node, snapshot.label, opinions) for node in nodes]
            file.write(_tsv_row(str(snapshot.document["wall_ms"]), snapshot.label, *cells))
            summary.add_snapshot(snapshot)
    root.joinpath(SUMMARY).write_bytes(_summary_markdown(capture, summary).encode())


def _tsv_row(*cells: str) -> bytes:
    return ("\t".join(cells) + "\n").encode()


def _opinion_cell(node: Node, observer: str, opinions: dict[Any, Any]) -> str:
    if node.label == observer:
        return "-"
    opinion = None if node.node_id is None else opinions.get(node.node_id.hex())
    return UNKNOWN if opinion is None else cell(opinion)


def _summary_markdown(capture: Capture, summary: Summary) -> str:
    lines = ["# Diagnostics summary", "", f"`{cell(capture.facts.run_id)}`", *summary.lines()]
    return _MARKUP.sub(r"\\\g<0>", "\n".join(lines)) + "\n"


def _timeline_labels(capture: Capture, nodes: Sequence[str]) -> list[str]:
    """Return the labels of the nodes that get timelines, in manifest order."""
    all_labels = [node.label for node in capture.nodes if not node.orphan]
    for label in nodes:
        if label not in all_labels:
            raise UsageError("--node", f"no node is called {cell(label)}: {', '.join(all_labels)}")
    labels = [label for label in all_labels if label in nodes] if nodes else all_labels
    if len(labels) > MAX_NODES:
        rule = f"{len(labels)} nodes would give {len(labels) * (len(labels) - 1)} timelines; name those that matter"
        raise UsageError("--node", rule)
    names = [_timeline_name(first, second) for first, second in permutations(labels, 2)]
    if len(dict.fromkeys(names)) != len(names):
        raise UsageError("--node", "labels that contain -to- make timelines share a name")
    return labels


def _check_replaceable(final: Path) -> None:
    check_output_directory(final, _is_rendering, "a rendering")


def _is_rendering(directory: Path) -> bool:
    """Return whether a directory holds only the output of an earlier `render`."""
    names = [path.name for path in directory.iterdir()]
    return SUMMARY in names and all(
        name in (SUMMARY, REACHABILITY) or (name.startswith("timeline-") and name.endswith(".tsv")) for name in names
    )


class _Timelines:
    """Writes `timeline-<a>-to-<b>.tsv` for every ordered pair of the given nodes.

    Call `add_event` for each record in order, and then `finish`. Both directions of a pair have the
    same content, so `_rows` buffers each pair only once, with its nodes in the order of `labels`.
    """

    def __init__(self, labels: list[str], names: NodeNames, root: Path) -> None:
        self._names = names
        self._root = root
        self._position = {label: index for index, label in enumerate(labels)}
        self._pairs = list(combinations(labels, 2))
        self._rows = {pair: [_TIMELINE_HEAD] for pair in self._pairs}

    def add_event(self, event: NodeEvent) -> None:
        """Add a record to the timeline of its two nodes, if there is one."""
        record = event.record
        peer = record.get("peer")
        if record["type"] not in _TIMELINE_TYPES or peer is None or event.label not in self._position:
            return
        peer_label = self._names.label_of(peer)
        if peer_label not in self._position or peer_label == event.label:
            return
        first, second = sorted((event.label, peer_label), key=self._position.__getitem__)
        rows = self._rows[first, second]
        cells = (str(record["wall_ms"]), event.label, record["type"], peer_label, _format_details(record))
        rows.append(_tsv_row(*cells))
        if len(rows) >= _MAX_BUFFERED_ROWS:
            self._flush((first, second))

    def finish(self) -> None:
        """Write the buffered rows, and copy each timeline to the file of the opposite direction."""
        for first, second in self._pairs:
            self._flush((first, second))
            self._root.joinpath(_timeline_name(second, first)).write_bytes(
                self._root.joinpath(_timeline_name(first, second)).read_bytes()
            )

    def _flush(self, pair: tuple[str, str]) -> None:
        with self._root.joinpath(_timeline_name(*pair)).open("ab") as file:
            file.write(b"".join(self._rows[pair]))
        self._rows[pair].clear()


def _timeline_name(first: str, second: str) -> str:
    return f"timeline-{first}-to-{second}.tsv"


def _format_details(record: dict[str, Any]) -> str:
    if record["type"] == "SwimTransition":
        return f"{record['from']} -> {record['to']} ({cell(record['reason'])})"
    pairs = ((name, value) for name, value in record.items() if name not in ENVELOPE and name != "peer")
    return " ".join(f"{cell(name)}={_format_value(value)}" for name, value in pairs)


def _format_value(value: Any) -> str:
    if isinstance(value, bool):
        return flag(value)
    if isinstance(value, dict) and "Error" in value:
        return cell(outcome_text(value))
    return cell(value)
