"""Compiles modules with mypyc, in a copy of the package: `python compile_modules.py PATTERN...` beside `simharness/`.

It first adds to the copy what only the compiler needs. The additions replace empty lines and docstrings, so tracebacks keep their
line numbers.
"""

import ast
import os
import sys
from pathlib import Path

PACKAGE = Path("simharness")


def classes_of(tree):
    """Return the classes of a module."""
    return [node for node in tree.body if isinstance(node, ast.ClassDef)]


def subclassed(trees, compiled):
    """Return file and name of each class from which a module inherits that is not compiled, such as those of planted bugs."""
    bases = {}
    for path, tree in trees.items():
        imports = [node for node in tree.body if isinstance(node, ast.ImportFrom)]
        homes = {one.name: Path(f"{node.module.replace('.', '/')}.py") for node in imports for one in node.names}
        for node in classes_of(tree):
            bases[path, node.name] = {(homes.get(name, path), name) for name in map(ast.unparse, node.bases)}
    found = {key for key in bases if key[0] not in compiled}
    while more := {base for key in found for base in bases.get(key, ())} - found:
        found |= more
    return found


def make_native(node, lines):
    """Give a subclass of `Fields` its own constructor and comparison. Compiled code then reads its fields from a C struct.

    Do not mark it `acyclic`. With mypyc 2.5, such an object corrupts memory if it is freed inside a deeply nested value.
    """
    fields = [one for one in node.body if isinstance(one, ast.AnnAssign)]
    names = [one.target.id for one in fields]
    stores = "; ".join(f"self.{name} = {name}" for name in names)
    equal = " and ".join([f"isinstance(other, {node.name})", *(f"self.{name} == other.{name}" for name in names)])
    added = [
        f"class {node.name}:",
        f"    def __init__(self, {', '.join(map(ast.unparse, fields))}) -> None: {stores}",
        f"    def __eq__(self, other: object) -> bool: return {equal}",
    ]
    room = fields[0].lineno - node.lineno
    lines[node.lineno - 1 : fields[0].lineno - 1] = added + [""] * (room - len(added))


def prepared(text, open_classes):
    """Return the text of a module for the compiler. `open_classes` are the names of classes that have interpreted subclasses."""
    tree, lines = ast.parse(text), text.split("\n")
    lines[tree.body[0].end_lineno] = "from typing import TYPE_CHECKING"
    for node in reversed(classes_of(tree)):
        if node.name in open_classes:
            lines[node.lineno - 3] += "if TYPE_CHECKING: from mypy_extensions import mypyc_attr"
            lines[node.lineno - 2] += "@mypyc_attr(allow_interpreted_subclasses=True)"
        elif [*map(ast.unparse, node.bases)] == ["Fields"]:
            make_native(node, lines)
    return "\n".join(lines)


def main(patterns):
    """Compile the modules that match. The harness and each system become one library, so that a run loads only its own."""
    from mypyc.build import mypycify  # noqa: PLC0415  # tests of this file need no compiler
    from setuptools import setup  # noqa: PLC0415

    trees = {path: ast.parse(path.read_bytes()) for path in PACKAGE.rglob("*.py")}
    matching = {path for pattern in patterns for path in PACKAGE.glob(pattern) if path.name != "__init__.py"}
    # mypyc would ignore the keywords of a class, such as `frozen` of a msgspec Struct.
    compiled = sorted(path for path in matching if not any(node.keywords for node in classes_of(trees[path])))
    bases, libraries = subclassed(trees, compiled), {}
    for path in compiled:
        text = prepared(path.read_text(encoding="utf-8"), {name for home, name in bases if home == path})
        path.write_text(text, encoding="utf-8")
        libraries.setdefault(path.parts[2] if path.parts[1] == "systems" else "harness", []).append(str(path))
    options = ["--config-file=", "--follow-imports=silent", "--ignore-missing-imports"]
    modules = mypycify(
        [*options, *map(str, compiled)],
        separate=[(paths, f"simharness._{name}") for name, paths in libraries.items()],
        opt_level=os.environ.get("MYPYC_OPT_LEVEL", "2"),
        debug_level="0",
    )
    for module in modules:  # they share one list; the random streams rely on the first flag
        module.extra_compile_args = [*module.extra_compile_args, "-fwrapv", "-fvisibility=hidden", "-fno-plt"]
    arguments = ["build_ext", "--inplace", f"--parallel={os.cpu_count() or 1}"]
    setup(name="compiled", packages=[], ext_modules=modules, script_args=arguments)


if __name__ == "__main__":
    main(sys.argv[1:])
