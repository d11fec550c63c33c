"""Split one direction of an AMQP 0-9-1 connection into methods (commands), for `amqp.py`.

Most methods are a single frame. A method that carries a message is followed by a content header
frame and by body frames, and frames of other channels may come in between.

The pamqp library supplies the method definitions and decodes simple fields. We avoid its `unmarshal`,
which hangs on some malformed field tables in version 3 (required by aio-pika 9). Tables stay bytes
here, so that all versions of pamqp give the same result.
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
_METHOD: Final = 1
_CONTENT_HEADER: Final = 2
_BODY: Final = 3
_HEARTBEAT: Final = 8
_FRAME_END: Final = 0xCE
_CONTENT: Final = struct.Struct(">4xQH")
"""The size of a body, and the flags of the properties that follow."""
_WITH_CONTENT: Final = ("basic.publish", "basic.return", "basic.deliver", "basic.get-ok")
_NEW_WORD: Final = re.compile(r"(?<=[a-z])(?=[A-Z])")


class AmqpChannel(NamedTuple):
    """A channel number, and how often it has been opened. Reopening a number restarts its delivery tags."""

    number: int
    generation: int


class Method(NamedTuple):
    """A method with its content. A heartbeat and the protocol header count as methods without fields."""

    channel: AmqpChannel
    name: str
    """As in the specification, such as `basic.get-ok`."""
    fields: dict[str, Any]
    id: int = 0
    """`class_id << 16 | method_id`."""
    is_synchronous: bool = False
    header: bytes = b""
    """The raw content header. It is empty if the method carries no message."""
    body: bytes = b""

    def properties(self) -> dict[str, Any]:
        """Return the message's properties and its scalar headers, up to the first malformed field."""
        from pamqp.commands import Basic  # noqa: PLC0415  # slow to import, and rarely needed

        spec = Basic.Properties
        _body_size, flags = _CONTENT.unpack_from(self.header)
        present = [(name, spec.amqp_type(name)) for name in spec.attributes() if flags & spec.flags[name]]
        properties: dict[str, Any] = {}
        # A timestamp that is out of range raises ArithmeticError or OSError.
        with suppress(ValueError, ArithmeticError, OSError, struct.error):
            properties.update(_decode_fields(present, self.header[_CONTENT.size :]))
            properties.update(_decode_headers(properties.pop("headers", b"")))
        return properties


class MethodReader:
    """Assembles methods from the frames of one direction. Pass each frame to `take` once, in order."""

    def __init__(self) -> None:
        self._generations = Counter[int]()
        self._unfinished: dict[int, tuple[Method, bytearray]] = {}
        """By channel: a method whose content is incomplete, and its body so far."""

    def take(self, data: bytes | bytearray, at: int = 0) -> tuple[Method | None, int]:
        """Consume the frame at offset `at`. Return the method that it completes, if any, and its length.

        The length is 0 if the frame is incomplete. Try again when more data has arrived.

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
            return self._add_frame(type_, number, bytes(data[at + _FRAME.size : end])), end + 1 - at
        except (KeyError, struct.error) as error:
            raise ValueError("a malformed frame of AMQP") from error

    def _add_frame(self, type_: int, number: int, payload: bytes) -> Method | None:
        if type_ == _HEARTBEAT:
            return Method(AmqpChannel(0, 0), "heartbeat", {})
        if type_ == _METHOD:
            method = self._parse_method(number, payload)
            if method.name not in _WITH_CONTENT:
                return method
            self._unfinished[number] = method, bytearray()
            return None
        method, body = self._unfinished.pop(number)
        if type_ == _CONTENT_HEADER:
            method = method._replace(header=payload)
        else:
            body += payload
        body_size, _flags = _CONTENT.unpack_from(method.header)
        if len(body) >= body_size:
            return method._replace(body=bytes(body))
        self._unfinished[number] = method, body
        return None

    def _parse_method(self, number: int, payload: bytes) -> Method:
        from pamqp.commands import INDEX_MAPPING  # noqa: PLC0415  # as above

        spec: Any = INDEX_MAPPING[int.from_bytes(payload[:4])]
        name = _NEW_WORD.sub("-", spec.name).lower()
        fields = dict(_decode_fields([(field, spec.amqp_type(field)) for field in spec.attributes()], payload[4:]))
        if name in ("channel.open", "channel.open-ok"):
            self._generations[number] += 1
        is_synchronous = spec.synchronous and not fields.get("nowait")
        return Method(AmqpChannel(number, self._generations[number]), name, fields, spec.index, is_synchronous)


def _decode_fields(types: Iterable[tuple[str, str]], data: bytes) -> Iterator[tuple[str, Any]]:
    """Yield the name and the value of each field. Successive bits share one byte."""
    from pamqp.decode import by_type  # noqa: PLC0415  # as above

    bit_offset = 0
    for name, type_ in types:
        if bit_offset and type_ != "bit":
            # pamqp reports a length of 0 for a bit, so the shared byte is still there.
            data = data[1:]
            bit_offset = 0
        length, value = _read_raw_table(data) if type_ == "table" else by_type(data, type_, bit_offset)
        data = data[length:]
        if type_ == "bit":
            bit_offset += 1
        yield name, value


def _read_raw_table(data: bytes) -> tuple[int, bytes]:
    """Return the length of a table or an array, and its entries as bytes."""
    length = 4 + int.from_bytes(data[:4])
    return length, data[4:length]


def _decode_headers(table: bytes) -> Iterator[tuple[str, Any]]:
    from pamqp.decode import embedded_value, short_str  # noqa: PLC0415  # as above

    while table:
        start, name = short_str(table)
        if table.startswith((b"A", b"F"), start):  # skip an array or a nested table
            length = 1 + _read_raw_table(table[start + 1 :])[0]
        else:
            length, value = embedded_value(table[start:])
            yield name, value
        table = table[start + length :]
