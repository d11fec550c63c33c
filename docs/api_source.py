"""Reads the public names from the source, for the API reference and its test.

At run time, attributes and compiled code have no docstrings, and an alias such as `Mutation` is a union of 33 classes.
"""

import ast
import inspect
import re
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from simharness.support.public_names import origins, public_modules

ROOT = Path(__file__).parent.parent
ITEM = re.compile(r"^- ([^:]+): (.*(?:\n  .*)*)", re.MULTILINE)
"""A line of the overview: a heading, and its names."""
NAME = re.compile(r"`([\w.]+)`")
LISTED = [
    name
    for _, names in ITEM.findall(ROOT.joinpath("docs/reference/api.md").read_text("utf-8"))
    for name in NAME.findall(names)
]


class Definition(NamedTuple):
    """A class, a function or an assignment."""

    name: str
    node: ast.AST
    docstring: str
    module: str

    @property
    def decorators(self) -> list[str]:
        """The last name of each decorator, such as `property`."""
        return [ast.unparse(item).rpartition(".")[2] for item in getattr(self.node, "decorator_list", ())]

    @property
    def members(self) -> list["Definition"]:
        """The public members of a class, with the documented attributes that its constructor sets."""
        if not isinstance(self.node, ast.ClassDef):
            return []
        body = definitions(self.node.body, self.module)
        of_instance = [
            item
            for item in definitions(getattr(body.get("__init__"), "node", _EMPTY).body, self.module).values()
            if item.docstring
        ]
        return [item for item in (*of_instance, *body.values()) if item.is_public]

    @property
    def is_public(self) -> bool:
        """Whether the reference shows it. `:meta private:` is Sphinx' mark for a name that only the harness uses."""
        return not self.name.startswith(("_", "law_", "test_")) and ":meta private:" not in self.docstring


_EMPTY = ast.Module([], [])


def _read(body: list[ast.stmt], module: str) -> Iterator[Definition]:
    for node, following in pairwise([*body, None]):
        if isinstance(node, ast.ClassDef | ast.FunctionDef):
            yield Definition(node.name, node, ast.get_docstring(node) or "", module)
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            name = ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target).removeprefix("self.")
            is_text = isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant)
            yield Definition(name, node, inspect.cleandoc(following.value.value) if is_text else "", module)


def definitions(body: list[ast.stmt], module: str) -> dict[str, Definition]:
    """Return the definitions in a module, a class or a constructor. Of overloads, the last one is the implementation."""
    return {item.name: item for item in _read(body, module) if "setter" not in item.decorators}


@cache
def _tree(module: str) -> ast.Module:
    return ast.parse(ROOT.joinpath(module.replace(".", "/") + ".py").read_bytes())


@cache
def top_level(module: str) -> dict[str, Definition]:
    """Return the definitions in a module."""
    return definitions(_tree(module).body, module)


def find(listed: str) -> Definition:
    """Return the definition of a name in the overview."""
    module = f"simharness.{listed}"
    if module in public_modules():
        return Definition(listed, _tree(module), ast.get_docstring(_tree(module)), module)
    public_module, _, name = module.rpartition(".")
    module = origins(public_module)[name]
    return top_level(module).get(name) or top_level(getattr(import_module(module), name).__module__)[name]
