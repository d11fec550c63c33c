"""The short report of a failed program fits one screen."""

import re

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.processes.report.program_report import program_report
from simharness.pytest_plugin.reports import Report, format_reports
from simharness.report.html.run_page import history_of
from simharness.report.report_text import ROWS, brief_report
from simharness.report.story.failure_history import History, HistoryRow, Section
from simharness.report.story.run_report import record_run
from simharness.report.story.short_text import clipped, height, without_library_frames
from simharness.search.failures import Discovery, Failure
from simharness.search.options import Options
from simharness.search.session_options import Session
from simharness.simulator.plugins.registry import KINDS
from tests.processes.running import S, scenario_of
from tests.report.test_recovery import NEVER_FORGIVES, nodes


@pytest.fixture
def failure():
    scenario, test_id = scenario_of("failing:values"), f"tests/test_a.py::test_{'long_' * 20}[a::b]"
    return Failure(property_name="p", kind="event_count", headline="assert 2 == 1", scenario=scenario, test_id=test_id)


@pytest.mark.parametrize("evidence", [("x" * 9000,), ("x" * 150,) * 200])
def test_a_long_report_fits_and_keeps_the_fault_and_the_best_row(failure, evidence):
    rows = [HistoryRow(at, 0, "a to b", f"PUT /{at} {'y' * 300}", "write", rank=1 + abs(at - 9)) for at in range(1, 40)]
    history = History([HistoryRow(0, 0, "b", "process exit", "fault"), *rows])
    text = brief_report(replace(failure, evidence=(*evidence, "KeyError")), Session(Options()), history, has_page=True)
    assert height(text.splitlines()) <= ROWS
    assert all(part in text for part in ("assert 2 == 1", "KeyError", "process exit", "PUT /9 "))
    assert f"({39 - text.count('PUT')} more rows" in text
    assert height(re.findall("replay: .*", text)) == 1


def test_the_sections_of_a_cluster_do_not_crowd_out_the_error(failure):
    rows = [HistoryRow(at, 0, "a", f"event {at}", "write") for at in range(40)]
    history = History(rows, sections=[Section(title, rows) for title in ("faults", "leaders", "log lines")])
    evidence = tuple(f"output line {number}." for number in range(12))
    text = brief_report(replace(failure, evidence=evidence), Session(Options()), history, has_page=True)
    assert [line for line in evidence if line not in text] == []


def test_a_long_error_leaves_room_for_the_sections_of_a_cluster(failure):
    rows = [HistoryRow(at, 0, "a", f"event {at}", "write") for at in range(3)]
    history = History(sections=[Section(title, rows) for title in ("faults", "leaders")])
    evidence = tuple(f"output line {number}." for number in range(100))
    text = brief_report(replace(failure, evidence=evidence), Session(Options()), history, has_page=True)
    assert height(text.splitlines()) <= ROWS
    assert text.count("event 2") == 2


def test_steps_are_printed_whole_even_if_they_do_not_fit(failure):
    pauses = [sim.fault.PeerPause(at_ns=second * S, peer="a", duration_ns=S // 2) for second in range(2, 10)]
    after_event = sim.fault.After(event="SwimTransition", delay_ns=S)
    triggered = sim.fault.Triggered(after=after_event, mutation=sim.fault.PeerKill(peer="c"))
    scenario = replace(nodes(NEVER_FORGIVES), mutations=tuple(pauses), triggered=(triggered,), duration_ns=11 * S)
    run, _ = record_run(replace(scenario, assertions=(sim.EventCount(event_kind="Never", min=1),)), KINDS, "")
    failure = replace(failure, scenario=scenario, discovery=Discovery(machine="P"))
    text = brief_report(failure, Session(Options()), history_of(run, KINDS), has_page=True)
    assert height(text.splitlines()) > ROWS
    assert re.findall(r"^state\.inject\(sim\.fault\.(\w+)\(", text, re.MULTILINE) == ["Triggered", *["PeerPause"] * 8]
    assert "what led to it:" in text


def test_a_traceback_keeps_the_frames_of_the_user():
    def frame(file):
        return [f'  File "{file}", line 3, in f', "    f()"]

    lines = [*frame("shop/api.py"), *frame("hypothesis/core.py") * 20, *frame("json/decoder.py"), "KeyError"]
    event = {"kind": "ProgramFailed", "signature": "s", "error": "KeyError", "traceback": "\n".join(lines)}
    assert [line[2:] for line in without_library_frames(program_report([("a", event)]))[1:]] == [
        *frame("shop/api.py"),
        "  ... 21 library frames, the last at json/decoder.py:3, via hypothesis/core.py:3",
        "KeyError",
    ]


def test_a_gap_names_the_title_of_the_lines_after_it():
    lines = ["  waiting in a:", "    a1", "    a2", "  waiting in b:", "    b1", "    b2"]
    assert clipped(lines, 5) == [*lines[:2], "    ... 2 more lines; waiting in b:", *lines[4:]]
    assert clipped(lines[:1] + lines[1:3] * 3, 5)[2] == "    ... 3 more lines"


def test_stalls_of_microseconds_are_one_line_and_hide_no_long_one():
    stall = {"kind": "ProgramStalled", "thread": "thread 1", "code": "after read"}
    assert program_report(("a", stall | {"delay_ns": ns}) for ns in (2_000_000, *[5_000] * 20))[1:] == [
        "  a: thread 1 stalls for 2.000 ms after read",
        "  20 stalls of less than 1 ms, 0.100 ms in total",
    ]


def test_a_group_has_one_line_of_code_and_each_of_its_messages(failure):
    found = [("a.py:1", "lost"), ("a.py:2", "lost"), ("a.py:1", "twice")]
    reports = [Report(replace(failure, error_at=place, headline=text), "") for place, text in found]
    texts, _, groups = format_reports(reports, Session(Options()), is_full=False).partition("2 distinct failures")
    assert re.findall(r"failure (\d) of 2", texts) == ["1", "2"]
    assert re.search(r"(?s)1\. .*lost.*twice.*2\. ", groups)
