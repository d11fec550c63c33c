"""What the picture of a run says about the data of programs."""

import gzip
import json
import pickle
import struct
import zlib
from collections import deque
from datetime import date
from pathlib import Path

import msgspec
import pytest

from simharness.processes.host.packets import PacketCodec
from simharness.processes.net.segments import ACK, FIN, PSH, RST, SYN, Datagram, Segment, encode
from simharness.processes.program.kind import KIND
from simharness.processes.protocols.packet_reading import PacketReading
from simharness.processes.protocols.payloads import DECODERS, describe_payload
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.hosts.host import Wire

VOTE = {"type": "vote", "term": 3, "log": [(b"x" * 99, number) for number in range(9)], "last": None}
VOTE_TEXT = "type=vote term=3 log=[(<99 bytes>, 0), ... 7 more ..., (<99 bytes>, 8)] last=None"


class Trap:
    """Creates a file when its pickle is loaded."""

    def __reduce__(self) -> tuple[object, ...]:
        return Path.touch, (Path("trap"),)


def describe_heartbeat(data: bytes) -> str | None:
    """Describe a format of this test."""
    return f"heartbeat {data[1]}" if data[:1] == b"\x07" else None


def tcp(*segments: Segment) -> list[Message]:
    """Return the packets from `a` to `b`."""
    return [packet(one) for one in segments]


def packet(data: Segment | Datagram) -> Message:
    encoded = encode(data)
    wire = Wire(encoded[:3].decode(), bytes(4) + encoded[3:])
    return Message(source="a", target="b", wire=wire, kind=KIND, sent_at_ns=0, sent_by=0, ended_at_ns=1)


def segment(sequence: int, data: bytes = b"", flags: int = ACK) -> Segment:
    return Segment(9, 80, sequence, 0, flags, 0, data)


def read(messages: list[Message], **config: str) -> list[PacketReading | None]:
    PacketCodec().read_messages(messages, {"a": config, "b": {}})
    return [message.reading for message in messages]


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"hello\r\n", "'hello\\r\\n'"),
        ("é".encode()[:1] + b"x", "2 bytes"),
        ("né".encode()[:2], "'n'"),
        (json.dumps({"a": [1, "b"], "c": {"d": 1.5}}).encode(), "a=[1, b] c={d: 1.5}"),
        (
            json.dumps(dict.fromkeys("abcdefghijklmn", 1)).encode(),
            "a=1 b=1 c=1 d=1 e=1 f=1 ... 2 more ... i=1 j=1 k=1 l=1 m=1 n=1",
        ),
        (
            pickle.dumps([dict.fromkeys("abcdefghijklm", 1)]),
            "[{a: 1, b: 1, c: 1, d: 1, e: 1, f: 1, ... 1 more ..., h: 1, i: 1, j: 1, k: 1, l: 1, m: 1}]",
        ),
        (pickle.dumps(deque([1, 2, 3])), "deque((), 1, 2, ...)"),
        (b"{not json", "'{not json'"),
        (msgspec.msgpack.encode({"find": [1, b"\0"]}), "find=[1, b'\\x00']"),
        (zlib.compress(b"hello"), "'hello'"),
        (gzip.compress(b"hello", mtime=0), "'hello'"),
        (b"\x78\x9c\xff\xff\xff", "5 bytes"),
        (b"\x00\x01find_node\x00\xff", "13 bytes with 'find_node'"),
        (b"\x80\x04.", "3 bytes"),
        (b"\x80\x04\x85.", "4 bytes"),
        (pickle.dumps({1: {2}, "d": date(2020, 1, 1)}, 4), "1=[2] d=date((b'\\x07\\xe4\\x01\\x01'))"),
        *((pickle.dumps(VOTE, protocol), VOTE_TEXT) for protocol in range(2, 6)),
    ],
)
def test_a_payload_as_text(data: bytes, text: str) -> None:
    assert describe_payload(data, DECODERS) == text


@pytest.mark.parametrize("protocol", range(2, 6))
def test_no_pickle_is_loaded(protocol: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    data = pickle.dumps(Trap(), protocol)
    assert "trap" in describe_payload(data, DECODERS)
    assert not Path("trap").exists()
    pickle.loads(data)  # noqa: S301 - it is ours
    assert Path("trap").exists()


@pytest.mark.parametrize("length", [">I", "<I", ">H", "<H"])
def test_a_message_in_several_segments(length: str) -> None:
    """Only the segment that completes a message stands for it, unless it was sent again."""
    messages = [zlib.compress(pickle.dumps({"number": number})) for number in range(2)]
    stream = b"".join(struct.pack(length, len(message)) + message for message in messages)
    opening = (1 << 32) - 3
    sent = [(0, 10), (10, 60), (0, 10), (60, len(stream)), (len(stream), len(stream) + 9)]
    data = [segment(opening + 1 + start, (stream + b"\x09" * 9)[start:end]) for start, end in sent]
    opened, part, first, again, second, rest = read(tcp(segment(opening, flags=SYN), *data))
    assert opened == PacketReading("a:9", "b:80", "opens the connection", is_minor=True, connection=1)
    assert part == PacketReading("a:9", "b:80", "part of number=0", is_minor=True, connection=1)
    assert first == PacketReading("a:9", "b:80", "number=0", connection=1)
    assert again == PacketReading("a:9", "b:80", "again: part of number=0", connection=1)
    assert second == PacketReading("a:9", "b:80", "number=1", connection=1)
    assert rest is not None
    assert "missing" in rest.text


def test_a_write_in_several_segments() -> None:
    """Without frames, the flag PSH ends a message."""
    parts = segment(1, b'{"number"', ACK), segment(10, b": 1}", ACK | PSH), segment(14, b'{"number": 2}', ACK | PSH)
    readings = [(one.text, one.is_minor) for one in read(tcp(segment(0, flags=SYN), *parts))[1:] if one]
    assert readings == [("part of number=1", True), ("number=1", False), ("number=2", False)]


def test_segments_without_data() -> None:
    """Only a reset is of interest."""
    flags = (SYN, ACK, FIN | ACK, RST)
    read_flags = [(one.text, one.is_minor) for one in read(tcp(*(segment(5, flags=each) for each in flags))) if one]
    assert read_flags == [
        ("opens the connection", True),
        ("acknowledges", True),
        ("closes the connection", True),
        ("resets the connection", False),
    ]


def test_text_has_no_frames() -> None:
    """The first letters of a long text are no length."""
    lines = [b"GE" * 9_000, b"GE" * 9_000]
    stream = [segment(1 + place * 18_000, line, ACK | PSH) for place, line in enumerate(lines)]
    assert all(one and one.text.startswith("'GEGE") for one in read(tcp(segment(0, flags=SYN), *stream))[1:])


def test_a_decoder_of_a_program() -> None:
    """It comes before the built-in ones."""
    beat = [packet(Datagram(9, 80, b"\x07a"))]
    assert read(beat, decoder="tests.processes.test_readings:describe_heartbeat") == [
        PacketReading("a:9", "b:80", "heartbeat 97")
    ]
    assert read([packet(Datagram(9, 80, b"\x06a"))], decoder="tests.processes.test_readings:describe_heartbeat") == [
        PacketReading("a:9", "b:80", "2 bytes")
    ]
