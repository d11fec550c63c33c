"""Carries values that JSON lacks through a program's events, so that a check receives what the program logged (ruling PG5).

A bundle has no floats and no integers beyond 64 bits. Such a value is stored as a table with one tag: `{"$float": "9.5"}`.
"""

import numbers
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any, Final, NoReturn

OBJECT_TAG: Final = "$object"
_MICROSECOND: Final = timedelta(microseconds=1)


class OpaqueObject:
    """An object that a program logged, and whose text has only its address. All such texts are equal, so none can be compared."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __repr__(self) -> str:
        return self._text

    def _refuse(self, *_: object) -> NoReturn:
        raise TypeError(f"the program logged {self._text}, which a check cannot compare; log its fields instead")

    __eq__ = __hash__ = _refuse


_ENCODERS: Final[tuple[tuple[str, Any, Callable[[Any], str]], ...]] = (
    ("$int", numbers.Integral, hex),  # decimal digits take quadratic time to read
    ("$float", numbers.Real, lambda value: repr(float(value))),
    ("$decimal", Decimal, str),
    ("$bytes", bytes | bytearray, lambda value: value.decode("latin-1")),
    ("$datetime", datetime, datetime.isoformat),
    ("$microseconds", timedelta, lambda value: str(value // _MICROSECOND)),
)
_DECODERS: Final[Mapping[str, Callable[[str], object]]] = {
    "$int": lambda text: int(text, 16),
    "$float": float,
    "$decimal": Decimal,
    "$bytes": lambda text: text.encode("latin-1"),
    "$datetime": datetime.fromisoformat,
    "$microseconds": lambda text: int(text) * _MICROSECOND,
    OBJECT_TAG: OpaqueObject,
}


def tagged(value: object) -> dict[str, str] | None:
    """Return the table that stands for a value, or None if its type has no tag."""
    return next(({tag: encode(value)} for tag, kind, encode in _ENCODERS if isinstance(value, kind)), None)


def untagged(value: Any) -> Any:
    """Return a copy of an event in which each tagged table is its value again. A table that cannot be decoded stays."""
    if isinstance(value, list):
        return [untagged(item) for item in value]
    if not isinstance(value, dict):
        return value
    match [*value.items()]:
        case [(tag, str(text))] if tag in _DECODERS:
            try:
                return _DECODERS[tag](text)
            except (ValueError, ArithmeticError):
                return value
    return {name: untagged(item) for name, item in value.items()}
