"""Turn the bytes that programs send into short, readable descriptions for reports.

`describe_payload` tries a list of decoders: text and JSON, zlib and gzip, pickle, and MessagePack.
`cut_frames` splits a TCP stream of an unknown protocol into length-prefixed messages.

For example, `{"op": "put", "keys": [1, 2]}` is described as `op=put keys=[1, 2]` in each of these
formats. Payloads are untrusted, so a pickle is never loaded: `pickles.py` builds placeholders instead.
"""

import json
import re
import struct
import zlib
from codecs import getincrementaldecoder
from collections.abc import Callable, Iterator, Sequence
from itertools import starmap
from typing import Any, Final, NamedTuple

import msgspec

from simharness.processes.protocols.pickles import MAX_OBJECT_ARGUMENTS, PickledDict, PickledObject, read_pickle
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
        return _format_fields(read_pickle(data))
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
        arguments = ", ".join(_format_value(item, depth + 1) for item in value[1 : MAX_OBJECT_ARGUMENTS + 1])
        if len(value) > MAX_OBJECT_ARGUMENTS + 1:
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
