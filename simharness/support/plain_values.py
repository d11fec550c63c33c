"""Serialise a test's arguments as readable text, for scenario files and for other processes.

The text is a one-line Python expression, such as `Order(state=State.OPEN, total=Decimal('1.50'))`.
It contains only literals, constructor calls, and names of classes, functions and enum members. Sets
are sorted, so the text does not depend on hash order. `decode` walks the syntax tree without `eval`.

A value is *plain* if it survives this round trip. A *record* is an instance of a class with declared
fields, such as a dataclass.
"""

import ast
import builtins
import collections
import dataclasses
import datetime as dt
import decimal
import enum
import fractions
import ipaddress
import keyword
import math
import pathlib
import pkgutil
import sys
import uuid
import zoneinfo
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial, reduce
from types import FunctionType
from typing import Any, Final

Namespace = Mapping[str, Any]
"""The variables of a module. Its classes have short names in the text; other classes are named with their module."""

_BUILT_FROM_TEXT: Final = (
    *(decimal.Decimal, uuid.UUID, pathlib.PosixPath, pathlib.PurePosixPath, pathlib.PureWindowsPath),
    *(ipaddress.IPv4Address, ipaddress.IPv4Network, ipaddress.IPv4Interface),
    *(ipaddress.IPv6Address, ipaddress.IPv6Network, ipaddress.IPv6Interface),
)
"""Classes for which `cls(str(value))` gives the value again."""
_STANDARD_CLASSES: Final = (
    *_BUILT_FROM_TEXT,
    *(dt.date, dt.time, dt.datetime, dt.timedelta, dt.timezone, zoneinfo.ZoneInfo, fractions.Fraction),
    *(collections.OrderedDict, collections.Counter, collections.deque),
)
"""Classes that have short names in every namespace."""
_RECORD_ATTRIBUTES: Final = (
    "__dataclass_fields__",
    "__attrs_attrs__",
    "model_fields",
    "__struct_fields__",
    "_field_defaults",
)
"""The attributes of a dataclass, a model of attrs, pydantic or msgspec, and a named tuple."""
_ENCODED_BY_NAME: Final = type | FunctionType
"""Classes and functions can be arguments too, as in `st.sampled_from([deposit, withdraw])`."""
_MAX_DECIMAL_BITS: Final = 2_000
"""Larger integers are written in hexadecimal, because Python's limit for decimal digits can be as low as 640."""


class NotPlainError(ValueError):
    """A value cannot be encoded, or a string cannot be decoded."""


def encode(value: object, namespace: Namespace | None = None) -> str:
    """Return the text of a value. `decode` with the same namespace builds the value again.

    Plain values are numbers, strings, bytes, times, addresses, paths, enums, and containers of them. So are instances of
    dataclasses, named tuples and the models of attrs, msgspec and pydantic, and of any class whose `repr` builds an equal object.
    Classes and functions are plain if they stand at the top level of a module.

    Raises:
        NotPlainError: If the value, or a part of it, is not plain. The message names that part.

    Example:
        >>> encode({"tags": {"b", "a"}, "price": decimal.Decimal("sNaN")})
        "{'tags': {'a', 'b'}, 'price': Decimal('sNaN')}"
    """
    writer = _Writer(namespace or {})
    try:
        text = writer.write(value)
        # Texts are compared, not values: NaN differs from itself, and 1 equals True.
        if writer.write(decode(text, namespace)) == text:
            return text
    except NotPlainError:
        raise
    except Exception as error:  # the class of a user may raise anything, and a cycle gives a RecursionError
        raise NotPlainError(f"a {type(value).__qualname__} cannot be rebuilt: {error!r:.200}") from error
    raise NotPlainError(f"{text:.80} builds another value")


def decode(text: str, namespace: Namespace | None = None, *, only_data: bool = False) -> Any:
    """Return the value of a text from `encode`. This imports modules and calls classes, so trust the text as you trust code.

    `only_data` is for a text from an unknown source. It imports nothing, and calls only enums, records and standard values.

    Raises:
        NotPlainError: If the text is malformed, or if a class is missing or refuses its arguments.

    Example:
        >>> decode("[date(2020, 1, 2), -inf]")
        [datetime.date(2020, 1, 2), -inf]
    """
    find = partial(_resolve_data_name if only_data else _resolve_name, namespace=namespace or {})
    try:
        return _evaluate(ast.parse(text.strip(), mode="eval").body, find)
    except Exception as error:  # the class of a user may raise anything
        raise NotPlainError(f"{text:.80} is not a plain value: {error}") from error


