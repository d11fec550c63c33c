"""Reads the fields of a packet of MySQL, and writes parameters and results as SQL literals."""

import struct
from collections.abc import Mapping, Sequence
from io import BytesIO
from types import MappingProxyType
from typing import Final, NamedTuple

from simharness.processes.protocols.sql import quoted

_NULL: Final = 0xFB
_LONGER: Final[Mapping[int, int]] = MappingProxyType({0xFC: 2, 0xFD: 3, 0xFE: 8})
"""After these first bytes, a length has so many further ones."""
_INTEGERS: Final[Mapping[int, int]] = MappingProxyType({1: 1, 2: 2, 3: 4, 8: 8, 9: 4, 13: 2})
"""The size of each type of integer in the binary format."""
_FLOATS: Final[Mapping[int, str]] = MappingProxyType({4: "<f", 5: "<d"})
_NUMBERS: Final = (0, 246, *_INTEGERS, *_FLOATS)
_DATE, _TIME = 10, 11
_DATES: Final = (7, _DATE, 12)


class Column(NamedTuple):
    """A column of a result, or a parameter."""

    type: int
    is_unsigned: bool
    name: str = ""


class Body(BytesIO):
    """The fields of a packet. A field that is cut off raises `ValueError`."""

    def exactly(self, size: int) -> bytes:
        """Return so many bytes."""
        if size > len(self.getbuffer()) - self.tell():
            raise ValueError("a packet of MySQL is cut off")
        return self.read(size)

    def number(self, size: int) -> int:
        """Return an unsigned integer of so many bytes."""
        return int.from_bytes(self.exactly(size), "little")

    def count(self) -> int:
        """Return an integer whose first byte gives its size."""
        first = self.number(1)
        return self.number(_LONGER[first]) if first in _LONGER else first

    def string(self) -> bytes:
        """Return bytes that have their length before them."""
        return self.exactly(self.count())

    def nulls(self, count: int, offset: int = 0) -> list[bool]:
        """Return which of so many values are NULL. Their bitmap begins with `offset` unused bits."""
        bitmap = self.exactly((count + offset + 7) // 8)
        return [bool(bitmap[bit // 8] >> bit % 8 & 1) for bit in range(offset, count + offset)]

    def binary_value(self, column: Column) -> str:
        """Return a value of the binary format as a literal."""
        if column.type in _INTEGERS:
            return str(int.from_bytes(self.exactly(_INTEGERS[column.type]), "little", signed=not column.is_unsigned))
        if form := _FLOATS.get(column.type):
            return str(struct.unpack(form, self.exactly(struct.calcsize(form)))[0])
        if column.type in (*_DATES, _TIME):
            return quoted(_time(self.string(), column.type))
        return _literal(self.string(), column)

    def text_value(self, column: Column) -> str:
        """Return a value of the text format as a literal."""
        if self.number(1) == _NULL:
            return "NULL"
        self.seek(self.tell() - 1)
        return _literal(self.string(), column)


def column_of(definition: bytes) -> Column:
    """Return a column. Its type is read from the end, because MariaDB may put another field before that."""
    body = Body(definition)
    name = [body.string() for _ in range(5)][-1]  # after the catalog, the schema, and two names of the table
    type_, flags = definition[-6:][:2]
    return Column(type_, bool(flags & 0x20), name.decode(errors="replace"))


def row_values(row: bytes, columns: Sequence[Column], *, is_binary: bool) -> list[str]:
    """Return the values of a row as literals."""
    body = Body(row)
    if not is_binary:
        return [body.text_value(column) for column in columns]
    body.exactly(1)
    nulls = body.nulls(len(columns), 2)
    return ["NULL" if is_null else body.binary_value(column) for column, is_null in zip(columns, nulls, strict=True)]


def _literal(data: bytes, column: Column) -> str:
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return f"x{quoted(data.hex())}"
    return text if column.type in _NUMBERS else quoted(text)


def _time(data: bytes, type_: int) -> str:
    """Return a date or a duration. The format leaves out the fields at the end that are 0."""
    if type_ == _TIME:
        is_negative, days, hour, minute, second, micros = struct.unpack_from("<?IBBBI", data + bytes(12))
        start = f"{'-' if is_negative else ''}{24 * days + hour:02}"
    else:
        year, month, day, hour, minute, second, micros = struct.unpack_from("<HBBBBBI", data + bytes(11))
        if type_ == _DATE:
            return f"{year:04}-{month:02}-{day:02}"
        start = f"{year:04}-{month:02}-{day:02} {hour:02}"
    return f"{start}:{minute:02}:{second:02}{f'.{micros:06}' if micros else ''}"
