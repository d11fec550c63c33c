"""The report of a cluster's failure and of a failed history: proof, faults, leaders, log lines and timeline."""

import re
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.processes.report.program_report import program_report
from simharness.report.html.cluster_chart import cluster_chart
from simharness.report.story.failure_history import History, context_lines, section_lines
from simharness.report.story.run_report import RunReport, failed_checks
from simharness.report.story.states import SampledStates
from simharness.services.cluster_story import ClusterStory
from simharness.services.server_logs import rank_log_lines
from simharness.services.shared.service_table import ServiceDecl, ServiceTestDecl
from simharness.simulator.scenario.assertions import Evidence, Verdict
from simharness.simulator.scenario.checks import Event, Trace
from simharness.support.units import NS_PER_MS
from tests.documents import ROOT
from tests.stateful.running import project, run_pytest


def numbered(*records):
    """Return events for (milliseconds, host, kind, fields), sorted by time."""
    ordered = sorted(records, key=lambda record: record[0])
    return [
        Event(number, ms * NS_PER_MS, host, kind, {"kind": kind, **fields})
        for number, (ms, host, kind, fields) in enumerate(ordered)
    ]


def operation(number, member, start_ms, end_ms, request, outcome):
    identity = {"id": number, "client": f"c{number}"}
    return [
        (start_ms, "test", "Operation", {"type": "invoke", "member": member, "key": "x", **identity, **request}),
        (end_ms, "test", "Operation", identity | outcome),
    ]


def fault(at_ms, **fields):
    return at_ms, None, "Mutation", {"mutation": {"at_ns": at_ms * NS_PER_MS, **fields}}


def printed(at_ms, host, text):
    return at_ms, host, "ProgramPrinted", {"text": text}


def failed_run(*records):
    """Return a run of three replicas and a proxy, whose last event fails the test."""
    services = {"db": ServiceDecl(replicas=3), "proxy": ServiceDecl()}
    scenario = replace(sim.load(ROOT / "scenarios/raft/healthy.toml"), test=ServiceTestDecl(services=services))
    scenario = replace(scenario, peers=(*scenario.peers, replace(scenario.peers[0], id="test", kind="program")))
    events = numbered(*records)
    last = events[-1]
    cited = Evidence(virtual_time_ns=last.at_ns, event_or_snapshot_ref=f"events.ndjson:{last.number}")
    parameters = {"event_kind": "ProgramFailed", "max": 0}
    verdict = Verdict(
        name="a0", kind="event_count", parameters=parameters, outcome="Fail", evidence=(cited,), failing=cited
    )
    trace = Trace(scenario, events)
    return RunReport(trace, (), (), {}, failed_checks(trace, [verdict]), last.at_ns, "")


def history_of(run) -> History:
    return ClusterStory(run).history(SampledStates([], {}, run.end_ns), run.first_failure)


def error(text, **marks):
    fields = {"error": text, "signature": "S", "traceback": f"Traceback\n{text}", "ended_test": True, **marks}
    return 9_000, "test", "ProgramFailed", fields


VERDICT = error("AssertionError: a cycle", is_workload_verdict=True)


def violation(*ids, reasons=()):
    return 9_000, "test", "WorkloadFailed", {"note": "a cycle", "operations": ids, "reasons": reasons}


STORY = (
    (10, "test", "LeaderNamed", {"leader": "db-1"}),
    *operation(3, "db-1", 500, 510, {"call": "cas", "argument": [0, 1]}, {"type": "ok", "result": True}),
    fault(1_000, kind="partition", peers_a=["db-2", "db-3"], peers_b=["db-1"]),
    printed(1_900, "db-2", "2026-01-01 00:00:01.900 [main] INFO became leader at term 2"),
    (2_000, "test", "LeaderNamed", {"leader": "db-2"}),
    fault(2_100, kind="peer_pause", peer="db-1", duration_ns=100 * NS_PER_MS),
    fault(2_200, kind="peer_pause", peer="proxy", duration_ns=100 * NS_PER_MS),
    *operation(0, "db-2", 2_500, 2_600, {"call": "write", "argument": 2}, {"type": "unknown", "error": "timed out"}),
    *operation(1, "db-3", 2_700, 2_750, {"call": "write", "argument": 3}, {"type": "fail", "error": "no quorum"}),
    *operation(2, "db-1", 3_000, 3_010, {"call": "read"}, {"type": "ok", "result": 1}),
    fault(4_000, kind="heal"),
    fault(5_000, kind="peer_pause", peer="db-3", duration_ns=100 * NS_PER_MS),
    printed(6_000, "db-3", "ERROR after the proof"),
)


