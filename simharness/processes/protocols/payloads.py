"""Turn the bytes that programs send into short, readable descriptions for reports.

`describe_payload` tries a list of decoders: text and JSON, zlib and gzip, pickle, and MessagePack.
`cut_frames` splits a TCP stream of an unknown protocol into length-prefixed messages.

For example, `{"op": "put", "keys": [1, 2]}` is described as `op=put keys=[1, 2]` in each of these
formats. Payloads are untrusted, so a pickle is never loaded: `_read_pickle` builds placeholders instead.
"""

import json
import pickletools
import re
import struct
import zlib
from codecs import getincrementaldecoder
from collections.abc import Callable, Iterator, Sequence
from itertools import starmap
from typing import Any, Final, NamedTuple

import msgspec

from simharness.support.safe_repr import shown

Decoder = Callable[[bytes], str | None]
"""Returns the text of a payload, or None if it has another format. Raising `ValueError` means the same."""

_WORDS: Final = re.compile(rb"[ -~]{4,}")
_COMPRESSED: Final = (b"\x78\x01", b"\x78\x5e", b"\x78\x9c", b"\x78\xda", b"\x1f\x8b")
"""The first bytes of zlib and gzip (RFC 1950, RFC 1952)."""
_ZLIB_OR_GZIP: Final = zlib.MAX_WBITS + 32
"""The `wbits` value with which zlib detects the header itself."""
_MAX_UNPACKED: Final = 1 << 24
_MAX_SCANNED_BYTES: Final = 1_000

# Limits that keep a description short.
_MAX_TEXT_CHARS: Final = 40
_MAX_DEPTH: Final = 4
_MAX_LIST_ITEMS: Final = 8
_MAX_FIELDS: Final = 12
_LENGTH_PREFIXES: Final = (struct.Struct(">I"), struct.Struct("<I"), struct.Struct(">H"), struct.Struct("<H"))


class PayloadFrame(NamedTuple):
    """A message that occupies the bytes [start, end) of a stream, and its description."""

    start: int
    end: int
    text: str
    is_minor: bool = False
    """Whether diagrams omit the message."""


def describe_payload(data: bytes, decoders: Sequence[Decoder]) -> str:
    """Describe a payload. If no decoder knows its format, give its size and its printable strings."""
    text = decode(data, decoders)
    if text is not None:
        return text
    words = " ".join(word.decode() for word in _WORDS.findall(data[:_MAX_SCANNED_BYTES]))
    return f"{len(data)} bytes with {words!r}" if words else f"{len(data)} bytes"


def decode(data: bytes, decoders: Sequence[Decoder]) -> str | None:
    """Return the text of the first decoder that knows the format; None if none does."""
    for decoder in decoders:
        try:
            text = decoder(data)
        except (ValueError, RecursionError):
            continue
        if text is not None:
            return text
    return None


def cut_frames(stream: bytes, decoders: Sequence[Decoder]) -> list[PayloadFrame]:
    """Split a stream into frames that each start with their size. Return [] if that does not fit.

    The format of the size is guessed: the first format that yields a decodable first frame wins.
    """
    for prefix in _LENGTH_PREFIXES:
        if len(stream) > prefix.size:
            end = prefix.size + prefix.unpack_from(stream)[0]
            if prefix.size < end <= len(stream) and decode(stream[prefix.size : end], decoders) is not None:
                return list(_frames(stream, prefix, decoders))
    return []


def _frames(stream: bytes, prefix: struct.Struct, decoders: Sequence[Decoder]) -> Iterator[PayloadFrame]:
    start = 0
    while start + prefix.size < len(stream):
        body_start = start + prefix.size
        end = body_start + prefix.unpack_from(stream, start)[0]
        if end > len(stream):
            yield PayloadFrame(start, end, f"{end - body_start} bytes, whose end is missing")
        else:
            yield PayloadFrame(start, end, describe_payload(stream[body_start:end], decoders))
        start = end


