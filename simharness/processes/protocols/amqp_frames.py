"""Cuts one direction of an AMQP 0-9-1 connection into methods with their content.

pamqp has the table of methods, and decodes their fields. Its `unmarshal` is not used: in version 3, which aio-pika 9 requires,
that never returns on some malformed tables. So tables stay bytes here, and each version gives the same result.
"""

import re
import struct
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

HEADER: Final = b"AMQP\0\0\x09\x01"
"""The first bytes of a client."""
_FRAME: Final = struct.Struct(">BHI")
"""The type of a frame, its channel, and the size of its payload."""
_METHOD, _CONTENT_HEADER, _BODY, _HEARTBEAT, _FRAME_END = 1, 2, 3, 8, 0xCE
_CONTENT: Final = struct.Struct(">4xQH")
"""The size of a body, and the flags of the properties that follow."""
_WITH_CONTENT: Final = ("basic.publish", "basic.return", "basic.deliver", "basic.get-ok")
_NEW_WORD: Final = re.compile(r"(?<=[a-z])(?=[A-Z])")


class AmqpChannel(NamedTuple):
    """One use of the number of a channel. When a number is opened again, its delivery tags begin at 1 again."""

    number: int
    use: int


class Method(NamedTuple):
    """A method with its content. A heartbeat and the protocol header count as methods without fields."""

    channel: AmqpChannel
    name: str
    """As in the specification, such as `basic.get-ok`."""
    fields: dict[str, Any]
    id: int = 0
    """The ids of its class and of the method, in 16 bits each."""
    is_synchronous: bool = False
    header: bytes = b""
    body: bytes = b""

    def properties(self) -> dict[str, Any]:
        """Return the properties of its content, with the headers that are texts or numbers. A malformed rest is left out."""
        from pamqp.commands import Basic  # noqa: PLC0415  # slow to import, and rarely needed

        spec, flags = Basic.Properties, _CONTENT.unpack_from(self.header)[1]
        present = [(name, spec.amqp_type(name)) for name in spec.attributes() if flags & spec.flags[name]]
        found: dict[str, Any] = {}
        with suppress(ValueError, ArithmeticError, OSError, struct.error):  # the middle two: a time out of range
            found.update(_fields(present, self.header[_CONTENT.size :]))
            found.update(_headers(found.pop("headers", b"")))
        return found


class MethodReader:
    """Reads the frames of one direction."""

    def __init__(self) -> None:
        self._uses = Counter[int]()
        self._unfinished: dict[int, tuple[Method, bytearray]] = {}
        """By channel: a method whose content is incomplete, and its body so far."""

    def take(self, data: bytes | bytearray, at: int = 0) -> tuple[Method | None, int]:
        """Return the method that the frame at an index completes, and the length of that frame; 0 if it is incomplete.

        Raises:
            ValueError: If the frame is malformed.
        """
        if data.startswith(HEADER, at):
            return Method(AmqpChannel(0, 0), "protocol header", {}), len(HEADER)
        if len(data) <= at + _FRAME.size:
            return None, 0
        type_, number, size = _FRAME.unpack_from(data, at)
        if type_ not in (_METHOD, _CONTENT_HEADER, _BODY, _HEARTBEAT):
            raise ValueError("not a frame of AMQP")
        end = at + _FRAME.size + size
        if len(data) <= end:
            return None, 0
        if data[end] != _FRAME_END:
            raise ValueError("a frame of AMQP has no end")
        try:
            return self._add(type_, number, bytes(data[at + _FRAME.size : end])), end + 1 - at
        except (KeyError, struct.error) as error:
            raise ValueError("a malformed frame of AMQP") from error

    def _add(self, type_: int, number: int, payload: bytes) -> Method | None:
        if type_ == _HEARTBEAT:
            return Method(AmqpChannel(0, 0), "heartbeat", {})
        if type_ == _METHOD:
            method = self._method(number, payload)
            if method.name not in _WITH_CONTENT:
                return method
            self._unfinished[number] = method, bytearray()
            return None
        method, body = self._unfinished.pop(number)
        if type_ == _CONTENT_HEADER:
            method = method._replace(header=payload)
        else:
            body += payload
        if len(body) >= _CONTENT.unpack_from(method.header)[0]:
            return method._replace(body=bytes(body))
        self._unfinished[number] = method, body
        return None

    def _method(self, number: int, payload: bytes) -> Method:
        from pamqp.commands import INDEX_MAPPING  # noqa: PLC0415  # as above

        spec: Any = INDEX_MAPPING[int.from_bytes(payload[:4])]
        name = _NEW_WORD.sub("-", spec.name).lower()
        fields = dict(_fields([(field, spec.amqp_type(field)) for field in spec.attributes()], payload[4:]))
        self._uses[number] += name in ("channel.open", "channel.open-ok")
        is_synchronous = spec.synchronous and not fields.get("nowait")
        return Method(AmqpChannel(number, self._uses[number]), name, fields, spec.index, is_synchronous)


def _fields(types: Iterable[tuple[str, str]], data: bytes) -> Iterator[tuple[str, Any]]:
    """Yield the name and the value of each field. Successive bits share one byte."""
    from pamqp.decode import by_type  # noqa: PLC0415  # as above

    bits = 0
    for name, type_ in types:
        if bits and type_ != "bit":
            data, bits = data[1:], 0
        length, value = _table(data) if type_ == "table" else by_type(data, type_, bits)
        data, bits = data[length:], bits + (type_ == "bit")
        yield name, value


def _table(data: bytes) -> tuple[int, bytes]:
    """Return the length of a table or an array, and its entries as bytes."""
    length = 4 + int.from_bytes(data[:4])
    return length, data[4:length]


def _headers(table: bytes) -> Iterator[tuple[str, Any]]:
    from pamqp.decode import embedded_value, short_str  # noqa: PLC0415  # as above

    while table:
        start, name = short_str(table)
        if table.startswith((b"A", b"F"), start):
            length = 1 + _table(table[start + 1 :])[0]
        else:
            length, value = embedded_value(table[start:])
            yield name, value
        table = table[start + length :]
