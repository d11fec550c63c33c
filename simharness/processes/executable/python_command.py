"""Recognises the commands that this Python runs, and finds the installed modules that their template can import."""

import os
import re
from collections.abc import Sequence
from functools import lru_cache
from importlib import metadata
from pathlib import Path
from typing import Final, NamedTuple

from simharness.processes.shared import module_search
from simharness.processes.tracer.shared.installed import is_this_python, python_directory
from simharness.processes.tracer.shared.protocol import PythonStart, UnsharedImport

_IMPLIED_OPTIONS: Final = ("-u", "-B")
"""The environment of each peer has their effect."""
_INTERPRETER: Final = re.compile(rb"#!(?:/bin/sh\n'''exec' [\"']?|(/usr/bin/env ))?([^\n\"']+)")
"""The first line of a script. Installers use a shell if the path of Python is too long for that line."""
_HEAD_BYTES: Final = 1024
_PATCHERS: Final = ("eventlet", "gevent")
"""They replace sockets, threads and locks. A module that was imported before would keep the originals."""
_LAZY_IMPORTS: Final = {
    "django": (
        *("django.core.management", "django.db.migrations", "django.db.backends.base.base"),
        *("django.db.backends.base.operations", "django.db.backends.base.schema", "psycopg", "psycopg2"),
    ),
    "fastapi": ("anyio._backends._asyncio", "pydantic.v1"),
    "gunicorn": ("gunicorn.glogging", "gunicorn.workers.sync"),
    "httpx": ("httpcore", "certifi", "encodings.idna"),
    "sqlalchemy": ("sqlalchemy.dialects.postgresql", "psycopg", "psycopg2"),
    "starlette": ("anyio._backends._asyncio",),
    "uvicorn": (
        *("uvicorn.lifespan.on", "uvicorn.loops.auto", "uvicorn.loops.asyncio"),
        *("uvicorn.protocols.http.auto", "uvicorn.protocols.websockets.auto"),
    ),
}
"""Large modules that common packages import only on first use. The list only saves time; the setting `preload` adds others.

A template cannot learn them from earlier runs: what it has imported changes the order of sets, and so the digest of a run.
"""


def parse(command: Sequence[str]) -> PythonStart | None:
    """Return what a command makes this Python run. None if it is another program, or has options for the interpreter."""
    program, *arguments = command
    if not is_this_python(program):
        return PythonStart("script", program, tuple(arguments)) if _is_console_script(program) else None
    while arguments and arguments[0] in _IMPLIED_OPTIONS:
        del arguments[0]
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
    return match is not None and is_this_python(str(python_directory() / os.fsdecode(match[2])))


class SharedImports(NamedTuple):
    """What the template of a command imports."""

    names: tuple[str, ...]
    """Installed modules and their attributes, in the order of import."""
    settings_variables: tuple[str, ...] = ()
    """The variables that name a module of the project. An import that reads one is not shared."""
    unshared: tuple[UnsharedImport, ...] = ()
    """Why `names` ends early, if it does."""


@lru_cache(maxsize=256)
def imports_for(start: PythonStart, env: tuple[tuple[str, str], ...], _search_path: tuple[str, ...]) -> SharedImports:
    """Return the installed modules that a command needs. They follow from its words, its variables and the files alone."""
    imports = _imports_of(start)
    if start.kind == "module":
        entries = [f"{start.target}.__main__.main"]
    else:  # a console script imports one function
        entries = [] if start.kind == "code" or start.target.endswith(".py") else list(imports.packages)
    entries = [entry for entry in entries if module_search.is_launcher(entry)]
    if patcher := next(filter(_may_patch, entries), None):
        reason = f"may apply the patches of {' or '.join(_PATCHERS)}, which is installed"
        return SharedImports(imports.packages, unshared=(UnsharedImport(patcher.partition(".")[0], reason),))
    given = module_search.settings_in(env)
    settings = dict(given) if entries else {}
    if not imports.changed_by:
        late = [name for entry in entries for name in module_search.imports_of_function(entry)]
        imports = imports._replace(packages=(*imports.packages, *late))
    elif not entries:
        # A program such as `manage.py` may change only the name of its settings. Its later imports may need their changes.
        changed_by = _imports_of(start, settings).changed_by
        if all(name in given for name, _ in env if name in settings):  # else `env` names settings that we cannot read
            imports = imports._replace(changed_by=changed_by)
        settings = {name: given.get(name, module) for name, module in settings.items()}
    imports = module_search.with_arguments(imports, start.arguments, settings)
    packages, changed_by, _ = module_search.with_settings(imports, settings)
    if changed_by:
        is_target = changed_by == "__main__" and start.kind != "code"
        cause = UnsharedImport(
            Path(start.target).name if is_target else changed_by,
            "has code that changes the environment or `sys.path`, which later imports must see",
        )
        return SharedImports(packages, tuple(settings | given), (cause,))
    if settings and not entries:
        packages += _imports_of(start, {}).packages
    lazy = [lazy for name in packages for lazy in _LAZY_IMPORTS.get(name.partition(".")[0], ())]
    return SharedImports(tuple(dict.fromkeys((*packages, *lazy))), tuple(settings | given))


def _imports_of(start: PythonStart, settings: module_search.Settings | None = None) -> module_search.ProgramImports:
    if start.kind == "module":
        return module_search.imports_of_main(start.target, settings)
    if start.kind == "code":
        return module_search.imports_of_code(os.fsencode(start.target), settings=settings)
    return module_search.imports_of_script(Path(start.target), settings)


def _may_patch(launcher: str) -> bool:
    """Tell whether a launcher may patch the standard library before it loads the project. Any of its options may say so."""
    installed = [name for name in _PATCHERS if module_search.missing_module(name) is None]
    if not installed:
        return False
    try:
        requirements = " ".join(metadata.requires(launcher.partition(".")[0]) or ())  # with those of extras
    except metadata.PackageNotFoundError:  # its distribution has another name
        return True
    return any(name in requirements for name in installed)
