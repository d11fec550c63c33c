"""Record the inputs of each shared import: environment variables, log settings, and values from other modules.

A *peer* is a simulated machine. Peers are forked from a *template* process, which imports modules before
the program runs, and so before the program can change a variable. `ImportLog` records the *actions* of
each module, in order:

    import os                     # Import("os")
    LEVEL = os.getenv("LEVEL")    # Read("LEVEL", None)
    os.environ["MODE"] = "fast"   # Write("MODE", "fast")

`stale_imports.py` replays these actions when a peer imports the module. A `getenv` in C code cannot be
recorded, so a `Load` of a shared library stands for all the reads that the library may make.
A use of the local time zone is a `Read` of `TZ`.

A *lazy attribute* is one that a package imports on first use, in its `__getattr__`. The log treats
it as a submodule whose only action is that import.
"""

import logging
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from types import CodeType, FrameType, ModuleType
from typing import Any, Final, NamedTuple

from simharness.processes.guest.c_libraries import Library, LibraryLoads
from simharness.processes.guest.code_names import CodeNames
from simharness.processes.guest.import_hook import namespace_of
from simharness.processes.guest.import_inputs import InputFinder, Inputs, is_standard

_MACHINERY: Final = vars(sys.modules["_frozen_importlib"])
TIME_ZONE: Final = "TZ"
_LOCAL_TIME_FUNCTIONS: Final = ("localtime", "mktime", "ctime", "fromtimestamp", "astimezone", "timestamp")
"""The functions of `time` and `datetime` that read the time zone in C code."""
_LOAD_FUNCTION: Final = "_find_and_load_unlocked"
"""Python calls this function for each module that is not loaded yet, even if C code imports it."""


class Import(NamedTuple):
    """An import of another module, which may have been loaded already."""

    module: str


class Read(NamedTuple):
    """A read of a variable. The value of an absent variable is None."""

    variable: str
    value: str | None
    helpers: tuple[str, ...] = ()
    """The other library modules whose functions have made the read, and so may have cached the value."""


class Write(NamedTuple):
    """A change of a variable. The value of a deleted variable is None."""

    variable: str
    value: str | None


class Load(NamedTuple):
    """The loading of a shared library, with the whole environment at that moment."""

    library: Library
    environment: Mapping[str, str]


class Query(NamedTuple):
    """A look at a setting of the process, such as a log level. A peer repeats it, and compares the answers."""

    ask: Callable[[], object]
    label: str


Action = Import | Read | Write | Load | Query


class _LazyImport(NamedTuple):
    """An import by the `__getattr__` of a package."""

    package: str
    attribute: str
    module: str
    earlier_attributes: frozenset[str]
    """The names that the package had before this import."""


