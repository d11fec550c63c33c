"""The interactions that the readers of protocols find in packets, while a run goes on."""

import struct

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from simharness.processes.net import segments
from simharness.processes.net.names import ADDRESS_LENGTH
from simharness.processes.net.segments import ACK, SYN, Datagram, Segment
from simharness.processes.protocols.connections import read_packets
from simharness.processes.protocols.interactions import InteractionReader
from simharness.processes.protocols.packet_reading import requests_of
from simharness.processes.protocols.postgres import one_line
from simharness.processes.protocols.sql import Transaction, effect_of
from simharness.processes.shared.interactions import UNKNOWN_TABLE, Interaction, RequestEffect, interaction_of
from simharness.simulator.hosts.host import Send, Wire
from tests.processes.protocols.support import packets
from tests.processes.protocols.test_protocols import STREAMS as RECORDED

PORTS = {"api-1": 40_000, "db": 80}
SESSION = struct.pack(">IHH", 9, 3, 0) + b"\0"
ASK_FOR_TLS = struct.pack(">II", 8, 80877103)


class Conversation:
    """One connection from `api-1` to `db`."""

    def __init__(self) -> None:
        self.reader = InteractionReader({"api-1": "api"})
        self.sequences = dict.fromkeys(PORTS, 2**32 - 5)  # they wrap around
        self.opening = self.send("api-1", b"", SYN) + self.send("db", b"", SYN | ACK)

    def send(self, peer: str, data: bytes, flags: int = ACK) -> list[Interaction]:
        (other,) = PORTS.keys() - {peer}
        segment = Segment(PORTS[peer], PORTS[other], self.sequences[peer], 0, flags, 0, data)
        self.sequences[peer] += len(data) + bool(flags & SYN)
        return self.turn(peer, other, segment)

    def turn(self, peer: str, other: str, packet: Datagram | Segment) -> list[Interaction]:
        data = segments.encode(packet)
        wire = Wire(data[:3].decode(), bytes(ADDRESS_LENGTH) + data[3:])
        return list(self.reader.read_turn(peer, [Send(other, None, wire)]))

    def requests(self, *turns: bytes) -> list[tuple[str, RequestEffect]]:
        return [(visit.site.summary, visit.effect) for data in turns for visit in self.send("api-1", data)]


def message(tag: bytes, *fields: bytes) -> bytes:
    body = b"".join(field + b"\0" for field in fields)
    return tag + struct.pack(">I", len(body) + 4) + body


def command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def run_prepared(name: bytes) -> bytes:
    return message(b"B", b"", name) + message(b"E", b"") + message(b"S")


STREAMS = {
    "http": (
        b"GET /v1/orders/17?page=2 HTTP/1.1\r\n\r\n",
        (
            b"PUT /orders/a1b2/items HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}"
            b"POST /log HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n"
        ),
        [
            ("GET /v1/orders/*", RequestEffect.READ),
            ("PUT /orders/*/items", RequestEffect.WRITE),
            ("POST /log", RequestEffect.WRITE),
        ],
    ),
    "redis": (
        command(b"get", b"key"),
        command(b"LPUSH", b"jobs", b"1") + command(b"EVALSHA", b"abc") + command(b"SUBSCRIBE", b"news"),
        [
            ("GET", RequestEffect.READ),
            ("LPUSH", RequestEffect.WRITE),
            ("EVALSHA", RequestEffect.MAY_WRITE),
            ("SUBSCRIBE", RequestEffect.READ),
        ],
    ),
    "postgres": (
        ASK_FOR_TLS,
        SESSION
        + message(b"P", b"pay", b"UPDATE orders SET paid = $1")
        + message(b"S")
        + message(b"Q", b"SELECT id FROM orders")
        + run_prepared(b"pay")
        + run_prepared(b"missing"),
        [
            *[
                ("ask for encryption", RequestEffect.ROUTINE),
                ("start a session", RequestEffect.ROUTINE),
                ("prepare", RequestEffect.ROUTINE),
                ("SELECT orders", RequestEffect.READ),
            ],
            *[("UPDATE orders", RequestEffect.WRITE), ("unknown statement", RequestEffect.MAY_WRITE)],
        ],
    ),
}


