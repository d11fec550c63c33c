"""Convert between Python objects and references such as `package.module:name` or `path/to/file.py:name`.

Scenario files and plugins use references to name host kinds, checks and other code. Loading a
reference runs its module, so ask `may_run_code_in` first if an untrusted folder is involved.
"""

import inspect
import os
import sys
from collections.abc import Callable
from importlib import import_module
from importlib.util import module_from_spec, spec_from_file_location
from types import ModuleType
from typing import Any

from simharness.support.errors import InputError
from simharness.support.interrupts import is_interrupt
from simharness.support.process_state import side_effects_limited
from simharness.support.safe_repr import describe_exception


def load_reference(reference: str, *, field: str = "(code)", installed_only: bool = False) -> Any:
    """Import the object that a reference names. The working directory is searched too.

    Args:
        reference: `package.module:name` or `path/to/file.py:name`. The name may have dots.
        field: The field that an error names.
        installed_only: Do not add the working directory to the search path.

    Raises:
        InputError: If the module cannot be imported or has no such name.
    """
    module, name = _split_reference(reference)
    cwd = os.getcwd()
    if not installed_only and cwd not in sys.path:
        sys.path.insert(0, cwd)
    try:
        with side_effects_limited():
            value: Any = _load_file(module) if module.endswith(".py") else import_module(module)
        for part in name.split("."):
            value = getattr(value, part)
    except BaseException as error:  # a module may raise anything while it is imported, `SystemExit` included
        if is_interrupt(error):
            raise
        raise InputError(file=reference, field=field, rule=f"cannot be loaded: {describe_exception(error)}") from error
    return value


def _split_reference(reference: str) -> tuple[str, str]:
    """Return the module or file, and the name. A path may contain colons."""
    if ":" not in reference:
        return reference, ""
    module, _, name = reference.rpartition(":")
    return module, name


def may_run_code_in(folder: str, reference: str) -> bool:
    """Tell whether `load_reference` could run a file below a folder: the module, one of its packages, or another module."""
    root = os.path.realpath(folder)
    cwd = os.getcwd()
    module, _ = _split_reference(reference)
    paths = [cwd, module]  # `load_reference` adds the working directory to the search path
    if not module.endswith(".py"):
        parts = module.split(".")
        for entry in (cwd, *sys.path):
            paths += [os.path.join(entry or cwd, *parts[:length]) for length in range(1, len(parts) + 1)]
    return any(os.path.commonpath([os.path.realpath(path), root]) == root for path in paths)


def reference_of(function: Callable[..., Any]) -> str:
    """Return the reference of a function at the top level of a module.

    Raises:
        TypeError: If it is defined inside another function, where no reference can name it.
    """
    if "<" in function.__qualname__:  # `<locals>` or `<lambda>`
        raise TypeError(
            f"{function.__qualname__} must be defined at the top level of its module, so that a scenario file can name it"
        )
    return reference_to(function.__module__, function.__qualname__, inspect.getfile(function))


def reference_to(module: str, name: str, module_file: str | None) -> str:
    """Return the reference with which another process in this working directory finds a name of a module."""
    from pathlib import Path  # noqa: PLC0415  # slow to import

    file = Path(module_file or "")
    cwd = Path.cwd()
    if file.is_relative_to(cwd) and file.name != "__init__.py":
        # Another process may lack our additions to `sys.path`. So use the file's path, unless the
        # module can be imported from the working directory or from `site-packages`.
        module_path = module.replace(".", "/")
        roots = [cwd, *[Path(entry) for entry in sys.path[1:] if "site-packages" in entry]]
        is_importable = any(file.with_suffix("") == root.joinpath(module_path) for root in roots)
        if not is_importable:
            return f"{file.relative_to(cwd).as_posix()}:{name}"
    return f"{module}:{name}"


def _load_file(name: str) -> ModuleType:
    """Import a file by its path, or return its module if it is already imported."""
    from pathlib import Path  # noqa: PLC0415  # slow to import

    path = Path(name)
    file = str(path.resolve())
    loaded = next((module for module in list(sys.modules.values()) if getattr(module, "__file__", None) == file), None)
    if loaded is not None:
        return loaded
    spec = spec_from_file_location(path.stem, file)
    if spec is None or spec.loader is None:
        raise ImportError(f"{path} is not a Python file")
    module = module_from_spec(spec)
    sys.modules[path.stem] = module
    folder = str(path.resolve().parent)
    if folder not in sys.path:
        sys.path.insert(0, folder)
    try:
        spec.loader.exec_module(module)
    except BaseException:
        sys.modules.pop(path.stem, None)  # else the next call would use a half-loaded module
        raise
    return module
