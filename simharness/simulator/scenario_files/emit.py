"""Write a `Scenario` as TOML, for bundles and saved failures. Loading the text gives an equal scenario.

The file is self-contained: it extends no base file, and each `kind_config` has its defaults filled
in. Meshes and `via` links stay unexpanded. Other fields are omitted if they have their default value,
except for `_ALWAYS_WRITTEN` and most of `[default_link]`.

`resolved.py` reads this format without the loader, so a new top-level field must be added there too.
"""

from functools import cache
from typing import Any, Final

import msgspec
import tomli_w

from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.simulator.plugins.external_peers import external_kind
from simharness.simulator.scenario.mutations import as_table
from simharness.simulator.scenario.scenario import LinkDecl, MeshDecl, PeerDecl, Scenario
from simharness.simulator.scenario.triggers import Triggered
from simharness.simulator.scenario_files.kind_config import sort_keys
from simharness.simulator.scenario_files.scenario_secrets import secrets_of
from simharness.support.secret_lookup import with_fingerprints
from simharness.support.secret_masks import map_strings

_ALWAYS_WRITTEN: Final = ("at_ns", "preserve_state", "queue_discipline")


def emit(scenario: Scenario, *, brief: bool = False) -> str:
    """Return the scenario as TOML text; equal scenarios give equal text. A secret becomes a reference, which loading resolves.

    `brief` shortens the text for human readers. It omits the defaults in `[default_link]`, and
    writes the settings only once if all peers are external and have the same ones.
    """
    document = _as_document(scenario)
    if brief:
        link = _without_defaults(scenario.default_link)
        document["default_link"] = link
        if link == {"occupancy": "wire"}:  # the default without the table
            del document["default_link"]
        _share_config(document, scenario)
    text = tomli_w.dumps(document)
    secrets = secrets_of(scenario)
    # The search of the text saves a pass over every string. An escape could hide a secret from it.
    if "\\" in text or secrets.mask_setting(text) != text:
        return with_fingerprints(tomli_w.dumps(map_strings(document, secrets.mask_setting, keeps_fields=True)))
    return text


def _share_config(document: dict[str, Any], scenario: Scenario) -> None:
    """Move the peers' `kind_config` to the table of their host kind, if all peers are equal and external."""
    tags = list(dict.fromkeys(peer.kind for peer in scenario.peers))
    kind = external_kind(tags[0]) if len(tags) == 1 else None
    if kind is None or kind.table is None or kind.Config is None:
        return
    peers = document["peers"]
    config = peers[0].get("kind_config")
    if config and all(peer.get("kind_config") == config for peer in peers):
        always_kept = [field.name for field in msgspec.structs.fields(kind.Config) if _has_other_default(field)]
        document[kind.table] = {key: value for key, value in config.items() if value or key in always_kept}
        for peer in peers:
            del peer["kind_config"]


def _has_other_default(field: msgspec.structs.FieldInfo) -> bool:
    """Tell whether leaving out a false or empty value would change it."""
    return field.default is None or (field.default is not msgspec.NODEFAULT and bool(field.default))


def _as_document(scenario: Scenario) -> dict[str, Any]:
    """Return the scenario as the plain tables of its TOML form, in the order of §8.1."""
    head: dict[str, Any] = {"name": scenario.name, "seed": scenario.seed, "duration_ns": scenario.duration_ns}
    if scenario.early_terminate_on_all_assertions_resolved:
        head["early_terminate_on_all_assertions_resolved"] = True
    peers = scenario.peers
    if scenario.test is not None:
        head["test"], peers = driver_kind().write(scenario)
    if scenario.default_tick_period_ns:
        head["default_tick"] = {"period_ns": scenario.default_tick_period_ns}
    head["default_link"] = {
        key: item for key, item in as_table(scenario.default_link).items() if item or not key.startswith("dial_")
    }
    arrays = {
        "peers": [_peer_table(peer) for peer in peers],
        "relays": [_without_defaults(relay) for relay in scenario.relays],
        "meshes": [_mesh_table(mesh) for mesh in scenario.meshes],
        "links": [_link_table(link) for link in scenario.links],
        "mutations": [
            *[_without_defaults(mutation) for mutation in scenario.mutations],
            *[_triggered_table(triggered) for triggered in scenario.triggered],
        ],
        "snapshots": [_without_defaults(snapshot) for snapshot in scenario.snapshots],
        "assertions": [_without_defaults(assertion) for assertion in scenario.assertions],
        "shrink": _without_defaults(scenario.shrink),
    }
    return head | {key: entries for key, entries in arrays.items() if entries}


@cache
def _omitted_defaults(cls: type[msgspec.Struct]) -> dict[str, Any]:
    return {
        field.encode_name: field.default
        for field in msgspec.structs.fields(cls)
        if field.default is not msgspec.NODEFAULT and field.name not in _ALWAYS_WRITTEN
    }


def _without_defaults(value: msgspec.Struct) -> dict[str, Any]:
    """Return the table of a value without the fields that have their default."""
    defaults = _omitted_defaults(type(value))
    return {key: item for key, item in as_table(value).items() if key not in defaults or item != defaults[key]}


def _triggered_table(triggered: Triggered) -> dict[str, Any]:
    """Return a mutation with the event that it waits for in place of its time."""
    table = _without_defaults(triggered.mutation)
    del table["at_ns"]
    return {"after": _without_defaults(triggered.after)} | table


def _peer_table(peer: PeerDecl) -> dict[str, Any]:
    table: dict[str, Any] = {"id": peer.id, "kind": peer.kind, "initial_state": peer.initial_state}
    if peer.tick_period_ns_override is not None:
        table["tick_period_ns_override"] = peer.tick_period_ns_override
    if peer.kind_config:
        table["kind_config"] = sort_keys(peer.kind_config)
    return table


def _mesh_table(mesh: MeshDecl) -> dict[str, Any]:
    table: dict[str, Any] = {} if mesh.peers is None else {"peers": mesh.peers}
    if mesh.shape != "full":
        table["shape"] = mesh.shape
    return table | mesh.overrides.given()


def _link_table(link: LinkDecl) -> dict[str, Any]:
    table: dict[str, Any] = {"from": link.source, "to": link.target}
    if link.via is not None:
        table["via"] = link.via
    return table | link.overrides.given()
