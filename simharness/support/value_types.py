"""Turn a type annotation into a `ValueType`, which checks a value and describes the valid values.

msgspec checks integers, strings and booleans, with the constraints of `Annotated[..., msgspec.Meta(...)]`.
It cannot check a union of arbitrary classes, and it would accept a dictionary for a struct, so unions, containers
and classes are checked here. An annotation that cannot be checked without using the value, such as the
result of a callable or the items of an iterator, is checked only as far as its class.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from numbers import Real
from types import UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, Union, get_args, get_origin, is_typeddict

import msgspec

from simharness.support.units import U64_MAX

PositiveInt = Annotated[int, msgspec.Meta(ge=1)]
Bounds = tuple[int, int]

_CLASS_WORDS: Final[Mapping[str, str]] = {
    "NoneType": "None",
    "bool": "True or False",
    "str": "a string",
    "Real": "a number",
    "Callable": "a function",
    "Hashable": "hashable",
    "PathLike": "a path",
    "SearchStrategy": "a strategy",
    "type": "a class",
}


class ValueType(NamedTuple):
    """The values that an annotation allows."""

    description: str
    """Completes the sentence "it must be ..."."""
    convert: Callable[[Any], Any]
    """Returns the value, but a tuple for a list and Python's own scalar for numpy's. Raises `ValueError` if it is invalid."""

    def allows(self, value: object) -> bool:
        """Tell whether a value is valid."""
        try:
            self.convert(value)
        except ValueError:
            return False
        return True


_ANYTHING: Final = ValueType("anything", lambda value: value)


def value_type(annotation: Any, bounds: Bounds | None = None) -> ValueType:
    """Return the values of an annotation. `bounds` limits each integer in it that has no `msgspec.Meta`."""
    origin = get_origin(annotation) or annotation
    arguments = get_args(annotation)
    if origin is Annotated:
        return _annotated(annotation, bounds)
    if origin in (Union, UnionType):
        return _union([value_type(argument, bounds) for argument in arguments])
    if origin is Literal:
        return _literal(arguments)
    if annotation is int:
        return _integer(bounds)
    if origin in (tuple, list, Sequence, Collection, dict, Mapping) and arguments:
        return _container(origin, arguments, bounds)
    return _instance(origin)


def _annotated(annotation: Any, bounds: Bounds | None) -> ValueType:
    """`Annotated[Any, Real]` names a class that a type checker cannot use."""
    inner, metadata, *_ = get_args(annotation)
    if inner is Any and isinstance(metadata, type):
        return _instance(metadata)
    if inner not in (int, str) or not isinstance(metadata, msgspec.Meta):
        return value_type(inner, bounds)
    if metadata == msgspec.Meta():  # it only lifts `bounds`
        return value_type(inner)
    if metadata == msgspec.Meta(ge=metadata.ge):
        description = f"an integer of at least {metadata.ge}"
    else:
        description = f"{value_type(inner).description} with {metadata}"
    return ValueType(description, partial(_scalar, annotation))


def _scalar(annotation: Any, value: Any) -> Any:
    if type(value).__module__ == "numpy" and value.shape == ():
        value = value.item()
    return msgspec.convert(value, annotation)


def _literal(options: Sequence[object]) -> ValueType:
    def convert(value: Any) -> Any:
        if not any(isinstance(value, type(option)) and value == option for option in options):
            raise ValueError
        return value

    return ValueType(f"one of {', '.join(map(repr, options))}", convert)


def _integer(bounds: Bounds | None) -> ValueType:
    if bounds is None:
        return ValueType("an integer", partial(_scalar, int))
    low, high = bounds

    def convert(value: Any) -> Any:
        number = _scalar(int, value)
        if not low <= number <= high:  # `msgspec.Meta` cannot express a limit above 2**63
            raise ValueError
        return number

    limits = f"of at least {low} and below 2**64" if high == U64_MAX else f"from {low} to {high}"
    return ValueType(f"an integer {limits}", convert)


def _instance(cls: Any) -> ValueType:
    if not isinstance(cls, type) or cls in (Any, object) or getattr(cls, "_is_protocol", False):
        return _ANYTHING
    if is_typeddict(cls):
        cls = dict
    elif cls.__name__ == "float":
        cls = Real
    name = cls.__name__
    description = _CLASS_WORDS.get(name, f"{'an' if name[0] in 'AEIOU' else 'a'} `{name}`")
    if cls in (bool, str):
        return ValueType(description, partial(_scalar, cls))

    def convert(value: Any) -> Any:
        if not isinstance(value, cls) or (cls is Real and isinstance(value, bool)):
            raise ValueError
        return value

    return ValueType(description, convert)


def _union(options: Sequence[ValueType]) -> ValueType:
    allows_none = any(option.allows(None) for option in options)

    def convert(value: Any) -> Any:
        if value is None and allows_none:
            return None
        for option in options:
            with suppress(ValueError):
                return option.convert(value)
        raise ValueError

    return ValueType(", or ".join(option.description for option in options), convert)


def _container(origin: type, arguments: Sequence[Any], bounds: Bounds | None) -> ValueType:
    if issubclass(origin, Mapping):
        return _mapping(value_type(arguments[0], bounds), value_type(arguments[1], bounds))
    if origin is tuple and arguments[-1] is not Ellipsis:
        return _fixed_tuple([value_type(argument, bounds) for argument in arguments])
    item = value_type(arguments[0], bounds)
    accepted = Collection if origin is Collection else Sequence

    def convert(value: Any) -> Any:
        if not isinstance(value, accepted) or isinstance(value, str | bytes):
            raise ValueError  # noqa: TRY004  # see `ValueType.convert`
        items = tuple(map(item.convert, value))
        return items if origin is tuple else value

    return ValueType("a list" if item is _ANYTHING else f"a list in which each item is {item.description}", convert)


def _fixed_tuple(items: Sequence[ValueType]) -> ValueType:
    def convert(value: Any) -> Any:
        if not isinstance(value, list | tuple):
            raise ValueError  # noqa: TRY004  # see `ValueType.convert`
        return tuple([item.convert(part) for item, part in zip(items, value, strict=True)])

    return ValueType(f"a tuple ({'; '.join(item.description for item in items)})", convert)


def _mapping(keys: ValueType, values: ValueType) -> ValueType:
    def convert(mapping: Any) -> Any:
        if not isinstance(mapping, Mapping):
            raise ValueError  # noqa: TRY004  # see `ValueType.convert`
        for key, value in mapping.items():
            keys.convert(key)
            values.convert(value)
        return mapping

    return ValueType(f"a mapping from {keys.description} to {values.description}", convert)
