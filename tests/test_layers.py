"""The import rules of the package. Deferred imports and imports for type checkers count too.

1. A package imports only from lower levels. Packages on one level are independent.
2. A folder named `guest/` runs inside a peer. Only guest code and the public modules import it.
3. No import cycle passes through a folder.
4. The core does not name the packages that extend it. They are on higher levels, so rule 1 covers imports.
"""

import ast
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from os.path import commonprefix
from pathlib import Path
from typing import Final, NamedTuple

import pytest

import simharness as sim
from simharness.support import own_package
from simharness.support.public_names import public_modules
from tests.lint.check import ROOT, package_files

_TABLE: Final = tomllib.loads(Path(__file__).with_name("layers.toml").read_text("utf-8"))
LEVELS: Final = {package: level for level, packages in enumerate(_TABLE["levels"]) for package in packages}
SYSTEMS: Final[Mapping[str, list[str]]] = _TABLE["systems"]


class Edge(NamedTuple):
    """An import: the file and line it stands in, and the dotted name it takes."""

    file: str
    line: int
    target: str


SANDBOX_PROBE: Final = "simharness/services/commands/optional_features.py"
"""The exception to rule 2: `simharness doctor` tries the guest's real sandbox, in a child process."""
SEARCH_SUPPORT: Final = "simharness/processes/faults/while_working.py"
"""It draws faults with Hypothesis. Only a search imports it, and never the run of a saved file."""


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
    """Return every import that is not allowed, one line each."""
    return [f"{edge.file}:{edge.line}: may not import {edge.target}" for edge in edges(files) if not allowed(edge)]


def allowed(edge: Edge) -> bool:
    """Tell whether an import keeps rules 1 and 2, and the rules for systems."""
    first, *target = edge.target.split(".")
    part, *inside = edge.file.removeprefix("simharness/").removesuffix(".py").split("/")
    if first in sys.stdlib_module_names:
        return True
    if part == "systems":
        return _allowed_in_system(first, target, system=inside[0], modules=inside[1:])
    if first != "simharness":
        return True
    imported_part = target[0] if target else None
    is_public_module = not inside
    if is_public_module:
        return imported_part != "systems"
    if "guest" in target and "guest" not in inside and edge.file != SANDBOX_PROBE:
        return False
    if part not in LEVELS or imported_part not in LEVELS:
        return False
    return imported_part == part or LEVELS[imported_part] < LEVELS[part]


def _allowed_in_system(first: str, target: list[str], *, system: str, modules: list[str]) -> bool:
    connecting = set(SYSTEMS["connects_to_harness"])
    connects = not connecting.isdisjoint(modules)
    if first != "simharness":
        return first in SYSTEMS["third_party_of_the_rest" if connects else "third_party_of_algorithms"]
    if target[:1] != ["systems"]:
        is_public = (
            not target
            or f"simharness.{target[0]}" in public_modules()
            or (len(target) == 1 and target[0] in sim.__all__)
        )
        return connects and (is_public or set(SYSTEMS["uses_public_api"]).isdisjoint(modules))
    return target[1:2] == [system] and (connects or connecting.isdisjoint(target[2:]))


def module_graph(files: Mapping[str, str]) -> dict[str, list[str]]:
    """Return module -> modules it imports, also in a function or for types only."""
    modules = {file: file.removesuffix(".py").removesuffix("/__init__").replace("/", ".") for file in files}
    graph: dict[str, list[str]] = {module: [] for module in modules.values()}
    for file, _, target in edges(files):
        graph[modules[file]].append(target if target in graph else target.rpartition(".")[0])
    return graph


def sibling_graph(files: Mapping[str, str]) -> dict[str, set[str]]:
    """Return the imports between the entries of each folder, where a subfolder stands for all modules in it."""
    graph: dict[str, set[str]] = {}
    for module, targets in module_graph(files).items():
        importer = module.split(".")
        for target in targets:
            imported = target.split(".")
            depth = len(commonprefix([importer, imported])) + 1  # noqa: RUF071  # lists of names, not paths
            if depth <= min(len(importer), len(imported)):
                graph.setdefault(".".join(importer[:depth]), set()).add(".".join(imported[:depth]))
    return graph


def loaded_by(module: str) -> list[str]:
    """Return what a fresh interpreter holds after importing `module`, sorted."""
    code = f"import sys, {module}; print('\\n'.join(sorted(sys.modules)))"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@pytest.mark.slow
