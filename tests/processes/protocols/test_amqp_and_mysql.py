"""The readers that follow both ends, on what real clients and servers have sent. `record_turns.py` has the programs."""

import json
import struct
from collections.abc import Iterable
from functools import cache
from itertools import pairwise
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from simharness.processes.protocols.connections import read_packets
from simharness.processes.protocols.packet_reading import requests_of
from simharness.processes.report.requests import describe_request
from simharness.processes.shared.interactions import Interaction, RequestEffect
from simharness.simulator.engine.call_trace import Message
from tests.processes.protocols.support import described, packets
from tests.processes.protocols.test_interactions import Conversation

Turn = tuple[str, bytes]
CLIENT, SERVER = "api-1", "db"
TURNS: dict[str, list[Turn]] = {
    name: [(CLIENT if side == "client" else SERVER, text.encode("latin-1")) for side, text in turns]
    for name, turns in json.loads(Path(__file__).with_name("recorded_turns.json").read_text("utf-8")).items()
}
COMPRESSED = TURNS.pop("compression, mariadb")


def visits_of(turns: Iterable[Turn]) -> list[Interaction]:
    conversation = Conversation()
    return [visit for peer, data in turns for visit in conversation.send(peer, data)]


def sites_of(turns: Iterable[Turn]) -> list[str]:
    """Return the sites that are not routine. Those that do not write have that after them."""
    notes = {RequestEffect.WRITE: "", RequestEffect.READ: " (reads)", RequestEffect.MAY_WRITE: " (unknown)"}
    return [
        f"{visit.site}{notes[visit.effect]}" for visit in visits_of(turns) if visit.effect is not RequestEffect.ROUTINE
    ]


def packets_of(turns: list[Turn], size: int = 1 << 20) -> list[Message]:
    return packets(*(b"".join(data for peer, data in turns if peer == end) for end in (CLIENT, SERVER)), size)


def exchanged(*summaries: str) -> list[str]:
    return [text for one in summaries for text in (f"api to db: {one}", f"db to api: reply to {one}")]


