"""The JSON format of the files that a run writes, which together form its bundle.

Equal runs must produce identical bytes, so keys keep their insertion order and floats are not allowed.
The encoders do not check for floats. Pass values from user code through `unwritable` or `copy` first.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import orjson

from simharness.support.safe_repr import shown
from simharness.support.units import U64_MAX

_ALWAYS_WRITABLE: Final = frozenset({str, bool, type(None)})
_BINARY: Final = (bytes, bytearray, memoryview)
_MIN_INTEGER: Final = -(2**63)


def compact(value: Any) -> bytes:
    """Encode on one line, without a final newline. Keys keep their insertion order."""
    return orjson.dumps(value)


def pretty(value: Any) -> bytes:
    """Encode with two-space indentation, without a final newline: manifests, verdicts, snapshots."""
    return orjson.dumps(value, option=orjson.OPT_INDENT_2)


def parse(data: bytes | str) -> Any:
    """Decode one JSON value.

    Raises:
        ValueError: If `data` is not JSON.
    """
    return orjson.loads(data)


def copy(table: dict[str, Any]) -> Any:
    """Return a deep copy, as if the table had been encoded and decoded. Tuples become lists.

    Raises:
        ValueError: If it is `unwritable`.
    """
    # Fast path: most tables hold only scalars, so they need neither a recursive check nor a deep copy.
    is_flat = True
    for value in table.values():
        if type(value) is not str and type(value) is not int and type(value) not in _ALWAYS_WRITABLE:
            if (reason := unwritable(table)) is not None:
                raise ValueError(reason)
            is_flat = False
            break
    try:
        encoded = orjson.dumps(table)
    except TypeError as error:  # an integer beyond 64 bits, a key that is not a string, a lone surrogate
        raise ValueError(unwritable(table) or str(error)) from None
    return table.copy() if is_flat else orjson.loads(encoded)


def readable(value: Any) -> str:
    """Return a string without quotes, and any other value as JSON. Values that JSON cannot hold appear in Python's notation."""
    return str(value) if isinstance(value, str) or unwritable(value) else compact(value).decode()


def unwritable(value: Any) -> str | None:  # noqa: C901  # it runs for each nested event, so it calls no helpers
    """Return why `value` cannot be written to a bundle, or None if it can.

    A bundle holds strings, booleans, null, objects with string keys, arrays, and integers from -2**63 to 2**64-1 because every
    reader can restore these exactly. Floats are refused at any depth (§7.4).
    """
    kind = type(value)
    if kind in _ALWAYS_WRITABLE:
        return None
    if kind is int:
        return None if _MIN_INTEGER <= value <= U64_MAX else f"integer {shown(value)} does not fit 64 bits"
    if kind is dict or (kind is not list and kind is not tuple and isinstance(value, Mapping)):  # `isinstance` is slow
        for key, item in value.items():
            if type(key) is not str:
                return f"object key {shown(key)} is not a string"
            if type(item) is int and 0 <= item <= U64_MAX:
                continue  # the most frequent item; a call would cost more than this test
            if type(item) not in _ALWAYS_WRITABLE and (reason := unwritable(item)) is not None:
                return f"{key}: {reason}"
        return None
    if kind is list or kind is tuple or (isinstance(value, Sequence) and not isinstance(value, _BINARY)):
        for index, item in enumerate(value):
            if type(item) is int and 0 <= item <= U64_MAX:
                continue  # the most frequent item; a call would cost more than this test
            if type(item) not in _ALWAYS_WRITABLE and (reason := unwritable(item)) is not None:
                return f"[{index}]: {reason}"
        return None
    return f"{kind.__name__} {shown(value)} is not JSON without floats"
