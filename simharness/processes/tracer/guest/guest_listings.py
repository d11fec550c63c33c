"""Tell the tracer why Python lists a directory during a peer's `setup` step.

The result of `setup` is cached until its inputs change, and normally every name in a listed
directory is an input (see `shared/input_recorder.py`). Python's import system lists whole
directories but uses only a few names. We report that with two requests: `explain_listing` says that
one listing needs only the names with certain suffixes, and `look_for` adds single names.

`shared/site_hook.py` runs this file before any other `.pth` file can import a module, so it imports
only modules that Python has already loaded.
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

_FILE_FINDER = vars(sys.modules["_frozen_importlib_external"])["FileFinder"]
_SUFFIXES_BY_CALLER = {
    ("site", "addsitedir"): [".pth"],
    ("importlib.metadata", "children"): ["dist-info", "egg-info"],
    ("importlib_metadata", "children"): ["dist-info", "egg-info"],
}
"""For each (module, function) that lists the search path, the suffixes of the names that it uses."""


class _ReportingCache(set[str]):
    """Replaces a `FileFinder`'s cached directory listing, and reports the modules looked up in it."""

    def __init__(self, finder: "Any", watch: "ListingWatch") -> None:
        super().__init__(finder._path_cache)
        self._directory = finder.path
        self._watch = watch
        self._suffixes = ["", *[suffix for suffix, _ in finder._loaders]]

    def __contains__(self, name: object) -> bool:
        # The finder looks up the bare module name before it tries any suffix.
        if isinstance(name, str) and "." not in name:
            self.report([name])
        return super().__contains__(name)

    def report(self, modules: list[str]) -> None:
        """Report every file name under which the finder could find these modules."""
        self._watch.send("look_for", self._directory, [name + suffix for name in modules for suffix in self._suffixes])


class ListingWatch:
    """Hooks into the import system on creation, and queues its reports until `connect` is called.

    `site_directory` contains the running `.pth` file, so Python has already listed it.
    """

    def __init__(self, site_directory: str) -> None:
        self._queued_reports: list[tuple[object, ...]] = []
        self.send: Callable[..., object] = lambda *message: self._queued_reports.append(message)
        self.send("explain_listing", site_directory, _SUFFIXES_BY_CALLER["site", "addsitedir"])
        # Catch up on finders that have already listed their directory (their mtime is not -1). Any
        # loaded module may have been looked up there.
        for finder in sys.path_importer_cache.values():
            if isinstance(finder, _FILE_FINDER) and finder._path_mtime != -1:
                self._watch_finder(finder, [name.rpartition(".")[2] for name in sys.modules])
        original = _FILE_FINDER._fill_cache

        def fill_cache(finder: "Any") -> None:
            original(finder)
            self._watch_finder(finder, [])

        _FILE_FINDER._fill_cache = fill_cache
        sys.addaudithook(self._audit)

    def connect(self, request: "Callable[..., object]") -> None:
        """Send each report at once from now on, because a process may end at any call."""
        self.send = request
        while self._queued_reports:
            request(*self._queued_reports.pop())

    def _watch_finder(self, finder: "Any", imported: list[str]) -> None:
        # Skip the directories inside installed packages. Most imports happen there, and they get no
        # new files, so depending on the whole listing is harmless.
        if "-packages/" not in finder.path:
            finder._path_cache = names = _ReportingCache(finder, self)
            self.send("explain_listing", finder.path, [])
            names.report(imported)

    def _audit(self, event: str, arguments: "tuple[Any, ...]") -> None:
        if event == "os.listdir" and (caller := sys._getframe().f_back):
            suffixes = _SUFFIXES_BY_CALLER.get((caller.f_globals.get("__name__", ""), caller.f_code.co_name))
            if suffixes:
                self.send("explain_listing", os.fsdecode(arguments[0]), suffixes)
