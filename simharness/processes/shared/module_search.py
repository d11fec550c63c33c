"""Find a program's modules and their imports by reading source code, without importing anything.

Peers are forked from a *template* process that has already imported their libraries. The
`imports_of*` functions choose those libraries: they follow imports through the project's modules,
and collect the installed modules that they reach. Missing a library only makes starts slower.

The search stops at an *import change* (a new directory at the front of `sys.path`, or monkey
patches), because later imports must see that change. For this `app.py`, `imports_of("app")` has
`flask` in its `packages` but not `redis`, and `changed_by` is "app":

    import flask, sys
    sys.path.insert(0, "vendor")
    import redis

This is only a prediction. If it stops too late, the peer notices (`guest/stale_imports.py`).
`source_steps.py` reduces each file to *steps*: imported names, `Call`s and the marker
`IMPORT_CHANGE`, in source order. This module locates the files and follows their steps.
"""

import ast
import os
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

from simharness.processes.shared.assigned_variables import assigned_variables
from simharness.processes.shared.source_steps import (
    IMPORT_CHANGE,
    Call,
    ImportChanges,
    Step,
    imported_by,
    mentions_change,
    parse_source,
    steps_of_file,
    top_level_statements,
)
from simharness.support import own_package
from simharness.support.project import installed_module, is_library_file

SEARCHED: Final = "in the working directory or on the Python path"
_MODULE_ARGUMENT: Final = re.compile(r"(?:--?[\w-]+=)?([A-Za-z_]\w*(?:\.\w+)*)(?::.*)?")
_SEARCH_CHANGE: Final = re.compile(r"\bsys\.((meta_)?path\b|modules\[.*\] *=(?!=))|\baddsitedir\(")
"""Any use of `sys.path`, `sys.meta_path` or `addsitedir`, or an assignment into `sys.modules`."""
_DOTTED_NAME: Final = re.compile(r"[A-Za-z_]\w*(\.\w+)+")
_SETTINGS_VARIABLE: Final = re.compile(
    rb"""(?:os\.)?environ(?:\.setdefault\(\s*|\[)["'](\w+)["'](?:,\s*|\] = )["']([\w.]+)["'](?:,?\s*\)|$)""",
    re.MULTILINE,
)
"""Captures the name and value in `environ.setdefault("NAME", "a.b")` or `environ["NAME"] = "a.b"`."""


def search_path() -> list[str]:
    """Return the search path for modules of programs: the working directory, then the path of this process."""
    return list(dict.fromkeys(os.path.abspath(path) for path in ("", *sys.path)))  # noqa: PTH100  # `sys.path` holds texts


def extend_search_path(directories: Iterable[str]) -> None:
    """Add the directories of the setting `python_path` to the search path of this process, which peers inherit."""
    sys.path += [path for path in dict.fromkeys(map(os.path.abspath, directories)) if path not in search_path()]


def missing_module(name: str) -> str | None:
    """Return the first part of a module's name that cannot be found, or None if the module exists."""
    for prefix in (*_parent_packages(name), name):
        if not _is_built_in(prefix) and _find_spec(prefix, search_path()) is None:
            return prefix
    return None


