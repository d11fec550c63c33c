"""Which requests the list of what led to a failure shows."""

from simharness.processes.program.kind import KIND
from simharness.processes.protocols.packet_reading import PacketReading, Request
from simharness.processes.shared.interactions import RequestEffect
from simharness.processes.shared.statement_origins import CodeLine, StatementOrigin
from simharness.report.html.run_page import RunPage, history_of
from simharness.report.story.failure_history import history_lines
from simharness.report.story.run_report import FailedCheck, RunReport
from simharness.report.story.run_story import Story
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.hosts.host import Wire
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.checks import Event, Trace
from tests.processes.executable.support import scenario_of

MS = 1_000_000
UNIX_MS = 1_767_225_600_000
_FAULT = {
    "kind": "Mutation",
    "mutation": {"kind": "peer_pause", "at_ns": 5_000 * MS, "peer": "db", "duration_ns": 100 * MS},
}


def request(ms, text, reply="OK", effect=RequestEffect.WRITE, **fields):
    times = {"arrived_at_ns": ms * MS, "replied_at_ns": ms * MS + 1}
    return Request("api", "db", ms * MS, text, effect, reply, **times)._replace(**fields)


def run_of(requests):
    """Return a run with a fault after 5 s, and a failure after a minute."""
    scenario = scenario_of({peer: {"entry": "os:getpid"} for peer in ("api", "db", "test")}, seconds=61)
    failed = Event(1, 60_000 * MS, "test", "ProgramFailed", {"kind": "ProgramFailed", "error": "assert 2 == 1\nmore"})
    messages = [
        Message(
            source=one.client,
            target=one.server,
            wire=Wire("tcp", b""),
            kind=KIND,
            sent_at_ns=one.sent_at_ns,
            sent_by=0,
            ended_at_ns=one.sent_at_ns,
            reading=PacketReading(one.client, one.server, one.text, requests=(one,)),
        )
        for one in sorted(requests, key=lambda one: one.sent_at_ns)
    ]
    trace = Trace(scenario, [Event(0, 5_000 * MS, None, "Mutation", _FAULT), failed])
    return RunReport(trace, [], messages, {}, [FailedCheck("a0", "claim", failed.at_ns, [failed])], 61_000 * MS, "")


def story(requests):
    return [" ".join(line.split()) for line in history_lines(history_of(run_of(requests), KINDS))]


def test_polling_is_one_row_and_a_repeated_write_two():
    polls = [
        request(ms, f"SELECT due < {UNIX_MS + ms}", "SELECT 0", RequestEffect.READ) for ms in range(6_000, 60_000, 100)
    ]
    last = request(59_990, "GET /charges", "200 OK", RequestEffect.READ, client="test", server="api")
    assert story([request(4_990, "POST /charges"), request(5_200, "POST /charges"), *polls, last]) == [
        "4.990 s api to db: POST /charges -> OK",
        "5.000 s db: paused, until 5.100 s",
        "5.200 s api to db: POST /charges -> OK",
        "6.000 s api to db: SELECT due < 1767225606000 -> SELECT 0 (540 times, until 59.900 s)",
        "59.990 s test to api: GET /charges -> 200 OK",
        "60.000 s test: assert 2 == 1",
    ]


def test_a_long_run_shows_what_is_near_the_fault_and_the_failure():
    own = request(30_000, "GET /last", effect=RequestEffect.READ, client="test")
    text = "\n".join(story([own, *(request(ms, f"SET key {ms}") for ms in range(0, 60_000, 100))]))
    assert all(part in text for part in ("key 4900 ", "key 5200 ", "key 59900 ", "GET /last"))
    assert text.count("\n") < 40


def test_what_drivers_send_is_shown_only_if_it_fails_after_the_start():
    refused = {"effect": RequestEffect.ROUTINE, "is_error": True}
    requests = [
        request(10, "connect", "refused", **refused),
        request(4_000, "BEGIN", effect=RequestEffect.ROUTINE, transaction=1),
        request(
            4_001,
            "SELECT orders.id, orders.product, orders.cents FROM orders",
            effect=RequestEffect.READ,
            transaction=1,
        ),
        request(4_002, "ROLLBACK", effect=RequestEffect.END, transaction=1),
        request(4_003, "DELETE FROM orders", transaction=2),
        request(4_004, "COMMIT", effect=RequestEffect.END, transaction=2),
        request(5_050, "connect", "refused", **refused),
    ]
    assert story(requests) == [
        "4.001 s api to db: SELECT ... FROM orders -> OK",
        "4.003 s api to db: tx2 DELETE FROM orders -> OK",
        "4.004 s api to db: tx2 COMMIT -> OK",
        "5.000 s db: paused, until 5.100 s",
        "5.050 s api to db: connect -> refused",
        "60.000 s test: assert 2 == 1",
        "(3 more rows are left out. See the run page.)",
    ]
    page = RunPage(run_of(requests), KINDS).html()
    assert "tx1 ROLLBACK -&gt; OK" in page
    assert "3 more rows are left out." in page


