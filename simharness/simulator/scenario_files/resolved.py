"""Read the `scenario.toml` of a bundle. This is the inverse of `emit`.

That file is *resolved*: base files are merged into it, and each `kind_config` has its defaults. So
unlike `loader.py`, this module needs no host kinds, and can read a bundle whose code is missing or
untrusted. It checks types, but not the rules between fields.
"""

import tomllib
from typing import Any

import msgspec

from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.simulator.plugins.fault_classes import find_fault_class
from simharness.simulator.plugins.registry import assertion_class
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.custom import read_mutation
from simharness.simulator.scenario.links import LinkOverrides, LinkPolicy, RelayDecl
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import LinkDecl, MeshDecl, PeerDecl, Scenario, ShrinkLimits, SnapshotDecl
from simharness.simulator.scenario.triggers import After, Triggered
from simharness.simulator.scenario_files.schema import by_reference
from simharness.support.canonical_json import unwritable
from simharness.support.errors import InputError
from simharness.support.safe_repr import shown
from simharness.support.secret_lookup import revealed


class _Tick(msgspec.Struct, frozen=True):
    period_ns: int = 0


class _ResolvedFile(msgspec.Struct):
    """A resolved scenario file. Links, meshes, mutations and assertions are read in a second step."""

    default_link: LinkPolicy
    peers: tuple[PeerDecl, ...]
    name: str = ""
    seed: int = 0
    duration_ns: int = 0
    early_terminate_on_all_assertions_resolved: bool = False
    default_tick: _Tick = _Tick()
    relays: tuple[RelayDecl, ...] = ()
    meshes: tuple[dict[str, Any], ...] = ()
    links: tuple[dict[str, Any], ...] = ()
    mutations: tuple[dict[str, Any], ...] = ()
    snapshots: tuple[SnapshotDecl, ...] = ()
    assertions: tuple[dict[str, Any], ...] = ()
    test: dict[str, Any] | None = None
    shrink: ShrinkLimits = ShrinkLimits()


def read_resolved(text: str) -> Scenario:
    """Return the scenario that `emit` wrote. The reference to a secret stays if its variable is missing.

    Raises:
        ValueError: If the text is not TOML or not such a scenario; one line says why.
    """
    try:
        document = msgspec.convert(revealed(tomllib.loads(text)), _ResolvedFile)
    except RecursionError:
        raise ValueError("nested too deeply") from None
    test, peers = None, document.peers
    if document.test is not None:
        test = msgspec.convert(document.test, driver_kind().Table)
        peers = tuple([_complete_peer(peer, document.test) for peer in peers])
    return Scenario(
        name=document.name,
        seed=document.seed,
        duration_ns=document.duration_ns,
        early_terminate_on_all_assertions_resolved=document.early_terminate_on_all_assertions_resolved,
        default_tick_period_ns=document.default_tick.period_ns,
        default_link=document.default_link,
        peers=peers,
        relays=document.relays,
        meshes=tuple([_read_link_or_mesh(MeshDecl, mesh) for mesh in document.meshes]),
        links=tuple([_read_link_or_mesh(LinkDecl, link) for link in document.links]),
        mutations=tuple([_read_mutation(table) for table in document.mutations if "after" not in table]),
        triggered=tuple([_read_triggered(table) for table in document.mutations if "after" in table]),
        snapshots=document.snapshots,
        assertions=tuple(map(read_assertion, document.assertions)),
        test=test,
        shrink=document.shrink,
    )


def read_assertion(table: dict[str, Any]) -> Assertion:
    """Return the assertion of one table. Code that it names as `module:name` is not imported.

    Raises:
        ValueError: If the table is not a valid assertion, or has a value that a verdict cannot hold, such as a float.
    """
    kind = table.get("kind")
    try:
        cls = assertion_class(kind) if isinstance(kind, str) else None
    except InputError as error:
        raise ValueError(f"assertions: {error.problem.rule}") from None
    if cls is None:
        raise ValueError(f"assertions: unknown kind {shown(kind)}; install the package that defines it")
    # Only `NamedCheck`, which refers to a check by name, has no tag.
    assertion = msgspec.convert(table, cls) if cls.__struct_config__.tag else by_reference(cls, table)
    if (reason := unwritable(table)) is not None:
        raise ValueError(f"assertions: {reason}")
    return assertion


def _complete_peer(peer: PeerDecl, test: dict[str, Any]) -> PeerDecl:
    config = driver_kind().peer_config(test, peer.id, peer.kind, peer.kind_config, lambda _field, _rule: None)
    return msgspec.structs.replace(peer, kind_config=dict(config))


def _read_triggered(table: dict[str, Any]) -> Triggered:
    """Read a mutation that waits for an event. Its `at_ns` is a placeholder until that event occurs."""
    rest = {key: value for key, value in table.items() if key != "after"} | {"at_ns": 0}
    trigger = msgspec.convert(table["after"], dict[str, Any])
    site = trigger.pop("site", None)
    after = msgspec.convert(trigger, After)
    if site is not None:
        after = msgspec.structs.replace(after, site=msgspec.convert(site, driver_kind().Site))
    return Triggered(after=after, mutation=_read_mutation(rest))


def _read_mutation(table: dict[str, Any]) -> Mutation:
    """Return the mutation of one table. A class that it names as `module:Class` is not imported."""
    kind = table.get("kind")
    try:
        is_known = isinstance(kind, str) and (":" in kind or find_fault_class(kind) is not None)
    except InputError as error:
        raise ValueError(f"mutations: {error.problem.rule}") from None
    if not is_known:
        raise ValueError(f"mutations: unknown kind {shown(kind)}; install the package that defines it")
    if (reason := unwritable(table)) is not None:
        raise ValueError(f"mutations: {reason}")
    return read_mutation(table)


def _read_link_or_mesh(cls: type[MeshDecl | LinkDecl], table: dict[str, Any]) -> Any:
    """Read a link or a mesh, whose table also contains its overrides."""
    names = {"from": "source", "to": "target", "via": "via", "peers": "peers", "shape": "shape"}
    fields = {names[key]: value for key, value in table.items() if key in names}
    overrides = {key: value for key, value in table.items() if key not in names}
    return msgspec.convert(fields | {"overrides": msgspec.convert(overrides, LinkOverrides)}, cls)