def wrong_preload(names: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield (field, rule) for each entry of the setting `preload` that names no module."""
    for index, name in enumerate(names):
        if not all(part.isidentifier() for part in name.split(".")):
            yield f"preload[{index}]", "must be the name of a module"
        elif (missing := missing_module(name)) is not None:
            yield f"preload[{index}]", f"there is no module {missing!r} {SEARCHED}"


Settings = dict[str, str]
"""Environment variables whose value is a project module, such as `DJANGO_SETTINGS_MODULE`.

A search that is given this dictionary adds such variables when the program sets them. The caller can
then share the imports of those modules too.
"""


class ProgramImports(NamedTuple):
    """What a template can import for a program."""

    packages: tuple[str, ...]
    """The installed modules that the program's own modules import at the top, in the order of import."""
    changed_by: str | None
    """The first module with code that makes an import change, if there is one."""
    is_installed: bool = False
    """Whether the program's entry module is itself installed."""
    variables: tuple[str, ...] = ()
    """The environment variables that the program seems to change."""

    @property
    def allows_others(self) -> bool:
        """Whether a shared template may import the libraries of other programs first."""
        return not (self.changed_by or self.is_installed)


def imports_of(module: str, settings: Settings | None = None) -> ProgramImports:
    """Return the imports of a program.

    A module belongs to the program if it is part of the project. `packages` also has the attributes of installed
    modules that the program uses, such as `websockets.connect`: some packages import a submodule on the first use of an attribute.

    `packages` ends at the program's first import change, because the modules after that point must see the change.
    """
    imports = _follow_imports([module], b"", search_path(), settings)
    others = tuple([name for name in imports.packages if name != module])
    return imports._replace(packages=others, is_installed=module in imports.packages)


def imports_of_code(source: bytes, directory: str = "", settings: Settings | None = None) -> ProgramImports:
    """Return the imports of the code of `__main__`. Modules are also looked for in `directory`."""
    path = [directory, *search_path()] if directory else search_path()
    return _follow_imports(list(steps_of_file(source, "")), source, path, settings)


def imports_of_script(path: Path, settings: Settings | None = None) -> ProgramImports:
    """Return the imports of `python PATH`."""
    return imports_of_code(_read_source(path), str(path.resolve().parent), settings)


def imports_of_main(module: str, settings: Settings | None = None) -> ProgramImports:
    """Return the imports of `python -m MODULE`. The module that runs is not among them, also if it is installed."""
    name = f"{module}.__main__" if _find_spec(f"{module}.__main__", search_path()) else module
    spec = _find_spec(name, search_path())
    source = _read_source(Path(spec.origin)) if spec is not None and spec.origin else b""
    return _follow_imports(
        [*_parent_packages(name), *steps_of_file(source, name.rpartition(".")[0])], source, search_path(), settings
    )


def with_arguments(
    imports: ProgramImports, arguments: Iterable[str], settings: Settings | None = None
) -> ProgramImports:
    """Add the imports of the project's modules that the arguments of a launcher name, as in `uvicorn app:app`."""
    for module in filter(None, map(module_in_argument, arguments)):
        if not imports.changed_by and _is_of_project(module):  # later imports must see such a change
            imports = _merge_imports(imports, imports_of(module, settings))
    return imports


def settings_in(variables: Iterable[tuple[str, str]]) -> Settings:
    """Return the variables that name a module of the project. A name without a dot may well be that of a role or a database."""
    return {name: value for name, value in variables if _DOTTED_NAME.fullmatch(value) and _is_of_project(value)}


def with_settings(imports: ProgramImports, settings: Settings) -> ProgramImports:
    """Add the imports of the settings modules, and of modules that they name in strings such as `"site.urls"`."""
    if imports.changed_by:
        return imports
    return _merge_imports(
        imports, _follow_imports(list(settings.values()), b"", search_path(), settings, follows_strings=True)
    )


def _merge_imports(first: ProgramImports, second: ProgramImports) -> ProgramImports:
    packages = tuple(dict.fromkeys((*first.packages, *second.packages)))
    variables = (*first.variables, *second.variables)
    return first._replace(packages=packages, changed_by=second.changed_by, variables=variables)


def imports_of_function(name: str) -> list[str]:
    """Return the unconditional imports of the function `module.function`, up to its first import change."""
    module, _, function = name.rpartition(".")
    file = file_of(module, search_path()) or ""
    definitions = parse_source(_read_source(Path(file))).body if file.endswith(".py") else []
    body = next((node.body for node in definitions if isinstance(node, ast.FunctionDef) and node.name == function), [])
    names = imported_by(body, _package_of(module, file))
    return list(takewhile(IMPORT_CHANGE.__ne__, names))


def is_launcher(module: str) -> bool:
    """Return whether a module belongs to a third-party package, which may load the project as `gunicorn` does."""
    spec = _find_spec(module.partition(".")[0], search_path())
    if spec is None or spec.name in sys.stdlib_module_names:
        return False
    return _is_installed(spec) and not str(spec.origin).startswith(own_package.PACKAGE)


def module_in_argument(argument: str) -> str | None:
    """Return the module that an argument may name, as `shop.api:app` and `--app=shop` do."""
    match = _MODULE_ARGUMENT.fullmatch(argument)
    return match[1] if match else None


def file_of(module: str, path: list[str]) -> str | None:
    """Return the file of a module in these directories. None if there is none, also for a namespace package."""
    spec = _find_spec(module, path) if module else None
    return None if spec is None else spec.origin


def direct_imports(module: str, path: list[str]) -> list[str]:
    """Return a module's parent packages, and the names that it imports outside of functions."""
    file = file_of(module, path)
    if file is None or not file.endswith(".py"):
        return []
    package = _package_of(module, file)
    names = (*_parent_packages(module), *steps_of_file(_read_source(Path(file)), package))
    return [name for name in dict.fromkeys(names) if isinstance(name, str) and name != IMPORT_CHANGE]


def unconditional_imports(module: str, file: str) -> list[str]:
    """Return the names that a module imports outside of any block, each preceded by its parent packages."""
    body = parse_source(_read_source(Path(file))).body if file.endswith(".py") else []
    statements = [node for node in body if isinstance(node, ast.Import | ast.ImportFrom)]
    names = imported_by(statements, _package_of(module, file))
    return [part for name in names for part in (*_parent_packages(name), name)]


def may_affect_imports(file: str) -> bool:
    """Tell whether any code of a module makes an import change, or otherwise changes what an import finds."""
    source = _read_source(Path(file)) if file.endswith(".py") else b""
    return mentions_change(source) or bool(_SEARCH_CHANGE.search(source.decode("latin-1")))


def makes_import_change(file: str) -> bool:
    """Tell whether a module makes an import change outside of functions."""
    return IMPORT_CHANGE in imported_by(top_level_statements(parse_source(_read_source(Path(file))).body), "")


def has_distributions(directory: Path) -> bool:
    """Tell whether an installer has put packages into a directory."""
    return bool(sorted(directory.glob("*.dist-info")))


def _package_of(module: str, file: str) -> str:
    """Return the package against which a module's relative imports are resolved."""
    return module if file.endswith("__init__.py") else module.rpartition(".")[0]


def _is_of_project(module: str) -> bool:
    """Tell whether a module exists and belongs to the project."""
    spec = _find_spec(module, search_path())
    return spec is not None and not _is_installed(spec)


def _is_installed(spec: ModuleSpec) -> bool:
    """Return whether a module is a library rather than project code. Modules without Python source count too."""
    if spec.origin is not None and spec.origin.endswith(".py") and installed_module(spec.origin):
        return is_library_file(spec.origin)
    # Our own package counts as installed in a checkout too.
    prefixes = (f"{sys.prefix}{os.sep}", f"{sys.base_prefix}{os.sep}", own_package.PACKAGE)
    if spec.origin is None or not spec.origin.endswith(".py") or spec.origin.startswith(prefixes):
        return True
    # `PYTHONPATH` or a `.pth` file may name the packages of another environment.
    roots = [root for root in search_path() if spec.origin.startswith(f"{root}{os.sep}")]
    return bool(roots) and has_distributions(Path(max(roots, key=len)))


def _follow_imports(
    steps: list[Step],
    main: bytes,
    path: list[str],
    settings: Settings | None = None,
    *,
    follows_strings: bool = False,
) -> ProgramImports:
    """Follow steps depth first, and return the installed modules reached before an import change.

    Args:
        steps: Where to begin.
        main: The source of `__main__`, if the steps come from there. Otherwise empty.
        path: The directories in which to look for modules.
        settings: Updated in place. See `Settings`.
        follows_strings: Also treat strings such as `"site.urls"` as imports.
    """
    _add_settings(main, settings)
    variables = assigned_variables(main, Path(path[0]))
    changes = ImportChanges(main)
    packages: dict[str, None] = {}  # an ordered set
    visited: set[str] = set()
    pending = steps[::-1]  # a stack
    while pending:
        step = pending.pop()
        if changes.is_change(step):
            break
        if isinstance(step, Call) or step in visited:
            continue
        name = step
        visited.add(name)
        parent = name.rpartition(".")[0]
        spec = None if _is_built_in(name) else _find_spec(name, path)
        if spec is None:
            if parent in packages:  # an attribute of an installed module
                packages[name] = None
        elif _is_installed(spec):
            packages[name] = None
        else:
            source = _read_source(Path(str(spec.origin)))
            _add_settings(source, settings)
            variables += assigned_variables(source, Path(str(spec.origin)).parent)
            changes.add_module(name, source)
            package = name if spec.submodule_search_locations else parent
            named_modules = _modules_in_strings(source, path) if follows_strings else ()
            pending += reversed([*_parent_packages(name), *steps_of_file(source, package), *named_modules])
    return ProgramImports(tuple(packages), changes.first_module, variables=tuple(variables))


def _add_settings(source: bytes, settings: Settings | None) -> None:
    """Add the `Settings` that a file assigns to `settings`. Existing values win, as with `setdefault`."""
    if settings is None:
        return
    assignments = [(name.decode(), value.decode()) for name, value in _SETTINGS_VARIABLE.findall(source)]
    for name, module in settings_in(assignments).items():
        settings.setdefault(name, module)


def _modules_in_strings(source: bytes, path: list[str]) -> Iterator[str]:
    """Yield the modules that strings in a file's top-level assignments name, with or without an attribute."""
    assignments = [
        node for node in parse_source(source).body if isinstance(node, ast.Assign | ast.AnnAssign | ast.AugAssign)
    ]
    for node in [node for assignment in assignments for node in ast.walk(assignment)]:
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and _DOTTED_NAME.fullmatch(node.value):
            # A package alone is not enough: "redis.internal" is a host.
            names = [
                name for name in (node.value, node.value.rpartition(".")[0]) if "." in name and _find_spec(name, path)
            ]
            yield from names[:1]


def _read_source(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""


def _parent_packages(name: str) -> list[str]:
    parts = name.split(".")
    return [".".join(parts[:length]) for length in range(1, len(parts))]


def _is_built_in(name: str) -> bool:
    return name in sys.builtin_module_names


def _find_spec(name: str, path: list[str]) -> ModuleSpec | None:
    parent, _, stem = name.rpartition(".")
    if not parent:
        return PathFinder.find_spec(name, path)
    spec = _find_spec(parent, path)
    locations = None if spec is None else spec.submodule_search_locations
    # Search for the last part of the name only. With the full name, the parent of a namespace package would have to be imported.
    return None if locations is None else PathFinder.find_spec(stem, locations)
