"""Reads the manifest and the boot records of an archive. They list the nodes of the run."""

from typing import Annotated, Any, NamedTuple

import msgspec

from simharness.systems.swim.production_format import node_names as roles
from simharness.systems.swim.production_format.archive_files import BOOT, FINALIZE, MANIFEST, ArchiveFiles
from simharness.systems.swim.production_format.capture import CaptureFacts
from simharness.systems.swim.production_format.node_names import LABEL, LABEL_RULE, Node, host_of, is_label

_Count = Annotated[int, msgspec.Meta(ge=0)]
HexId = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{64}\Z")]
_Label = Annotated[str, msgspec.Meta(pattern=rf"^{LABEL}\Z")]


class Identity(msgspec.Struct):
    """The required fields of an identity."""

    node_id_hex: HexId
    node_id_short: str
    role: str
    run_id: str
    process_start_unix_ms: _Count
    boot_sequence: _Count


class _Listed(msgspec.Struct):
    """A node in the manifest."""

    label: _Label
    node_id_hex: HexId
    role: str | None = None
    stage_index: _Count | None = None
    finalize_recorded: bool = False


class _Manifest(msgspec.Struct):
    """The fields of the manifest that are used."""

    run_id: str
    finalize_received: bool
    nodes: list[_Listed]
    run_start_collector_ms: _Count | None = None
    run_end_collector_ms: _Count | None = None
    simulated: dict[str, Any] | None = None


class Index(NamedTuple):
    """The facts about a run, and its nodes."""

    facts: CaptureFacts
    nodes: tuple[Node, ...]
    simulated: bool
    """Whether simharness exported this archive."""


def read_index(store: ArchiveFiles) -> Index:
    """Read the manifest and every node's boot and finalize records.

    Raises:
        InputError: If one of them is malformed.
    """
    manifest = store.read_typed(MANIFEST, _Manifest)
    nodes: dict[str, Node] = {}
    for index, entry in enumerate(manifest.nodes):
        if entry.label in nodes:
            store.refuse(MANIFEST, f"nodes[{index}].label", f"{entry.label} stands in the manifest twice")
        nodes[entry.label] = Node(
            entry.label,
            bytes.fromhex(entry.node_id_hex),
            entry.label,
            None,
            role=entry.role,
            stage_index=entry.stage_index,
            finalize_recorded=entry.finalize_recorded,
        )
    for label in dict.fromkeys(path.partition("/")[0] for path in store.paths if "/" in path):
        if not is_label(label):
            store.refuse(label, "(directory)", LABEL_RULE)
        nodes.setdefault(label, Node(label, None, label, None, orphan=True))
    simulated = manifest.simulated is not None
    facts = CaptureFacts(
        run_id=manifest.run_id,
        start_ms=manifest.run_start_collector_ms,
        end_ms=manifest.run_end_collector_ms,
        finalize_received=manifest.finalize_received,
    )
    return Index(facts, tuple(_completed(store, node, simulated=simulated) for node in nodes.values()), simulated)


def _completed(store: ArchiveFiles, node: Node, *, simulated: bool) -> Node:
    """Add the data from the node's own files."""
    boot, finalize = f"{node.label}/{BOOT}", f"{node.label}/{FINALIZE}"
    if boot in store.paths:
        identity = store.read_json(boot)
        store.typed(boot, identity, Identity)
        key = node.node_id or bytes.fromhex(identity["node_id_hex"])
        role = node.role or identity["role"]
        node = node._replace(identity=identity, node_id=key, role=role, name=host_of(identity, key) or node.label)
    if finalize in store.paths:
        node = node._replace(finalize=store.read_json(finalize), finalize_recorded=True)
    if simulated and node.role in (roles.ENGINE, roles.RELAY):
        engine = node.node_id == roles.ENGINE_ID
        hosted = node.role == roles.ENGINE and not engine  # a host may be called "engine"
        node = node._replace(synthetic=not hosted, name="" if engine else node.name)
    return node