def _evaluate(node: ast.expr, find: Callable[[str, Any], Any]) -> Any:
    """Evaluate an expression. `find(name, allowed types)` resolves each name in it."""

    def read(nodes: Iterable[Any]) -> list[Any]:
        return [_evaluate(item, find) for item in nodes]

    match node:
        case ast.Constant(constant):
            return constant
        case ast.Name("inf" | "nan" as name):
            return float(name)
        case ast.UnaryOp(ast.USub(), operand):
            return -_evaluate(operand, find)
        case ast.List(items) | ast.Tuple(items) | ast.Set(items):
            return {ast.List: list, ast.Tuple: tuple, ast.Set: set}[type(node)](read(items))
        case ast.Dict(keys, values):
            return dict(zip(read(keys), read(values), strict=True))
        case ast.Call(function, args, keywords):
            named = {str(argument.arg): _evaluate(argument.value, find) for argument in keywords}
            return find(ast.unparse(function), type)(*read(args), **named)
        case ast.Name() | ast.Attribute():
            return find(ast.unparse(node), _ENCODED_BY_NAME | enum.Enum | dt.timezone)
    raise NotPlainError(f"`{ast.unparse(node)}` is not a literal, a name or a constructor call")


def _resolve_name(name: str, kinds: Any, namespace: Namespace, *, imports: bool = True) -> Any:
    """Resolve a dotted name to an instance of `kinds`.

    Matches of other types are skipped, so that a module's `import time` or `date = 3` does not shadow
    the standard classes of those names.
    """
    first, *rest = name.split(".")
    for scope in (namespace, {cls.__name__: cls for cls in _STANDARD_CLASSES}, vars(builtins), sys.modules):
        with suppress(KeyError, AttributeError):
            if isinstance(resolved := reduce(getattr, rest, scope[first]), kinds):
                return resolved
    with suppress(ImportError, AttributeError, ValueError):
        if imports and rest and isinstance(resolved := pkgutil.resolve_name(name), kinds):
            return resolved
    raise NotPlainError(f"there is no {'class' if kinds is type else 'class, function or member'} {name}")


def _resolve_data_name(name: str, kinds: Any, namespace: Namespace) -> Any:
    """Like `_resolve_name`, but only for data classes and their members. A class such as `subprocess.Popen` could do anything."""
    resolved = _resolve_name(name, kinds, namespace, imports=False)
    cls = resolved if isinstance(resolved, type) else type(resolved)
    is_record = any(hasattr(cls, attribute) for attribute in _RECORD_ATTRIBUTES)
    if (
        is_record
        or cls in (*_STANDARD_CLASSES, set, frozenset, complex, bytearray, range)
        or issubclass(cls, enum.Enum)
    ):
        return resolved
    raise NotPlainError(f"the {'class' if cls is resolved else 'function'} {name} is not plain data")


class _Writer:
    """Writes values as expressions whose names resolve in the given namespace."""

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace

    def write(self, value: Any) -> str:
        # Compare types exactly, or a subclass such as a `StrEnum` would be decoded as its base class.
        cls = type(value)
        if cls is int and value.bit_length() > _MAX_DECIMAL_BITS:
            return hex(value)
        if cls is float and math.isnan(value):
            return "-nan" if math.copysign(1, value) < 0 else "nan"
        if value is None or cls in (bool, int, float, str, bytes):
            return repr(value)
        if cls in (list, tuple, set, frozenset, dict):
            return self._write_container(value)
        if isinstance(value, _ENCODED_BY_NAME):
            return self._name_of(value)
        if isinstance(value, enum.Enum):
            name = value.name or ""  # a combination of flags has no name, or one such as `A|B`
            has_name = name.isascii() and name.isidentifier() and not keyword.iskeyword(name)
            return f"{self._name_of(cls)}.{name}" if has_name else self._write_call(cls, [value.value], {})
        if (arguments := _standard_arguments(value)) is not None:
            return self._write_call(cls, *arguments)
        if (fields := _record_arguments(value)) is not None:
            return self._write_call(cls, [], fields)
        return self._write_repr(value)

    def _write_container(self, value: Any) -> str:
        if isinstance(value, dict):
            return "{" + ", ".join([f"{self.write(key)}: {self.write(item)}" for key, item in value.items()]) + "}"
        items = [self.write(item) for item in value]
        if isinstance(value, list):
            return f"[{', '.join(items)}]"
        if isinstance(value, tuple):
            return f"({', '.join(items)}{',' if len(items) == 1 else ''})"
        if not items:
            return f"{type(value).__name__}()"
        literal = "{" + ", ".join(sorted(items)) + "}"
        return literal if isinstance(value, set) else f"frozenset({literal})"

    def _write_call(self, cls: type, args: list[Any], named: Mapping[str, Any]) -> str:
        words = [*map(self.write, args), *[f"{name}={self.write(item)}" for name, item in named.items()]]
        return f"{self._name_of(cls)}({', '.join(words)})"

    def _write_repr(self, value: Any) -> str:
        cls = type(value)
        _, parenthesis, arguments = repr(value).partition("(")
        with suppress(NotPlainError):
            text = self._name_of(cls) + parenthesis + arguments
            # A `repr` may leave out a part of the state, so only equality shows that it is complete.
            if parenthesis and "\n" not in text and decode(text, self._namespace) == value:
                return text
        raise NotPlainError(f"{value!r:.80} is not plain data")

    def _name_of(self, named: Any) -> str:
        aliases = [name for name, value in self._namespace.items() if value is named]
        for name in (named.__qualname__, *aliases, f"{named.__module__}.{named.__qualname__}"):
            with suppress(NotPlainError):
                if _resolve_name(name, _ENCODED_BY_NAME, self._namespace) is named:
                    return str(name)
        raise NotPlainError(f"{named.__qualname__} cannot be imported; define it at the top level of a module")


