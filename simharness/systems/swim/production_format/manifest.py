"""Find out which nodes took part in a run, from an archive of the real SWIM deployment.

`Archive` calls `read_index` before it reads any events. The archive's manifest lists the nodes, and
each node has a directory named after its *label*. That directory may hold a *boot record*, with the
node's identity, and a *finalize record*, which says how its process ended. A directory that the
manifest does not list still counts as a node, and is called an *orphan*.
"""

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
    """The required fields of a boot record. Every snapshot repeats them."""

    node_id_hex: HexId
    node_id_short: str
    role: str
    run_id: str
    process_start_unix_ms: _Count
    boot_sequence: _Count


class _ManifestNode(msgspec.Struct):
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
    nodes: list[_ManifestNode]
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
            label=entry.label,
            node_id=bytes.fromhex(entry.node_id_hex),
            name=entry.label,
            identity=None,
            role=entry.role,
            stage_index=entry.stage_index,
            finalize_recorded=entry.finalize_recorded,
        )

    directories = dict.fromkeys(path.partition("/")[0] for path in store.paths if "/" in path)
    for label in directories:
        if not is_label(label):
            store.refuse(label, "(directory)", LABEL_RULE)
        nodes.setdefault(label, Node(label=label, node_id=None, name=label, identity=None, orphan=True))

    simulated = manifest.simulated is not None
    facts = CaptureFacts(
        run_id=manifest.run_id,
        start_ms=manifest.run_start_collector_ms,
        end_ms=manifest.run_end_collector_ms,
        finalize_received=manifest.finalize_received,
    )
    return Index(facts, tuple(_read_node_files(store, node, simulated=simulated) for node in nodes.values()), simulated)


def _read_node_files(store: ArchiveFiles, node: Node, *, simulated: bool) -> Node:
    """Complete a node from its boot and finalize records. The manifest's id and role take precedence."""
    boot_path = f"{node.label}/{BOOT}"
    finalize_path = f"{node.label}/{FINALIZE}"
    if boot_path in store.paths:
        identity = store.read_json(boot_path)
        store.typed(boot_path, identity, Identity)
        id_bytes = node.node_id or bytes.fromhex(identity["node_id_hex"])
        role = node.role or identity["role"]
        node = node._replace(
            identity=identity, node_id=id_bytes, role=role, name=host_of(identity, id_bytes) or node.label
        )
    if finalize_path in store.paths:
        node = node._replace(finalize=store.read_json(finalize_path), finalize_recorded=True)
    if simulated and node.role in (roles.ENGINE, roles.RELAY):
        # An export adds synthetic nodes for its relays and for the simulation engine. The engine is
        # recognised by its id, because a host that is named "engine" has the same role.
        if node.node_id == roles.ENGINE_ID:
            node = node._replace(synthetic=True, name="")
        elif node.role == roles.RELAY:
            node = node._replace(synthetic=True)
    return node
