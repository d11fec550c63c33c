"""Finds the private names of Hypothesis and pytest that the package uses.

Usage: `python -m tests.private_names [CHECKOUT]` prints them with their files, and counts them.

The search reads syntax, not types. It misses an attribute that has the name of a public one, such as `data`, and outside the
adapter one without an underscore.
"""

import ast
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import hypothesis

ADAPTER = "_hypothesis.py"
"""The modules of this name handle the internals of Hypothesis. Each attribute that they read counts, also without an underscore."""
_CHECK = "draws/compatibility.py"
"""It only looks for the adapter's names."""
_USERS = (ADAPTER, "search/", "stateful/", "services/", "consistency/", "report/", "pytest_plugin/", "cli/")
"""The parts that may import Hypothesis or pytest."""
_TOP_LEVEL = (*hypothesis.__all__, "strategies", "stateful")  # older versions do not list their submodules
_PUBLIC_IMPORTS = {
    "hypothesis": _TOP_LEVEL,
    "hypothesis.strategies": hypothesis.strategies.__all__,
    "hypothesis.stateful": (
        *("RuleBasedStateMachine", "Bundle", "consumes", "initialize", "invariant", "multiple", "precondition", "rule"),
        "run_state_machine_as_test",
    ),
    "hypothesis.errors": set(dir(hypothesis.errors)) - {"StopTest"},  # that one is a signal inside its engine
}
_PUBLIC_ATTRIBUTES = {
    *(set(_TOP_LEVEL) - {"is_hypothesis_test"}),  # the attribute of a test with that name is private
    *hypothesis.strategies.__all__,
    *(
        name
        for cls in (hypothesis.settings, hypothesis.Phase, hypothesis.Verbosity, hypothesis.HealthCheck)
        for name in dir(cls)
        if name[0] != "_"
    ),
    *(name for cls in (list, dict, str, bytes, Exception, hypothesis.Phase) for name in dir(cls) if name[0] != "_"),
    *("hypothesis", "inner_test", "fuzz_one_input"),  # documented attributes of a test with `@given`
    *(
        "_replace",
        "_asdict",
        "_fields",
        "_make",
        "_field_defaults",
        "_getframe",
        "parameters",
        "digest",
        "kwargs",
        "getvalue",
        "random",
        "choice",
    ),  # the standard library
}


def _defined(tree: ast.AST) -> Iterator[str]:
    """Yield the names of the functions, the members of classes and the attributes of `self` that a module defines."""
    for node in ast.walk(tree):
        match node:
            case (
                ast.FunctionDef(name)
                | ast.AsyncFunctionDef(name)
                | ast.Attribute(ast.Name("self" | "cls"), name, ast.Store())
            ):
                yield name
            case ast.ClassDef(body=body):
                targets = [item for line in body if not isinstance(line, ast.FunctionDef) for item in ast.walk(line)]
                yield from (item.id for item in targets if isinstance(item, ast.Name) and type(item.ctx) is ast.Store)


def _used(tree: ast.AST, known: set[str], *, is_adapter: bool) -> Iterator[str]:
    for node in ast.walk(tree):
        match node:
            case ast.ImportFrom(str(module), names) if module.partition(".")[0] in {"hypothesis", "_pytest"}:
                yield from (
                    f"{module}.{item.name}" for item in names if item.name not in _PUBLIC_IMPORTS.get(module, ())
                )
            case ast.Import(names):
                modules = [item.name for item in names if item.name.partition(".")[0] in {"hypothesis", "_pytest"}]
                yield from (module for module in modules if module not in _PUBLIC_IMPORTS)
            case ast.Constant(str(text)) if text.startswith(("_hypothesis_", "hypothesis_explicit")):
                yield f".{text}"
            case ast.Attribute(attr=name) | ast.Call(
                ast.Name("getattr" | "hasattr" | "setattr"), [_, ast.Constant(str(name)), *_]
            ) if name not in known and not name.startswith("__") and (is_adapter or name.startswith("_")):
                yield f".{name}"


def private_names(sources: Mapping[str, str]) -> set[tuple[str, str]]:
    """Return each use as (file, name). An attribute begins with a dot. `sources` has the text of each file of the package."""
    adapters = "\n".join(text for file, text in sources.items() if file.endswith(ADAPTER))
    joined = {file: text for file, text in sources.items() if not file.endswith((ADAPTER, _CHECK))} | {
        ADAPTER: adapters
    }
    trees = {file: ast.parse(text) for file, text in joined.items() if file.startswith(_USERS)}
    ours = {file: set(_defined(tree)) for file, tree in trees.items()}
    found = set()
    for file, tree in trees.items():
        own = {name for names in ours.values() for name in names if name.startswith("_")}
        own |= ours[file] - {
            "choices",
            "bundle",
        }  # the adapter wraps these attributes of Hypothesis under the same name
        found |= {(file, name) for name in _used(tree, own | _PUBLIC_ATTRIBUTES, is_adapter=file == ADAPTER)}
    return found


def sources_of(checkout: Path) -> dict[str, str]:
    """Return the text of each module of the package."""
    package = checkout / "simharness"
    return {file.relative_to(package).as_posix(): file.read_text("utf-8") for file in package.rglob("*.py")}


if __name__ == "__main__":
    uses = private_names(sources_of(Path(*sys.argv[1:])))
    sys.stdout.writelines(f"{file}: {name}\n" for file, name in sorted(uses))
    sys.stdout.write(f"{len({name for _, name in uses})} names\n")
