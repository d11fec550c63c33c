"""Imports a test module in its peer after the set-up that pytest gives it: Django, and each `conftest.py` above it.

This is the second attempt, for a module that fails to import alone. It is not the first, because most modules need no set-up,
and many a `conftest.py` is slow or starts things that a peer cannot. The hooks and fixtures in these files do not run.
"""

import os
import re
import sys
from collections.abc import Callable, Collection
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec
from pathlib import Path
from types import ModuleType
from typing import Final

from simharness.simulator.process_formats.service_test import DJANGO_SETTINGS, PROJECT_FILES

_RELATIVE_IMPORT: Final = re.compile(rb"^\s*from \.", re.MULTILINE)


def import_after_setup(
    name: str, django_settings: str | None, kept: Collection[str], import_test: Callable[[str], ModuleType]
) -> ModuleType:
    """Return a test module. `kept` names the modules that were loaded before the first attempt."""
    files = (Path(folder, *name.split(".")).with_suffix(".py") for folder in sys.path)
    if (file := next(filter(Path.is_file, files), None)) is None:
        return import_test(name)  # raises the usual error
    marked = (folder for folder in file.parents if any(folder.joinpath(mark).exists() for mark in PROJECT_FILES))
    root = next(marked, None) or [folder for folder in file.parents if str(folder) in sys.path][-1]
    _unload_project(root, kept)
    folders = [folder for folder in reversed(file.parents) if folder.is_relative_to(root)]
    conftests = [path for folder in folders if (path := folder.joinpath("conftest.py")).is_file()]
    # pytest-django sets Django up before these files, unless one of them chooses the settings.
    if not any(DJANGO_SETTINGS.encode() in path.read_bytes() for path in conftests):
        _set_up_django(django_settings)
    for path in conftests:
        sys.modules.pop("conftest", None)  # outside of packages, all have this name
        import_module(_make_importable(path, root))
    _set_up_django(django_settings)
    return import_test(_make_importable(file, root))


def _unload_project(root: Path, kept: Collection[str]) -> None:
    """Forget the project's modules of the first attempt. They may have read a variable before the set-up has set it."""
    for name in [name for name in sys.modules if name not in kept and not name.startswith("simharness.")]:
        file = Path(getattr(sys.modules[name], "__file__", None) or "")
        if file.is_relative_to(root) and not file.is_relative_to(sys.prefix):
            module, (parent, _, child) = sys.modules.pop(name), name.rpartition(".")
            if parent in sys.modules and vars(sys.modules[parent]).get(child) is module:
                delattr(sys.modules[parent], child)  # else `from parent import child` still finds it


def _set_up_django(settings: str | None) -> None:
    if settings is not None and not import_module("django.apps").apps.ready:
        os.environ.setdefault(DJANGO_SETTINGS, settings)
        import_module("django").setup()


def _make_importable(file: Path, root: Path) -> str:
    """Return a name that imports a file. For relative imports, plain folders become packages, as with `--import-mode=importlib`."""
    top = next(folder for folder in file.parents if not folder.joinpath("__init__.py").exists())
    if top == file.parent and _RELATIVE_IMPORT.search(file.read_bytes()):
        top, parts = root, file.parent.relative_to(root).parts
        for length in range(1, len(parts) + 1):
            if not (folder := root.joinpath(*parts[:length])).joinpath("__init__.py").exists():
                spec = ModuleSpec(".".join(parts[:length]), None)
                spec.submodule_search_locations = [str(folder)]
                sys.modules.setdefault(spec.name, module_from_spec(spec))
    sys.path.insert(0, str(top))
    return ".".join(file.relative_to(top).with_suffix("").parts)
