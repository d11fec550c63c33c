"""The source of the project's imported modules. It shows which values are literals, and which variables the project reads."""

import sys
from functools import cache, lru_cache
from pathlib import Path
from types import ModuleType

from simharness.support.own_package import PACKAGE
from simharness.support.project import installed_module


def imported_source() -> str:
    """Return the text of all imported modules, except for those of Python, of installed packages and of simharness."""
    return _imported_source(len(sys.modules))


@lru_cache(maxsize=1)
def _imported_source(_module_count: int) -> str:
    modules = [module for module in list(sys.modules.values()) if type(module) is ModuleType]  # not the lazy ones
    files = [str(module.__dict__.get("__file__")) for module in modules]
    excluded = (PACKAGE, f"{sys.prefix}/bin/", f"{sys.base_prefix}/lib/")
    own = [file for file in files if file.endswith(".py") and not (file.startswith(excluded) or installed_module(file))]
    return "\n".join(map(_read, own))


@cache
def _read(file: str) -> str:
    try:
        return Path(file).read_text("utf-8", errors="replace")
    except OSError:
        return ""
