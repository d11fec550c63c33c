"""Find the definitions of the public names, for the API reference (`api_pages.py`) and its test.

The *overview*, `reference/api.md`, lists these names. We parse the source instead of inspecting the
objects, because at run time attributes and compiled code have no docstrings, and an alias such as
`Mutation` has become a union of dozens of classes.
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
"""Matches a list item of the overview, with its continuation lines. The groups are its heading and its names."""
NAME = re.compile(r"`([\w.]+)`")
LISTED = [
    name
    for _, names in ITEM.findall(ROOT.joinpath("docs/reference/api.md").read_text("utf-8"))
    for name in NAME.findall(names)
]
"""Every name in the overview, relative to the package, such as `fault.PeerKill`."""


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
        attributes = []
        if "__init__" in body:
            in_constructor = definitions(body["__init__"].node.body, self.module)
            attributes = [item for item in in_constructor.values() if item.docstring]
        return [item for item in (*attributes, *body.values()) if item.is_public]

    @property
    def is_public(self) -> bool:
        """Whether the reference shows this definition. A docstring can opt out with Sphinx's `:meta private:`."""
        return not self.name.startswith(("_", "law_", "test_")) and ":meta private:" not in self.docstring


def _read_definitions(body: list[ast.stmt], module: str) -> Iterator[Definition]:
    for node, following in pairwise([*body, None]):
        if isinstance(node, ast.ClassDef | ast.FunctionDef):
            yield Definition(node.name, node, ast.get_docstring(node) or "", module)
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            name = ast.unparse(target).removeprefix("self.")
            # By convention, a string right after an assignment is its docstring.
            docstring = ""
            if isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant):
                docstring = inspect.cleandoc(following.value.value)
            yield Definition(name, node, docstring, module)


def definitions(body: list[ast.stmt], module: str) -> dict[str, Definition]:
    """Return the definitions in a block by name. The last definition wins, which skips `@overload` stubs."""
    return {item.name: item for item in _read_definitions(body, module) if "setter" not in item.decorators}


@cache
def _parse_module(module: str) -> ast.Module:
    return ast.parse(ROOT.joinpath(module.replace(".", "/") + ".py").read_bytes())


@cache
def top_level(module: str) -> dict[str, Definition]:
    """Return the definitions in a module."""
    return definitions(_parse_module(module).body, module)


def find(listed: str) -> Definition:
    """Return the definition of a name in the overview."""
    module = f"simharness.{listed}"
    if module in public_modules():
        return Definition(listed, _parse_module(module), ast.get_docstring(_parse_module(module)), module)
    public_module, _, name = module.rpartition(".")
    is_plugin = public_module not in public_modules()
    module = public_module if is_plugin else origins(public_module)[name]
    if is_plugin or name not in top_level(module):
        # That module only re-exports the name, so ask the object where it was defined.
        module = getattr(import_module(module), name).__module__
    return top_level(module)[name]
