"""Import a test module in the test peer after the setup that pytest would have done.

That setup consists of initialising Django and importing each `conftest.py` above the module. Their
hooks and fixtures do not run.

`runner.py` uses this only after a plain import has failed. Most modules need no setup, and a
`conftest.py` is often slow or starts things that cannot run in a simulated peer.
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

from simharness.services.shared.service_table import DJANGO_SETTINGS, PROJECT_FILES

_RELATIVE_IMPORT: Final = re.compile(rb"^\s*from \.", re.MULTILINE)


def import_after_setup(
    name: str, django_settings: str | None, preloaded_modules: Collection[str], import_test: Callable[[str], ModuleType]
) -> ModuleType:
    """Undo the failed import of module `name`, run the setup, and import it again with `import_test`.

    `preloaded_modules` were loaded before the failed import, and stay loaded.
    """
    files = (Path(folder, *name.split(".")).with_suffix(".py") for folder in sys.path)
    if (file := next(filter(Path.is_file, files), None)) is None:
        return import_test(name)  # raises the usual error
    root = _find_project_root(file)
    _unload_project(root, preloaded_modules)
    folders = [folder for folder in reversed(file.parents) if folder.is_relative_to(root)]
    conftests = [path for folder in folders if (path := folder.joinpath("conftest.py")).is_file()]
    # pytest-django sets Django up before these files, unless one of them chooses the settings.
    if not any(DJANGO_SETTINGS.encode() in path.read_bytes() for path in conftests):
        _set_up_django(django_settings)
    for path in conftests:
        sys.modules.pop("conftest", None)  # outside packages, every conftest has this module name
        import_module(_make_importable(path, root))
    _set_up_django(django_settings)
    return import_test(_make_importable(file, root))


def _find_project_root(file: Path) -> Path:
    """Return the nearest parent with a project file, or else the outermost parent on `sys.path`."""
    for folder in file.parents:
        if any(folder.joinpath(name).exists() for name in PROJECT_FILES):
            return folder
    return [folder for folder in file.parents if str(folder) in sys.path][-1]


def _unload_project(root: Path, preloaded_modules: Collection[str]) -> None:
    """Unload the project's modules, which may have read environment variables that the setup will set."""
    for name in [name for name in sys.modules if name not in preloaded_modules and not name.startswith("simharness.")]:
        file = Path(getattr(sys.modules[name], "__file__", None) or "")
        if file.is_relative_to(root) and not file.is_relative_to(sys.prefix):
            module = sys.modules.pop(name)
            parent, _, child = name.rpartition(".")
            if parent in sys.modules and vars(sys.modules[parent]).get(child) is module:
                delattr(sys.modules[parent], child)  # else `from parent import child` still finds it


def _set_up_django(settings: str | None) -> None:
    if settings is not None and not import_module("django.apps").apps.ready:
        os.environ.setdefault(DJANGO_SETTINGS, settings)
        import_module("django").setup()


def _make_importable(file: Path, root: Path) -> str:
    """Extend `sys.path` so that `file` can be imported, and return its module name."""
    import_root = next(folder for folder in file.parents if not folder.joinpath("__init__.py").exists())
    if import_root == file.parent and _RELATIVE_IMPORT.search(file.read_bytes()):
        # Relative imports need a package. Like pytest's `--import-mode=importlib`, we register the
        # plain folders between the project root and the file as packages.
        import_root = root
        parts = file.parent.relative_to(root).parts
        for length in range(1, len(parts) + 1):
            folder = root.joinpath(*parts[:length])
            if not folder.joinpath("__init__.py").exists():
                spec = ModuleSpec(".".join(parts[:length]), None)
                spec.submodule_search_locations = [str(folder)]
                sys.modules.setdefault(spec.name, module_from_spec(spec))
    sys.path.insert(0, str(import_root))
    return ".".join(file.relative_to(import_root).with_suffix("").parts)
