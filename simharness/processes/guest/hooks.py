"""Monkey-patching helpers, with which the detectors in a peer observe libraries. Patches are permanent."""

import functools
import sys
from collections.abc import Callable
from importlib.machinery import PathFinder
from typing import Any

from simharness.processes.guest.type_entries import replace_in_type


def before(owner: Any, name: str, observe: Callable[..., object]) -> None:
    """Call `observe` before each call of a function or a method, with the same arguments."""
    original = getattr(owner, name)

    @functools.wraps(original)
    def observed(*args: Any, **kwargs: Any) -> Any:
        observe(*args, **kwargs)
        return original(*args, **kwargs)

    replace(owner, name, observed)


def replace(owner: Any, name: str, function: Callable[..., Any]) -> None:
    """Replace a function or a method."""
    try:
        setattr(owner, name, function)
    except TypeError:  # a type from C code
        replace_in_type(owner, {name: function})


def after_import(name: str, change: Callable[[Any], object]) -> None:
    """Call `change` with a module once it is imported. Importing it ourselves would change the program."""

    class Finder:
        @staticmethod
        def find_spec(wanted: str, path: Any, _target: object = None) -> Any:
            if wanted != name:
                return None
            # Delegate to the later finders: they may refuse the module, or be hooks for it too.
            for finder in sys.meta_path[sys.meta_path.index(Finder) + 1 :]:
                spec: Any = finder.find_spec(name, path) if hasattr(finder, "find_spec") else None
                if spec is not None:
                    break
            else:
                return None
            _change_after_execution(spec, change)
            return spec

    if name in sys.modules:
        change(sys.modules[name])
    sys.meta_path.insert(0, Finder)  # even a loaded module may run again, as in `importlib.reload`


def after_file_import(name: str, change: Callable[[Any], object]) -> None:
    """Do the same as `after_import` for a module on `sys.path`, without changing the program's timing.

    Python takes a lock for each finder in `sys.meta_path`. That reads the clock, which takes virtual
    time in an executable. So this function wraps the standard finder instead of adding one.
    """
    if name in sys.modules:
        change(sys.modules[name])
    find_spec = PathFinder.find_spec

    def find_and_change(_finder: type, fullname: str, path: Any = None, target: Any = None) -> Any:
        spec = find_spec(fullname, path, target)
        if fullname == name and spec is not None and spec.loader is not None:
            _change_after_execution(spec, change)
        return spec

    PathFinder.find_spec = classmethod(find_and_change)  # type: ignore[assignment]  # a hook


def _change_after_execution(spec: Any, change: Callable[[Any], object]) -> None:
    execute = spec.loader.exec_module

    def execute_and_change(module: Any) -> None:
        execute(module)
        change(module)

    spec.loader.exec_module = execute_and_change