@pytest.mark.parametrize("protocol", STREAMS)
def test_requests_are_found_however_the_stream_is_cut(protocol: str) -> None:
    first, rest, expected = STREAMS[protocol]
    assert Conversation().requests(first + rest) == expected
    assert Conversation().requests(first, *[bytes([byte]) for byte in rest]) == expected


@pytest.mark.parametrize(
    ("sql", "summary", "effect"),
    [
        ('/* app=x; */ insert into "public"."orders"(id) values (1)', "INSERT public.orders", RequestEffect.WRITE),
        ("UPDATE ONLY orders AS o\n SET note = 'DELETE FROM x; --'", "UPDATE orders", RequestEffect.WRITE),
        (
            "WITH due AS (SELECT id FROM jobs FOR UPDATE SKIP LOCKED) DELETE FROM jobs",
            "DELETE jobs",
            RequestEffect.WRITE,
        ),
        ("SELECT * FROM products WHERE name = 'INSERT INTO x' FOR UPDATE", "SELECT products", RequestEffect.READ),
        ("SELECT count(*) FROM orders", "SELECT orders", RequestEffect.READ),
        ("SELECT id FROM fetch_job($1)", "SELECT fetch_job()", RequestEffect.MAY_WRITE),
        ("BEGIN; UPDATE orders SET paid = true; SELECT 1", "UPDATE orders", RequestEffect.WRITE),
        ("SELECT id, claim(id) FROM jobs", "SELECT jobs", RequestEffect.MAY_WRITE),
        ('SELECT coalesce(app."Claim" (1), 0)', "SELECT", RequestEffect.MAY_WRITE),
        ("SELECT pg_catalog.setval('ids', 1)", "SELECT", RequestEffect.MAY_WRITE),
        ("SELECT pg_catalog.version()", "SELECT", RequestEffect.ROUTINE),
        (
            "WITH a(n) AS (SELECT max(n)::numeric(9) FROM b WHERE n IN (1)) SELECT 'f()' FROM a",
            "SELECT b",
            RequestEffect.READ,
        ),
        ("SELECT * INTO copy FROM orders", "SELECT orders", RequestEffect.MAY_WRITE),
        ("SELECT n INTO @n FROM orders", "SELECT orders", RequestEffect.READ),
        ('WITH a AS (DELETE FROM"b" RETURNING n) SELECT n FROM a', "SELECT a", RequestEffect.MAY_WRITE),
        ('SELECT a.update, "delete" FROM a FOR NO KEY UPDATE', "SELECT a", RequestEffect.READ),
        (r"SELECT E'it\'s'; DELETE FROM a WHERE s = ''", "DELETE a", RequestEffect.WRITE),
        (r"SELECT name'\'; DELETE FROM a WHERE s = ''", "DELETE a", RequestEffect.WRITE),
        ("""SELECT 2 AS "it's"; DELETE FROM a WHERE s = ''""", "DELETE a", RequestEffect.WRITE),
        ("SELECT a$b$; DELETE FROM a WHERE a$b$", "DELETE a", RequestEffect.WRITE),
        ("CREATE TABLE orders (id int)", "CREATE TABLE", RequestEffect.WRITE),
        ("DO $$ BEGIN DELETE FROM orders; END $$", "DO", RequestEffect.MAY_WRITE),
        ("SET TIME ZONE 'UTC'", "SET", RequestEffect.ROUTINE),
    ],
)
def test_a_statement_has_its_verb_and_its_table(sql: str, summary: str, effect: RequestEffect) -> None:
    assert Transaction().intent_of(sql)[:2] == (summary, effect)
    assert effect_of(sql) is effect


@pytest.mark.parametrize(
    ("sql", "tables"),
    [
        ("SELECT * FROM a UNION TABLE b", ("a", UNKNOWN_TABLE)),
        ("SELECT * FROM a STRAIGHT_JOIN b", ("a", UNKNOWN_TABLE)),
        ("WITH a AS (SELECT max(n) FROM a) SELECT * FROM a", (UNKNOWN_TABLE,)),
        ("WITH b AS (SELECT max(n) FROM a) SELECT * FROM b", ("a",)),
    ],
)
def test_a_read_names_all_its_tables_or_admits_that_it_cannot(sql: str, tables: tuple[str, ...]) -> None:
    assert Transaction().intent_of(sql).tables == tables