def _decode_text(data: bytes) -> str | None:
    """Decode printable UTF-8, including JSON. A segment may end in the middle of a character."""
    text = getincrementaldecoder("utf-8")().decode(data)
    if not all(char.isprintable() or char in "\r\n\t" for char in text):
        return None
    if text.startswith(("{", "[")):
        try:
            return _format_fields(json.loads(text))
        except ValueError:
            pass
    return shown(text)


def _decode_compressed(data: bytes) -> str | None:
    if not data.startswith(_COMPRESSED):
        return None
    try:
        return describe_payload(zlib.decompressobj(_ZLIB_OR_GZIP).decompress(data, _MAX_UNPACKED), DECODERS)
    except zlib.error:
        return None


def _decode_msgpack(data: bytes) -> str | None:
    value = msgspec.msgpack.decode(data, strict=False)
    return _format_fields(value) if isinstance(value, dict | list) and value else None


def _decode_pickle(data: bytes) -> str | None:
    if not data.startswith(b"\x80") or not data.endswith(b"."):  # the opcodes PROTO and STOP
        return None
    try:
        return _format_fields(_read_pickle(data))
    except (LookupError, AttributeError, TypeError):
        return None  # malformed


def _format_fields(value: Any) -> str:
    """Return the fields of a dictionary as `name=value` words, like those of events. Other values keep their brackets."""
    pairs = _pairs_of(value)
    if pairs is None:
        return _format_value(value, 0)

    def field(key: Any, item: Any) -> str:
        return f"{key if isinstance(key, str) else _format_value(key, 1)}={_format_value(item, 1)}"

    return " ".join(_format_pairs(pairs, field))


def _format_pairs(pairs: Sequence[tuple[Any, Any]], format_pair: Callable[[Any, Any], str]) -> list[str]:
    """Format the first and last fields of a dictionary, and count those between them."""
    half = _MAX_FIELDS // 2
    omitted = len(pairs) - _MAX_FIELDS
    if omitted <= 0:
        return list(starmap(format_pair, pairs))
    return [*starmap(format_pair, pairs[:half]), f"... {omitted} more ...", *starmap(format_pair, pairs[-half:])]


def _pairs_of(value: Any) -> Sequence[tuple[Any, Any]] | None:
    if isinstance(value, PickledDict):
        return list(zip(value[::2], value[1::2], strict=True))
    return list(value.items()) if isinstance(value, dict) else None


def _format_value(value: Any, depth: int) -> str:
    """Return a value as text. A long list is shown by its first and last item."""
    if isinstance(value, bytes | bytearray | str) and len(value) > _MAX_TEXT_CHARS:
        return f"<{len(value)} {'characters' if isinstance(value, str) else 'bytes'}>"
    pairs = _pairs_of(value)
    if pairs is None and not isinstance(value, list | tuple):
        return value if isinstance(value, str) and value.isidentifier() else shown(value)
    if depth > _MAX_DEPTH:
        return "..."
    if pairs is not None:
        fields = _format_pairs(pairs, lambda *pair: ": ".join(_format_value(part, depth + 1) for part in pair))
        return "{" + ", ".join(fields) + "}"
    if isinstance(value, PickledObject):
        arguments = ", ".join(_format_value(item, depth + 1) for item in value[1 : _MAX_OBJECT_ARGUMENTS + 1])
        if len(value) > _MAX_OBJECT_ARGUMENTS + 1:
            arguments += ", ..."
        return f"{_format_value(value[0], depth + 1)}({arguments})"
    if len(value) <= _MAX_LIST_ITEMS:
        items = [_format_value(item, depth + 1) for item in value]
    else:
        items = [
            _format_value(value[0], depth + 1),
            f"... {len(value) - 2} more ...",
            _format_value(value[-1], depth + 1),
        ]
    opening, closing = "[]" if isinstance(value, list) else "()"
    return f"{opening}{', '.join(items)}{closing}"


DECODERS: Final[tuple[Decoder, ...]] = (_decode_text, _decode_compressed, _decode_pickle, _decode_msgpack)
"""The formats that are recognised, in the order in which they are tried."""


