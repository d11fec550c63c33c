"""Find a program's modules and their imports by reading source code, without importing anything.

Peers are forked from a *template* process that has already imported their libraries. The
`imports_of*` functions choose those libraries: they follow imports through the project's modules,
and collect the installed modules that they reach. Missing a library only makes starts slower.

The search stops where the program *changes the environment* (variables, `sys.path` or monkey
patches), because later imports must see that change. A module is analysed as a sequence of *steps*:
imported names, `_Call`s, and the marker `_ENVIRONMENT_CHANGED`.
"""

import ast
import os
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from importlib.machinery import ModuleSpec, PathFinder
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

from simharness.support import own_package
from simharness.support.project import installed_module, is_library_file

SEARCHED: Final = "in the working directory or on the Python path"
_MODULE_ARGUMENT: Final = re.compile(r"(?:--?[\w-]+=)?([A-Za-z_]\w*(?:\.\w+)*)(?::.*)?")
_ENVIRONMENT_CHANGED: Final = "(the environment is changed)"
_ENVIRONMENT_CHANGE: Final = re.compile(
    r"\b(environb?(\[.*\] *[|+]?=(?!=)| *\|=|\.(setdefault|update|pop|popitem|clear)\()|del [\w.]*\benvironb?\["
    r"|(putenv|unsetenv|load_dotenv|read_env)\(|sys\.path(\.insert\(|(\[[\d:]*\])? *=(?!=))"
    r"|(patch_all|monkey_patch|monkey\.patch_\w+)\()"
)
"""A change that later imports must see: to the variables, to the front of `sys.path`, or by monkey-patching."""
_ENVIRON: Final = ("environ", "environb")
_SEARCH_CHANGE: Final = re.compile(r"\bsys\.((meta_)?path\b|modules\[.*\] *=(?!=))|\baddsitedir\(")
_DOTTED_NAME: Final = re.compile(r"[A-Za-z_]\w*(\.\w+)+")
_SETTINGS_VARIABLE: Final = re.compile(
    rb"""(?:os\.)?environ(?:\.setdefault\(\s*|\[)["'](\w+)["'](?:,\s*|\] = )["']([\w.]+)["'](?:,?\s*\)|$)""",
    re.MULTILINE,
)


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

A search that is given this dictionary adds such variables when the program sets them, instead of
stopping there. The caller must then not share any import that reads one of these variables.
"""


class ProgramImports(NamedTuple):
    """What a template can import for a program."""

    packages: tuple[str, ...]
    """The installed modules that the program's own modules import at the top, in the order of import."""
    changed_by: str | None
    """The first module with code that changes the environment, if there is one."""
    is_installed: bool = False
    """Whether the program's entry module is itself installed."""

    @property
    def allows_others(self) -> bool:
        """Whether a shared template may import the libraries of other programs first."""
        return not (self.changed_by or self.is_installed)


class _Call(NamedTuple):
    """A call that a module makes on import, with the last part of the function's name."""

    name: str


def imports_of(module: str, settings: Settings | None = None) -> ProgramImports:
    """Return the imports of a program.

    A module belongs to the program if it is part of the project. `packages` also has the attributes of installed
    modules that the program uses, such as `websockets.connect`: some packages import a submodule on the first use of an attribute.

    `packages` ends where the program changes its environment, because the modules after that point must see the change.
    """
    packages, changed_by, _ = _follow_imports([module], b"", search_path(), settings)
    others = tuple([name for name in packages if name != module])
    return ProgramImports(others, changed_by, is_installed=module in packages)


def imports_of_code(source: bytes, directory: str = "", settings: Settings | None = None) -> ProgramImports:
    """Return the imports of the code of `__main__`. Modules are also looked for in `directory`."""
    source = _without_settings(source, settings)
    path = [directory, *search_path()] if directory else search_path()
    return _follow_imports(list(_imports(source, "")), source, path, settings)


def imports_of_script(path: Path, settings: Settings | None = None) -> ProgramImports:
    """Return the imports of `python PATH`."""
    return imports_of_code(_read_source(path), str(path.resolve().parent), settings)