@pytest.mark.parametrize(("first", "summary"), [("SELECT 2", "COMMIT"), ("SELECT take()", "COMMIT of SELECT take()")])
def test_a_nested_call_renames_no_commit(first: str, summary: str) -> None:
    """Saved files name these sites."""
    session = Transaction()
    session.intent_of(f"BEGIN; {first}")
    session.intent_of("SELECT id, claim(id) FROM jobs; SELECT id FROM orders")
    assert session.intent_of("COMMIT")[:2] == (summary, RequestEffect.MAY_WRITE)


@pytest.mark.parametrize(
    ("query", "shown"),
    [
        ("/*controller='sell'*/ DELETE FROM a", "DELETE FROM a"),
        ("/* a /* b */ SELECT it's */ DELETE/**/FROM a -- /* c\nWHERE s = ''", "DELETE FROM a WHERE s = ''"),
        (
            r"""DELETE FROM a WHERE "/*" IN ('/*', E'\'/*', $x$/*$x$) /* b */""",
            r"""DELETE FROM a WHERE "/*" IN ('/*', E'\'/*', $x$/*$x$)""",
        ),
        ("DELETE FROM a /* never closed", "DELETE FROM a"),
    ],
)
def test_the_comments_of_postgresql_change_neither_a_site_nor_a_report(query: str, shown: str) -> None:
    start = struct.pack(">II", 9, 3 << 16) + b"\0"
    simple = message(b"Q", query.encode())
    prepared = message(b"P", b"", query.encode(), b"\0") + run_prepared(b"")
    assert Conversation().requests(start, simple, prepared)[1:] == [("DELETE a", RequestEffect.WRITE)] * 2
    assert one_line(query) == shown


def test_an_event_has_the_fields_of_the_bundle_format() -> None:
    visits = Conversation().send("api-1", b"".join(map(command, (b"PING", b"GET", b"EVAL", b"DEL"))))
    events = [visit.as_event() for visit in visits]
    stored = [(event["writes"], event["is_routine"]) for event in events]
    assert stored == [("no", True), ("no", False), ("unknown", False), ("yes", False)]
    assert [*map(interaction_of, events)] == visits


def test_a_commit_writes_if_its_transaction_has() -> None:
    session, write = Transaction(), "DELETE FROM orders"
    queries = ["BEGIN", write, "SELECT 1", "COMMIT", write, "BEGIN", "COMMIT", "BEGIN", write, "ROLLBACK"]
    intents = [session.intent_of(sql) for sql in queries]
    ends = [intent[:2] for intent in intents if intent.summary.startswith(("COMMIT", "ROLLBACK"))]
    assert ends == [
        ("COMMIT of DELETE orders", RequestEffect.WRITE),
        ("COMMIT", RequestEffect.READ),
        ("ROLLBACK", RequestEffect.READ),
    ]


@pytest.mark.parametrize(
    ("words", "summary"),
    [
        ("SET alice 1", "SET"),
        ("HSET user:alice age 3", "HSET user:*"),
        ("SADD shop:order:a17:items x", "SADD shop:order:*"),
        ("BRPOP {queue}:high {queue}:low 1", "BRPOP {queue}:*"),
        ("EVALSHA abc 1 jobs:7 ack 5", "EVALSHA jobs:* ack"),
        ("EVALSHA abc 1 lock 9f3c", "EVALSHA"),
        ("AUTH user:name secret", "AUTH"),
    ],
)
def test_a_command_has_the_prefix_of_its_key(words: str, summary: str) -> None:
    assert [found for found, _ in Conversation().requests(command(*words.encode().split()))] == [summary]


