"""Find the values of other modules that a module's top-level code may use, and tell whether they have changed.

    import conf                        # Binding: sys.modules["conf"]
    LIMIT = conf.settings.limit        # Bindings: conf.settings, and its attribute `limit`
    STRICT = conf.OPTIONS["strict"]    # Binding: conf.OPTIONS. Contents: the entries of that dictionary

The template collects these *inputs* after its last import, so changes by its own imports do not count.
It goes by the names in the code (`code_names.py`), and a peer compares the values (`stale_imports.py`).

The functions that the code names are followed too. They use caches and registries, which every program
changes. So only *settings* count there: public globals and attributes, and the scalars in private globals, instances and
dictionaries. If the top-level code names a class or an object, we also follow its constructor,
and what its methods read from `self`.

Nothing here may run the code of a library. So values are compared by identity, and classified by their type.
"""

import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property, partial
from operator import is_
from types import FunctionType, GetSetDescriptorType, MemberDescriptorType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

from simharness.processes.guest.code_names import CodeNames
from simharness.processes.guest.import_hook import namespace_of

_SCALAR_IDS: Final = frozenset(map(id, (str, bytes, int, float, bool, type(None))))
_NO_ATTRIBUTES: Final[Mapping[str, Any]] = {}
_CONTAINERS: Final = (dict, list, set, deque, tuple)
_WRAPPERS: Final = {
    **dict.fromkeys(map(id, (MethodType, classmethod, staticmethod)), "__func__"),
    **dict.fromkeys(map(id, (partial, cached_property)), "func"),
    id(property): "fget",
}
"""The attribute in which each type keeps its function. A decorator's wrapper has `__wrapped__`."""
_CLASS_HOOKS: Final = ("__new__", "__init__", "__post_init__", "__init_subclass__")
_INSTANCE_HOOKS: Final = ("__call__", "__getattr__", "__getitem__")
"""These methods run although the code does not name them."""
_MAX_DEPTH: Final = 4
"""How many attributes, entries and calls we follow from a module's global."""
_MAX_FOLLOWED_ENTRIES: Final = 200
"""A larger container is a table of data. We compare its entries, but do not look inside them."""
_IMMUTABLE_TYPE: Final = 1 << 8
"""The flag of a class from C code."""
_bases_of: Final = vars(type)["__mro__"].__get__
_attributes_of: Final = vars(type)["__dict__"].__get__
_flags_of: Final = vars(type)["__flags__"].__get__


class Binding(NamedTuple):
    """An attribute of a module, a class or an instance, or an entry of `sys.modules`."""

    namespace: Mapping[str, Any]
    name: str
    value: object
    """Its value in the template, or None if it was absent."""
    label: str


class Contents(NamedTuple):
    """The entries that a container had in the template."""

    container: object
    read: Callable[[Any], tuple[object, ...]]
    entries: tuple[object, ...]
    label: str

    def has_changed(self) -> bool:
        """Tell whether the container has other entries now."""
        entries = self.read(self.container)
        if len(entries) != len(self.entries):
            return True
        return not all(map(is_, entries, self.entries)) and not all(map(is_same, entries, self.entries))


class Inputs(NamedTuple):
    """What one module may use on import."""

    bindings: list[Binding]
    contents: list[Contents]


