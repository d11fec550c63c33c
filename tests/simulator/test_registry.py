"""The registry of systems: names, resolved on first use (§6.3)."""

import ast
import subprocess
import sys
from pathlib import Path
from typing import get_args

import pytest

from simharness.simulator.disk.corruption import FILE_CORRUPTED
from simharness.simulator.engine.records import CALL_INTERRUPTED, ENGINE_EVENTS, HOST_HALTED
from simharness.simulator.plugins import registry
from simharness.stateful.seeded_examples import property_named
from simharness.support.code_reference import load_reference
from simharness.systems.echo.kind import KIND as ECHO
from simharness.systems.parity_stub.kind import KIND as PARITY_STUB
from simharness.systems.swim.kind import KIND as SWIM
from simharness.systems.swim.stage.kind import KIND as STAGE

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize("name", registry.plugins())
def test_every_reference_of_a_system_exists(name: str) -> None:
    """Strings are no import edges, so a test follows them."""
    system = registry.plugins()[name]
    references = [*system.kinds.values(), *system.assertions.values(), *([system.bugs] if system.bugs else [])]
    references += [option.choices for option in system.options.values() if isinstance(option.choices, str)]
    references += [f"{command.module}:add_options" for command in system.commands.values()]
    assert all(load_reference(reference) is not None for reference in references)
    assert [property_named(known).name for known in system.properties] == [*system.properties]
    assert all(kind in system.kinds for option in system.options.values() for kind in option.fields)


@pytest.mark.parametrize("table", get_args(registry.Table))
def test_our_systems_share_no_name(table: registry.Table) -> None:
    """Else the order of imports would decide which one is found."""
    assert sorted(name for system in registry.plugins().values() for name in getattr(system, table)) == registry.names(
        table
    )


def test_checking_a_swim_file_imports_no_other_system() -> None:
    """Architecture 1: a name is no import edge, so neither numpy nor another system's room is loaded."""
    code = (
        "import sys; from simharness.simulator.plugins.registry import Kinds;"
        "from simharness.simulator.scenario_files.loader import load;"
        "load('scenarios/smoke/mesh3.toml', Kinds());"
        "print([name for name in sys.modules if name.startswith(('simharness.systems.', 'numpy'))])"
    )
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    loaded = [name.strip("[]' ") for name in done.stdout.strip().split(",")]
    assert "simharness.systems.swim.config" in loaded
    assert [name for name in loaded if not name.startswith("simharness.systems.swim")] == []


def recorded(*files: str) -> set[str]:
    """Every kind of event that code makes: the value of each literal `{"kind": "...", ...}`."""
    trees = [ast.parse(ROOT.joinpath("simharness", file).read_text("utf-8")) for file in files]
    made = [node for tree in trees for node in ast.walk(tree) if isinstance(node, ast.Dict) and node.keys]
    first = [(node.keys[0], node.values[0]) for node in made]
    return {
        value.value
        for key, value in first
        if isinstance(key, ast.Constant)
        and key.value == "kind"
        and isinstance(value, ast.Constant)
        and isinstance(value.value, str)
    }


def test_declared_event_kinds_match_the_code() -> None:
    """A list that lacked one would call a right name a wrong one."""
    assert set(ECHO.event_kinds) == recorded("systems/echo/kind.py")
    assert set(PARITY_STUB.event_kinds) | {"ping"} == recorded("systems/parity_stub/kind.py")  # which is a message
    assert set(SWIM.event_kinds) == recorded("systems/swim/host.py")
    own = recorded("systems/swim/stage/host.py")
    assert set(STAGE.event_kinds) == own | set(SWIM.event_kinds)


def test_what_the_engine_records_is_listed_too() -> None:
    """Engine, network and mutations."""
    assert set(ENGINE_EVENTS) == {CALL_INTERRUPTED, FILE_CORRUPTED, HOST_HALTED} | recorded(
        *("simulator/engine/engine.py", "simulator/engine/host_runtime.py", "simulator/network/network_events.py"),
        *("simulator/engine/records.py", "simulator/engine/fault_runtime.py"),
    )
