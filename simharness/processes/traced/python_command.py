"""Recognises the commands that this Python runs, and finds the installed modules that their template can import."""

import os
import re
import sys
from collections.abc import Sequence
from functools import lru_cache
from pathlib import Path
from typing import Final

from simharness.processes.host import module_search
from simharness.processes.traced.protocol import PythonStart

_IMPLIED_OPTIONS: Final = ("-u", "-B")
"""The environment of each peer has their effect."""
_INTERPRETER: Final = re.compile(rb"#!(?:/bin/sh\n'''exec' [\"']?|(/usr/bin/env ))?([^\n\"']+)")
"""The first line of a script. Installers use a shell if the path of Python is too long for that line."""
_HEAD_BYTES: Final = 1024
_LAZY_IMPORTS: Final = {
    "fastapi": ("anyio._backends._asyncio", "pydantic.v1"),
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


def is_this_python(program: str) -> bool:
    """Tell whether a path names the running interpreter, in the same virtual environment."""
    path, own = Path(program), Path(sys.executable)
    return path.parent == own.parent and path.resolve() == own.resolve()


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
    return match is not None and is_this_python(str(Path(sys.executable).parent / os.fsdecode(match[2])))


@lru_cache(maxsize=256)
def imports_for(start: PythonStart, _search_path: tuple[str, ...]) -> tuple[str, ...]:
    """Return the installed modules that a command needs, in the order of import."""
    if start.kind == "module":
        imports = module_search.imports_of_main(start.target)
    elif start.kind == "code":
        imports = module_search.imports_of_code(os.fsencode(start.target))
    else:
        imports = module_search.imports_of_script(Path(start.target))
    packages, changes_environment, _ = module_search.with_arguments(imports, start.arguments)
    lazy = [lazy for name in packages for lazy in _LAZY_IMPORTS.get(name.partition(".")[0], ())]
    return packages if changes_environment else tuple(dict.fromkeys((*packages, *lazy)))
