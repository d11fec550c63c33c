"""Encodes the messages of a run for `messages.ndjson` of its bundle (ruling B20)."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from simharness.model import canonical_json
from simharness.model.call_trace import UNDECODABLE, Message, decoded_content
from simharness.model.safe_repr import shown
from simharness.model.units import U64_MAX


def message_lines(messages: Iterable[Message], peers: Sequence[str]) -> Iterator[bytes]:
    """Yield one line for each message, in the order of sending. `peers` are the ids of all peers."""
    for message in messages:
        delivered = message.received_by is not None
        line = {
            "sent_at_ns": message.sent_at_ns,
            "from": message.source,
            "to": message.target,
            "type_tag": message.wire.tag,
            "byte_len": len(message.wire.payload),
            "outcome": "delivered" if delivered else message.lost or "in_flight",
            "at_ns": message.ended_at_ns if message.ended_at_ns <= U64_MAX else None,
            "content": _content(message, peers),
        }
        yield canonical_json.compact(line) + b"\n"


def _content(message: Message, peers: Sequence[str]) -> Any:
    """Return the text of the codec's `describe`, or else the message as plain data; None if it cannot be decoded."""
    if message.reading is not None:
        return _plain(
            {"source": message.reading.source, "target": message.reading.target, "text": message.reading.text}
        )
    content = decoded_content(message, peers)
    try:
        return None if content is UNDECODABLE else _plain(content)
    except RecursionError:
        return None


def _plain(value: Any) -> Any:
    """Return a value that a bundle can hold: no floats, no large integers, no bytes, and only text as keys (ruling B10)."""
    if isinstance(value, str):
        return value if value.isascii() else value.encode(errors="backslashreplace").decode()
    if isinstance(value, Mapping):
        return {_plain(str(key)): _plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    if isinstance(value, bytes):
        return value.decode("ascii") if value.isascii() and value.decode().isprintable() else value.hex()
    return value if canonical_json.unwritable(value) is None else shown(value)
