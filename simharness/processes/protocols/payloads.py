"""Describes the payloads of programs for the picture of a run. Nothing in a payload is executed."""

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
"""Returns the text of a payload, or None if it has another format."""

_WORDS: Final = re.compile(rb"[ -~]{4,}")
_COMPRESSED: Final = (b"\x78\x01", b"\x78\x5e", b"\x78\x9c", b"\x78\xda", b"\x1f\x8b")
"""The first bytes of zlib and gzip (RFC 1950, RFC 1952)."""
_MAX_UNPACKED: Final = 1 << 24
_MAX_TEXT_CHARS: Final = 40
_MAX_DEPTH: Final = 4
_MAX_ITEMS: Final = 3
_MAX_LIST_ITEMS: Final = 8
_MAX_FIELDS: Final = 12
_LENGTHS: Final = (struct.Struct(">I"), struct.Struct("<I"), struct.Struct(">H"), struct.Struct("<H"))


class PayloadFrame(NamedTuple):
    """A message in a stream of bytes."""

    start: int
    end: int
    text: str
    is_minor: bool = False
    """Whether pictures leave it out."""


def describe_payload(data: bytes, decoders: Sequence[Decoder]) -> str:
    """Return the text of a payload, or else its size with the words that it contains."""
    text = decode(data, decoders)
    if text is None:
        words = " ".join(word.decode() for word in _WORDS.findall(data[:1_000]))
        text = f"{len(data)} bytes" + (f" with {words!r}" if words else "")
    return text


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
    """Return the frames of a stream if each has its length before it, and the first one can be decoded."""
    for length in _LENGTHS:
        if len(stream) > length.size:
            end = length.size + length.unpack_from(stream)[0]
            if length.size < end <= len(stream) and decode(stream[length.size : end], decoders) is not None:
                return list(_frames(stream, length, decoders))
    return []


def _frames(stream: bytes, length: struct.Struct, decoders: Sequence[Decoder]) -> Iterator[PayloadFrame]:
    start = 0
    while start + length.size < len(stream):
        body = start + length.size
        end = body + length.unpack_from(stream, start)[0]
        if end > len(stream):
            yield PayloadFrame(start, end, f"{end - body} bytes, whose end is missing")
        else:
            yield PayloadFrame(start, end, describe_payload(stream[body:end], decoders))
        start = end


def _text(data: bytes) -> str | None:
    """Return text, and the fields of JSON. The last character may be incomplete."""
    text = getincrementaldecoder("utf-8")().decode(data)
    if not all(char.isprintable() or char in "\r\n\t" for char in text):
        return None
    if text.startswith(("{", "[")):
        try:
            return _fields(json.loads(text))
        except ValueError:
            pass
    return shown(text)


def _compressed(data: bytes) -> str | None:
    if not data.startswith(_COMPRESSED):
        return None
    try:
        return describe_payload(zlib.decompressobj(47).decompress(data, _MAX_UNPACKED), DECODERS)
    except zlib.error:
        return None


def _msgpack(data: bytes) -> str | None:
    value = msgspec.msgpack.decode(data, strict=False)
    return _fields(value) if isinstance(value, dict | list) and value else None


class _Pairs(list[Any]):
    """The keys and values of a dictionary in a pickle, one after another. A key may be unhashable."""


class _Object(list[Any]):
    """An object in a pickle, which is never built: its class, then its arguments, state and items."""


_MARK: Final = pickletools.markobject
_NEW: Final = {"EMPTY_DICT": _Pairs, "EMPTY_LIST": list, "EMPTY_SET": list, "EMPTY_TUPLE": tuple}
_CONSTANTS: Final = {"NONE": None, "NEWTRUE": True, "NEWFALSE": False}
_APPEND_OPCODES: Final = ("APPEND", "APPENDS", "SETITEM", "SETITEMS", "ADDITEMS")
_CONTAINER_OPCODES: Final = {"DICT": _Pairs, "LIST": list, "FROZENSET": tuple} | dict.fromkeys(
    ("TUPLE", "TUPLE1", "TUPLE2", "TUPLE3"), tuple
)


