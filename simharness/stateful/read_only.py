"""Read-only views of hosts, which rules and invariants get from `SimulationMachine.hosts`.

If a rule changed a host directly, no scenario file could reproduce the run. So `read_only` wraps
everything that is reachable from a host:

- Immutable values are returned as they are.
- Standard containers are copied into subclasses whose mutating methods raise an error.
- Other objects get a `_View` proxy. Their Python methods run with the proxy as `self`, so writes
  inside a method are caught too. Methods written in C run on a deep copy, apart from most operators.

This prevents accidents but is not a sandbox: globals and class attributes stay writable.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from copy import deepcopy
from enum import Enum
from functools import cache, cached_property, partial
from inspect import getattr_static
from numbers import Number
from types import BuiltinMethodType, CellType, FunctionType, MethodType, MethodWrapperType, ModuleType
from typing import Any, Final, NoReturn

from simharness.simulator.plugins.external_peers import (
    external_kind,
)
from simharness.support.errors import ArgumentError

_IMMUTABLE: Final = (str, bytes, Number, type(None), Enum, range, type)
_MAPPINGS: Final = (dict, defaultdict, OrderedDict, Counter)
_MUTATING_METHODS: Final = (
    *("append", "appendleft", "extend", "extendleft", "insert", "remove", "pop", "popleft", "popitem", "clear", "sort"),
    *("reverse", "rotate", "add", "discard", "update", "setdefault", "subtract", "move_to_end", "difference_update"),
    *("intersection_update", "symmetric_difference_update", "__setitem__", "__delitem__", "__iadd__", "__imul__"),
    *("__ior__", "__iand__", "__isub__", "__ixor__"),
)
"""The methods that change a container of the standard library."""
_ARITHMETIC: Final = ("add", "sub", "mul", "truediv", "floordiv", "mod", "and", "or", "xor")
_OPERATORS: Final = (
    *("len", "getitem", "iter", "next", "reversed", "contains"),
    *("hash", "bool", "int", "float", "index", "neg", "abs"),
    *("eq", "ne", "lt", "le", "gt", "ge"),
    *("call", "enter", "exit"),
    *_ARITHMETIC,
    *[f"r{name}" for name in _ARITHMETIC],
)
"""The special methods that `_View` forwards. Python looks them up on the class, bypassing `__getattribute__`."""
_ABSENT: Final = object()


def _refusal(rule: str) -> ArgumentError:
    return ArgumentError("hosts", rule)


def _refuse_change(*_arguments: object, **_keywords: object) -> NoReturn:
    raise _refusal(
        "a rule or an invariant changes the state of a host, or calls a method that does. "
        "Read its attributes, or give the peer a command: `self.call(peer, ...)`"
    )


def read_only(value: Any, enclosing: tuple[tuple[Any, Any], ...] = ()) -> Any:
    """Return a view that compares and prints as a value does, and refuses each change.

    Args:
        value: Any object.
        enclosing: The containers that are being copied, with their copies. A container may contain itself.
    """
    base = type(value)
    if base is _View or isinstance(value, _IMMUTABLE):
        return value
    if base in (tuple, frozenset):
        return base([read_only(item, enclosing) for item in value])
    if isinstance(value, tuple) and hasattr(base, "_make"):  # a named tuple
        return base._make([read_only(item, enclosing) for item in value])
    if base in (list, set, deque, bytearray, *_MAPPINGS):
        return _frozen_copy(value, enclosing)
    if base is MethodType:
        # Bypass `functools.cache`, which would later hand our read-only result to the host.
        function = value.__func__.__wrapped__ if hasattr(value.__func__, "cache_info") else value.__func__
        return MethodType(function, read_only(value.__self__))
    if base in (BuiltinMethodType, MethodWrapperType) and not isinstance(value.__self__, ModuleType | type | None):
        return _method_in_c(value.__self__, value.__name__)
    return _View(value)


def _frozen_copy(value: Any, enclosing: tuple[tuple[Any, Any], ...]) -> Any:
    """Copy a container into its frozen subclass, filling it through the base class's methods."""
    for container, copy in enclosing:
        if container is value:
            return copy
    base: Any = type(value)
    copy = base.__new__(_frozen_subclass(base))
    enclosing = (*enclosing, (value, copy))
    if base in _MAPPINGS:
        if base is defaultdict:
            copy.default_factory = value.default_factory
        for key, item in value.items():
            base.__setitem__(copy, read_only(key), read_only(item, enclosing))
    elif base is deque:
        base.__init__(copy, [read_only(item, enclosing) for item in value], value.maxlen)
    else:
        base.__init__(copy, [read_only(item, enclosing) for item in value])
    return copy


@cache
def _frozen_subclass(base: Any) -> Any:
    """Return a subclass of a container that refuses changes. Its copies are plain containers."""
    members: dict[str, Any] = {name: _refuse_change for name in _MUTATING_METHODS if hasattr(base, name)}
    members["__new__"] = lambda _, *arguments, **keywords: base(*arguments, **keywords)
    if base is set:  # a subclass would print as `set({1})`
        members["__repr__"] = lambda copy: base.__repr__(copy)[len("set(") : -1] or "set()"
    if base is defaultdict:
        members["__missing__"] = _default_value
    return type(base.__name__, (base,), members)


def _default_value(mapping: Any, key: object) -> Any:
    """Return a `defaultdict`'s default for a missing key, without storing it."""
    if mapping.default_factory is None:
        raise KeyError(key)
    return read_only(read_only(mapping.default_factory)())