def imports_of_main(module: str, settings: Settings | None = None) -> ProgramImports:
    """Return the imports of `python -m MODULE`. The module that runs is not among them, also if it is installed."""
    name = f"{module}.__main__" if _find_spec(f"{module}.__main__", search_path()) else module
    spec = _find_spec(name, search_path())
    source = _without_settings(_read_source(Path(spec.origin)), settings) if spec is not None and spec.origin else b""
    return _follow_imports(
        [*_parent_packages(name), *_imports(source, name.rpartition(".")[0])], source, search_path(), settings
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
    return first._replace(packages=packages, changed_by=second.changed_by)


def imports_of_function(name: str) -> list[str]:
    """Return the unconditional imports of the function `module.function`, up to its first change of the environment."""
    module, _, function = name.rpartition(".")
    file = file_of(module, search_path()) or ""
    definitions = _parse(_read_source(Path(file))).body if file.endswith(".py") else []
    body = next((node.body for node in definitions if isinstance(node, ast.FunctionDef) and node.name == function), [])
    names = _imported_by(body, _package_of(module, file))
    return list(takewhile(_ENVIRONMENT_CHANGED.__ne__, names))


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
    names = (*_parent_packages(module), *_imports(_read_source(Path(file)), package))
    return [name for name in dict.fromkeys(names) if isinstance(name, str) and name != _ENVIRONMENT_CHANGED]


def unconditional_imports(module: str, file: str) -> list[str]:
    """Return the names that a module imports outside of any block, each preceded by its parent packages."""
    body = _parse(_read_source(Path(file))).body if file.endswith(".py") else []
    statements = [node for node in body if isinstance(node, ast.Import | ast.ImportFrom)]
    names = _imported_by(statements, _package_of(module, file))
    return [part for name in names for part in (*_parent_packages(name), name)]


def may_affect_imports(file: str) -> bool:
    """Tell whether any code of a module changes the environment, or what an import finds."""
    source = _read_source(Path(file)).decode("latin-1") if file.endswith(".py") else ""
    return bool(_ENVIRONMENT_CHANGE.search(source) or _SEARCH_CHANGE.search(source))


def changes_environment_on_import(file: str) -> bool:
    """Tell whether a module changes the environment outside of functions."""
    return _ENVIRONMENT_CHANGED in _imported_by(_statements(_parse(_read_source(Path(file))).body), "")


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
    names: list[str | _Call],
    main: bytes,
    path: list[str],
    settings: Settings | None = None,
    *,
    follows_strings: bool = False,
) -> ProgramImports:
    """Follow the steps of the source code `main` depth first, and return the installed modules that they reach."""
    packages: dict[str, None] = {}
    visited: dict[str, None] = {}
    pending = names[::-1]
    changed_by = "__main__" if _ENVIRONMENT_CHANGE.search(main.decode("latin-1")) else None
    if _aliases_environ(main):
        return ProgramImports((), "__main__")
    unanalysed_sources: list[bytes] = []
    changes = _ChangingCalls(main)
    while pending and (name := pending.pop()) not in changes.found:
        if isinstance(name, _Call) or name in visited:
            continue
        visited[name] = None
        spec = None if _is_built_in(name) else _find_spec(name, path)
        if spec is None:
            if name.rpartition(".")[0] in packages:  # an attribute of an installed module
                packages[name] = None
            continue
        if _is_installed(spec):
            packages[name] = None
        else:
            package = name if spec.submodule_search_locations else name.rpartition(".")[0]
            source = _without_settings(_read_source(Path(str(spec.origin))), settings)
            if not changed_by and _ENVIRONMENT_CHANGE.search(source.decode("latin-1")):  # also in a function
                changed_by = name
            if _aliases_environ(source):
                return ProgramImports(tuple(packages), changed_by or name)
            unanalysed_sources.append(source)
            while changed_by and unanalysed_sources:  # most projects never need this analysis
                changes.add_file(unanalysed_sources.pop())
            named = _modules_in_strings(source, path) if follows_strings else ()
            pending += reversed([*_parent_packages(name), *_imports(source, package), *named])
    return ProgramImports(tuple(packages), changed_by)


def _without_settings(source: bytes, settings: Settings | None) -> bytes:
    """Move the statements that set a variable of `Settings` from the source to the table, if there is one."""
    if settings is None:
        return source

    def take(match: re.Match[bytes]) -> bytes:
        found = settings_in([(match[1].decode(), match[2].decode())])
        settings.update(found | settings)  # the environment wins, as with `setdefault`
        return b"None" if found else match[0]

    return _SETTINGS_VARIABLE.sub(take, source)


def _modules_in_strings(source: bytes, path: list[str]) -> Iterator[str]:
    """Yield the modules that strings in a file's top-level assignments name, with or without an attribute."""
    assignments = [node for node in _parse(source).body if isinstance(node, ast.Assign | ast.AnnAssign | ast.AugAssign)]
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


def _imports(source: bytes, package: str) -> Iterator[str | _Call]:
    """Yield the `_steps` of a file, and then the attributes of imported modules that it uses.

    Yield nothing if the file is not valid Python.
    """
    tree = _parse(source)
    statements = list(_statements(tree.body))
    yield from _steps(tree.body, package)
    aliases = [alias for node in statements if isinstance(node, ast.Import) for alias in node.names]
    modules = {alias.asname or alias.name: alias.name for alias in aliases}
    for used in ast.walk(tree):
        if isinstance(used, ast.Attribute) and isinstance(used.value, ast.Name) and used.value.id in modules:
            yield f"{modules[used.value.id]}.{used.attr}"


