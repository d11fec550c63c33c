"""Recognise commands that run our own Python interpreter, and choose the modules to preload for them.

Such a command need not start from scratch. It is forked from a *template*, a process that has
already imported the command's libraries. `command.py` calls `parse` and then `imports_for`.

A *launcher* is an installed program that loads the project, such as `gunicorn`. *Settings* are
environment variables that name a project module, such as `DJANGO_SETTINGS_MODULE`.

Preloading must not change what a program does, so it stops at the first module that changes `sys.path`
or applies monkey patches. `module_search` finds imports by reading source code. It returns the installed
modules up to that point as `packages`, and the module that stopped it as `changed_by`.
"""

import os
import re
from collections.abc import Sequence
from functools import lru_cache
from importlib import metadata
from pathlib import Path
from typing import Final, NamedTuple

from simharness.processes.shared import module_search
from simharness.processes.shared.assigned_variables import variables_in_env_files
from simharness.processes.tracer.shared.installed import is_this_python, python_directory
from simharness.processes.tracer.shared.protocol import IMPLIED_OPTIONS, PythonStart, UnsharedImport

_INTERPRETER: Final = re.compile(rb"#!(?:/bin/sh\n'''exec' [\"']?|(/usr/bin/env ))?(?P<interpreter>[^\n\"']+)")
"""A shebang. Installers go through `sh` if Python's path is too long for a shebang."""
_HEAD_BYTES: Final = 1024
_PATCHERS: Final = ("eventlet", "gevent")
"""Packages that monkey-patch sockets, threads and locks. A preloaded module would keep the originals."""
_LAZY_IMPORTS: Final = {
    "accelerate": ("torch._dynamo",),
    "django": (
        *("django.core.management", "django.db.migrations", "django.db.backends.base.base"),
        *("django.db.backends.base.operations", "django.db.backends.base.schema", "psycopg", "psycopg2"),
    ),
    "fastapi": ("anyio._backends._asyncio", "pydantic.v1"),
    "gunicorn": ("gunicorn.glogging", "gunicorn.workers.sync"),
    "httpx": ("httpcore", "certifi", "encodings.idna"),
    "sqlalchemy": ("sqlalchemy.dialects.postgresql", "psycopg", "psycopg2"),
    "starlette": ("anyio._backends._asyncio",),
    "torch": ("torch._dynamo",),  # each optimizer imports it
    "transformers": ("torch._dynamo",),
    "uvicorn": (
        *("uvicorn.lifespan.on", "uvicorn.loops.auto", "uvicorn.loops.asyncio"),
        *("uvicorn.protocols.http.auto", "uvicorn.protocols.websockets.auto"),
    ),
}
"""Large modules that common packages import only on first use. The list only saves time; the setting `preload` adds others.

A template cannot learn them from earlier runs: what it has imported changes the order of sets, and so the digest of a run.
"""


def parse(command: Sequence[str]) -> PythonStart | None:
    """Return the script, module or code that a command runs.

    Return None for other programs, and for interpreter options other than `IMPLIED_OPTIONS`.
    """
    program, *arguments = command
    if not is_this_python(program):
        return PythonStart("script", program, tuple(arguments)) if _is_console_script(program) else None
    while arguments and arguments[0] in IMPLIED_OPTIONS:
        del arguments[0]
    return parse_arguments(arguments)


def parse_arguments(arguments: Sequence[str]) -> PythonStart | None:
    """Return what the interpreter runs for these arguments, or None if they begin with another option."""
    match arguments:
        case ["-m", module, *rest]:
            return PythonStart("module", module, tuple(rest))
        case ["-c", code, *rest]:
            return PythonStart("code", code, tuple(rest))
        case [script, *rest] if script.endswith(".py") and not script.startswith("-"):
            return PythonStart("script", script, tuple(rest))
    return None


def _is_console_script(program: str) -> bool:
    try:
        with Path(program).open("rb") as file:
            match = _INTERPRETER.match(file.read(_HEAD_BYTES))
    except OSError:
        return False
    # The PATH of a peer begins with the directory of this Python.
    return match is not None and is_this_python(str(python_directory() / os.fsdecode(match["interpreter"])))


