"""Plain values as text. So the arguments of a test can cross into another process, and stand in a scenario file.

The text is a Python expression on one line, such as `Order(state=State.OPEN, total=Decimal('1.50'))`. It does not depend on
the order of hashes. It has only literals, names of classes, functions and members of enums, and calls of classes.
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
_STANDARD: Final = (
    *_BUILT_FROM_TEXT,
    *(dt.date, dt.time, dt.datetime, dt.timedelta, dt.timezone, zoneinfo.ZoneInfo, fractions.Fraction),
    *(collections.OrderedDict, collections.Counter, collections.deque),
)
"""Classes that have short names in every namespace."""
_MARKS_OF_RECORDS: Final = (
    "__dataclass_fields__",
    "__attrs_attrs__",
    "model_fields",
    "__struct_fields__",
    "_field_defaults",
)
"""The attributes of a dataclass, a model of attrs, pydantic or msgspec, and a named tuple."""
_NAMED: Final = type | FunctionType
"""These cross by their name, as in `st.sampled_from([deposit, withdraw])`."""
_MAX_DECIMAL_BITS: Final = 2_000
"""Python limits the digits of a decimal integer, to 640 at the least. Hexadecimal ones have no limit."""


class NotPlainError(ValueError):
    """A value has no text that builds it again, or a text is not that of a value."""


def encode(value: object, namespace: Namespace | None = None) -> str:
    """Return the text of a value. `decode` with the same namespace builds the value again.

    Plain values are numbers, texts, bytes, times, addresses, paths, enums, and containers of them. So are instances of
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
    find = partial(_find_data if only_data else _find, namespace=namespace or {})
    try:
        return _read(ast.parse(text.strip(), mode="eval").body, find)
    except Exception as error:  # the class of a user may raise anything
        raise NotPlainError(f"{text:.80} is not a plain value: {error}") from error


def _read(node: ast.expr, find: Callable[[str, Any], Any]) -> Any:
    def read(nodes: Iterable[Any]) -> list[Any]:
        return [_read(item, find) for item in nodes]

    match node:
        case ast.Constant(constant):
            return constant
        case ast.Name("inf" | "nan" as name):
            return float(name)
        case ast.UnaryOp(ast.USub(), operand):
            return -_read(operand, find)
        case ast.List(items) | ast.Tuple(items) | ast.Set(items):
            return {ast.List: list, ast.Tuple: tuple, ast.Set: set}[type(node)](read(items))
        case ast.Dict(keys, values):
            return dict(zip(read(keys), read(values), strict=True))
        case ast.Call(function, args, keywords):
            named = {str(argument.arg): _read(argument.value, find) for argument in keywords}
            return find(ast.unparse(function), type)(*read(args), **named)
        case ast.Name() | ast.Attribute():
            return find(ast.unparse(node), _NAMED | enum.Enum | dt.timezone)
    raise NotPlainError(f"`{ast.unparse(node)}` is not a literal, a name or a constructor call")


def _find(name: str, kinds: Any, namespace: Namespace, *, imports: bool = True) -> Any:
    """Return what a dotted name means. Objects of other kinds hide nothing: a module may have `import time` or `date = 3`."""
    first, *rest = name.split(".")
    for scope in (namespace, {cls.__name__: cls for cls in _STANDARD}, vars(builtins), sys.modules):
        with suppress(KeyError, AttributeError):
            if isinstance(found := reduce(getattr, rest, scope[first]), kinds):
                return found
    with suppress(ImportError, AttributeError, ValueError):
        if imports and rest and isinstance(found := pkgutil.resolve_name(name), kinds):
            return found
    raise NotPlainError(f"there is no {'class' if kinds is type else 'class, function or member'} {name}")


def _find_data(name: str, kinds: Any, namespace: Namespace) -> Any:
    """Return a class whose call only builds a value, or a member of one. Others, such as `subprocess.Popen`, can do anything."""
    found = _find(name, kinds, namespace, imports=False)
    cls = found if isinstance(found, type) else type(found)
    is_record = any(hasattr(cls, attribute) for attribute in _MARKS_OF_RECORDS)
    if is_record or cls in (*_STANDARD, set, frozenset, complex, bytearray, range) or issubclass(cls, enum.Enum):
        return found
    raise NotPlainError(f"the {'class' if cls is found else 'function'} {name} is not plain data")


