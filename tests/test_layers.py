"""Imports point one way: a checked-in table of rooms, no cycle, and nothing loaded that a command does not need."""

import ast
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import Final, NamedTuple

import pytest

import simharness as sim
from tests.lint.check import ROOT, package_files

_TABLE: Final = tomllib.loads(Path(__file__).with_name("layers.toml").read_text("utf-8"))
HARNESS: Final[Mapping[str, list[str]]] = _TABLE["harness"]
THIRD_PARTY: Final[Mapping[str, list[str]]] = _TABLE["third_party"]
SYSTEMS: Final[Mapping[str, list[str]]] = _TABLE["systems"]


class Edge(NamedTuple):
    """An import: the file and line it stands in, and the dotted name it takes."""

    file: str
    line: int
    target: str


TRACER = "simharness.processes.tracer."


def edges(files: Mapping[str, str]) -> Iterator[Edge]:
    """Yield every import of every file, deferred and type-checking ones too; relative ones are made absolute."""
    for file, text in files.items():
        package = file.removesuffix(".py").split("/")[:-1]
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.Import):
                for alias in node.names:
                    yield Edge(file, node.lineno, alias.name)
            elif isinstance(node, ast.ImportFrom):
                base = package[: len(package) - node.level + 1] if node.level else []
                stem = ".".join([*base, *([node.module] if node.module else [])])
                for alias in node.names:
                    yield Edge(file, node.lineno, f"{stem}.{alias.name}")


def broken(files: Mapping[str, str]) -> list[str]:
    """Return every import that the table does not allow, one line each."""
    return [f"{edge.file}:{edge.line}: may not import {edge.target}" for edge in edges(files) if not allowed(edge)]


def allowed(edge: Edge) -> bool:
    """Tell whether the table allows this import."""
    first, *target = edge.target.split(".")
    part, *inside = edge.file.removeprefix("simharness/").removesuffix(".py").split("/")
    if first in sys.stdlib_module_names:
        return True
    if part == "systems":
        return _allowed_in_system(first, target, system=inside[0], modules=inside[1:])
    if first != "simharness":
        return first in THIRD_PARTY.get(part, ())
    return bool(target) and (target[0] == part or target[0] in HARNESS.get(part, ()))


def _allowed_in_system(first: str, target: list[str], *, system: str, modules: list[str]) -> bool:
    connecting = set(SYSTEMS["connects_to_harness"])
    connects = not connecting.isdisjoint(modules)
    if first != "simharness":
        return first in SYSTEMS["third_party_of_the_rest" if connects else "third_party_of_algorithms"]
    if target[:1] != ["systems"]:
        is_public = not target or target[0] == "extension" or (len(target) == 1 and target[0] in sim.__all__)
        return connects and (is_public or set(SYSTEMS["uses_public_api"]).isdisjoint(modules))
    return target[1:2] == [system] and (connects or connecting.isdisjoint(target[2:]))


def module_graph(files: Mapping[str, str]) -> dict[str, list[str]]:
    """Return module -> modules it imports, also in a function or for types only."""
    modules = {file: file.removesuffix(".py").removesuffix("/__init__").replace("/", ".") for file in files}
    graph: dict[str, list[str]] = {module: [] for module in modules.values()}
    for file, _, target in edges(files):
        graph[modules[file]].append(target if target in graph else target.rpartition(".")[0])
    return graph


def loaded_by(module: str) -> list[str]:
    """Return what a fresh interpreter holds after importing `module`, sorted."""
    code = f"import sys, {module}; print('\\n'.join(sorted(sys.modules)))"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


def test_every_import_is_in_the_table() -> None:
    """The harness imports no system; a system imports no other; an algorithm imports nothing of the harness."""
    assert broken(package_files()) == []


def test_the_code_that_watches_python_knows_no_runtime() -> None:
    """Both runtimes use `processes/python`, so it may not depend on either."""
    shared = [edge for edge in edges(package_files()) if edge.file.startswith("simharness/processes/python/")]
    assert shared
    assert [edge for edge in shared if edge.target.startswith((TRACER, "simharness.processes.program.guest."))] == []


def test_the_tracer_needs_nothing_of_the_other_runtime() -> None:
    """What both runtimes share is in `processes/host`."""
    traced = [edge for edge in edges(package_files()) if edge.file.startswith("simharness/processes/traced/")]
    assert traced
    assert [edge for edge in traced if edge.target.startswith("simharness.processes.program.guest.")] == []


def test_the_table_has_no_cycle_and_closes_over_what_it_names() -> None:
    """The parts of the harness have an order, and both halves of the table name the same parts."""
    order = list(TopologicalSorter(HARNESS).static_order())
    assert sorted(order) == sorted(HARNESS) == sorted(THIRD_PARTY)


