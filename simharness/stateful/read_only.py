"""Read-only views of hosts. A rule that changed a host would make a run that no scenario file can repeat.

Containers are copied when they are read. Other objects get a proxy, on which their Python code runs. Like the containment of
programs, this stops accidents: global variables and class attributes stay writable.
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

from simharness.simulator.process_formats.program_events import PROCESS_KINDS
from simharness.support.errors import ArgumentError

_IMMUTABLE: Final = (str, bytes, Number, type(None), Enum, range, type)
_MAPPINGS: Final = (dict, defaultdict, OrderedDict, Counter)
_CHANGES: Final = (
    *("append", "appendleft", "extend", "extendleft", "insert", "remove", "pop", "popleft", "popitem", "clear", "sort"),
    *("reverse", "rotate", "add", "discard", "update", "setdefault", "subtract", "move_to_end", "difference_update"),
    *("intersection_update", "symmetric_difference_update", "__setitem__", "__delitem__", "__iadd__", "__imul__"),
    *("__ior__", "__iand__", "__isub__", "__ixor__"),
)
"""The methods that change a container of the standard library."""
_ARITHMETIC: Final = ("add", "sub", "mul", "truediv", "floordiv", "mod", "and", "or", "xor")
_OPERATORS: Final = (
    *("len", "getitem", "hash", "int", "float", "index", "neg", "abs", "next", "eq", "ne", "lt", "le", "gt", "ge"),
    *(
        "iter",
        "reversed",
        "contains",
        "bool",
        "call",
        "enter",
        "exit",
        *_ARITHMETIC,
        *[f"r{name}" for name in _ARITHMETIC],
    ),
)
_ABSENT: Final = object()


def _refusal(rule: str) -> ArgumentError:
    return ArgumentError("hosts", rule)


def _refuse(*_arguments: object, **_keywords: object) -> NoReturn:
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
    if base in (tuple, frozenset) or (isinstance(value, tuple) and hasattr(base, "_make")):
        return getattr(base, "_make", base)([read_only(item, enclosing) for item in value])
    if base in (list, set, deque, bytearray, *_MAPPINGS):
        return _frozen_copy(value, enclosing)
    if base is MethodType:
        # The cache of `functools.cache` would keep the result, and the host would get it later.
        function = value.__func__.__wrapped__ if hasattr(value.__func__, "cache_info") else value.__func__
        return MethodType(function, read_only(value.__self__))
    if base in (BuiltinMethodType, MethodWrapperType) and not isinstance(value.__self__, ModuleType | type | None):
        return _method_in_c(value.__self__, value.__name__)
    return _View(value)


def _frozen_copy(value: Any, enclosing: tuple[tuple[Any, Any], ...]) -> Any:
    for container, copy in enclosing:
        if container is value:
            return copy
    base: Any = type(value)
    copy = base.__new__(_frozen(base))
    enclosing = (*enclosing, (value, copy))
    if base in _MAPPINGS:
        if base is defaultdict:
            copy.default_factory = value.default_factory
        for key, item in value.items():
            base.__setitem__(copy, read_only(key), read_only(item, enclosing))
    else:
        base.__init__(copy, [read_only(item, enclosing) for item in value], *([value.maxlen] if base is deque else []))
    return copy


@cache
def _frozen(base: Any) -> Any:
    """Return a subclass of a container that refuses changes. Its copies are plain containers."""
    members: dict[str, Any] = {name: _refuse for name in _CHANGES if hasattr(base, name)}
    members["__new__"] = lambda _, *arguments, **keywords: base(*arguments, **keywords)
    if base is set:  # a subclass would print as `set({1})`
        members["__repr__"] = lambda copy: base.__repr__(copy)[len("set(") : -1] or "set()"
    if base is defaultdict:
        members["__missing__"] = _default_value
    return type(base.__name__, (base,), members)


def _default_value(mapping: Any, key: object) -> Any:
    if mapping.default_factory is None:
        raise KeyError(key)
    return read_only(read_only(mapping.default_factory)())


def _method_in_c(owner: object, name: str) -> Any:
    """Return a method that is written in C. No view can stop it from changing its object, so it runs on a copy."""
    view = read_only(owner)
    if type(view) is not _View:
        return getattr(view, name)
    return _refuse if name in _CHANGES else getattr(_copy(owner), name)


def _copy(value: Any) -> Any:
    try:
        return deepcopy(value)
    except TypeError as error:  # it must not count as a failure of the rule
        raise _refusal(f"reading a {type(value).__name__} may change it, and it cannot be copied: {error}") from None


class _View:
    """Any other object. Its methods and properties run on the view, so they cannot change it either."""

    __slots__ = ("__weakref__", "_viewed")

    def __init__(self, viewed: object) -> None:
        _SLOT.__set__(self, viewed)

    def __getattribute__(self, name: str) -> Any:
        viewed = _plain(self)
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

    __setattr__ = __delattr__ = __setitem__ = __delitem__ = _refuse

    def __repr__(self) -> str:
        return repr(_plain(self))

    def __str__(self) -> str:
        return str(_plain(self))

    def __deepcopy__(self, _memo: object = None) -> Any:
        return _copy(_plain(self))

    __copy__ = __deepcopy__  # a shallow copy would share the members


_SLOT: Final = _View.__dict__["_viewed"]


def _plain(value: Any) -> Any:
    return _SLOT.__get__(value) if type(value) is _View else value


def _operator(name: str) -> Callable[..., Any]:
    def operate(view: _View, /, *operands: Any, **keywords: Any) -> Any:
        viewed = _plain(view)
        method = getattr(type(viewed), name, None)
        if isinstance(method, FunctionType):
            return method(view, *operands, **keywords)
        if name == "__call__":
            return read_only(_with_read_only_state(viewed)(*operands, **keywords))
        if name in ("__enter__", "__exit__") and method is not None:  # a lock: no host runs meanwhile
            return None
        if isinstance(viewed, Iterator) or (name == "__getitem__" and hasattr(type(viewed), "__missing__")):
            viewed = _copy(viewed)  # reading changes these
        return _operate_in_c(viewed, name, [_plain(operand) for operand in operands])

    return operate


def _operate_in_c(viewed: Any, name: str, operands: list[Any]) -> Any:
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
    if method is None and name.strip("_").removeprefix("r") not in _ARITHMETIC:
        raise TypeError(f"{type(viewed).__name__} has no {name}")
    result = NotImplemented if method is None else method(viewed, *operands)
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
    setattr(_View, f"__{_name}__", _operator(f"__{_name}__"))


class _Program:
    """Stands for the host of a program. Its methods would talk to the process."""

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
        return _Program() if getattr(type(host), "kind_tag", None) in PROCESS_KINDS else read_only(host)

    def __iter__(self) -> Iterator[str]:
        return iter(self._hosts)

    def __len__(self) -> int:
        return len(self._hosts)

    def __repr__(self) -> str:
        return repr(dict(self))