def test_a_workload_has_its_proof_and_then_faults_leaders_and_logs():
    run = failed_run(*STORY, violation(2, 0, reasons=["it missed 2", "it ended first"]), VERDICT)
    history = history_of(run)
    assert [run.first_failure.claim, *run.first_failure.report, *context_lines(history)] == [
        "a cycle",
        "proof:",
        "  1. 3.000 s to 3.010 s  c2 at db-1: read(x) -> 1",
        "       same value: 0.500 s to 0.510 s  c3 at db-1: cas(x, [0, 1]) -> True",
        "       before 2: it missed 2",
        "  2. 2.500 s to 2.600 s  c0 at db-2: write(x, 2) -> unknown (timed out)",
        "       before 1: it ended first",
        "faults:",
        "  1.000 s  db-1 (leader): network cut: db-2, db-3 | db-1, until 4.000 s",
        "  2.100 s  db-1 (follower): paused, until 2.200 s",
        "  2.200 s  proxy: paused, until 2.300 s",
        "leaders, when the test noticed them:",
        "  0.010 s  db-1: is the leader",
        "  2.000 s  db-2: replaces db-1",
        "log lines that may matter (a guess; `simharness run FILE --output` prints all):",
        "  1.900 s  db-2: INFO became leader at term 2",
    ]
    assert not history.rows
    assert not program_report((event.host, event.event) for event in run.trace.events)


def test_a_leader_that_has_stepped_down_has_no_role():
    named = (10, "test", "LeaderNamed", {"leader": "db-1"})
    denied = (500, "test", "LeaderNamed", {"leader": None})
    pause = fault(1_000, kind="peer_pause", peer="db-1", duration_ns=NS_PER_MS)
    faults, leaders = history_of(failed_run(named, denied, pause, error("KeyError: 7"))).sections
    assert [row.where for row in faults.rows] == ["db-1"]
    assert [row.text for row in leaders.rows] == ["is the leader, and has stepped down by 0.500 s"]


def test_a_proof_without_operations_is_told_until_the_end():
    run = failed_run(*STORY, violation(), VERDICT)
    assert (run.first_failure.claim, run.first_failure.report) == ("a cycle", [])
    assert "  6.000 s  db-3: ERROR after the proof" in context_lines(history_of(run))


def test_another_error_after_a_caught_violation_keeps_its_traceback():
    run = failed_run(*STORY, violation(2), error("KeyError: 7"))
    assert run.first_failure.proof is None
    assert "  Traceback" in run.first_failure.report
    assert "  2.000 s  db-2: replaces db-1" in context_lines(history_of(run))


def test_log_lines_replace_the_events_that_led_to_another_error():
    run = failed_run(*STORY, error("KeyError: 7"))
    calls = [SimpleNamespace(after=(), host="test", at_ns=0)]
    run = run._replace(calls=calls, call_of={event.number: 0 for event in run.trace.events})
    assert {row.style for row in history_of(run).rows} == {"fault", "broken"}


def test_the_first_loss_of_data_ranks_above_nearer_faults():
    loss = (1_500, "db-1", "ProgramDataLost", {"losses": ["'log' is gone"], "more": 0})
    run = failed_run(*STORY, loss, violation(3, 2), VERDICT)
    faults, *_ = history_of(run).sections
    assert section_lines(faults, 3)[1] == "  1.500 s  db-1: (after the power cut, 'log' is gone)"


def test_replicas_that_do_not_talk_are_not_a_cluster():
    run = failed_run(printed(5, "db-1", "ERROR"), error("KeyError: 7"))
    assert (ClusterStory(run).members, history_of(run).sections) == ([], [])


def test_the_timeline_has_a_lane_for_each_member_and_numbers_the_proof():
    run = failed_run(*STORY, violation(2, 0), VERDICT)
    chart = cluster_chart(ClusterStory(run), 0, run.end_ns, width=1_000)
    assert [name for _, name in chart.labels] == ["db-1", "db-2", "db-3", "proxy"]
    assert [kind for kind, _ in chart.legend] == ["ok", "refused", "unknown", "fault", "leader"]
    label_y = {bar.text: bar.y for bar in chart.bars}
    _, second_y, third_y, _ = [y - 16 for y, _ in chart.labels]
    assert label_y["1. read(x) -> 1"] < second_y < label_y["2. write(x, 2) -> unknown (timed out)"] < third_y


