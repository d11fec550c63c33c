"""Record what each shared import does with environment variables.

A template imports modules before the program runs (`sharing.py`), and so before the program can
change a variable. `ImportLog` records the *actions* of each module, in order:

    import os                     # Import("os")
    LEVEL = os.getenv("LEVEL")    # Read("LEVEL", None)
    os.environ["MODE"] = "fast"   # Write("MODE", "fast")

`stale_imports.py` replays these actions when a peer imports the module. A `getenv` in C code is not
recorded.

A *lazy attribute* is one that a package imports on first use, in its `__getattr__`. The log treats
it as a submodule whose only action is that import.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType, ModuleType
from typing import Any, Final, NamedTuple

from simharness.processes.guest.import_hook import namespace_of

_MACHINERY: Final = vars(sys.modules["_frozen_importlib"])
_LOAD_FUNCTION: Final = "_find_and_load_unlocked"
"""Python calls this function for each module that is not loaded yet, even if C code imports it."""


class Import(NamedTuple):
    """An import of another module, which may have been loaded already."""

    module: str


class Read(NamedTuple):
    """A read of a variable. The value of an absent variable is None."""

    variable: str
    value: str | None


class Write(NamedTuple):
    """A change of a variable. The value of a deleted variable is None."""

    variable: str
    value: str | None


Action = Import | Read | Write


class _LazyImport(NamedTuple):
    """An import by the `__getattr__` of a package."""

    package: str
    attribute: str
    module: str
    earlier_attributes: frozenset[str]


class ImportLog:
    """The actions of a template's modules. `actions` is complete once `recording` has ended."""

    def __init__(self) -> None:
        self.actions: dict[str, list[Action]] = {}
        """The actions of each module and lazy attribute, by its dotted name."""
        self._loading: list[str] = []
        """The modules that are being imported, outermost first."""
        self._lazy_imports: list[_LazyImport] = []

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Track which module is being imported, so that `add` can attribute actions to it."""
        original = _MACHINERY[_LOAD_FUNCTION]

        def load(name: str, import_parent: object) -> object:
            self.add(Import(name))
            parent = name.rpartition(".")[0]
            self.actions.setdefault(name, [Import(parent)] if parent else [])
            self._loading.append(name)
            try:
                return original(name, import_parent)
            finally:
                self._loading.pop()

        _MACHINERY[_LOAD_FUNCTION] = load
        yield
        _MACHINERY[_LOAD_FUNCTION] = original
        for lazy_import in self._lazy_imports:
            self._add_lazy_attributes(lazy_import)

    def add(self, action: Action) -> None:
        """Record an action of the innermost module that is being imported, if there is one."""
        if self._loading:
            self.actions[self._loading[-1]].append(action)

    def add_import(self, module: str) -> None:
        """Record that the running code is about to import a module."""
        self.add(Import(module))
        frame: FrameType | None = sys._getframe()
        while frame is not None and frame.f_code.co_name != "<module>":
            if frame.f_code.co_name == "__getattr__":
                self._note_lazy_import(frame, module)
            frame = frame.f_back

    def _note_lazy_import(self, frame: FrameType, module: str) -> None:
        """Remember an import by a running `__getattr__`, if that belongs to a module."""
        code = frame.f_code
        namespace: dict[str, Any]
        match [frame.f_locals.get(name) for name in code.co_varnames[: code.co_argcount]]:
            case [str(attribute)] if code.co_qualname == "__getattr__":
                namespace = frame.f_globals
            case [ModuleType() as package, str(attribute)]:
                namespace = vars(package)
            case _:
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