class _Writer:
    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace

    def write(self, value: Any) -> str:
        # Classes are compared exactly. A subclass, such as an enum of texts, would else come back as its base.
        cls = type(value)
        if cls is int and value.bit_length() > _MAX_DECIMAL_BITS:
            return hex(value)
        if cls is float and math.isnan(value):
            return "-nan" if math.copysign(1, value) < 0 else "nan"
        if value is None or cls in (bool, int, float, str, bytes):
            return repr(value)
        if cls in (list, tuple, set, frozenset, dict):
            return self._write_container(value)
        if isinstance(value, _NAMED):
            return self._name_of(value)
        if isinstance(value, enum.Enum):
            name = value.name or ""  # a combination of flags has no name, or one such as `A|B`
            has_name = name.isascii() and name.isidentifier() and not keyword.iskeyword(name)
            return f"{self._name_of(cls)}.{name}" if has_name else self._write_call(cls, [value.value], {})
        if (arguments := _standard_arguments(value)) is not None:
            return self._write_call(cls, *arguments)
        if (fields := _fields_of(value)) is not None:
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
        members = "{" + ", ".join(sorted(items)) + "}" if items else ""
        return members if members and isinstance(value, set) else f"{type(value).__name__}({members})"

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
                if _find(name, _NAMED, self._namespace) is named:
                    return str(name)
        raise NotPlainError(f"{named.__qualname__} cannot be imported; define it at the top level of a module")


def _standard_arguments(value: Any) -> tuple[list[Any], dict[str, Any]] | None:
    """Return the arguments that build a value of the standard library whose `repr` does not, or has other values in it."""
    cls = type(value)
    if cls in _BUILT_FROM_TEXT:
        return [str(value)], {}
    if cls in (dt.datetime, dt.time):
        day = [value.year, value.month, value.day] if cls is dt.datetime else []
        seconds = [value.second, value.microsecond] if value.second or value.microsecond else []
        named = {name: getattr(value, name) for name in ("tzinfo", "fold") if getattr(value, name)}
        return [*day, value.hour, value.minute, *seconds], named
    if cls is dt.timezone:
        offset, name = value.utcoffset(None), value.tzname(None)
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


def _fields_of(value: Any) -> dict[str, Any] | None:
    """Return the arguments that build a record, such as a dataclass. None if the value is no record.

    Raises:
        NotPlainError: If they build a record with other fields.
    """
    cls: Any = type(value)
    parameters: dict[str, str | None]  # of each field; None if the constructor sets the field itself
    if dataclasses.is_dataclass(cls):
        parameters = {field.name: field.name if field.init else None for field in dataclasses.fields(cls)}
    elif hasattr(cls, "__attrs_attrs__"):
        parameters = {field.name: field.alias if field.init else None for field in cls.__attrs_attrs__}
    elif hasattr(cls, "model_fields"):
        # pydantic remembers which fields were given, so a default stays a default.
        parameters = {name: name for name in value.model_extra or ()} | {
            name: (field.alias or name) if name in value.model_fields_set or field.default_factory else None
            for name, field in cls.model_fields.items()
        }
    elif hasattr(cls, "__struct_fields__") or (isinstance(value, tuple) and hasattr(cls, "_fields")):
        parameters = {name: name for name in getattr(cls, "__struct_fields__", None) or getattr(cls, "_fields", ())}
    else:
        return None
    arguments = {parameter: getattr(value, name) for name, parameter in parameters.items() if parameter}
    again = cls(**arguments)
    # Lists compare by identity first, so a NaN equals itself here.
    if [getattr(again, name, None) for name in parameters] != [getattr(value, name, None) for name in parameters]:
        raise NotPlainError(f"{value!r:.80} has a field that its constructor does not restore")
    return arguments
