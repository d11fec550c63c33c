"""Writes a `Scenario` as TOML, with all defaults of host kinds filled in (ruling B5).

Parsing the text gives an equal scenario. Fields with their default value are left out, except `preserve_state` (ruling E8),
`queue_discipline` (ruling R15) and those of `[default_link]` other than `dial_*`; meshes and `via` links are not expanded.
"""

from functools import cache
from typing import Any, Final

import msgspec
import tomli_w

from simharness.simulator.process_formats.program_events import PROGRAM_KIND
from simharness.simulator.process_formats.service_test import ServiceTestDecl
from simharness.simulator.scenario.mutations import Triggered, as_table
from simharness.simulator.scenario.scenario import LinkDecl, MeshDecl, PeerDecl, Scenario
from simharness.simulator.scenario_files.runner_settings import (
    is_test_peer,
    without_runner,
)

_EXPLICIT: Final = ("preserve_state", "queue_discipline")


def emit(scenario: Scenario, *, brief: bool = False) -> str:
    """Return the scenario as TOML text; equal scenarios give equal text.

    With `brief`, which is for people, `[default_link]` has only the fields that differ from their default.
    If all peers run the same program in the same way, `[program]` says so once.
    """
    document = _as_document(scenario)
    if brief:
        link = _given(scenario.default_link)
        document["default_link"] = link
        if link == {"occupancy": "wire"}:  # the default without the table
            del document["default_link"]
        _share_program(document)
    return tomli_w.dumps(document)


def _share_program(document: dict[str, Any]) -> None:
    configs = [peer.get("kind_config") if peer["kind"] == PROGRAM_KIND else None for peer in document.get("peers", ())]
    if configs and configs[0] and configs.count(configs[0]) == len(configs):
        document[PROGRAM_KIND] = {key: value for key, value in configs[0].items() if value}  # empty is the default
        for peer in document["peers"]:
            del peer["kind_config"]


def _as_document(scenario: Scenario) -> dict[str, Any]:
    """Return the scenario as the plain tables of its TOML form, in the order of §8.1."""
    head: dict[str, Any] = {"name": scenario.name, "seed": scenario.seed, "duration_ns": scenario.duration_ns}
    if scenario.early_terminate_on_all_assertions_resolved:
        head["early_terminate_on_all_assertions_resolved"] = True
    if scenario.test is not None:
        head["test"] = {key: value for key, value in msgspec.to_builtins(scenario.test).items() if value}
        for name, service in scenario.test.services.items():
            head["test"]["services"][name] = {key: value for key, value in as_table(service).items() if value}
    if scenario.default_tick_period_ns:
        head["default_tick"] = {"period_ns": scenario.default_tick_period_ns}
    head["default_link"] = {
        key: item for key, item in as_table(scenario.default_link).items() if item or not key.startswith("dial_")
    }
    arrays = {
        "peers": [_peer(peer, scenario.test) for peer in scenario.peers],
        "relays": [_given(relay) for relay in scenario.relays],
        "meshes": [_mesh(mesh) for mesh in scenario.meshes],
        "links": [_link(link) for link in scenario.links],
        "mutations": [
            *[_given(mutation) for mutation in scenario.mutations],
            *[_triggered(triggered) for triggered in scenario.triggered],
        ],
        "snapshots": [_given(snapshot) for snapshot in scenario.snapshots],
        "assertions": [_given(assertion) for assertion in scenario.assertions],
        "shrink": _given(scenario.shrink),
    }
    return head | {key: entries for key, entries in arrays.items() if entries}


@cache
def _defaults(cls: type[msgspec.Struct]) -> dict[str, Any]:
    return {
        field.encode_name: field.default
        for field in msgspec.structs.fields(cls)
        if field.default is not msgspec.NODEFAULT and field.name not in _EXPLICIT
    }


def _given(value: msgspec.Struct) -> dict[str, Any]:
    """Return the table of a value without the fields that have their default."""
    defaults = _defaults(type(value))
    return {key: item for key, item in as_table(value).items() if key not in defaults or item != defaults[key]}


def _triggered(triggered: Triggered) -> dict[str, Any]:
    """Return a mutation with the event that it waits for in place of its time."""
    table = _given(triggered.mutation)
    del table["at_ns"]
    return {"after": _given(triggered.after)} | table


def _peer(peer: PeerDecl, test: ServiceTestDecl | None) -> dict[str, Any]:
    table: dict[str, Any] = {"id": peer.id, "kind": peer.kind, "initial_state": peer.initial_state}
    if peer.tick_period_ns_override is not None:
        table["tick_period_ns_override"] = peer.tick_period_ns_override
    if test is not None and is_test_peer(peer.id, peer.kind):
        table["kind_config"] = _sorted(without_runner(peer.kind_config, test.module))
    elif peer.kind_config:
        table["kind_config"] = _sorted(peer.kind_config)
    return table


def _sorted(value: Any) -> Any:
    """Return plain data with sorted keys in every table, so that equal values give equal text."""
    if isinstance(value, dict):
        return {key: _sorted(value[key]) for key in sorted(value)}
    return [_sorted(item) for item in value] if isinstance(value, list | tuple) else value


def _mesh(mesh: MeshDecl) -> dict[str, Any]:
    table: dict[str, Any] = {} if mesh.peers is None else {"peers": mesh.peers}
    if mesh.shape != "full":
        table["shape"] = mesh.shape
    return table | mesh.overrides.given()


def _link(link: LinkDecl) -> dict[str, Any]:
    table: dict[str, Any] = {"from": link.source, "to": link.target}
    if link.via is not None:
        table["via"] = link.via
    return table | link.overrides.given()
