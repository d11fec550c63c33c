"""Code that rarely runs still names things that exist: benchmarks, nightly tests and the tests of real systems.

Most of these files cannot be imported here, because they need other packages. So the tests read their syntax trees.
"""

import ast
import re
import symtable
from collections.abc import Iterator
from functools import cache
from operator import attrgetter
from pathlib import Path

import pytest

import simharness as sim
from tests.documents import ROOT


def source_file(module: str) -> Path | None:
    """Return the file of a module of this repository, or None if it has no such module."""
    path = ROOT.joinpath(*module.split("."))
    return next((file for file in (path.with_suffix(".py"), path / "__init__.py") if file.exists()), None)


@cache
def global_names(module: str) -> list[str]:
    file = source_file(module)
    if file is None:
        return []
    return list(symtable.symtable(file.read_text("utf-8"), str(file), "exec").get_identifiers())


def missing_imports(tree: ast.AST) -> Iterator[str]:
    """Yield each name that is imported from the package or its tests, but does not exist there."""
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and str(node.module).split(".")[0] in ("simharness", "tests"):
            for alias in node.names:
                dotted_name = f"{node.module}.{alias.name}"
                if alias.name not in global_names(node.module) and source_file(dotted_name) is None:
                    yield dotted_name


def missing_public_names(tree: ast.AST) -> Iterator[str]:
    """Yield each expression such as `sim.host.Send` that has no value."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute):
            first, *attributes = ast.unparse(node).split(".")
            if first == "sim" and all(map(str.isidentifier, attributes)):
                try:
                    attrgetter(".".join(attributes))(sim)
                except AttributeError:
                    yield ast.unparse(node)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("find_missing", "folders"),
    [
        (missing_imports, ["tests", "properties", "examples"]),
        (missing_public_names, ["tests/benchmarks", "tests/services", "tests/processes", "properties", "examples"]),
    ],
)
def test_each_name_exists(find_missing, folders: list[str]) -> None:
    missing = []
    for folder in folders:
        for file in sorted(ROOT.joinpath(folder).rglob("*.py")):
            tree = ast.parse(file.read_text("utf-8"))
            missing += [f"{file.relative_to(ROOT)}: {name}" for name in find_missing(tree)]
    assert missing == []


def test_each_path_in_the_pages_for_contributors_exists() -> None:
    """A page may leave out the first folders of a path."""
    folders = ("simharness", "tests", "properties", "docs", "examples", "scenarios")
    paths = [str(path) for folder in folders for path in [ROOT / folder, *ROOT.joinpath(folder).rglob("*")]]
    for page in ("architecture.md", "guesses.md"):
        text = ROOT.joinpath("docs/internals", page).read_text("utf-8")
        named = [name.rstrip("/") for name in re.findall(r"`([\w/]+(?:\.py|/))`", text)]
        assert [name for name in named if not any(path.endswith(f"/{name}") for path in paths)] == [], page


def test_missing_names_are_found() -> None:
    tree = ast.parse("from simharness.support.units import NS_PER_S, GONE\nsim.load(sim.gone)")
    assert list(missing_imports(tree)) == ["simharness.support.units.GONE"]
    assert list(missing_public_names(tree)) == ["sim.gone"]