class ImportLog:
    """The actions of a template's modules. `actions` is complete once `recording` has ended.

    `ImportWatch` in `sharing.py` owns the log, and enters `recording` once. Inside that block:

    - Its hook on `os.environ` calls `add_read`, and passes each `Write` to `add`.
    - Its import hook calls `add_import` before each import, even if the module is already loaded.
    - The log itself adds an `Import` for each module that Python loads, and a `Load` for each new library.

    Args:
        on_load: Called with each shared library that an import has loaded.
    """

    def __init__(self, on_load: Callable[[Library], None]) -> None:
        self._on_load = on_load
        self._library_loads: LibraryLoads | None = None
        self.actions: dict[str, list[Action]] = {}
        """The actions of each module and lazy attribute, by its dotted name."""
        self.loggers: dict[str, list[logging.Logger]] = {}
        """The loggers that the import of each module has created."""
        self._loading: list[str] = []
        """The modules that are being imported, outermost first."""
        self._lazy_imports: list[_LazyImport] = []
        self._names: dict[str, CodeNames] = {}
        """The names in the top-level code of each module that has an import."""

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Track which module is being imported, so that `add` can attribute actions to it.

        An import may fail inside the block. But if an exception leaves the block, nothing is cleaned up:
        `importlib` stays patched, and `actions` lacks the lazy attributes. Do not use the log after that.
        """
        original = _MACHINERY[_LOAD_FUNCTION]
        self._library_loads = LibraryLoads()

        def load(name: str, import_parent: object) -> object:
            self.add(Import(name))
            parent = name.rpartition(".")[0]
            self.actions.setdefault(name, [Import(parent)] if parent else [])
            self._loading.append(name)
            try:
                return original(name, import_parent)
            finally:
                self._add_loads()
                self._loading.pop()

        _MACHINERY[_LOAD_FUNCTION] = load
        yield
        _MACHINERY[_LOAD_FUNCTION] = original
        self._library_loads = None
        for lazy_import in self._lazy_imports:
            self._add_lazy_attributes(lazy_import)

    def add(self, action: Action) -> None:
        """Record an action of the innermost module that is being imported, if there is one."""
        self._add_loads()
        if self._loading:
            self.actions[self._loading[-1]].append(action)

    def add_read(self, variable: str, value: str | None) -> None:
        """Record that the running code reads a variable."""
        helpers = []
        frame: FrameType | None = sys._getframe()
        while frame is not None and frame.f_code.co_name != "<module>":
            module = frame.f_globals.get("__name__", "")
            if module in self.actions and module not in self._loading[-1:] and not is_standard(module):
                helpers.append(module)
            frame = frame.f_back
        self.add(Read(variable, value, tuple(helpers)))

    def add_logger(self, logger: logging.Logger) -> None:
        """Record that the innermost module that is being imported, if there is one, has created a logger."""
        if self._loading:
            self.loggers.setdefault(self._loading[-1], []).append(logger)

    def add_time_zone_read(self) -> None:
        """Record that the running code uses the local time zone."""
        if self._loading[-1:] != ["_strptime"]:  # it renews its cache when the zone changes
            value = vars(os.environ)["_data"].get(os.fsencode(TIME_ZONE))
            self.add_read(TIME_ZONE, None if value is None else os.fsdecode(value))

    def inputs(self) -> dict[str, Inputs]:
        """Return what each module may have taken from the modules that it imports. Call this after `recording`."""
        inputs = {}
        finder = InputFinder()
        for module, names in self._names.items():
            imports = dict.fromkeys(action.module for action in self.actions[module] if isinstance(action, Import))
            sources = [name for name in imports if name != "__main__" and (name in sys.modules or name in self.actions)]
            inputs[module] = finder.find(module, names, sources)
        return inputs

    def _add_loads(self) -> None:
        """Record the shared libraries that were loaded since the last action."""
        if self._library_loads is None:
            return
        for library in self._library_loads.take_new():
            self._on_load(library)
            if self._loading:
                # Bypass `os.environ`, or `ImportWatch` would count this as a use of all variables.
                variables = vars(os.environ)["_data"].items()
                environment = {os.fsdecode(name): os.fsdecode(value) for name, value in variables}
                self.actions[self._loading[-1]].append(Load(library, environment))

    def add_import(self, module: str) -> None:
        """Record that the running code is about to import a module, possibly for a lazy attribute."""
        self.add(Import(module))
        frame: FrameType | None = sys._getframe()
        while frame is not None and frame.f_code.co_name != "<module>":
            if frame.f_code.co_name == "__getattr__":
                self._note_lazy_import(frame, module)
            frame = frame.f_back
        if frame is not None and self._loading and frame.f_globals.get("__name__") == self._loading[-1]:
            self._note_code(self._loading[-1], frame.f_code)

    def _note_code(self, module: str, code: CodeType) -> None:
        if module in self._names:
            return
        self._names[module] = CodeNames(code)
        if any(name in self._names[module].used for name in _LOCAL_TIME_FUNCTIONS):
            self.add_time_zone_read()

    def _note_lazy_import(self, frame: FrameType, module: str) -> None:
        """Remember an import by a running `__getattr__`, if that belongs to a module."""
        code = frame.f_code
        arguments = [frame.f_locals.get(name) for name in code.co_varnames[: code.co_argcount]]
        is_top_level_function = code.co_qualname == "__getattr__"
        namespace: dict[str, Any]
        match arguments:
            case [str(attribute)] if is_top_level_function:  # `__getattr__(name)` in the package itself (PEP 562)
                namespace = frame.f_globals
            case [ModuleType() as package, str(attribute)]:  # `__getattr__(self, name)` in a subclass of `ModuleType`
                namespace = vars(package)
            case _:  # such as the method of an ordinary object, or a nested function
                return
        self._lazy_imports.append(_LazyImport(namespace.get("__name__", ""), attribute, module, frozenset(namespace)))

    def _add_lazy_attributes(self, lazy_import: _LazyImport) -> None:
        """Give actions to the attributes that a package has cached. It may cache more than the requested attribute."""
        source = namespace_of(lazy_import.module)
        for attribute, value in namespace_of(lazy_import.package).items():
            is_copied = attribute in source and source[attribute] is value
            is_cached = attribute == lazy_import.attribute or is_copied
            if is_cached and attribute not in lazy_import.earlier_attributes:
                name = f"{lazy_import.package}.{attribute}"
                self.actions.setdefault(name, [Import(lazy_import.package)]).append(Import(lazy_import.module))