def _pickle(data: bytes) -> str | None:
    """Read the opcodes of a pickle. `pickletools` says what each takes from the stack, and loads nothing."""
    if not data.startswith(b"\x80") or not data.endswith(b"."):
        return None
    stack: list[Any] = []
    memo: dict[Any, Any] = {}
    try:
        for opcode, argument, _ in pickletools.genops(data):
            if opcode.name == "MEMOIZE":
                memo[len(memo)] = stack[-1]
            elif opcode.name.endswith("PUT"):
                memo[argument] = stack[-1]
            elif opcode.name.endswith("GET"):
                stack.append(memo[argument])
            elif opcode.stack_after:
                stack.append(_result(opcode.name, argument, _take(stack, opcode.stack_before)))
        return _fields(stack[-1])
    except (LookupError, AttributeError, TypeError):
        return None  # malformed


def _take(stack: list[Any], before: Sequence[Any]) -> list[Any]:
    """Take from the stack what an opcode needs. A mark on the stack starts the items of a container."""
    start = len(stack) - len(before)
    if _MARK in before:
        mark = len(stack) - 1 - stack[::-1].index(_MARK)
        del stack[mark]
        start = mark - before.index(_MARK)
    if start < 0:
        raise IndexError(start)
    taken = stack[start:]
    del stack[start:]
    return taken


def _result(name: str, argument: Any, taken: list[Any]) -> Any:
    """Return what an opcode puts on the stack."""
    if name == "MARK":
        return _MARK
    if name in _CONSTANTS:
        return _CONSTANTS[name]
    if name in _NEW:
        return _NEW[name]()
    if name in _APPEND_OPCODES:
        taken[0].extend(taken[1:])
        return taken[0]
    if name in _CONTAINER_OPCODES:
        return _CONTAINER_OPCODES[name](taken)
    if name == "REDUCE" and taken[0] == ["encode"]:
        return taken[1][0].encode("latin-1")  # the bytes of protocol 2
    if name.endswith("GLOBAL"):
        return _Object(taken[1:] or [argument.rpartition(" ")[2]])
    if taken and isinstance(taken[0], _Object):
        return _Object([*taken[0], *taken[1:]][: _MAX_ITEMS + 2])  # one more than is shown, for the ellipsis
    return _Object(taken) if taken else argument


def _fields(value: Any) -> str:
    """Return the fields of a dictionary as `name=value` words, like those of events. Other values keep their brackets."""
    pairs = _pairs_of(value)
    if pairs is None:
        return _format_value(value, 0)

    def field(key: Any, item: Any) -> str:
        return f"{key if isinstance(key, str) else _format_value(key, 1)}={_format_value(item, 1)}"

    return " ".join(_format_pairs(pairs, field))


def _format_pairs(pairs: Sequence[tuple[Any, Any]], format_pair: Callable[[Any, Any], str]) -> list[str]:
    """Format the first and last fields of a dictionary, and count those between them."""
    half, omitted = _MAX_FIELDS // 2, len(pairs) - _MAX_FIELDS
    if omitted <= 0:
        return list(starmap(format_pair, pairs))
    return [*starmap(format_pair, pairs[:half]), f"... {omitted} more ...", *starmap(format_pair, pairs[-half:])]


def _pairs_of(value: Any) -> Sequence[tuple[Any, Any]] | None:
    if isinstance(value, _Pairs):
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
    if isinstance(value, _Object):
        arguments = ", ".join(_format_value(item, depth + 1) for item in value[1 : _MAX_ITEMS + 1])
        return f"{_format_value(value[0], depth + 1)}({arguments}{', ...' * (len(value) > _MAX_ITEMS + 1)})"
    few = len(value) <= _MAX_LIST_ITEMS
    shortened = value if few else (value[0], value[-1])
    items = [_format_value(item, depth + 1) for item in shortened]
    if not few:
        items.insert(1, f"... {len(value) - 2} more ...")
    opening, closing = "[]" if isinstance(value, list) else "()"
    return f"{opening}{', '.join(items)}{closing}"


DECODERS: Final[tuple[Decoder, ...]] = (_text, _compressed, _pickle, _msgpack)
"""The formats that are recognised, in the order in which they are tried."""
