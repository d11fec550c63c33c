"""Tells the tracer which names Python looks for when it lists a directory during `setup`. See `input_recorder.py`.

This file runs before any other `.pth` file can import a module, so it imports nothing that Python has not loaded.
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

_FINDER = vars(sys.modules["_frozen_importlib_external"])["FileFinder"]
_SUFFIXES = {
    ("site", "addsitedir"): [".pth"],
    ("importlib.metadata", "children"): ["dist-info", "egg-info"],
    ("importlib_metadata", "children"): ["dist-info", "egg-info"],
}
"""The functions that list the search path, each with the endings of the only names that it uses."""


class _Names(set[str]):
    """Replaces a finder's cache of its directory. The finder asks it for the bare name of a module first."""

    def __init__(self, finder: "Any", watch: "ListingWatch") -> None:
        super().__init__(finder._path_cache)
        self._directory, self._watch = finder.path, watch
        self._suffixes = ["", *[suffix for suffix, _ in finder._loaders]]

    def __contains__(self, name: object) -> bool:
        if isinstance(name, str) and "." not in name:
            self.report([name])
        return super().__contains__(name)

    def report(self, modules: list[str]) -> None:
        self._watch.send("look_for", self._directory, [name + end for name in modules for end in self._suffixes])


class ListingWatch:
    """Watches this process from now on. `site_directory` has the `.pth` file that is running."""

    def __init__(self, site_directory: str) -> None:
        self._early: list[tuple[object, ...]] = []
        self.send: Callable[..., object] = lambda *message: self._early.append(message)
        self.send("explain_listing", site_directory, _SUFFIXES["site", "addsitedir"])
        for finder in sys.path_importer_cache.values():
            if isinstance(finder, _FINDER) and finder._path_mtime != -1:
                self._watch_finder(finder, [name.rpartition(".")[2] for name in sys.modules])
        original = _FINDER._fill_cache

        def fill_cache(finder: "Any") -> None:
            original(finder)
            self._watch_finder(finder, [])

        _FINDER._fill_cache = fill_cache
        sys.addaudithook(self._audit)

    def connect(self, request: "Callable[..., object]") -> None:
        """Send each report at once from now on, because a process may end at any call."""
        self.send = request
        while self._early:
            request(*self._early.pop())

    def _watch_finder(self, finder: "Any", imported: list[str]) -> None:
        # Most imports are inside installed packages. Those get no new files, so their whole listing may count.
        if "-packages/" not in finder.path:
            finder._path_cache = names = _Names(finder, self)
            self.send("explain_listing", finder.path, [])
            names.report(imported)

    def _audit(self, event: str, arguments: "tuple[Any, ...]") -> None:
        if event == "os.listdir" and (caller := sys._getframe().f_back):
            suffixes = _SUFFIXES.get((caller.f_globals.get("__name__", ""), caller.f_code.co_name))
            if suffixes:
                self.send("explain_listing", os.fsdecode(arguments[0]), suffixes)