class SharedImports(NamedTuple):
    """What the template of a command imports."""

    names: tuple[str, ...]
    """Installed modules and their attributes, in the order of import."""
    watched_variables: tuple[str, ...] = ()
    """Variables that name a project module, or that the program may change. An import that reads one is not shared."""
    unshared: tuple[UnsharedImport, ...] = ()
    """Why `names` ends early, if it does."""


@lru_cache(maxsize=256)
def imports_for(start: PythonStart, env: tuple[tuple[str, str], ...], _search_path: tuple[str, ...]) -> SharedImports:
    """Return the installed modules to preload for a command.

    They are the imports of the command and of its launcher's main function, then of the project
    modules in its arguments (`uvicorn shop:app`), then of its settings modules, and `_LAZY_IMPORTS`.
    `_search_path` only serves as part of the cache key.
    """
    settings: module_search.Settings = {}
    imports = _imports_of(start, settings)
    launchers = _launcher_functions(start, imports)
    if patcher := next(filter(_may_patch, launchers), None):
        reason = f"may apply the patches of {' or '.join(_PATCHERS)}, which is installed"
        return SharedImports(imports.packages, imports.variables, (UnsharedImport(patcher.partition(".")[0], reason),))
    env_settings = module_search.settings_in(env)
    # The environment takes precedence over the program's code. Only a launcher loads settings that the code never names.
    settings |= {name: module for name, module in env_settings.items() if launchers or name in settings}
    if not imports.changed_by:
        launcher_imports = [name for launcher in launchers for name in module_search.imports_of_function(launcher)]
        imports = imports._replace(packages=(*imports.packages, *launcher_imports))
    imports = module_search.with_arguments(imports, start.arguments, settings)
    packages, changed_by, _, assigned = module_search.with_settings(imports, settings)
    if launchers:  # `flask run` and `uvicorn --env-file` load such files themselves
        assigned += tuple(variables_in_env_files(Path.cwd()))
    variables = tuple(dict.fromkeys((*settings, *env_settings, *assigned)))
    if changed_by and not imports.changed_by and not launchers:
        # The change is in the settings, which a script may load before any of its own imports.
        packages = module_search.with_settings(imports._replace(packages=()), settings).packages
    if changed_by:
        return SharedImports(packages, variables, (_explain_change(start, changed_by),))
    lazy_modules = [module for name in packages for module in _LAZY_IMPORTS.get(name.partition(".")[0], ())]
    return SharedImports(tuple(dict.fromkeys((*packages, *lazy_modules))), variables)


def _launcher_functions(start: PythonStart, imports: module_search.ProgramImports) -> list[str]:
    """Return the dotted names that may be a launcher's main function. The list is empty for other commands."""
    if start.kind == "module":
        candidates = [f"{start.target}.__main__.main"]
    elif start.kind == "code" or start.target.endswith(".py"):
        candidates = []
    else:  # a console script imports its main function
        candidates = list(imports.packages)
    return [name for name in candidates if module_search.is_launcher(name)]


def _explain_change(start: PythonStart, module: str) -> UnsharedImport:
    """Tell the user which module has ended the preloading with an import change."""
    if module == "__main__" and start.kind != "code":
        module = Path(start.target).name
    return UnsharedImport(
        module, "has code that changes `sys.path` or applies monkey patches, which later imports must see"
    )


def _imports_of(start: PythonStart, settings: module_search.Settings) -> module_search.ProgramImports:
    if start.kind == "module":
        return module_search.imports_of_main(start.target, settings)
    if start.kind == "code":
        return module_search.imports_of_code(os.fsencode(start.target), settings=settings)
    return module_search.imports_of_script(Path(start.target), settings)


def _may_patch(launcher: str) -> bool:
    """Return whether a launcher might monkey-patch. Any option could enable that, so we go by its dependencies."""
    installed = [name for name in _PATCHERS if module_search.missing_module(name) is None]
    if not installed:
        return False
    try:
        requirements = " ".join(metadata.requires(launcher.partition(".")[0]) or ())  # including extras
    except metadata.PackageNotFoundError:  # its distribution has another name
        return True
    return any(name in requirements for name in installed)