def _steps(body: Sequence[ast.stmt], package: str) -> Iterator[str | _Call]:
    """Yield the imports, calls and changes of the environment outside of functions, in their order."""
    for node in body:
        if _only_starts_program(node):
            yield from _imported_by(_statements([node]), package)
            continue
        yield from _steps(node.body, package) if isinstance(node, ast.If | ast.Try) else _imported_by([node], package)
        for part in _outside_functions(node):
            if isinstance(part, ast.Call | ast.Assign | ast.AugAssign | ast.Delete) and _has_change(part):
                yield _ENVIRONMENT_CHANGED
        yield from _calls_in(_outside_functions(node))


def _only_starts_program(node: ast.stmt) -> bool:
    is_main = isinstance(node, ast.If) and ast.unparse(node.test) == "__name__ == '__main__'"
    return is_main and not any(isinstance(part, ast.Import | ast.ImportFrom) for part in ast.walk(node))


def _outside_functions(node: ast.AST) -> Iterator[ast.AST]:
    if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        yield node
        for child in ast.iter_child_nodes(node):
            yield from _outside_functions(child)


def _calls_in(nodes: Iterable[ast.AST]) -> list[_Call]:
    return [_Call(ast.unparse(node.func).rpartition(".")[2]) for node in nodes if isinstance(node, ast.Call)]


def _has_change(node: ast.AST) -> bool:
    return bool(_ENVIRONMENT_CHANGE.search(ast.unparse(node)))


def _aliases_environ(source: bytes) -> bool:
    """Tell whether a file gives `os.environ` another name. Any statement may then change it."""
    nodes = list(ast.walk(_parse(source))) if b"environ" in source else []
    from_os = [
        name for node in nodes if isinstance(node, ast.ImportFrom) and node.module == "os" for name in node.names
    ]
    imported = [name for name in from_os if name.name in _ENVIRON]
    names = [*(f"os.{name}" for name in _ENVIRON), *(name.name for name in imported)]
    values = [node.value for node in nodes if isinstance(node, ast.Assign | ast.AnnAssign | ast.NamedExpr | ast.Return)]
    return any(name.asname for name in imported) or any(value and ast.unparse(value) in names for value in values)


class _ChangingCalls:
    """Finds the functions and classes that change the environment, also through each other."""

    def __init__(self, main: bytes) -> None:
        self.found: set[str | _Call] = {_ENVIRONMENT_CHANGED}
        self._callers: dict[str | _Call, list[_Call]] = {}
        self.add_file(main)

    def add_file(self, source: bytes) -> None:
        pending = []
        for call, steps in _definitions(source):
            for step in steps:
                self._callers.setdefault(step, []).append(call)
            if not self.found.isdisjoint(steps):
                pending.append(call)
        for call in pending:  # the list grows during the loop
            self.found.add(call)
            pending += self._callers.pop(call, ())


@lru_cache(maxsize=4096)
def _definitions(source: bytes) -> Sequence[tuple[_Call, Sequence[str | _Call]]]:
    """Return each function, class and renamed import of a file, with the calls or the change that it makes."""
    found: list[tuple[_Call, Sequence[str | _Call]]] = []
    may_change = _ENVIRONMENT_CHANGE.search(source.decode("latin-1"))
    for node in ast.walk(_parse(source)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            changes = may_change and _has_change(node)
            found.append((_Call(node.name), [_ENVIRONMENT_CHANGED] if changes else _calls_in(ast.walk(node))))
        elif isinstance(node, ast.alias) and node.asname:
            found.append((_Call(node.asname), [_Call(node.name)]))
    return found


def _parse(source: bytes) -> ast.Module:
    try:
        return ast.parse(source)
    except (SyntaxError, ValueError):
        return ast.Module([], [])


def _imported_by(statements: Iterable[ast.stmt], package: str) -> Iterator[str]:
    for node in statements:
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parts = package.split(".")
            base = ".".join(parts[: len(parts) - node.level + 1]) if node.level else ""
            stem = ".".join(part for part in (base, node.module) if part)
            yield stem
            yield from (f"{stem}.{alias.name}" for alias in node.names)
        elif isinstance(node, ast.Expr | ast.Assign | ast.AugAssign | ast.Delete) and _has_change(node):
            yield _ENVIRONMENT_CHANGED


def _statements(body: list[ast.stmt]) -> Iterator[ast.stmt]:
    """Yield the statements of a module, also those directly below `if` and `try`."""
    for node in body:
        yield from _statements(node.body) if isinstance(node, ast.If | ast.Try) else (node,)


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
