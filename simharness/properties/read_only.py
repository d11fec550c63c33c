"""Read-only views of hosts. A rule that changed a host would make a run that no scenario file can repeat."""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from copy import deepcopy
from enum import Enum
from functools import cache
from inspect import getattr_static
from numbers import Number
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any, Final, NoReturn

from simharness.model.errors import InputError

_IMMUTABLE: Final = (str, bytes, Number, type(None), Enum, range, type, FunctionType)
_CHANGES: Final = (
    *("append", "appendleft", "extend", "extendleft", "insert", "remove", "pop", "popleft", "popitem", "clear", "sort"),
    *("reverse", "rotate", "add", "discard", "update", "setdefault", "subtract", "move_to_end", "difference_update"),
    *("intersection_update", "symmetric_difference_update", "__setitem__", "__delitem__", "__iadd__", "__imul__"),
    *("__ior__", "__iand__", "__isub__", "__ixor__"),
)
"""The methods that change a container of the standard library."""
_OPERATORS: Final = (
    *("len", "iter", "reversed", "contains", "getitem", "bool", "hash", "repr", "str", "int", "index", "call"),
    *("eq", "ne", "lt", "le", "gt", "ge", "add", "sub", "and", "or"),
)


def _refuse(*_arguments: object, **_keywords: object) -> NoReturn:
    rule = "a rule or an invariant changes the state of a host. Give the peer a command: `self.call(peer, ...)`"
    raise InputError(file="(property)", field="hosts", rule=rule)


def read_only(value: Any) -> Any:
    """Return a view that compares and prints as a value does, and refuses each change. Containers are copied when they are read."""
    if isinstance(value, _IMMUTABLE):
        return value
    base = type(value)
    if base in (tuple, frozenset):
        return base(map(read_only, value))
    if isinstance(value, tuple) and hasattr(value, "_make"):
        return value._make(map(read_only, value))
    if base in (list, set, deque, bytearray):
        return _frozen(base)(map(read_only, value))
    if isinstance(value, dict) and base.__module__ in ("builtins", "collections"):
        copy = _FrozenDict({read_only(key): read_only(item) for key, item in value.items()})
        copy.source = value
        return copy
    if isinstance(value, MethodType):
        return MethodType(value.__func__, read_only(value.__self__))
    return _View(value)


@cache
def _frozen(base: type) -> Any:
    def as_base(self: Any, *_arguments: object) -> tuple[type, tuple[Any]]:
        return base, (base(self),)  # `copy` and `deepcopy` give a plain container, which may be changed

    members = {name: _refuse for name in _CHANGES if hasattr(base, name)}
    return type(
        base.__name__, (base,), {**members, "__reduce_ex__": as_base, "__repr__": lambda self: repr(base(self))}
    )


class _FrozenDict(_frozen(dict)):  # type: ignore[misc]  # a subclass of `dict`
    source: Any

    def __missing__(self, key: object) -> Any:
        if not hasattr(self.source, "__missing__"):
            raise KeyError(key)
        return read_only(self.source.copy()[key])  # a `defaultdict` would add the key


class _View:
    """Any other object. Its methods and properties run on the view, so they cannot change it either."""

    __slots__ = ("_viewed",)

    def __init__(self, viewed: object) -> None:
        _View.__dict__["_viewed"].__set__(self, viewed)

    def __getattribute__(self, name: str) -> Any:
        viewed = object.__getattribute__(self, "_viewed")
        member = getattr_static(type(viewed), name, None)
        if isinstance(member, property) and member.fget is not None:
            return member.fget(self)
        value = getattr(viewed, name)
        if isinstance(value, BuiltinFunctionType) and value.__self__ is viewed:
            return _on_copy(viewed, name)
        return read_only(value)

    __setattr__ = __delattr__ = __setitem__ = __delitem__ = _refuse


def _on_copy(viewed: object, name: str) -> Callable[..., Any]:
    """Return a method that is written in C. No view can stop it from changing its object, so it runs on a copy."""
    return _refuse if name in _CHANGES else getattr(deepcopy(viewed), name)


def _operator(name: str) -> Callable[..., Any]:
    def operate(view: _View, *operands: Any) -> Any:
        viewed = object.__getattribute__(view, "_viewed")
        method = getattr(type(viewed), name, None)
        if isinstance(method, FunctionType):
            return method(view, *operands)
        plain = [object.__getattribute__(item, "_viewed") if type(item) is _View else item for item in operands]
        if name == "__iter__":
            return map(read_only, iter(deepcopy(viewed) if isinstance(viewed, Iterator) else viewed))
        if name == "__bool__":
            return bool(viewed)
        if name == "__contains__":
            return plain[0] in viewed
        if method is None:
            raise TypeError(f"{type(viewed).__name__} has no {name}")
        result = method(viewed, *plain)
        return result if result is NotImplemented else read_only(result)

    return operate


for _name in _OPERATORS:
    setattr(_View, f"__{_name}__", _operator(f"__{_name}__"))


class Hosts(Mapping[str, Any]):
    """The hosts of the peers that are running, by id. A killed peer has no state, so it is missing."""

    def __init__(self, hosts: Mapping[str, object]) -> None:
        self._hosts = hosts

    def __getitem__(self, peer: str) -> Any:
        if peer not in self._hosts:
            raise KeyError(
                f"{peer}: killed, or no peer. Use `self.hosts.get(peer)`; running are {', '.join(self._hosts)}"
            )
        return read_only(self._hosts[peer])

    def __iter__(self) -> Iterator[str]:
        return iter(self._hosts)

    def __len__(self) -> int:
        return len(self._hosts)
