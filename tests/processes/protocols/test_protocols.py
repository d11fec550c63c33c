"""The requests that are read from the bytes of real drivers and servers, however TCP cuts them."""

import gzip
import json
import random
from pathlib import Path

import pytest

from simharness.processes.executable.kind import KIND as EXECUTABLE
from simharness.processes.net.segments import ACK, FIN, RST, SYN, Segment
from simharness.processes.protocols import redis
from simharness.processes.protocols.connections import read_packets
from simharness.processes.protocols.packet_reading import requests_of
from simharness.processes.protocols.sql import touched_by
from simharness.processes.shared.interactions import RequestEffect
from simharness.simulator.engine.call_trace import read_messages
from tests.processes.executable.support import scenario_of
from tests.processes.protocols.support import described, packet, packets

S = 1_000_000_000
STREAMS = {
    name: [text.encode("latin-1") for text in texts]
    for name, texts in json.loads(Path(__file__).with_name("recorded.json").read_text("utf-8")).items()
}
_ZIPPED = gzip.compress(b"hello", mtime=0)
STREAMS["http"] = [
    (
        b'PUT /orders/1 HTTP/1.1\r\nIdempotency-Key: k\r\nExpect: 100-continue\r\ncontent-length: 8\r\n\r\n{"n": 2}'
        b"HEAD / HTTP/1.1\r\n\r\n"
        b"POST /log HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1;x=y\r\nc\r\n0\r\nTrailer: 1\r\n\r\n"
        b"GET /zip HTTP/1.1\r\n\r\n"
        b"GET /last HTTP/1.0\r\n\r\n"
    ),
    b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 201 Created\r\nContent-Length: 3\r\n\r\n[1]"
    b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n"
    b"HTTP/1.1 204 No Content\r\n\r\n"
    b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s"
    b"HTTP/1.0 503 Busy\r\n\r\nuntil the end" % (len(_ZIPPED), _ZIPPED),
]
_DUPLICATE = 'ERROR 23505: duplicate key value violates unique constraint "t_pkey"'
_REDIS = [
    "SET job {order=1} -> OK",
    "tx1 MULTI -> OK",
    "tx1 HSET user name 'A B' -> QUEUED",
    "tx1 EXEC -> [1, 1]",
    "HGETALL user -> [name, 'A B']",
    "BLPOP jobs 1 -> nil",
    "INCRBY user 1 -> WRONGTYPE Operation against a key holding the wrong kind of value",
    "SUBSCRIBE news -> sent",
]
EXPECTED = {
    "http": [
        "PUT /orders/1 [idempotency-key: k] n=2 -> 201 Created [1]",
        "HEAD / -> 200 OK",
        "POST /log 'abc' -> 204 No Content",
        "GET /zip -> 200 OK 'hello'",
        "GET /last -> 503 Busy 'until the end'",
    ],
    "psycopg": [
        "connect -> ready",
        "CREATE TABLE t (id int PRIMARY KEY, name text); SELECT 2 -> CREATE TABLE; SELECT 1 (2)",
        "tx1 BEGIN -> BEGIN",
        "tx1 INSERT INTO t VALUES (1, 'it''s $1') -> INSERT 0 1",
        "tx1 INSERT INTO t VALUES (2, 'it''s $1') -> INSERT 0 1",
        "tx1 COMMIT -> COMMIT",
        f"tx2 INSERT INTO t VALUES (1) -> {_DUPLICATE}",  # noqa: S608  # it is never run
        "tx2 ROLLBACK -> ROLLBACK",
        "INSERT INTO t VALUES (3) -> INSERT 0 1",
        f"INSERT INTO t VALUES (3) -> {_DUPLICATE}",  # noqa: S608  # as above
        "INSERT INTO t VALUES (4) -> skipped after an error",
        "COPY t (id) FROM STDIN -> COPY 1",
        "LISTEN news; NOTIFY news, 'hello' -> LISTEN; NOTIFY; notification news 'hello'",
        "SELECT * FROM t WHERE id < 3 ORDER BY id -> SELECT 2 (id=1, name='it''s $1') (id=2, name='it''s $1')",
        "SELECT pg_terminate_backend(pg_backend_pid()) -> FATAL 57P01: terminating connection due to administrator command",
    ],
    "asyncpg": [
        (
            "SELECT true a, -12.50 b, 1.5 c, '2024-05-06 07:08:09+00' d, '00000000-0000-0000-0000-000000000001' e, '\\x00ff' f, "
            "NULL g -> SELECT 1 (a=true, b=-12.50, c=1.5, d='2024-05-06 07:08:09+00', e='00000000-0000-0000-0000-000000000001', "
            "f='\\x00ff', g=NULL)"
        ),
        "tx1 UPDATE t SET name = '7' WHERE id = 1 -> UPDATE 1",
        "tx1 UPDATE t SET name = 'x' WHERE id = 9 -> UPDATE 0",
        "tx1 COMMIT -> COMMIT",
        'prepare SELECT * FROM missing -> ERROR 42P01: relation "missing" does not exist',
    ],
    "pg8000": [
        "SELECT name FROM t WHERE id = 1 -> SELECT 1 ('7')",
        "COPY t (id) FROM STDIN -> COPY 1",
        "DELETE FROM t WHERE id > 4 -> DELETE 2",
    ],
    "resp2": _REDIS,
    "resp3": _REDIS,
}