_PYMYSQL_SITES = exchanged(
    *("CREATE DATABASE", "CREATE TABLE", "INSERT jobs", "COMMIT of INSERT jobs", "INSERT jobs", "ROLLBACK (reads)"),
    *("UPDATE jobs", "LOAD", "COMMIT of LOAD", "SELECT jobs (reads)", "COMMIT (reads)"),
)
_CONNECTOR_SITES = exchanged(*("UPDATE jobs", "SELECT jobs (reads)") * 2, "COMMIT of UPDATE jobs", "SELECT (reads)")
SITES = {
    "pika": [
        "api to db: basic.publish jobs",
        *exchanged("basic.publish jobs"),
        "api to db: basic.publish orders.*",
        "db to api: basic.return orders.* (reads)",
        "db to api: reply to basic.publish orders.*",
        *exchanged("basic.consume jobs (reads)"),
        *("db to api: basic.deliver jobs", "api to db: basic.nack jobs"),
        *("db to api: basic.deliver jobs", "api to db: basic.ack jobs") * 2,
        *exchanged("basic.cancel (reads)", "queue.declare missing (reads)"),
        "api to db: basic.publish jobs",
        *exchanged("tx.commit", "basic.get jobs", "basic.get jobs"),
        "api to db: basic.ack",
    ],
    "kombu": [
        *exchanged("basic.publish events/order.paid", "basic.consume mails (reads)"),
        *("db to api: basic.deliver mails", "api to db: basic.reject mails"),
        *exchanged("basic.cancel (reads)"),
    ],
    "pymysql, mariadb": _PYMYSQL_SITES,
    "pymysql, mysql": _PYMYSQL_SITES,
    "connector, mariadb": _CONNECTOR_SITES,
    "connector in C, mysql": _CONNECTOR_SITES,
}
_VALUES = "-5 a, 12.50 b, 1.5 c, '2024-05-06 07:08:09.500000' d, x'00ff' e, NULL f"
_PYMYSQL = [
    "connect -> OK",
    "CREATE TABLE `jobs` (id int PRIMARY KEY AUTO_INCREMENT, name text); SELECT 2 -> OK; 1 row (2)",
    r"tx1 INSERT INTO `jobs` (name) VALUES ('it\'s; DELETE FROM x ?') -> OK, 1 row affected, id 1",
    "tx1 COMMIT -> OK",
    "tx2 ROLLBACK -> OK",
    "tx3 UPDATE jobs SET name = 'x' WHERE id = 9 -> OK, 0 rows affected",
    "tx3 COMMIT -> OK",
    (
        "tx4 SELECT * FROM jobs ORDER BY id -> 4 rows (id=1, name='it''s; DELETE FROM x ?') (id=2, name=NULL) "
        "(id=3, name=NULL) ..."
    ),
    "disconnect -> sent",
]
_CONNECTOR = [
    "tx1 UPDATE jobs SET name = 'a' WHERE id = 2 -> OK, 1 row affected",
    "tx1 UPDATE jobs SET name = 'b' WHERE id = 2 -> OK, 1 row affected",
    "tx1 SELECT id, name FROM jobs WHERE id = 2 -> 1 row (id=2, name='b')",
    "tx1 COMMIT -> OK",
    f"SELECT {_VALUES} -> 1 row (a=-5, b=12.50, c=1.5, d='2024-05-06 07:08:09.500000', e=x'00ff', f=NULL)",
    "prepare SELECT * FROM missing -> ERROR 1146 (42S02): Table 'shop.missing' doesn't exist",
]
REQUESTS = {
    "pika": [
        "basic.publish jobs [transient] job=1 -> sent",
        "basic.publish jobs [message_id: m2] job=2 -> confirmed",
        "basic.nack jobs #1 [requeue] job=1 -> sent",
        "basic.ack jobs #3 job=2 -> sent",
        "queue.declare missing [passive] -> ERROR 404: NOT_FOUND - no queue 'missing' in vhost '/'",
        "basic.publish jobs [transient] 'again' -> sent",  # the channel was opened again, without confirms
        "basic.get jobs [no_ack] -> #1 'again'",
        "basic.get jobs -> empty",
        "basic.return orders.17 ERROR 312: NO_ROUTE '' -> sent",
        "basic.deliver jobs #2 [redelivered] job=1 -> sent",
        "channel.close ERROR 406: PRECONDITION_FAILED - unknown delivery tag 9 -> sent",
    ],
    "kombu": [
        "basic.publish events/order.paid [task: shop.send_mail] [7] -> confirmed",
        "queue.declare mails [durable] -> 1 message",
        "basic.reject mails #1 [7] -> sent",
    ],
    "aio-pika": [
        "basic.publish full [mandatory] [message_id: m3] [transient] '3' -> confirmed",
        "basic.publish full [mandatory] [message_id: m4] [transient] '4' -> refused (basic.nack)",
        "basic.ack full #3 [multiple] '3' -> sent",
        "basic.cancel full -> sent",
    ],
    "pymysql, mariadb": _PYMYSQL,
    "pymysql, mysql": _PYMYSQL,
    "connector, mariadb": _CONNECTOR,
    "connector in C, mysql": _CONNECTOR,
}


@pytest.mark.parametrize("name", SITES)
def test_the_sites_of_real_clients(name):
    assert sites_of(TURNS[name]) == SITES[name]


@pytest.mark.parametrize("size", [7, 1 << 20])
@pytest.mark.parametrize("name", REQUESTS)
def test_the_requests_of_real_clients(name, size):
    assert [text for text in described(packets_of(TURNS[name], size)) if text in REQUESTS[name]] == REQUESTS[name]


def test_a_delivery_is_a_request_of_the_broker_that_touches_what_its_publish_does():
    messages = packets_of(TURNS["kombu"])
    read_packets(messages, {})
    assert [(one.client, one.server, one.touches) for one in requests_of(messages) if one.effect.can_write] == [
        ("a", "b", ("events/order.paid",)),
        ("a", "b", ("mails", "events/order.paid")),
        ("b", "a", ("mails", "events/order.paid")),
    ]


def test_a_picture_has_one_arrow_for_each_method_that_is_not_routine():
    messages = packets_of(TURNS["kombu"], size=5)
    read_packets(messages, {})
    assert [one.reading.text.split()[0] for one in messages if not one.reading.is_minor] == [
        *("basic.publish", "basic.consume", "basic.reject", "basic.cancel"),
        *("confirmed", "OK", "basic.deliver", "OK"),
    ]