def test_no_module_imports_itself_through_others() -> None:
    """Not even within a room is there an import cycle."""
    graph = module_graph(package_files())
    # As in any kernel, a thread knows its machine and the machine its threads. The tracer's modules import that class for its
    # type only. A cycle at run time would fail the import of the tracer.
    for module, targets in graph.items():
        if module.startswith(TRACER):
            graph[module] = [target for target in targets if target != f"{TRACER}machine"]
    assert list(TopologicalSorter(graph).static_order())


@pytest.mark.parametrize(
    ("file", "line", "good"),
    [
        ("simulator/scenario/scenario.py", "from simharness.support.units import U64_MAX", True),
        ("simulator/scenario/scenario.py", "import orjson", True),
        ("simulator/scenario/scenario.py", "import hypothesis", False),
        ("simulator/scenario/scenario.py", "from simharness.simulator.scenario_files import loader", False),
        ("simulator/hosts/host.py", "from simharness.simulator.rng.streams import HostRng", True),
        ("simulator/hosts/host.py", "def f():\n    from simharness.simulator.engine import queue", False),
        ("simulator/engine/queue.py", "from simharness.simulator.network.results import Drop", True),
        ("simulator/engine/queue.py", "from simharness.simulator.network.link_network import LinkNetwork", False),
        ("simulator/engine/queue.py", "from simharness.simulator import network", False),
        ("simulator/engine/queue.py", "from ..network import link", False),
        ("simulator/engine/queue.py", "from .peer_state import PeerState", True),
        ("simulator/engine/queue.py", "import simharness", False),
        ("simulator/engine/queue.py", "from simharness.simulator import run", False),
        ("simulator/engine/queue.py", "from simharness.systems.swim import node", False),
        ("simulator/engine/queue.py", "import hypothesis.strategies", False),
        ("systems/swim/node.py", "from simharness.systems.swim.wire import encode", True),
        ("systems/swim/node.py", "from simharness.systems.swim.host import SwimHost", False),
        ("systems/swim/node.py", "from simharness.systems.raft import raft", False),
        ("systems/swim/node.py", "from simharness.support.units import PPM", False),
        ("systems/swim/node.py", "import hypothesis", False),
        ("systems/swim/kind.py", "from simharness.systems.swim.config import Bug", True),
        ("systems/swim/kind.py", "from simharness.extension import Kind", True),
        ("systems/swim/kind.py", "import simharness as sim", True),
        ("systems/swim/kind.py", "from simharness.simulator import engine", False),
        ("systems/swim/kind.py", "from simharness.simulator.hosts.kind import Kind", False),
        ("systems/swim/assertions/alive.py", "from simharness.simulator.checks.checker import Checker", False),
        ("systems/swim/node.py", "from simharness import Send", False),
        ("systems/swim/commands/swim.py", "from simharness.simulator.engine.engine import Engine", True),
        ("systems/swim/kind.py", "from simharness.systems.raft import raft", False),
        ("simulator/scenario_files/loader.py", "from simharness.simulator.checks import checker", False),
        ("run.py", "from simharness.simulator.engine.engine import Engine", True),
        ("run.py", "from simharness.cli import main", False),
        ("__main__.py", "from simharness.cli import main", True),
        ("novel/x.py", "from simharness.support.units import PPM", False),
    ],
)
def test_the_check_sees(file: str, line: str, *, good: bool) -> None:
    """Planted imports: each is judged as the table says, in every spelling; an unknown room may import nothing of ours."""
    assert (broken({f"simharness/{file}": line}) == []) is good


def test_a_cycle_is_seen() -> None:
    """Two modules that load each other are a cycle, also if one import is deferred."""
    one, two = "simharness/model/one.py", "simharness/model/two.py"
    pair = {one: "from simharness.simulator import two", two: "from simharness.simulator.one import x"}
    with pytest.raises(CycleError):
        list(TopologicalSorter(module_graph(pair)).static_order())
    deferred = {**pair, two: "def f():\n    from simharness.simulator.one import x"}
    with pytest.raises(CycleError):
        list(TopologicalSorter(module_graph(deferred)).static_order())


@pytest.mark.parametrize(
    ("module", "unwanted"),
    [
        (
            "simharness.simulator.scenario_files.loader",
            [
                "hypothesis",
                "pytest",
                "rich",
                "numpy",
                "tomli_w",
                "simharness.simulator.engine",
                "simharness.simulator.network",
            ],
        ),
        (
            "simharness.systems.swim.node",
            ["hypothesis", "simharness.simulator", "simharness.simulator", "simharness.simulator.engine"],
        ),
        ("simharness.simulator.engine.engine", ["hypothesis", "simharness.systems", "simharness.simulator.network"]),
        (
            "simharness.simulator.plugins.registry",
            ["simharness.systems", "simharness.systems.swim", "importlib.metadata"],
        ),
    ],
)
def test_a_module_loads_nothing_it_does_not_need(module: str, unwanted: list[str]) -> None:
    """In a fresh interpreter: `simharness check` starts fast, and a system runs without the simulator."""
    loaded = loaded_by(module)
    assert module in loaded
    assert [name for name in unwanted if name in loaded] == []
