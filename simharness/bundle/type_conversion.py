"""Converts the plain data of a file to a declared type, with one structured error if it does not fit."""

import re
from typing import Any, Final, TypeVar

import msgspec

from simharness.model.errors import InputError

_T = TypeVar("_T")

_PLACE: Final = r"(?s)(?P<rule>.*?)(?: - at `(?:key in )?\$(?P<field>.*)`)?"
_MISSING: Final = r"Object missing required field `(.+)`"


def convert(value: Any, form: type[_T], file: str) -> _T:
    """Return plain data as a value of the type `form`.

    Raises:
        InputError: If it does not fit, with the field.
    """
    try:
        return msgspec.convert(value, form)
    except msgspec.ValidationError as error:
        field, rule = fault_of(error)
        raise InputError(file=file, field=field, rule=rule) from None


def fault_of(error: msgspec.ValidationError) -> tuple[str, str]:
    """Return the field that an error names, `(root)` for the whole value, and the rule that it breaks."""
    place = re.fullmatch(_PLACE, str(error))
    assert place is not None
    field, rule = place["field"] or "", place["rule"]
    missing = re.fullmatch(_MISSING, rule)
    if missing is not None:
        field, rule = f"{field}.{missing[1]}", "missing"
    return field.removeprefix(".") or "(root)", rule