def test_every_import_is_allowed() -> None:
    """The harness imports no system; a system imports no other; an algorithm imports nothing of the harness."""
    assert broken(package_files()) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("folders", "unwanted"),
    [
        (["support", "simulator", "processes", "live"], ["hypothesis", "pytest", "_pytest", "rich"]),
        (["search", "report"], ["pytest", "_pytest"]),
        (["processes/tracer", "processes/executable"], ["simharness.processes.program"]),
        (["simulator/engine"], ["simharness.simulator.network.link_network"]),
    ],
)
def test_a_part_stays_independent(folders: list[str], unwanted: list[str]) -> None:
    """A saved file replays without Hypothesis, a sweep runs without pytest, and the engine works with any network."""
    prefixes = tuple(f"{name}." for name in unwanted)
    for folder in folders:
        files = {file: text for file, text in package_files().items() if file.startswith(f"simharness/{folder}/")}
        files = {file: text for file, text in files.items() if not file.startswith(SEARCH_SUPPORT)}
        assert files
        assert [edge for edge in edges(files) if f"{edge.target}.".startswith(prefixes)] == []


def test_the_core_does_not_name_its_extensions() -> None:
    """Not even in a string, from which it could load them."""
    extensions = own_package.extensions()
    assert extensions == ["consistency", "live", "processes", "services"]
    core = [package for package in LEVELS if package not in extensions]
    assert max(LEVELS[package] for package in core) < min(LEVELS[package] for package in extensions)
    reference = re.compile(rf"(simharness[./]|\{{PACKAGE\}})({'|'.join(extensions)})\b")
    assert [
        file for file, text in package_files().items() if file.split("/")[1] in core and reference.search(text)
    ] == []


def test_services_do_not_name_the_consistency_check() -> None:
    """Not even in a string: they find its code through its `Plugin`."""
    services = {file: text for file, text in package_files().items() if file.startswith("simharness/services/")}
    assert services
    assert [file for file, text in services.items() if re.search(r"simharness[./]consistency", text)] == []


@pytest.mark.slow
def test_no_cycle_passes_through_a_folder() -> None:
    harness = {file: text for file, text in package_files().items() if file.split("/")[1] in LEVELS}
    assert list(TopologicalSorter(sibling_graph(harness)).static_order())


@pytest.mark.slow
def test_no_module_imports_itself_through_others() -> None:
    """Not even within a folder is there an import cycle."""
    assert list(TopologicalSorter(module_graph(package_files())).static_order())


@pytest.mark.parametrize(
    ("file", "line", "good"),
    [
        ("simulator/run.py", "from simharness.support.units import U64_MAX", True),
        ("simulator/run.py", "from .engine import queue", True),
        ("simulator/run.py", "from ..search import judge", False),
        ("simulator/run.py", "def f():\n    from simharness.search import judge", False),
        ("simulator/run.py", "from simharness import search", False),
        ("simulator/run.py", "import simharness", False),
        ("simulator/run.py", "from simharness.systems.swim import node", False),
        ("search/judge.py", "from simharness.processes.host import terminal", False),
        ("services/search.py", "from simharness.services.guest.world import World", False),
        ("services/search.py", "from simharness.consistency.planner import ServicePlanner", False),
        ("services/guest/world.py", "from simharness.processes.guest import hooks", True),
        ("__init__.py", "from simharness.services.guest.world import World", True),
        ("__init__.py", "from simharness.systems.swim import node", False),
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
        ("systems/swim/node.py", "from simharness.host import Send", False),
        ("systems/swim/kind.py", "from simharness.host import Send", True),
        ("systems/swim/commands/swim.py", "from simharness.simulator.engine.engine import Engine", True),
        ("systems/swim/kind.py", "from simharness.systems.raft import raft", False),
        ("__main__.py", "from simharness.cli import main", True),
        ("novel/x.py", "from simharness.support.units import PPM", False),
    ],
)
def test_the_check_sees(file: str, line: str, *, good: bool) -> None:
    """Planted imports: each is judged by the rules, in every spelling; an unknown package may import nothing of ours."""
    assert (broken({f"simharness/{file}": line}) == []) is good


def test_a_cycle_through_a_folder_is_seen() -> None:
    """The two folders depend on each other, although no module is in a cycle."""
    files = {
        "simharness/search/left/a.py": "from simharness.search.right.b import x",
        "simharness/search/right/c.py": "from simharness.search.left.d import x",
    }
    with pytest.raises(CycleError):
        list(TopologicalSorter(sibling_graph(files)).static_order())


def test_each_package_says_where_to_start_reading() -> None:
    for package in [*LEVELS, "systems"]:
        folder = ROOT / "simharness" / package
        start = re.search(r"Start\swith\s`(.+?)`", folder.joinpath("__init__.py").read_text("utf-8"))
        assert start, package
        assert folder.joinpath(start[1]).exists(), package


def test_a_cycle_is_seen() -> None:
    """Two modules that load each other are a cycle, also if one import is deferred."""
    one, two = "simharness/simulator/one.py", "simharness/simulator/two.py"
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
                "simharness.simulator.engine.engine",
                "simharness.simulator.network.link_network",
            ],
        ),
        (
            "simharness.systems.swim.node",
            ["hypothesis", "simharness.support", "simharness.simulator"],
        ),
        (
            "simharness.simulator.engine.engine",
            ["hypothesis", "simharness.systems", "simharness.simulator.network.link_network"],
        ),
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
