"""Read the fields of a MySQL packet, and format parameters and result values as SQL literals.

Plain queries return values in the text format. Prepared statements use the binary format, in which
the encoding depends on the column type. `mysql_session.py` knows which packet has which fields.
"""

import struct
from collections.abc import Mapping, Sequence
from io import BytesIO
from types import MappingProxyType
from typing import Final, NamedTuple

from simharness.processes.protocols.sql import quoted

_NULL: Final = 0xFB
_VARINT_SIZES: Final[Mapping[int, int]] = MappingProxyType({0xFC: 2, 0xFD: 3, 0xFE: 8})
"""Maps the first byte of a length-encoded integer to the number of bytes that follow."""
_UNSIGNED_FLAG: Final = 0x20

# Column types, named as MySQL's MYSQL_TYPE_* constants.
_DECIMAL: Final = 0
_TINY: Final = 1
_SHORT: Final = 2
_LONG: Final = 3
_FLOAT: Final = 4
_DOUBLE: Final = 5
_TIMESTAMP: Final = 7
_LONGLONG: Final = 8
_INT24: Final = 9
_DATE: Final = 10
_TIME: Final = 11
_DATETIME: Final = 12
_YEAR: Final = 13
_NEWDECIMAL: Final = 246

_INTEGER_SIZES: Final[Mapping[int, int]] = MappingProxyType(
    {_TINY: 1, _SHORT: 2, _LONG: 4, _LONGLONG: 8, _INT24: 4, _YEAR: 2}
)
_FLOAT_FORMATS: Final[Mapping[int, str]] = MappingProxyType({_FLOAT: "<f", _DOUBLE: "<d"})
_NUMERIC_TYPES: Final = (_DECIMAL, _NEWDECIMAL, *_INTEGER_SIZES, *_FLOAT_FORMATS)
_TIME_TYPES: Final = (_TIMESTAMP, _DATE, _DATETIME, _TIME)


class Column(NamedTuple):
    """A column of a result, or a parameter."""

    type: int
    is_unsigned: bool
    name: str = ""


class Body(BytesIO):
    """A cursor over a packet. Each method consumes one field, and raises `ValueError` if it is truncated."""

    def read_exactly(self, size: int) -> bytes:
        """Read `size` bytes."""
        if size > len(self.getbuffer()) - self.tell():
            raise ValueError("a packet of MySQL is cut off")
        return self.read(size)

    def read_int(self, size: int) -> int:
        """Read an unsigned little-endian integer of `size` bytes."""
        return int.from_bytes(self.read_exactly(size), "little")

    def read_varint(self) -> int:
        """Read a length-encoded integer, whose first byte is either the value or a size marker."""
        first = self.read_int(1)
        return self.read_int(_VARINT_SIZES[first]) if first in _VARINT_SIZES else first

    def read_string(self) -> bytes:
        """Read length-prefixed bytes."""
        return self.read_exactly(self.read_varint())

    def read_null_bitmap(self, count: int, offset: int = 0) -> list[bool]:
        """Read which of `count` values are NULL. The bitmap begins with `offset` unused bits."""
        bitmap = self.read_exactly((count + offset + 7) // 8)
        return [bool(bitmap[bit // 8] >> bit % 8 & 1) for bit in range(offset, count + offset)]

    def binary_value(self, column: Column) -> str:
        """Return a value of the binary format as a literal."""
        if column.type in _INTEGER_SIZES:
            return str(
                int.from_bytes(self.read_exactly(_INTEGER_SIZES[column.type]), "little", signed=not column.is_unsigned)
            )
        if form := _FLOAT_FORMATS.get(column.type):
            return str(struct.unpack(form, self.read_exactly(struct.calcsize(form)))[0])
        if column.type in _TIME_TYPES:
            return quoted(_format_time(self.read_string(), column.type))
        return _format_literal(self.read_string(), column)

    def text_value(self, column: Column) -> str:
        """Return a value of the text format as a literal."""
        if self.read_int(1) == _NULL:
            return "NULL"
        self.seek(self.tell() - 1)
        return _format_literal(self.read_string(), column)


def column_of(definition: bytes) -> Column:
    """Parse a column definition packet."""
    body = Body(definition)
    for _ in ("catalog", "schema", "table alias", "table"):
        body.read_string()
    name = body.read_string()
    # Count from the end of the packet, because MariaDB may insert a field before the type.
    type_, flags = definition[-6:][:2]
    return Column(type_, bool(flags & _UNSIGNED_FLAG), name.decode(errors="replace"))


def row_values(row: bytes, columns: Sequence[Column], *, is_binary: bool) -> list[str]:
    """Return the values of a row as literals."""
    body = Body(row)
    if not is_binary:
        return [body.text_value(column) for column in columns]
    body.read_exactly(1)  # the row's header byte
    nulls = body.read_null_bitmap(len(columns), offset=2)
    return ["NULL" if is_null else body.binary_value(column) for column, is_null in zip(columns, nulls, strict=True)]


def _format_literal(data: bytes, column: Column) -> str:
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return f"x{quoted(data.hex())}"
    return text if column.type in _NUMERIC_TYPES else quoted(text)


def _format_time(data: bytes, type_: int) -> str:
    """Format a binary date or duration. MySQL omits trailing zero fields, so the data is padded."""
    if type_ == _TIME:
        is_negative, days, hour, minute, second, micros = struct.unpack_from("<?IBBBI", data + bytes(12))
        up_to_hour = f"{'-' if is_negative else ''}{24 * days + hour:02}"
    else:
        year, month, day, hour, minute, second, micros = struct.unpack_from("<HBBBBBI", data + bytes(11))
        if type_ == _DATE:
            return f"{year:04}-{month:02}-{day:02}"
        up_to_hour = f"{year:04}-{month:02}-{day:02} {hour:02}"
    fraction = f".{micros:06}" if micros else ""
    return f"{up_to_hour}:{minute:02}:{second:02}{fraction}"