class InputFinder:
    """Finds the inputs of one module after another. They share equal inputs, so that a peer copies fewer pages."""

    def __init__(self) -> None:
        self._shared: dict[object, Any] = {}
        self._inputs = Inputs([], [])
        """The inputs of the current module."""
        self._visited: set[object] = set()
        self._top_level: CodeNames | None = None

    def find(self, module: str, names: CodeNames, sources: Iterable[str]) -> Inputs:
        """Return the inputs of a module, given the names in its top-level code and the modules that it imports."""
        self._inputs = Inputs([], [])
        self._visited = set()
        self._top_level = names
        own = namespace_of(module)
        for source in sources:
            self._add_binding(sys.modules, sys.modules, source, source)
            namespace = namespace_of(source)
            for name in filter(namespace.__contains__, own if names.imports_all else names.imported):
                self._add_global(namespace, name)
            self._add_module(namespace, names, 0)
        for name in names.variables:
            if type(own.get(name)) is FunctionType or _is_class_of(own.get(name), module):
                self._add_object(own[name], f"{module}.{name}", names, 0)
        return self._inputs

    def _add_module(self, namespace: Mapping[str, Any], names: CodeNames, depth: int) -> None:
        if self._is_first_visit(id(namespace), id(names)):
            for name in filter(namespace.__contains__, names.used):
                self._add_used_global(namespace, name, names, depth)

    def _add_function(self, function: FunctionType, depth: int) -> None:
        if self._is_first_visit(id(function)):
            namespace = function.__globals__
            names = self._names_in(function)
            for name in filter(namespace.__contains__, names.variables):
                self._add_used_global(namespace, name, names, depth + 1)

    def _names_in(self, function: FunctionType) -> CodeNames:
        key = ("names", id(function.__code__))
        if key not in self._shared:
            self._shared[key] = CodeNames(function.__code__)
        names: CodeNames = self._shared[key]
        return names

    def _add_used_global(self, namespace: Mapping[str, Any], name: str, names: CodeNames, depth: int) -> None:
        self._add_global(namespace, name)
        module = namespace.get("__name__")
        if module != "sys" and not name.startswith("__"):  # `stale_imports.py` and `sharing.py` cover `sys`
            self._add_object(namespace[name], f"{module}.{name}", names, depth)

    def _add_global(self, namespace: Mapping[str, Any], name: str) -> None:
        """Add a global if it is code or a library's setting. A module rebinds its other globals itself."""
        module = str(namespace.get("__name__"))
        value = namespace[name]
        is_setting = _is_plain(value) if name.startswith("_") else type(value) is not ModuleType
        if not name.startswith("__") and (callable(value) or (is_setting and not is_standard(module))):
            self._add_binding(namespace, namespace, name, f"{module}.{name}")

    def _add_object(self, value: Any, label: str, names: CodeNames, depth: int) -> None:
        """Add the inputs inside a value, for code that has these names."""
        if _is_scalar(value) or depth > _MAX_DEPTH or value is sys.modules or value is sys.path:
            return
        if not self._is_first_visit("object", id(value), id(names)):
            return
        for function in _functions_in(value):
            self._add_function(function, depth)
        if issubclass(type(value), ModuleType):
            self._add_module(_instance_attributes(value), names, depth + 1)
        elif type(value) is not FunctionType:
            if issubclass(type(value), _CONTAINERS):
                self._add_contents(value, label, names, depth)
            self._add_attributes(value, label, names, depth)

    def _add_contents(self, container: object, label: str, names: CodeNames, depth: int) -> None:
        is_direct = names is self._top_level
        if not is_direct and not issubclass(type(container), dict):
            return
        key = ("contents", id(container), is_direct)
        if key not in self._shared:
            read = _entries_of if is_direct else _settings_in
            self._shared[key] = Contents(container, read, read(container), label)
        if not issubclass(type(container), tuple) and self._is_first_visit(key):
            self._inputs.contents.append(self._shared[key])
        entries = _entries_of(container)
        if len(entries) <= _MAX_FOLLOWED_ENTRIES:
            for entry in entries:
                if not callable(entry):
                    self._add_object(entry, label, names, depth + 1)

    def _add_attributes(self, value: Any, label: str, names: CodeNames, depth: int) -> None:
        """Add the attributes of a class or an instance. An inherited attribute also changes if it is overridden."""
        is_class = issubclass(type(value), type)
        bases = _bases_of(value if is_class else type(value))
        owners = [(base, _attributes_of(base)) for base in bases if not _flags_of(base) & _IMMUTABLE_TYPE]
        if not is_class and (attributes := _instance_attributes(value)) is not _NO_ATTRIBUTES:
            owners.insert(0, (value, attributes))
        is_direct = names is self._top_level
        hooks = _CLASS_HOOKS if is_class else _INSTANCE_HOOKS
        used = (*names.attributes, *hooks) if is_direct else names.attributes
        for owner, namespace in owners:
            for name in filter(namespace.__contains__, used):
                member = namespace[name]
                is_setting = is_direct or _is_setting(owner, name, member, names)
                if callable(member) or (is_setting and not name.startswith("__")):
                    self._add_binding(owner, namespace, name, f"{label}.{name}")
                    self._add_binding(*owners[0], name, f"{label}.{name}")
                self._add_object(member, f"{label}.{name}", names, depth + 1)
                for method in _functions_in(member) if is_direct else ():  # it uses the same object, as `self`
                    self._add_object(value, label, self._names_in(method), depth + 1)

    def _add_binding(self, owner: object, namespace: Mapping[str, Any], name: str, label: str) -> None:
        key = ("binding", id(owner), name)
        if self._is_first_visit(key):
            if key not in self._shared:
                self._shared[key] = Binding(namespace, name, namespace.get(name), label)
            self._inputs.bindings.append(self._shared[key])

    def _is_first_visit(self, *key: object) -> bool:
        is_first = key not in self._visited
        self._visited.add(key)
        return is_first