@pytest.mark.parametrize(
    ("queued", "end"),
    [
        ("GET a, DEL job:1, DEL job:2, INCR b, LPUSH c 1, EXEC", ("EXEC of GET, DEL job:*, INCR", RequestEffect.WRITE)),
        ("GET a, EXEC", ("EXEC of GET", RequestEffect.READ)),
        ("DEL a, DISCARD", ("DISCARD", RequestEffect.READ)),
        ("EXEC", ("EXEC", RequestEffect.READ)),
    ],
)
def test_a_transaction_of_redis_is_one_request(queued: str, end: tuple[str, RequestEffect]) -> None:
    commands = [command(*words.encode().split()) for words in f"MULTI, {queued}, DEL a".split(", ")]
    assert Conversation().requests(*commands) == [("MULTI", RequestEffect.ROUTINE), end, ("DEL", RequestEffect.WRITE)]


def test_a_reply_to_a_pipeline_is_named_by_its_write() -> None:
    conversation = Conversation()
    conversation.requests(command(b"INCR", b"a"), command(b"GET", b"a"))
    (reply,) = conversation.send("db", b":1\r\n")
    assert (str(reply.site), reply.effect, reply.client) == ("db to api: reply to INCR", RequestEffect.WRITE, "api")
    assert (reply.peer, reply.other_peer) == ("db", "api-1")
    conversation.requests(command(b"GET", b"a"))
    assert [reply.effect for reply in conversation.send("db", b":1\r\n")] == [RequestEffect.READ]


def test_a_repeated_segment_is_no_interaction() -> None:
    conversation, ping = Conversation(), command(b"PING")
    assert [str(visit.site) for visit in conversation.opening] == ["api to db: connect to port 80"]
    assert conversation.turn("api-1", "db", Segment(40_000, 80, 2**32 - 5, 0, SYN, 0)) == []
    assert conversation.requests(ping) == [("PING", RequestEffect.ROUTINE)]
    conversation.sequences["api-1"] -= len(ping)
    assert conversation.requests(ping + command(b"DEL", b"a")) == [("DEL", RequestEffect.WRITE)]


@pytest.mark.parametrize("start", [ASK_FOR_TLS, b"GET /chat HTTP/1.1\r\nUpgrade: websocket\r\n\r\n"])
def test_a_connection_that_leaves_its_protocol_still_has_requests(start: bytes) -> None:
    assert Conversation().requests(start, b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc")[1:] == [
        ("", RequestEffect.MAY_WRITE)
    ]


def test_datagrams_are_requests_and_replies() -> None:
    conversation = Conversation()
    visits = conversation.turn("db", "api-1", Datagram(1, 2, b"vote term=7"))
    visits += conversation.turn("api-1", "db", Datagram(2, 1, b"1"))
    assert [str(visit.site) for visit in visits] == ["db to api: vote term", "api to db: reply to vote term"]


@settings(max_examples=100, database=None, derandomize=True, deadline=None)
@given(st.sampled_from([first + rest for first, rest, _ in STREAMS.values()]), st.data())
def test_damaged_data_raises_no_error(stream: bytes, data: st.DataObject) -> None:
    at = data.draw(st.integers(0, len(stream)))
    Conversation().requests(stream[:at] + data.draw(st.binary(min_size=1, max_size=8)) + stream[at + 1 :])


def verbs_of(summary: str) -> list[str]:
    """Return the verb of a request. An `EXEC` comes after those of its transaction."""
    queued = summary.removeprefix("EXEC of ").split(", ") if summary.startswith("EXEC of ") else []
    return [part.split()[0] for part in (*queued, summary)]


@pytest.mark.parametrize("driver", RECORDED)
def test_the_writes_of_real_drivers_are_found(driver: str) -> None:
    """The report reads the same bytes afterwards, with the replies. No write that it shows may be missing."""
    sent, received = RECORDED[driver]
    messages = packets(sent, received)
    read_packets(messages, {})
    texts = [request.text for request in requests_of(messages) if request.effect.can_write]
    shown = [max(text.split("; "), key=effect_of).split()[0].upper() for text in texts]
    writing = [summary for summary, effect in Conversation().requests(sent) if effect.can_write]
    found = iter([word for summary in writing for word in verbs_of(summary)])
    assert shown
    assert all(verb in found for verb in shown)


def test_a_report_hides_the_reset_of_a_pool_and_shows_an_isolation_level() -> None:
    assert effect_of("SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL;") is RequestEffect.ROUTINE
    assert effect_of("BEGIN ISOLATION LEVEL SERIALIZABLE") is RequestEffect.READ
