"""Scenarios with executables, and what their tests need."""

import sys
from collections.abc import Mapping
from importlib.util import find_spec
from typing import Any

import pytest

from simharness.processes.executable.command import find_program
from simharness.processes.executable.tracer_process import tracer
from simharness.simulator.hosts.kind import PeerFacts
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import MeshDecl, PeerDecl, Scenario
from simharness.simulator.scenario_files.kind_config import resolve_config
from simharness.support.errors import UnavailableError
from tests.processes.running import LINK, Ran, S, run_scenario


def needs(*programs: str, packages: tuple[str, ...] = ()) -> pytest.MarkDecorator:
    """Mark a test that needs the tracer, these programs and these Python packages. See `tests/conftest.py`."""
    return pytest.mark.needs(programs, packages)


def what_is_missing(programs: tuple[str, ...], packages: tuple[str, ...]) -> str:
    """Return why a test with these needs cannot run here, or an empty text."""
    missing = [name for name in programs if find_program(name, {"files": {}, "env": {}}) is None]
    missing += [name for name in packages if find_spec(name) is None]
    if missing:
        return f"needs {', '.join(missing)}"
    try:
        tracer()
    except UnavailableError as error:
        return str(error)
    return ""


def shell(script: str, **config: Any) -> dict[str, Any]:
    """Return the settings of a peer that runs a shell script."""
    return {"command": ["sh", "-c", script], **config}


def python(*arguments: str, **config: Any) -> dict[str, Any]:
    """Return the settings of a peer that runs this Python."""
    return {"command": [sys.executable, *arguments], **config}


def scenario_of(
    peers: Mapping[str, Mapping[str, Any]], *, seconds: int = 10, mutations: tuple[Mutation, ...] = (), seed: int = 1
) -> Scenario:
    """Return a scenario with these settings, by peer. Settings with `entry` are those of a program."""
    declared = []
    for peer, config in peers.items():
        name = "program" if "entry" in config else "executable"
        kind, facts = (
            KINDS.get(name),
            PeerFacts(id=peer, initial_state="ready", tick_period_ns=0, peer_ids=tuple(peers)),
        )
        assert kind is not None
        resolved, errors = resolve_config(kind, dict(config), facts)
        assert not errors, errors
        declared.append(PeerDecl(id=peer, kind=name, initial_state="ready", kind_config=resolved))
    return Scenario(
        name="executables",
        seed=seed,
        duration_ns=seconds * S,
        default_link=LINK,
        peers=tuple(declared),
        meshes=(MeshDecl(),),
        mutations=mutations,
    )


def run(peers: Mapping[str, Mapping[str, Any]], **options: Any) -> Ran:
    """Run these peers; see `scenario_of` for the options."""
    return run_scenario(scenario_of(peers, **options))