def is_same(first: object, second: object) -> bool:
    """Tell whether two values are one object, or equal numbers or strings."""
    return first is second or (type(first) is type(second) and _is_scalar(first) and first == second)


def is_standard(module: str) -> bool:
    """Tell whether a module belongs to the standard library."""
    return module.partition(".")[0] in sys.stdlib_module_names


def _is_scalar(value: object) -> bool:
    """Tell whether a value is a number, a string or None."""
    return id(type(value)) in _SCALAR_IDS


def _is_plain(value: object) -> bool:
    """Tell whether the value of a private name looks like a setting. None is usually replaced on first use."""
    return _is_scalar(value) and value is not None


def _is_setting(owner: object, name: str, value: object, names: CodeNames) -> bool:
    """Tell whether an attribute is a setting for a function with these names, and not a counter or a class's own state."""
    is_public = not name.startswith("_")
    is_counter = type(value) is int and name in names.assigned_attributes
    if issubclass(type(owner), type):
        return is_public and not is_counter
    return is_public or (_is_plain(value) and not is_counter)


def _is_class_of(value: object, module: str) -> bool:
    return issubclass(type(value), type) and _attributes_of(value).get("__module__") == module


def _functions_in(value: Any) -> Iterator[FunctionType]:
    """Yield the library functions that run when a value is called, or is read as a property."""
    for _ in range(_MAX_DEPTH):
        if type(value) is FunctionType and not is_standard(str(value.__globals__.get("__name__"))):
            yield value
        if attribute := _WRAPPERS.get(id(type(value))):
            value = getattr(value, attribute)
        elif (value := _instance_attributes(value).get("__wrapped__")) is None:
            return


def _entries_of(container: Any) -> tuple[object, ...]:
    """Return the items of a container, or the keys and then the values of a dictionary. This bypasses any override."""
    if issubclass(type(container), dict):
        return (*dict.keys(container), *dict.values(container))
    base: Any = next(base for base in _CONTAINERS if issubclass(type(container), base))
    return tuple(base.__iter__(container))


def _settings_in(table: Any) -> tuple[object, ...]:
    """Return the keys and values of those entries that map a string to a scalar."""
    return tuple(
        part for entry in dict.items(table) if type(entry[0]) is str and _is_scalar(entry[1]) for part in entry
    )


def _instance_attributes(value: object) -> Mapping[str, Any]:
    """Return the `__dict__` of an instance, unless it has none or a proxy computes it."""
    for base in _bases_of(type(value)):
        descriptor = _attributes_of(base).get("__dict__")
        if type(descriptor) is GetSetDescriptorType or type(descriptor) is MemberDescriptorType:
            with suppress(AttributeError, TypeError):
                attributes: Mapping[str, Any] = descriptor.__get__(value)
                return attributes
    return _NO_ATTRIBUTES