def test_a_long_request_leaves_room_for_its_reply():
    line = story([request(1, f"SELECT {'x' * 300} WHERE id = 1", "ERROR 40001", RequestEffect.READ)])[0]
    assert line.endswith("WHERE id = 1 -> ERROR 40001")
    assert len(line) < 200


def test_a_long_write_keeps_its_payload_and_ids_are_short():
    words = [f"word{number}" for number in range(30)]
    lines = story([request(1, f"SET 3f2b8c1e-0d4a-4e6f-9a7b-1c2d3e4f5a6b {' '.join(words)}", "DONE")])[:3]
    assert " ".join(lines) == f"0.001 s api to db: SET 3f2b..5a6b {' '.join(words)} -> DONE"


def transaction(ms, number, row):
    """Return a transaction of 20 ms that reads and writes a row of the table `stock`."""
    fields = {"transaction": number, "connection": number, "keeps_locks": True}
    touches = ("stock", f"stock[id={row}]")
    return [
        request(ms, "SELECT rights", effect=RequestEffect.READ, touches=("rights",), **fields),
        request(ms + 4, f"SELECT stock {row}", effect=RequestEffect.READ, touches=touches, **fields),
        request(ms + 10, f"UPDATE stock {row}", touches=touches, **fields),
        request(ms + 20, "COMMIT", effect=RequestEffect.END, transaction=number, connection=number),
    ]


def test_a_race_is_shown_interleaved_however_far_it_is_from_faults():
    """Many nearer transactions overlap too, but only on the table."""
    race = [*transaction(30_000, 1, 7), *transaction(30_001, 2, 7)]
    others = [one for index in range(40) for one in transaction(4_900 + 5 * index, 3 + index, 100 + index)]
    rows = [line.partition(": ")[2] for line in story([*race, *others]) if line.startswith("30.")]
    assert rows == [
        "tx1 SELECT stock 7 -> OK",
        "tx2 SELECT stock 7 -> OK",
        "tx2 overlaps with tx1 on stock, stock[id=7]",
        *("tx1 UPDATE stock 7 -> OK", "tx2 UPDATE stock 7 -> OK", "tx1 COMMIT -> OK", "tx2 COMMIT -> OK"),
    ]


def test_rows_are_chosen_by_what_the_last_request_and_failed_ones_touch():
    near = [request(ms, f"SET other{ms}", touches=(f"other{ms}",)) for ms in range(4_900, 5_100)]
    far = [
        request(20_000, "SET total", touches=("total",)),
        request(25_000, "SET lock", touches=("lock",)),
        request(30_000, "DEL lock", "ERR", is_error=True, touches=("lock",)),
        request(59_000, "GET total", effect=RequestEffect.READ, client="test", touches=("total",)),
    ]
    text = "\n".join(story([*near, *far]))
    assert all(one.text in text for one in far)


def test_a_busy_key_does_not_hide_an_error():
    writes = [request(ms, f"SET total {ms}", touches=("total",)) for ms in range(4_900, 5_100)]
    last = request(59_000, "GET total", effect=RequestEffect.READ, client="test", touches=("total",))
    assert "ERR" in "".join(story([*writes, request(30_000, "DEL x", "ERR", is_error=True), last]))


def test_a_transaction_of_redis_is_one_row():
    queued = [request(1, text, "QUEUED", transaction=1) for text in ("SET a 1", "DEL b")]
    lines = story([*queued, request(1, "EXEC", "nil", RequestEffect.READ, transaction=1)])
    assert lines[0] == "0.001 s api to db: MULTI SET a 1; DEL b; EXEC -> nil"
    assert "left out" not in lines[-1]


def test_a_handshake_that_is_cut_off_is_one_row():
    unanswered = {"effect": RequestEffect.ROUTINE, "reply": "", "replied_at_ns": None, "connection": 1}
    lines = story([request(6_000, text, **unanswered) for text in ("HELLO 3", "CLIENT SETINFO a", "CLIENT SETINFO b")])
    assert [line for line in lines if "api to db" in line] == ["6.000 s api to db: HELLO 3 -> no reply"]


def test_the_picture_opens_at_the_requests_around_the_first_fault():
    times = [1_000, 4_990, 5_010, 5_020, *range(6_000, 60_000, 1_000)]
    window = Story(run_of([request(ms, "GET /") for ms in times])).timeline.around(None, None)
    assert [message.sent_at_ns // MS for message in window.messages] == [4_990, 5_010, 5_020]


def test_a_request_shows_its_line_and_job_where_there_is_room():
    stack = (CodeLine("shop/tasks.py", 3, "send_mail"), CodeLine("shop/mail.py", 12, "mark_sent"))
    origin = StatementOrigin(stack=stack, job="send_mail")
    requests = [request(6_000, "DELETE FROM mails", origin=origin), request(6_001, "SET" + " x" * 90, origin=origin)]
    assert "6.000 s api to db: DELETE FROM mails -> OK [shop/mail.py:12, job send_mail]" in story(requests)
    history = history_of(run_of(requests), KINDS)
    assert "\n".join(history_lines(history)).count("shop/mail.py:12") == 2
    assert "\n".join(history_lines(history, is_brief=True)).count("shop/mail.py:12") == 1