def test_the_effects_and_locks_of_statements_without_autocommit():
    messages = packets_of(TURNS["pymysql, mariadb"])
    read_packets(messages, {})
    requests = [one for one in requests_of(messages) if one.transaction][:5]
    assert [(one.effect, one.touches, one.keeps_locks) for one in requests] == [
        *[(RequestEffect.WRITE, ("jobs",), True), (RequestEffect.END, (), False)] * 2,
        (RequestEffect.READ, ("jobs", "jobs[id=9]"), True),
    ]
    assert describe_request(requests[2]).endswith("-> ERROR 1062 (23000): Duplicate entry '1' for key 'PRIMARY'")


def frame(type_: int, channel: int, payload: bytes) -> bytes:
    return struct.pack(">BHI", type_, channel, len(payload)) + payload + b"\xce"


def publish(channel: int, key: bytes, body: bytes = b"x", properties: bytes = b"\0\0") -> list[bytes]:
    """Return the frames of a publish. Each byte of its body has its own."""
    method = struct.pack(">HHHBB", 60, 40, 0, 0, len(key)) + key + b"\0"
    header = struct.pack(">HHQ", 60, 0, len(body)) + properties
    return [frame(1, channel, method), frame(2, channel, header), *(frame(3, channel, bytes([one])) for one in body)]


AMQP = CLIENT, b"AMQP\0\0\x09\x01"
HEARTBEAT = frame(8, 0, b"")


def test_the_frames_of_two_channels_may_alternate():
    frames = zip(publish(1, b"one", b"ab"), publish(2, b"two", b"cd"), [HEARTBEAT] * 4, strict=True)
    turns = [AMQP, (CLIENT, b"".join(map(b"".join, frames))), (SERVER, HEARTBEAT)]
    assert [visit.site.summary for visit in visits_of(turns)[1:]] == ["basic.publish one", "basic.publish two"]
    assert [text for text in described(packets_of(turns, 9)) if "publish" in text] == [
        "basic.publish one [transient] 'ab' -> sent",
        "basic.publish two [transient] 'cd' -> sent",
    ]


def test_one_confirm_answers_several_messages():
    select = frame(1, 1, struct.pack(">HHB", 85, 10, 1))  # without a reply
    sent = select + b"".join(part for key in (b"a", b"b", b"c") for part in publish(1, key))
    turns = [AMQP, (CLIENT, sent), (SERVER, frame(1, 1, struct.pack(">HHQB", 60, 80, 2, 1)))]
    assert sites_of(turns)[3:] == ["db to api: reply to basic.publish b"]
    messages = packets_of(turns)
    assert [text.partition(" -> ")[2] for text in described(messages)[2:]] == ["confirmed", "confirmed", "no reply"]
    assert messages[-2].reading.text == "confirmed"


@pytest.mark.parametrize(
    ("key", "summary"),
    [
        (b"amq.gen-JzTYbrgKO-HjmUJj", "*"),
        (b"amq.rabbitmq.reply-to.gAAdr.AAAA", "*"),
        (b"celery@worker.celery.pidbox", "*.celery.pidbox"),
        (b"orders.v2.a1b2-c3", "orders.v2.*"),
    ],
)
def test_a_site_has_no_ids(key, summary):
    assert sites_of([AMQP, (CLIENT, b"".join(publish(1, key)))]) == [f"api to db: basic.publish {summary}"]


@pytest.mark.parametrize(
    "properties", [b"\x20\0\0\0\0\x07\x01kA\xff\xff\xff\xff", b"\0\x01\0\x01", b"\0\x40" + b"\xff" * 8]
)
def test_malformed_properties_hide_no_message(properties):
    """An array and flags without an end, on which `unmarshal` of pamqp 3 never returns, and a time out of range."""
    messages = packets_of([AMQP, (CLIENT, b"".join(publish(1, b"jobs", properties=properties)))])
    assert described(messages)[1] == "basic.publish jobs [transient] 'x' -> sent"


def packet(number: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3, "little") + bytes([number]) + payload


LOGIN = TURNS["pymysql, mariadb"][:3]


@pytest.mark.parametrize(
    ("sql", "site"),
    [
        ("INSERT IGNORE INTO `shop`.`jobs` VALUES (1) ON DUPLICATE KEY UPDATE n = 2", "INSERT shop.jobs"),
        ("# why's that\nREPLACE INTO jobs VALUES (1)", "REPLACE jobs"),
        ('SELECT "\\"; DELETE FROM x" FROM jobs', "SELECT jobs (reads)"),
        ("/*!40101 DELETE FROM jobs */", "DELETE jobs"),
        ("SELECT GET_LOCK('a', 1)", "SELECT GET_LOCK() (unknown)"),
        ("SELECT LAST_INSERT_ID()", "SELECT (reads)"),
        ("DESCRIBE `jobs`", "DESCRIBE (reads)"),
        ("SELECT @@tx_isolation; SELECT VERSION(); SELECT DATABASE(); USE shop", None),
    ],
)
def test_the_dialect_of_mysql(sql, site):
    assert sites_of([*LOGIN, (CLIENT, packet(0, b"\x03" + sql.encode()))]) == ([f"api to db: {site}"] if site else [])