def test_the_size_of_a_timeline_does_not_grow_with_the_operations():
    reads = [operation(ms, "db-1", ms, ms, {"call": "read"}, {"type": "ok"}) for ms in range(0, 4_000, 2)]
    run = failed_run(*(record for read in reads for record in read), error("KeyError: 7"))
    assert len(cluster_chart(ClusterStory(run), 0, run.end_ns, width=1_000).bars) < 500


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("2026-01-01 00:00:04.134623 I | server: restarting", "I | server: restarting"),
        ("1:X 01 Jan 2026 00:00:01.123 # +sdown master", "# +sdown master"),
        ("[Peer[id=1](a=0:1)] WARN org.example.server.Learner - lost", "WARN Learner - lost"),
        ('{"level":"info","ts":"00:00:01","msg":"elected","term":3}', "info elected term=3"),
        ("{not JSON", "{not JSON"),
    ],
)
def test_a_log_line_loses_its_own_clock_and_thread(line, message):
    assert [line.text for line in rank_log_lines(numbered(printed(1, "a", line)), [0])] == [message]


def test_noise_repeats_and_a_busy_member_do_not_hide_other_lines():
    events = numbered(
        *(printed(1, "a", f"setting {name} is on") for name in "abcdefgh"),
        *(printed(2, "a", f"WARN {name} is slow") for name in "abcdefgh"),
        *(printed(3, "a", f"became candidate at term {term}") for term in range(9)),
        printed(4, "a", "\tat Leader.run: exception"),
        printed(5, "b", "ERROR cannot read the disk"),
    )
    lines = [line.text for line in rank_log_lines(events, [0])]
    assert lines[:2] == ["became candidate at term 0", "ERROR cannot read the disk"]
    assert lines[2:] == [f"WARN {name} is slow" for name in "abcdefgh"]


STORE = """
import socket

server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", 7000))
print("ready")
value = b""
while True:
    request, client = server.recvfrom(99)
    call, _, argument = request.partition(b" ")
    if call != b"read":
        value = argument
    if call == b"write":
        print("WARN no replica has confirmed the write")
        for member in ("db-1", "db-2"):
            server.sendto(b"copy " + value, (member, 7000))
    if call != b"copy":
        server.sendto(value, client)
"""
TEST = """
import contextlib, socket
import simharness as sim
from hypothesis import Phase, settings

class Client:
    def __init__(self, member):
        self.member = member

    def ask(self, request):
        with socket.socket(type=socket.SOCK_DGRAM) as connection:
            connection.sendto(request.encode(), (self.member, 7000))
            return connection.recv(99)

    def read(self, key):
        return int(self.ask("read") or 0) or None

    def write(self, key, value):
        self.ask(f"write {value}")

    def is_leader(self):
        return self.member == "db-1"

@contextlib.contextmanager
def isolation(world):
    world.partition("db-1", "db-2")
    yield
    world.heal()

@settings(phases=[Phase.generate])
@sim.test(sim.system(db=sim.service("python store.py", replicas=2, ready="ready")))
def test_register(world):
    world.check_workload(sim.workloads.Register(keys=["x"]), Client, faults=isolation(world), seconds=1)
"""


@pytest.mark.slow
@pytest.mark.nightly
def test_pytest_reports_a_workload_without_a_traceback(tmp_path):
    done = run_pytest(project(tmp_path, store=STORE, test_store=TEST), "-q", "--hypothesis-seed=1")
    brief = done.stdout.partition("_ test_register _")[2]
    folder = tmp_path / re.search(r"details: +(\S+)/report.md", brief)[1]
    order = (
        r"\n *not linearizable: .*\n +proof:\n +1\. .* at db-.*faults:\n.* db-1 \(leader\).*leaders.*WARN no replica"
    )
    for report in (brief, folder.joinpath("report.md").read_text()):
        assert re.search(order, report, re.DOTALL), report
        assert not re.search("Traceback|what led to it", report)
    assert "<h2>Timeline</h2>" in folder.joinpath("view.html").read_text()