def _standard_arguments(value: Any) -> tuple[list[Any], dict[str, Any]] | None:
    """Return `(args, kwargs)` for a standard-library value whose `repr` is unsuitable, or None for other values."""
    cls = type(value)
    if cls in _BUILT_FROM_TEXT:
        return [str(value)], {}
    if cls in (dt.datetime, dt.time):
        day = [value.year, value.month, value.day] if cls is dt.datetime else []
        seconds = [value.second, value.microsecond] if value.second or value.microsecond else []
        named = {name: getattr(value, name) for name in ("tzinfo", "fold") if getattr(value, name)}
        return [*day, value.hour, value.minute, *seconds], named
    if cls is dt.timezone:
        offset = value.utcoffset(None)
        name = value.tzname(None)
        return ([offset] if name == dt.timezone(offset).tzname(None) else [offset, name]), {}
    if cls is zoneinfo.ZoneInfo:
        return [value.key], {}
    if cls is complex:
        return [value.real, value.imag], {}
    if cls in (collections.OrderedDict, collections.Counter):
        return [dict(value)], {}
    if cls is collections.defaultdict:
        return [value.default_factory, dict(value)], {}
    if cls is collections.deque:
        return [list(value)], {} if value.maxlen is None else {"maxlen": value.maxlen}
    return None


def _record_arguments(value: Any) -> dict[str, Any] | None:
    """Return the keyword arguments that rebuild a record, or None if the value is not a record.

    Raises:
        NotPlainError: If the constructor does not restore every field.
    """
    parameters = _parameter_by_field(value)
    if parameters is None:
        return None
    arguments = {parameter: getattr(value, name) for name, parameter in parameters.items() if parameter}
    rebuilt = type(value)(**arguments)
    # Lists compare by identity first, so a NaN equals itself here.
    if [getattr(rebuilt, name, None) for name in parameters] != [getattr(value, name, None) for name in parameters]:
        raise NotPlainError(f"{value!r:.80} has a field that its constructor does not restore")
    return arguments


def _parameter_by_field(value: Any) -> dict[str, str | None] | None:
    """Map each field of a record to its constructor parameter, or to None if the constructor sets it itself."""
    cls: Any = type(value)
    if dataclasses.is_dataclass(cls):
        return {field.name: field.name if field.init else None for field in dataclasses.fields(cls)}
    if hasattr(cls, "__attrs_attrs__"):
        return {field.name: field.alias if field.init else None for field in cls.__attrs_attrs__}
    if hasattr(cls, "model_fields"):
        parameters: dict[str, str | None] = {name: name for name in value.model_extra or ()}
        for name, field in cls.model_fields.items():
            # pydantic remembers which fields were given, so a constant default must stay unset.
            if name in value.model_fields_set or field.default_factory:
                parameters[name] = field.alias or name
            else:
                parameters[name] = None
        return parameters
    if hasattr(cls, "__struct_fields__"):
        return {name: name for name in cls.__struct_fields__}
    if isinstance(value, tuple) and hasattr(cls, "_fields"):
        return {name: name for name in cls._fields}
    return None
