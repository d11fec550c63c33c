"""Tell whether an import would find another file in a peer than it has found in the template (`stale_imports.py`)."""

import os
import pkgutil
import sys
from collections.abc import Container, Iterable, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from typing import Any

from simharness.processes.guest.import_hook import namespace_of


class SearchChanges:
    """Compares `sys.path` and `sys.meta_path` with their state when this object was created.

    Args:
        modules: The names that the template has looked for, even in vain.
    """

    def __init__(self, modules: Iterable[str]) -> None:
        self._origins: dict[str, str | None] = {}
        """Where each top-level module is. The value is empty for a missing module, and None for a namespace package."""
        for name in modules:
            if "." not in name:
                origin = getattr(namespace_of(name).get("__spec__"), "origin", None) if name in sys.modules else ""
                if origin not in ("built-in", "frozen"):
                    self._origins[name] = origin
        self._template_entries = _path_entries()
        self._template_finders = list(sys.meta_path)
        self._listed_path = list(sys.path)
        self._candidates: Container[str] = ()
        """The names that the changes in `_listed_path` may affect."""

    def moved_module(self, modules: Iterable[str]) -> str:
        """Return the first of these modules that is somewhere else now, or an empty string."""
        names = [name for name in modules if name in self._origins]
        if not names:
            return ""
        if sys.path != self._listed_path:
            self._listed_path = list(sys.path)
            self._candidates = self._names_in(self._changed_entries())
        finders = self._new_finders()
        for name in names:
            for finder in (*finders, PathFinder) if name in self._candidates else finders:
                try:
                    spec = finder.find_spec(name, None)
                except ImportError:  # the finder blocks the module
                    return name
                if spec is not None and self._is_elsewhere(spec, self._origins[name]):
                    return name
        return ""

    def _changed_entries(self) -> list[str]:
        """Return the new entries of `sys.path`, or all entries if the old ones have another order."""
        entries = _path_entries()
        if [entry for entry in entries if entry in self._template_entries] != self._template_entries:
            return entries
        return [entry for entry in entries if entry not in self._template_entries]

    def _names_in(self, entries: Sequence[str]) -> Container[str]:
        """Return at least the modules that these entries have. Python's own listing saves a call for each name."""
        names: set[str] = set()
        for finder in filter(None, map(pkgutil.get_importer, entries)):
            finder.find_spec("-")  # fills its cache
            files = getattr(finder, "_path_cache", None)
            if files is None:  # such as a zip file
                return self._origins
            names.update(file.partition(".")[0] for file in files)
        return names

    def _new_finders(self) -> list[Any]:
        """Return the finders that the program has put before the one for `sys.path`."""
        finders = []
        for finder in sys.meta_path:
            if finder is PathFinder:
                break
            is_own = str(getattr(finder, "__module__", "")).startswith("simharness.")
            if not is_own and finder not in self._template_finders and hasattr(finder, "find_spec"):
                finders.append(finder)
        return finders

    @staticmethod
    def _is_elsewhere(spec: ModuleSpec, origin: str | None) -> bool:
        is_mere_directory = spec.origin is None and spec.loader is None
        if is_mere_directory:  # it hides no module
            return origin == ""
        return spec.origin != origin


def _path_entries() -> list[str]:
    entries: Sequence[object] = sys.path  # Python ignores a `Path` there
    return list(dict.fromkeys(os.path.abspath(entry) for entry in entries if isinstance(entry, str)))  # noqa: PTH100  # texts
