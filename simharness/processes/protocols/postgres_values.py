"""Format PostgreSQL parameters and result values as SQL literals, for reports.

A value travels as text or in a binary format that depends on its type. A type is identified by its
OID (object id) in the catalog `pg_type`.
"""

import re
import struct
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from decimal import Decimal
from types import MappingProxyType
from typing import Final
from uuid import UUID

from simharness.processes.protocols.sql import MAX_CHARS, quoted

_NUMBER: Final = re.compile(r"-?\d+(\.\d+)?")
_EPOCH: Final = datetime(2000, 1, 1)  # noqa: DTZ001  # the type `timestamp` has no zone
_BOOLEAN: Final = 16
_TEXT_TYPES: Final = (19, 25, 1042, 1043)  # name, text, char, varchar
_INTEGER_TYPES: Final = (20, 21, 23, 26)  # bigint, smallint, integer, oid
_JSON: Final = 114
_NEGATIVE: Final = 0x4000
"""The sign field of a negative `numeric`. Larger values mean NaN or infinity."""


def _integer(data: bytes) -> int:
    return int.from_bytes(data, signed=True)


def _timestamp(data: bytes) -> datetime:
    return _EPOCH + timedelta(microseconds=_integer(data))


def _numeric(data: bytes) -> str:
    """Decode a `numeric`. Its digits have base 10,000, and `weight` is the exponent of the first digit."""
    count, weight, sign, scale = struct.unpack_from(">HhHH", data)
    if sign > _NEGATIVE:
        return "not finite"
    digits = "".join(f"{digit:04}" for digit in struct.unpack_from(f">{count}H", data, 8))
    value = Decimal(f"{'-' if sign else ''}0{digits}e{4 * (weight + 1 - count)}")
    return f"{value:.{scale}f}"


_BINARY_DECODERS: Final[Mapping[int, Callable[[bytes], object]]] = MappingProxyType(
    {
        _BOOLEAN: lambda data: "t" if any(data) else "f",
        **dict.fromkeys(_INTEGER_TYPES, _integer),
        **dict.fromkeys((*_TEXT_TYPES, _JSON), bytes.decode),
        700: lambda data: struct.unpack(">f", data)[0],  # real
        701: lambda data: struct.unpack(">d", data)[0],  # double precision
        1082: lambda data: (_EPOCH + timedelta(days=_integer(data))).date(),
        1114: _timestamp,
        1184: lambda data: f"{_timestamp(data)}+00",  # timestamptz
        1700: _numeric,
        2950: lambda data: UUID(bytes=data),
        3802: lambda data: data[1:].decode(),  # jsonb, after its version
    }
)
"""The decoders of the binary format, by the OID of the type in the catalog `pg_type`."""


def literal(data: bytes | None, oid: int, *, is_binary: bool) -> str:
    """Format a value as a literal. Long strings are truncated, and unknown binary data is shown in hex."""
    if data is None:
        return "NULL"
    text = _decode_binary(data, oid) if is_binary else data.decode(errors="replace")
    if oid == _BOOLEAN:
        return "true" if text[:1] in "tT1" else "false"
    if oid not in _TEXT_TYPES and _NUMBER.fullmatch(text):
        return text
    return quoted(text)


def _decode_binary(data: bytes, oid: int) -> str:
    with suppress(ValueError, ArithmeticError, struct.error):
        if oid in _BINARY_DECODERS:
            return str(_BINARY_DECODERS[oid](data))
        if data.decode().isprintable():  # an enumeration, for example
            return data.decode()
    return f"\\x{data[:MAX_CHARS].hex()}"