@pytest.mark.parametrize("size", [7, 1 << 20])
@pytest.mark.parametrize("name", EXPECTED)
def test_requests_with_their_replies(name, size):
    """Messages span small segments, and share a large one."""
    requests = described(packets(*STREAMS[name], size))
    assert [text for text in requests if text in EXPECTED[name]] == EXPECTED[name]


@pytest.mark.parametrize("name", ["resp2", "resp3"])
def test_a_published_message_is_no_reply(name):
    sent, received = STREAMS[name]
    messages = packets(sent + b"*1\r\n$4\r\nPING\r\n", received + b"+PONG\r\n")
    assert described(messages)[-1] == "PING -> PONG"
    assert "[message, news, hello]" in messages[-2].reading.text


def commands(*texts):
    """Return commands of Redis as bytes."""
    words = [text.encode().split() for text in texts]
    return b"".join(b"*%d\r\n" % len(one) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in one) for one in words)


def test_a_script_shows_its_keys_and_arguments():
    """The first call only finds that the server does not know the script. A script may write and return nothing."""
    call = f"EVALSHA {'ab' * 20} 2 jobs acks push 7"
    messages = packets(commands(call, call), b"-NOSCRIPT No matching script.\r\n$-1\r\n")
    assert described(messages)[1] == "EVALSHA [jobs, acks] push 7 -> nil"
    assert [(one.effect, one.has_failed) for one in requests_of(messages)] == [
        (RequestEffect.ROUTINE, False),
        (RequestEffect.MAY_WRITE, False),
    ]


@pytest.mark.parametrize(
    ("sent", "touches"),
    [
        (b"PUT /orders/1?force=1 HTTP/1.1\r\n\r\n", ("/orders/1",)),
        (commands("HSET user name ann"), ("user",)),
        (commands("BRPOP high low 1"), ("high", "low")),
        (commands("MSET a 1 b 2"), ("a", "b")),
        (commands("XREADGROUP GROUP g c STREAMS a b > >"), ("a", "b")),
        (commands("EVAL source 1 lock token"), ("lock",)),
        (commands("SELECT 1"), ()),
    ],
)
def test_the_paths_and_keys_of_a_request(sent, touches):
    messages = packets(sent, b"")
    read_packets(messages, {})
    assert requests_of(messages)[0].touches == touches


@pytest.mark.parametrize(
    ("sql", "touches"),
    [
        ("SELECT * FROM stock WHERE stock.name = 'mug' FOR UPDATE SKIP LOCKED", ("stock", "stock[name='mug']")),
        ('UPDATE public."Stock" SET n = 1 WHERE id = 7', ("stock", "stock[id=7]")),
        ("INSERT INTO a VALUES ('from b') ON CONFLICT (id) DO UPDATE SET n = 2", ("a",)),
        ("WITH due AS (SELECT extract(epoch FROM t) FROM a) DELETE FROM b USING due JOIN due ON true", ("a", "b")),
        ("SELECT fetch_job(1)", ("fetch_job",)),
    ],
)
def test_the_tables_and_rows_of_a_query(sql, touches):
    assert touched_by(sql) == touches