class PickledDict(list[Any]):
    """A pickled dictionary as [key, value, key, value, ...], because placeholder keys may be unhashable."""


class PickledObject(list[Any]):
    """A placeholder for a pickled object: its class name, then its arguments, state and items."""


_MAX_OBJECT_ARGUMENTS: Final = 3
"""How many arguments of an object a report shows."""
_MARK: Final = pickletools.markobject
_EMPTY_CONTAINER_OPCODES: Final = {
    "EMPTY_DICT": PickledDict,
    "EMPTY_LIST": list,
    "EMPTY_SET": list,
    "EMPTY_TUPLE": tuple,
}
_CONSTANTS: Final = {"NONE": None, "NEWTRUE": True, "NEWFALSE": False}
_APPEND_OPCODES: Final = ("APPEND", "APPENDS", "SETITEM", "SETITEMS", "ADDITEMS")
_CONTAINER_OPCODES: Final = {"DICT": PickledDict, "LIST": list, "FROZENSET": tuple} | dict.fromkeys(
    ("TUPLE", "TUPLE1", "TUPLE2", "TUPLE3"), tuple
)


def _read_pickle(data: bytes) -> Any:
    """Return the value of a pickle, with placeholders for its dictionaries and objects.

    A pickle is a program for a stack machine. This function runs that program, but builds placeholders
    instead of objects. For example, `{"price": Decimal("1.5")}` becomes
    `PickledDict(["price", PickledObject(["Decimal", ("1.5",)])])`.

    `pickletools` lists what each opcode pops (`stack_before`) and pushes (`stack_after`). The *memo* stores
    values for later reuse. A *mark* on the stack begins a variable number of operands.

    A malformed pickle raises `ValueError`, `LookupError`, `AttributeError` or `TypeError`.
    """
    stack: list[Any] = []
    memo: dict[Any, Any] = {}
    for opcode, argument, _ in pickletools.genops(data):
        if opcode.name == "MEMOIZE":
            memo[len(memo)] = stack[-1]
        elif opcode.name.endswith("PUT"):
            memo[argument] = stack[-1]
        elif opcode.name.endswith("GET"):
            stack.append(memo[argument])
        elif opcode.stack_after:
            stack.append(_apply_opcode(opcode.name, argument, _pop_operands(stack, opcode.stack_before)))
    return stack[-1]


def _pop_operands(stack: list[Any], before: Sequence[Any]) -> list[Any]:
    """Pop the operands that `before` describes. If it has a mark, that includes all items above the mark."""
    start = len(stack) - len(before)
    if _MARK in before:
        mark = len(stack) - 1 - stack[::-1].index(_MARK)
        del stack[mark]
        start = mark - before.index(_MARK)
    if start < 0:
        raise IndexError(start)
    operands = stack[start:]
    del stack[start:]
    return operands


def _apply_opcode(name: str, argument: Any, operands: list[Any]) -> Any:
    """Return what an opcode puts on the stack."""
    if name == "MARK":
        return _MARK
    if name in _CONSTANTS:
        return _CONSTANTS[name]
    if name in _EMPTY_CONTAINER_OPCODES:
        return _EMPTY_CONTAINER_OPCODES[name]()
    if name in _APPEND_OPCODES:
        operands[0].extend(operands[1:])
        return operands[0]
    if name in _CONTAINER_OPCODES:
        return _CONTAINER_OPCODES[name](operands)
    if name == "REDUCE" and operands[0] == ["encode"]:
        return operands[1][0].encode("latin-1")  # protocol 2 stores bytes as a call of `codecs.encode`
    if name.endswith("GLOBAL"):
        # Keep only the name. STACK_GLOBAL pops the module and the name, while GLOBAL has "module name".
        return PickledObject(operands[1:] or [argument.rpartition(" ")[2]])
    if operands and isinstance(operands[0], PickledObject):  # a call, or BUILD
        # Keep the name, and one more argument than is shown, for the ellipsis.
        return PickledObject([*operands[0], *operands[1:]][: _MAX_OBJECT_ARGUMENTS + 2])
    return PickledObject(operands) if operands else argument
