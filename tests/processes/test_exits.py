"""Crash reports are found in the output of a process, and declarations cover only the exits that they name."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from simharness.processes.shared.crash_output import ErrorOutput
from simharness.processes.shared.event_log import EventLog
from simharness.processes.shared.exits import DECLARATION, Exit
from simharness.processes.tracer.known_programs import DISK_EXITS, STOP_EXITS, WORKER_EXITS, is_tool

REPORTS = {
    "panic: index 7 of 3": "started\npanic: index 7 of 3\n\ngoroutine 1 [running]:\nmain.main()\n\t/m.go:3 +0x1\n",
    "thread 'main' (7) panicked at m.rs:2:5: term fell": "thread 'main' (7) panicked at m.rs:2:5:\nterm fell\nnote: run\n",
    "TypeError: two": "/m.js:1\nthrow e\n^\n\nTypeError: two\nlines\n    at f (/m.js:1:7)\n    at /m.js:2:1\n\nNode.js v20.1.0\n",
    'Exception in thread "main" a.Broken: x': 'Exception in thread "main" a.Broken: x\n\tat M.main(M.java:3)\n',
    "RangeError: second": "Error: first\n    at /m.js:1:1\nRangeError: second\n    at /m.js:2:1\n",
}


def crash_of(*pieces: bytes):
    output = ErrorOutput()
    for piece in pieces:
        output.write(piece, 0)
    return output.crash


def event_of(end: Exit, tolerate=(), outage_errors=()):
    log = EventLog()
    end.record(log, tolerate, outage_errors)
    return log.take()[0]


@given(st.sampled_from(sorted(REPORTS)), st.integers(0, 200))
def test_a_report_is_found_however_its_writes_are_split(title: str, split: int) -> None:
    data = REPORTS[title].encode()
    assert crash_of(data[:split], data[split:]).title == title


@pytest.mark.parametrize(
    "entry",
    [
        b"2020/01/01 00:00:00.000001 server.go:3197: http: panic serving a:1: broken\ngoroutine 7 [running]:\n",
        rb'{"date":"2020-01-01T00:00:00Z","level":"error","msg":"http: panic serving a:1: broken\ngoroutine 7"}',
    ],
)
def test_the_panic_of_a_go_handler_is_found_in_any_log(entry: bytes) -> None:
    output = ErrorOutput()
    output.write_elsewhere(b"panic: only data\n", 0)
    assert output.crash is None
    output.write_elsewhere(entry, 0)
    assert (output.crash.title, output.crash.is_survivable) == ("http: panic serving a:1: broken", True)


def test_a_logged_stack_is_forgotten_when_the_process_goes_on() -> None:
    assert crash_of(b"Error: logged\n    at /m.js:1:1\n", b"served\n" * 20) is None


@pytest.mark.parametrize(("title", "is_kept"), [("RangeError: second", False), ("panic: index 7 of 3", True)])
def test_only_a_logged_stack_expires(title: str, is_kept: bool) -> None:
    output = ErrorOutput()
    output.write(REPORTS[title].encode(), 5)
    output.forget_logged_stack(before_ns=5)
    assert output.crash.title == title
    output.forget_logged_stack(before_ns=6)
    assert (output.crash is not None) is is_kept


@pytest.mark.parametrize("title", REPORTS)
def test_a_crash_needs_its_own_declaration(title: str) -> None:
    end = Exit("exit status 1", "member", "", ["lost the quorum"], crash_of(REPORTS[title].encode()), is_worker=True)
    event = event_of(end, outage_errors=["exit status 1", "exit status 1: lost the quorum"])
    assert (event["kind"], "symptom" in event, "is_refusal" in event) == ("ProgramFailed", False, False)
    assert event_of(end, outage_errors=[event["tolerate"]])["symptom"] == "exit status"
    assert event_of(end, tolerate=[event["tolerate"]])["kind"] == "ProgramErrorTolerated"


@pytest.mark.parametrize(
    ("entry", "is_covered"),
    [
        ("exit status 1", True),
        ("exit status 1 of member: the quorum", True),
        ("exit status 1: disk full", False),
        ("exit status 1 of other", False),
        ("exit status 11", False),
        ("exit signal 1", False),
        ("Exception", False),
    ],
)
def test_a_declaration_must_match_in_each_part(entry: str, is_covered: bool) -> None:
    assert Exit("exit status 1", "member", "", ["lost the quorum"]).is_declared([entry]) is is_covered


@pytest.mark.parametrize(
    ("name", "output", "is_refusal"),
    [
        ("exit status 1", ["bad checksum"], True),
        ("exit status 1", ["java.io.IOException: x", "\tat M.main(M.java:3)"], False),
        ("exit status 101", [], False),
        ("exit status 139", [], False),
        ("exit signal 6", ["bad checksum"], False),
    ],
)
def test_only_a_clean_exit_is_a_refusal(name: str, output: list[str], is_refusal: bool) -> None:
    assert event_of(Exit(name, "member", "", output)).get("is_refusal", False) is is_refusal


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("/usr/bin/grep x", True),
        ("/opt/conda/bin/pg_isready", True),
        ("/usr/bin/node -e 1", True),
        ("/usr/bin/node worker.js", False),
        ("/usr/bin/python3.11 -c from multiprocessing", False),
        ("/usr/bin/dash -ec exit 1", True),
        ("/usr/bin/dash /usr/sbin/service", True),
        ("/usr/bin/dash -e bin/worker.sh", False),
        ("/project/bin/worker", False),
        ("/build/target/release/worker", False),
    ],
)
def test_tools(command: str, expected: bool) -> None:
    arguments = command.split(" ", 2)
    assert is_tool(arguments[0], arguments, ["/project"]) is expected


def test_the_known_exits_name_their_programs() -> None:
    assert all(DECLARATION.fullmatch(entry)["program"] for entry in (*WORKER_EXITS, *STOP_EXITS, *DISK_EXITS))