def _method_in_c(owner: object, name: str) -> Any:
    """Return a method that is written in C. No view can stop it from changing its object, so it runs on a copy."""
    view = read_only(owner)
    if type(view) is not _View:
        return getattr(view, name)
    return _refuse_change if name in _MUTATING_METHODS else getattr(_deep_copy(owner), name)


def _deep_copy(value: Any) -> Any:
    try:
        return deepcopy(value)
    except TypeError as error:  # it must not count as a failure of the rule
        raise _refusal(f"reading a {type(value).__name__} may change it, and it cannot be copied: {error}") from None


class _View:
    """A proxy that refuses writes, and returns read-only views of an object's attributes."""

    __slots__ = ("__weakref__", "_viewed")

    def __init__(self, viewed: object) -> None:
        _VIEWED_SLOT.__set__(self, viewed)

    def __getattribute__(self, name: str) -> Any:
        viewed = _unwrap(self)
        if name in ("__copy__", "__deepcopy__"):
            return object.__getattribute__(self, name)
        member = getattr_static(viewed, name, _ABSENT)
        if isinstance(member, property) and member.fget is not None:
            return member.fget(self)
        if isinstance(member, cached_property):
            return member.func(self)
        if member is _ABSENT and isinstance(fallback := getattr(type(viewed), "__getattr__", None), FunctionType):
            return fallback(self, name)
        return read_only(getattr(viewed, name))

    __setattr__ = __delattr__ = __setitem__ = __delitem__ = _refuse_change

    def __repr__(self) -> str:
        return repr(_unwrap(self))

    def __str__(self) -> str:
        return str(_unwrap(self))

    def __deepcopy__(self, _memo: object = None) -> Any:
        return _deep_copy(_unwrap(self))

    __copy__ = __deepcopy__  # a shallow copy would share the members


_VIEWED_SLOT: Final = _View.__dict__["_viewed"]
"""The slot's descriptor. `view._viewed` would not work, because views forward attribute access."""


def _unwrap(value: Any) -> Any:
    return _VIEWED_SLOT.__get__(value) if type(value) is _View else value


def _make_operator(name: str) -> Callable[..., Any]:
    """Build the special method `name` for `_View`."""

    def operate(view: _View, /, *operands: Any, **keywords: Any) -> Any:
        viewed = _unwrap(view)
        method = getattr(type(viewed), name, None)
        if isinstance(method, FunctionType):
            return method(view, *operands, **keywords)
        if name == "__call__":
            return read_only(_with_read_only_state(viewed)(*operands, **keywords))
        if name in ("__enter__", "__exit__") and method is not None:  # skip locking: no host runs during a rule
            return None
        if isinstance(viewed, Iterator) or (name == "__getitem__" and hasattr(type(viewed), "__missing__")):
            viewed = _deep_copy(viewed)  # reading would advance the iterator or insert a key
        return _operate_in_c(viewed, name, [_unwrap(operand) for operand in operands])

    return operate


def _operate_in_c(viewed: Any, name: str, operands: list[Any]) -> Any:
    """Apply a special method that the object implements in C, or does not define at all."""
    match name:
        case "__iter__":
            return map(read_only, viewed)
        case "__reversed__":
            return map(read_only, reversed(viewed))
        case "__bool__":
            return bool(viewed)
        case "__contains__":
            return operands[0] in viewed
    method = getattr(type(viewed), name, None)
    if method is None:
        if name.strip("_").removeprefix("r") in _ARITHMETIC:
            return NotImplemented  # Python then tries the other operand
        raise TypeError(f"{type(viewed).__name__} has no {name}")
    result = method(viewed, *operands)
    return result if result is NotImplemented else read_only(result)


def _with_read_only_state(function: Any) -> Any:
    """Return a function that has views in place of the values that it has captured."""
    if isinstance(function, partial):
        return partial(read_only(function.func), *read_only(function.args), **read_only(function.keywords))
    if not isinstance(function, FunctionType):
        return function
    cells = tuple([CellType(read_only(cell.cell_contents)) for cell in function.__closure__ or ()])
    copy = FunctionType(function.__code__, function.__globals__, None, read_only(function.__defaults__), cells)
    copy.__kwdefaults__ = read_only(function.__kwdefaults__)
    return copy


for _name in _OPERATORS:
    setattr(_View, f"__{_name}__", _make_operator(f"__{_name}__"))


class _ProgramPlaceholder:
    """Replaces the host of a real program, whose methods would talk to the program's process."""

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):
            raise AttributeError(name)
        raise _refusal(f"a program runs in another process, so it has no `{name}` here. Judge its events with a check")


class Hosts(Mapping[str, Any]):
    """The hosts of the peers that are running, by id. A killed peer has no state, so it is missing."""

    def __init__(self, hosts: Mapping[str, object]) -> None:
        self._hosts = hosts

    def __getitem__(self, peer: str) -> Any:
        if peer not in self._hosts:
            raise KeyError(
                f"{peer}: killed, or not a peer. Use `self.hosts.get(peer)`; running peers: {', '.join(self._hosts)}"
            )
        host = self._hosts[peer]
        tag = getattr(type(host), "kind_tag", None)
        return _ProgramPlaceholder() if isinstance(tag, str) and external_kind(tag) else read_only(host)

    def __iter__(self) -> Iterator[str]:
        return iter(self._hosts)

    def __len__(self) -> int:
        return len(self._hosts)

    def __repr__(self) -> str:
        return repr(dict(self))