def test_a_transaction_keeps_its_locks_until_its_end():
    messages = packets(*STREAMS["psycopg"])
    read_packets(messages, {})
    first = [
        (one.touches, one.keeps_locks) for one in requests_of(messages) if one.text.startswith(("INSERT", "COMMIT"))
    ]
    assert first[:3] == [(("t",), True), (("t",), True), ((), False)]


def test_a_row_does_not_get_the_columns_of_another_statement():
    """After describing a statement, asyncpg may run another one before the next Sync."""

    def framed(*messages):
        return b"".join(message[:1] + (len(message) + 3).to_bytes(4) + message[1:] for message in messages)

    def column(oid):
        return b"T\0\1c\0" + bytes(6) + oid.to_bytes(4) + bytes(8)

    sent = framed(b"Pa\0SELECT name\0\0\0", b"DSa\0", b"S", b"Pb\0SELECT id\0\0\0", b"DSb\0", b"H")
    sent += framed(b"B\0a\0\0\0\0\0\0\1\0\1", b"E" + bytes(5), b"S")
    received = framed(b"ZI", b"1", column(25), b"ZI", b"1", column(23))
    received += framed(b"2", b"D\0\1\0\0\0\2on", b"CSELECT 1\0", b"ZI")
    assert described(packets(b"\0\0\0\x09\0\3\0\0\0" + sent, received))[-1] == "SELECT name -> SELECT 1 ('on')"


def test_a_picture_has_one_arrow_for_a_message():
    """Parts of messages are minor, and so is what the driver sends by itself."""
    messages = packets(*STREAMS["pg8000"], size=5)
    read_packets(messages, {})
    assert [one.reading.text for one in messages if not one.reading.is_minor] == [
        *("SELECT name FROM t WHERE id = 1", "COPY t (id) FROM STDIN", "DELETE FROM t WHERE id > 4"),
        *("SELECT 1 ('7')", "COPY 1", "DELETE 2"),
    ]


def test_an_own_decoder_comes_before_a_protocol():
    messages = packets(*STREAMS["resp2"])
    read_packets(messages, {"a": lambda _: "mine"})
    assert (messages[2].reading.text, messages[2].reading.requests) == ("mine", None)


def test_after_an_upgrade_the_bytes_are_not_http():
    head = b"GET /chat HTTP/1.1\r\nUpgrade: websocket\r\n\r\n"
    messages = packets(head + b"GET /x HTTP/1.1\r\n\r\n", b"HTTP/1.1 101 Switching\r\n\r\n", size=len(head))
    assert described(messages) == ["GET /chat [upgrade: websocket] -> 101 Switching"]
    assert "GET /x" in messages[3].reading.text


_GET, _OK = b"GET / HTTP/1.1\r\n\r\n", b"HTTP/1.1 204 OK\r\n\r\n"
_ARRIVES, _REPLY = Segment(80, 9, 1, 1 + len(_GET), ACK, 0), Segment(80, 9, 1, 1 + len(_GET), ACK, 0, _OK)
_REPLY_ARRIVES = Segment(9, 80, 1 + len(_GET), 1 + len(_OK), ACK, 0)


@pytest.mark.parametrize(
    ("later", "outcome"),
    [
        ([], "never arrives"),
        ([(0, _ARRIVES)], "no reply"),
        ([(0, _ARRIVES), (2, Segment(9, 80, 1, 1, FIN | ACK, 0))], "no reply (a closes the connection at 2.000 s)"),
        ([(1, Segment(80, 9, 1, 0, RST, 0))], "never arrives (b resets the connection at 1.000 s)"),  # a closed port
        ([(1, Segment(80, 9, 1, 1, RST | ACK, 0))], "never arrives (b resets the connection at 1.000 s)"),
        ([(0, Segment(80, 9, 1, 1 + len(_GET), RST | ACK, 0))], "no reply (b resets the connection at 0.000 s)"),
        ([(0, _REPLY)], "204 OK (the reply never arrives)"),
        ([(0, _REPLY), (3, _REPLY_ARRIVES)], "204 OK (reply at 3.000 s)"),
        ([(3, _REPLY), (3, _REPLY_ARRIVES)], "204 OK (arrives at 3.000 s)"),
    ],
)
def test_what_became_of_a_request(later, outcome):
    opening = [Segment(9, 80, 0, 0, SYN, 0), Segment(80, 9, 0, 1, SYN | ACK, 0), Segment(9, 80, 1, 1, ACK, 0, _GET)]
    messages = [*map(packet, opening), *(packet(segment, second * S) for second, segment in later)]
    assert described(messages) == [f"GET / -> {outcome}"]


