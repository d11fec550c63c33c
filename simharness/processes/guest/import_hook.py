"""Observe every import, including the import of a module that is already loaded.

A finder in `sys.meta_path` is not enough for that, because Python asks finders only for new modules.
"""

import builtins
import functools
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final

from simharness.processes.guest.hooks import before

_MACHINERY: Final = sys.modules["_frozen_importlib"]
_MACHINERY_FILE: Final = "<frozen importlib._bootstrap>"


def before_each_import(observe: Callable[[str], None]) -> None:
    """From now on, call `observe` with each absolute name that is about to be imported.

    `from a.b import c` gives `a`, `a.b` and `a.b.c`, although `c` need not be a module.
    """
    original = builtins.__import__

    def observe_import(name: object, package: object, level: int, attributes: object = ()) -> None:
        for imported in _imported_names(name, package, level, attributes):
            observe(imported)

    def observed(name: str, globals: Any = None, locals: Any = None, fromlist: Any = (), level: int = 0) -> Any:
        try:
            package = globals.get("__package__") if isinstance(globals, dict) else None
            observe_import(name, package, level, fromlist)
            return original(name, globals, locals, fromlist, level)
        except BaseException as error:
            if error.__traceback__ is not None:  # remove this frame, which a real program does not have
                BaseException.with_traceback(error, error.__traceback__.tb_next)
            raise

    # This frame lies between the importer and the imported module. `warnings` and our stall points
    # skip such frames by their file name.
    observed.__code__ = observed.__code__.replace(co_filename=_MACHINERY_FILE)
    functools.update_wrapper(observed, original)
    # Like the original, it must not become a method when a class stores it.
    builtins.__import__ = staticmethod(observed)
    before(_MACHINERY, "_sanity_check", observe_import)  # `importlib.import_module` bypasses `__import__`


def namespace_of(module: str) -> dict[str, Any]:
    """Return the globals of a module, or an empty dictionary if it is not loaded."""
    with suppress(AttributeError):  # not `vars`, which would load a lazy module
        namespace: dict[str, Any] = object.__getattribute__(sys.modules.get(module), "__dict__")
        return namespace
    return {}


def _imported_names(name: object, package: object, level: int, attributes: object) -> Iterator[str]:
    """Yield the names of one import, outermost first. Python itself rejects invalid arguments."""
    if not isinstance(name, str):
        return
    parts = name.split(".") if name else []
    if level > 0:
        if not isinstance(package, str):
            return
        base = package.rsplit(".", level - 1)[0]
        parts = [*base.split("."), *parts]
    module = ""
    for part in parts:
        module = f"{module}.{part}" if module else part
        yield module
    if not isinstance(attributes, list | tuple):
        return
    exported = namespace_of(module).get("__all__", ()) if "*" in attributes else ()
    for attribute in (*attributes, *exported):
        yield f"{module}.{attribute}"
