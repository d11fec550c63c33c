"""Keep Python from running the old bytecode of a file that has been edited.

Python trusts a `.pyc` file if the source still has the same size and the same mtime, in whole seconds.
A quick edit, or a tool that restores the mtime, defeats that check. We also require that the `.pyc`
file was written after the source's ctime, which every edit updates and no tool can restore.

Each of our processes that imports the project's code calls `ignore_stale_bytecode` first. For
executables, `processes/tracer/shared/bytecode.py` applies `is_stale` instead. pytest loads this module
in every project, so it imports very little.
"""

import os
from collections.abc import Callable
from importlib.machinery import SourceFileLoader

_Stat = Callable[[str], os.stat_result]
_STANDARD_LIBRARY = os.__file__.removesuffix("os.py")


def is_stale(cache: str, source: str, stat: _Stat = os.stat) -> bool:
    """Tell whether a source file may have changed since the `.pyc` file `cache` was written.

    Installed packages and this Python's standard library are exempt. Unpacking an image gives all their
    files a new ctime, and their caches are often read-only.
    """
    if source.startswith(_STANDARD_LIBRARY) or "/site-packages/" in source or "/dist-packages/" in source:
        return False
    try:
        # The clock of file times is coarse, so equal times do not show which came first.
        return stat(cache).st_mtime_ns <= stat(source).st_ctime_ns
    except OSError:
        return False


def _is_cache_of(source: str, path: str) -> bool:
    """A loader also reads a package's data files. An import hook may put its own tag into the name of a cache."""
    module_name = source.rpartition(os.sep)[2].removesuffix(".py")
    return path.endswith(".pyc") and path.rpartition(os.sep)[2].startswith(f"{module_name}.")


def ignore_stale_bytecode(stat: _Stat = os.stat) -> None:
    """Make imports treat stale bytecode as missing, so that Python compiles the source again.

    Args:
        stat: A function that returns the real times of a file. Only the first call in a process can set it.
    """
    get_data = SourceFileLoader.get_data
    if get_data.__module__ == __name__:
        return

    def get_current_data(loader: SourceFileLoader, path: str) -> bytes:
        source = str(loader.path)
        if _is_cache_of(source, str(path)) and is_stale(path, source, stat):
            raise FileNotFoundError(path)  # to importlib, this means that there is no cache
        return get_data(loader, path)

    SourceFileLoader.get_data = get_current_data  # type: ignore[assignment]  # a stand-in