@pytest.mark.slow
def test_a_query_may_need_several_packets():
    query = b"\x03DELETE FROM jobs WHERE name = '".ljust(0xFFFFFF, b"x")
    assert sites_of([*LOGIN, (CLIENT, packet(0, query) + packet(1, b"'"))]) == ["api to db: DELETE jobs"]


def test_each_command_of_a_pipeline_has_its_own_reply():
    """MariaDB runs a statement before the client knows its id."""
    sent = (
        packet(0, b"\x16DELETE FROM jobs") + packet(0, b"\x17\xff\xff\xff\xff\0\x01\0\0\0") + packet(0, b"\x03SELECT 2")
    )
    received = (
        packet(1, b"\0\x07" + bytes(10)) + packet(1, b"\0\x02\0\x02\0\0\0") + packet(1, b"\xff\x25\x05#70100killed")
    )
    turns = [*LOGIN, (CLIENT, sent), (SERVER, received)]
    assert sites_of(turns)[2:] == ["db to api: reply to DELETE jobs", "db to api: reply to SELECT (reads)"]
    assert described(packets_of(turns))[2:] == [
        "DELETE FROM jobs -> OK, 2 rows affected",
        "SELECT 2 -> ERROR 1317 (70100): killed",
    ]


def test_a_statement_without_a_reply_is_in_its_transaction():
    turns = TURNS["pymysql, mariadb"]
    end = next(index for index, (_, data) in enumerate(turns, 1) if b"INSERT" in data)
    assert described(packets_of(turns[:end]))[-1].startswith("tx1 INSERT")


def test_after_the_start_of_tls_or_compression_it_is_unknown_what_writes():
    asks = packet(1, (1 << 9 | 1 << 11).to_bytes(4, "little") + bytes(28))
    encrypted = [TURNS["pymysql, mysql"][0], (CLIENT, asks + b"\x16\x03\x01\x02\0"), (SERVER, b"\x16\x03\x03\0\x7a")]
    assert sites_of(encrypted) == exchanged("a message (unknown)")
    assert described(packets_of(encrypted)) == ["ask for encryption -> sent"]
    assert {visit.effect for visit in visits_of(COMPRESSED)[3:]} == {RequestEffect.MAY_WRITE}
    assert described(packets_of(COMPRESSED)) == ["connect -> OK"]


@cache
def whole(name: str) -> tuple[list[Interaction], list[str]]:
    return visits_of(TURNS[name]), sorted(described(packets_of(TURNS[name])))


@settings(max_examples=15, database=None, derandomize=True, deadline=None)
@given(st.sampled_from(list(TURNS)), st.lists(st.integers(1, 200), min_size=1, max_size=6), st.integers(20, 300))
def test_any_split_gives_the_same_result(name, sizes, segment_size):
    """Only the first bytes of a connection must come in one turn: they choose the reader."""
    (first, *others), pieces = TURNS[name], []
    for peer, data in others:
        cuts = [0]
        while cuts[-1] < len(data):
            cuts.append(cuts[-1] + sizes[(len(pieces) + len(cuts)) % len(sizes)])
        pieces += [(peer, data[start:end]) for start, end in pairwise(cuts)]
    assert (visits_of([first, *pieces]), sorted(described(packets_of(TURNS[name], segment_size)))) == whole(name)


@pytest.mark.slow
@settings(max_examples=40, database=None, derandomize=True, deadline=None)
@given(st.sampled_from(list(TURNS)), st.data())
def test_damaged_data_raises_no_error(name, data):
    turns = TURNS[name].copy()
    index = data.draw(st.integers(0, len(turns) - 1))
    peer, good = turns[index]
    at, garbage = data.draw(st.integers(0, len(good))), data.draw(st.binary(max_size=8))
    turns[index] = peer, good[:at] + garbage + good[at + data.draw(st.sampled_from([len(garbage), 0, len(good)])) :]
    visits_of(turns)
    described(packets_of(turns))
