"""Which connections a report names as half-open, and who waits on them."""

import pytest

from simharness.processes.net.segments import ACK, FIN, RST, SYN, Segment
from simharness.processes.protocols.connections import read_packets
from simharness.report.html.run_page import history_of
from simharness.report.story.run_report import FailedCheck, RunReport
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.checks import Event, Trace
from tests.processes.executable.support import scenario_of
from tests.processes.protocols.support import packet, packets
from tests.processes.protocols.test_amqp_and_mysql import TURNS, packets_of
from tests.processes.protocols.test_protocols import STREAMS

S = 1_000_000_000
_GET = b"GET /jobs HTTP/1.1\r\n\r\n"
_GONE = "the other end of its connection"


def half_open(messages, killed=""):
    """Return the rows about connections. A peer may lose its power after 1 s, and the run fails after 9 s."""
    read_packets(messages, {})
    kill = {"kind": "Mutation", "mutation": {"kind": "peer_kill", "at_ns": S, "peer": killed}}
    events = [Event(0, S, None, "Mutation", kill)] if killed else []
    trace = Trace(scenario_of({peer: {"entry": "os:getpid"} for peer in "ab"}, seconds=10), events)
    run = RunReport(trace, [], messages, {}, [FailedCheck("a0", "claim", 9 * S, [])], 10 * S, "")
    return [(row.at_ns // S, row.where, row.text) for row in history_of(run, KINDS).rows if _GONE in row.text]


def test_a_client_waits_for_a_server_that_has_lost_its_power():
    text = f"{_GONE} to b:80 is gone; at the failure, a still waits for the reply to GET /jobs"
    assert half_open(packets(_GET, b""), killed="b") == [(1, "a", text)]


def test_a_server_keeps_the_locks_of_a_dead_client():
    sent, received = STREAMS["psycopg"]
    ((_, peer, text),) = half_open(packets(sent[: sent.index(b"COMMIT") - 5], received), killed="a")
    assert (peer, text.partition("; ")[2]) == (
        "b",
        "at the failure, b still waits for the end of tx1, and keeps its locks",
    )


def test_a_consumer_waits_for_no_reply_to_a_delivery_that_it_has_not_got():
    turns = TURNS["kombu"]
    end = next(index for index, (_, data) in enumerate(turns) if b"\0\x3c\0\x3c" in data)  # `basic.deliver`
    data = turns[end][1]
    start = data.index(b"\0\x3c\0\x3c") - 7
    turns = [*turns[:end], ("db", data[:start])]
    messages = packets_of(turns)
    sent, received = (sum(len(part) for peer, part in turns if peer == side) for side in ("api-1", "db"))
    messages.append(packet(Segment(80, 9, received - 9, sent - 9, ACK, 0, data[start:])))
    ((_, peer, text),) = half_open(messages, killed="b")
    assert (peer, text.partition("; ")[2]) == ("a", "at the failure, a still holds it open")


def test_a_lost_fin_in_an_unknown_protocol():
    fin = packet(Segment(80, 9, 0, 0, FIN | ACK, 0), 2 * S)
    assert half_open([*packets(b"hello", b""), fin]) == []
    fin.lost = "partition"
    text = f"{_GONE} to b:80 is gone; at the failure, a still holds it open"
    assert half_open([*packets(b"hello", b""), fin]) == [(2, "a", text)]


@pytest.mark.parametrize("later", [Segment(80, 9, 0, 0, RST, 0), Segment(9, 80, 0, 0, FIN | ACK, 0)])
def test_a_client_that_is_reset_or_gives_up_waits_no_longer(later):
    assert half_open([*packets(_GET, b""), packet(later, 3 * S)], killed="b") == []


def test_a_connection_that_was_never_accepted_is_not_half_open():
    assert half_open([packet(Segment(9, 80, 0, 0, SYN, 0))], killed="b") == []
