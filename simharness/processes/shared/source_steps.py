"""Work out from a file's source code what importing it would do, as a sequence of *steps*.

`module_search.py` follows these steps to choose the libraries that can be imported before a program
starts. It must stop at an *import change*: code that puts a directory at the front of `sys.path`, or
that monkey-patches the standard library. Later imports must see such a change.

    from flask import Flask        # "flask", "flask.Flask"
    config.load()                  # Call("load")
    sys.path.insert(0, "vendor")   # IMPORT_CHANGE

The analysis is approximate, and may repeat a step. A missed import or a spurious change only makes
the program start more slowly. A peer notices a missed change (`guest/stale_imports.py`).

A `package` argument is the package against which relative imports are resolved.
"""

import ast
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

IMPORT_CHANGE: Final = "(an import change)"
_CHANGE_PATTERNS: Final = (
    r"sys\.path\.insert\(",
    r"sys\.path(\[[\d:]*\])? *=(?!=)",  # sys.path = ..., or sys.path[:0] = ...
    r"(patch_all|monkey_patch|monkey\.patch_\w+)\(",  # gevent and eventlet
)
_CHANGE: Final = re.compile(rf"\b({'|'.join(_CHANGE_PATTERNS)})")


class Call(NamedTuple):
    """A call that a module makes on import, with the last part of the function's name."""

    name: str


Step = str | Call
"""An absolute dotted name that is imported, `IMPORT_CHANGE`, or a call."""


def steps_of_file(source: bytes, package: str) -> Iterator[Step]:
    """Yield the `_steps` of a file, and then the attributes of imported modules that it uses.

    Yield nothing if the file is not valid Python.
    """
    tree = parse_source(source)
    statements = list(top_level_statements(tree.body))
    yield from _steps(tree.body, package)
    aliases = [alias for node in statements if isinstance(node, ast.Import) for alias in node.names]
    modules = {alias.asname or alias.name: alias.name for alias in aliases}
    for used in ast.walk(tree):
        if isinstance(used, ast.Attribute) and isinstance(used.value, ast.Name) and used.value.id in modules:
            yield f"{modules[used.value.id]}.{used.attr}"


def _steps(body: Sequence[ast.stmt], package: str) -> Iterator[Step]:
    """Yield the imports, calls and import changes outside of functions, in their order."""
    for node in body:
        if _only_starts_program(node):
            yield from imported_by(top_level_statements([node]), package)
            continue
        if isinstance(node, ast.If | ast.Try):
            yield from _steps(node.body, package)
        else:
            yield from imported_by([node], package)
        # Imports count only in the first branch, but changes and calls count in every branch.
        for part in _outside_functions(node):
            if isinstance(part, ast.Call | ast.Assign) and _has_change(part):
                yield IMPORT_CHANGE
        yield from _calls_in(_outside_functions(node))


def _only_starts_program(node: ast.stmt) -> bool:
    """Return whether a statement is a `__main__` guard that imports nothing."""
    is_main = isinstance(node, ast.If) and ast.unparse(node.test) == "__name__ == '__main__'"
    return is_main and not any(isinstance(part, ast.Import | ast.ImportFrom) for part in ast.walk(node))


def _outside_functions(node: ast.AST) -> Iterator[ast.AST]:
    if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        yield node
        for child in ast.iter_child_nodes(node):
            yield from _outside_functions(child)


def _calls_in(nodes: Iterable[ast.AST]) -> list[Call]:
    return [Call(ast.unparse(node.func).rpartition(".")[2]) for node in nodes if isinstance(node, ast.Call)]


def mentions_change(source: bytes) -> bool:
    """Return whether any text in a file looks like an import change."""
    return bool(_CHANGE.search(source.decode("latin-1")))


def _has_change(node: ast.AST) -> bool:
    return bool(_CHANGE.search(ast.unparse(node)))


class ImportChanges:
    """Knows which steps make an import change, directly or through calls, in the modules added so far.

    Functions are matched by their bare name. If one `setup` makes a change, every call of a `setup` counts.
    """

    def __init__(self, main: bytes) -> None:
        self.first_module = "__main__" if mentions_change(main) else None
        """The first module with a change anywhere in its source, even in a function that is never called."""
        self._changing_steps: set[Step] = {IMPORT_CHANGE}
        self._callers: dict[Step, list[Call]] = {}
        """The reversed call graph: for each step, the functions that contain it."""
        self._unanalysed_sources: list[bytes] = []
        self._extend_call_graph(main)

    def is_change(self, step: Step) -> bool:
        """Return whether a step may make an import change."""
        return step in self._changing_steps

    def add_module(self, name: str, source: bytes) -> None:
        """Take a module's functions into account. Call this before asking about the module's steps."""
        if not self.first_module and mentions_change(source):
            self.first_module = name
        self._unanalysed_sources.append(source)
        # Most projects make no change at all, and never need the call graph.
        while self.first_module and self._unanalysed_sources:
            self._extend_call_graph(self._unanalysed_sources.pop())

    def _extend_call_graph(self, source: bytes) -> None:
        changing_calls = []
        for call, steps in _definitions(source):
            for step in steps:
                self._callers.setdefault(step, []).append(call)
            if not self._changing_steps.isdisjoint(steps):
                changing_calls.append(call)
        for call in changing_calls:  # the list grows, because the callers make the change too
            self._changing_steps.add(call)
            changing_calls += self._callers.pop(call, ())


@lru_cache(maxsize=4096)
def _definitions(source: bytes) -> Sequence[tuple[Call, Sequence[Step]]]:
    """Return each function, class and renamed import of a file, with the calls or the change that it makes."""
    definitions: list[tuple[Call, Sequence[Step]]] = []
    may_change = mentions_change(source)
    for node in ast.walk(parse_source(source)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            changes = may_change and _has_change(node)
            definitions.append((Call(node.name), [IMPORT_CHANGE] if changes else _calls_in(ast.walk(node))))
        elif isinstance(node, ast.alias) and node.asname:
            definitions.append((Call(node.asname), [Call(node.name)]))
    return definitions


def parse_source(source: bytes) -> ast.Module:
    """Parse a file. Invalid Python gives an empty module."""
    try:
        return ast.parse(source)
    except (SyntaxError, ValueError):
        return ast.Module([], [])


def imported_by(statements: Iterable[ast.stmt], package: str) -> Iterator[str]:
    """Yield the imported names and direct changes of simple statements. `from a import b` gives `a` and `a.b`."""
    for node in statements:
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parts = package.split(".")
            base = ".".join(parts[: len(parts) - node.level + 1]) if node.level else ""
            stem = ".".join(part for part in (base, node.module) if part)
            yield stem
            yield from (f"{stem}.{alias.name}" for alias in node.names)
        elif isinstance(node, ast.Expr | ast.Assign) and _has_change(node):
            yield IMPORT_CHANGE


def top_level_statements(body: list[ast.stmt]) -> Iterator[ast.stmt]:
    """Yield the statements of a module, also those directly below `if` and `try`."""
    for node in body:
        yield from top_level_statements(node.body) if isinstance(node, ast.If | ast.Try) else (node,)