def test_a_connection_between_a_program_and_an_executable_has_both_directions():
    messages = packets(_GET, _OK)
    for message in messages:
        message.kind = EXECUTABLE if message.target == "b" else message.kind
    read_messages(messages, scenario_of({peer: {"entry": "os:getpid"} for peer in "ab"}, seconds=1))
    assert [request.reply for request in requests_of(messages)] == ["204 OK"]


def test_a_refused_connection_to_a_known_service():
    refused = [packet(Segment(8, 80, 0, 0, SYN, 0)), packet(Segment(80, 8, 0, 1, RST | ACK, 0))]
    assert described(refused) == []
    assert described([*refused, *packets(_GET, _OK)]) == ["connect to port 80 -> refused", "GET / -> 204 OK"]


@pytest.mark.parametrize("name", EXPECTED)
def test_cut_and_malformed_streams_raise_nothing(name):
    rng = random.Random(0)  # noqa: S311  # it is seeded
    for _ in range(40):
        streams = [bytearray(data[: rng.randrange(1, 2 * len(data))]) for data in STREAMS[name]]
        for data in streams * rng.randrange(4):
            data[rng.randrange(len(data))] = rng.choice(b"\0\xff-19*EZ\r")
        described(packets(*map(bytes, streams), size=500))


@pytest.mark.parametrize(
    ("sent", "received", "shown"),
    [
        (commands("auth zzzz"), b"+OK\r\n", "AUTH ***"),
        (commands("AUTH ann zzzz"), b"-WRONGPASS invalid\r\n", "WRONGPASS invalid"),
        (commands("HELLO 3 AUTH auth zzzz SETNAME w"), b"-ERR unknown: 'zzzz'\r\n", "HELLO 3 AUTH *** *** SETNAME w"),
        (commands("MIGRATE h 1 k 0 5 AUTH2 ann zzzz", "SET auth 1"), b"", "SET auth 1"),
        (commands("CONFIG SET masterauth zzzz", "ACL SETUSER ann >zzzz on"), b"", "ann *** on"),
        (commands("CONFIG GET requirepass"), commands("requirepass zzzz"), "[requirepass, ***]"),
        (commands("AUTH zzzzz")[:-3], b"", "bytes"),
        (b"AUTH zzzz\r\n", b"+OK\r\n", "AUTH ***"),
        (b"GET http://ann:zzzz@b/ HTTP/1.1\r\nAuthorization: Bearer zzzz\r\n\r\n", b"", "GET http://***@b/"),
        (b"GET / HTTP/1.1\r\nProxy-Authorization: Basic zzzz\r\nHo", b"", "***"),
        (b"\0\0\0\x09\0\3\0\0\0p\0\0\0\x09zzzz\0", b"", "password"),
        (b"\0\0\0\x09\0\3\0\0\0p\0\0\0\x19zzzz", b"", "connect"),
        (b"\0\0\0\x09\0\3\0\0\0Q\0\0\0\x21ALTER ROLE a PASSWORD 'zzzz'\0", b"", "ALTER ROLE a PASSWORD ***"),
    ],
)
def test_credentials_are_not_shown(sent, received, shown):
    for size in (1, 9, 1 << 20):
        messages = packets(sent, received, size)
        read_packets(messages, {})
        readings = repr([message.reading for message in messages])
        assert "zz" not in readings
    assert shown in readings


@pytest.mark.parametrize("command", ["GETSET k v", "SET k v get", "SET k v NX GET", "SET k v XX GET", "SET k GET NX"])
def test_redis_can_create_a_key_and_reply_nil(command: str) -> None:
    words = command.encode().split()
    sent = b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
    (exchange,) = redis._exchanges(sent, b"$-1\r\n", bytes.decode)
    is_skipped = command in {"SET k v XX GET", "SET k GET NX"}
    assert exchange.effect is (RequestEffect.READ if is_skipped else RequestEffect.WRITE)
