"""The report and the progress of a service test that fails."""

import re

import pytest

from simharness.processes.report.program_report import program_report
from tests.stateful.running import project, run_pytest

TEST = """
from urllib.request import urlopen
import simharness as sim
from hypothesis import Phase, settings, strategies as st

site = sim.system(web=sim.service("python -m http.server 8000", ready=8000))

@settings(phases=[Phase.reuse, Phase.generate])
@sim.test(site, path=st.just("/?page=1"))
def test_status(world, path):
    world.pause("web", seconds=2)
    statuses = [urlopen("http://web:8000" + path).status for _ in range(4)]
    assert statuses[0] == 201
"""


@pytest.mark.slow
def test_a_failure_has_the_assert_the_arguments_the_faults_and_the_requests(tmp_path):
    done = run_pytest(project(tmp_path, test_site=TEST), "-q")
    report = done.stdout.partition("_ test_status _")[2].partition("replay:")[0]
    report = re.sub(r"\d+ more rows", "N more rows", report)
    assert [
        re.sub(r"\d\.\d{3} s", "T", " ".join(line.split())).partition(" 200 OK")[0]
        for line in re.sub(r"\n {20,}", " ", report).splitlines()[1:]
    ] == [
        "assert 200 == 201",
        "test failed:",
        "Traceback (most recent call last):",
        'File "test_site.py", line 13, in test_status',
        "assert statuses[0] == 201",
        "AssertionError: assert 200 == 201",
        "arguments:",
        "path='/?page=1'",
        "faults:",
        "T web: paused, until T",
        "what led to it:",
        "T web: paused, until T",
        "T test to web: GET /?page=1 ->",
        "T test: assert 200 == 201",
        "(N more rows are left out. See the run page.)",
    ]
    assert "assert 200 == 201" in tmp_path.joinpath(re.search(r"full report: (\S+)", done.stderr)[1]).read_text()
    assert "what led to it" not in done.stderr
    assert "(4 times, until" in report
    again = run_pytest(tmp_path, "-q").stdout
    assert ("found earlier" in again, "what led to it:" in again) == (True, True)


RACE = """
import time
from concurrent.futures import ThreadPoolExecutor
import simharness as sim

def work():
    start = time.monotonic()
    for _ in range(20):
        assert time.monotonic() - start < 0.001

@sim.test
def test_is_prompt():
    with ThreadPoolExecutor() as pool:
        pool.submit(work).result()
"""


@pytest.mark.slow
def test_a_plain_function_has_each_stall_once_and_no_frame_of_the_simulator(tmp_path):
    done = run_pytest(project(tmp_path, test_race=RACE), "-q", "--hypothesis-seed=0")
    report = done.stdout.partition("_ test_is_prompt _")[2].partition("replay:")[0]
    assert (report.count(" stalls for "), "in work\n" in report, "simharness/" in report) == (1, True, False), report
    assert "shrunk to 1 peer, 1 fault\n" in done.stderr


def test_stalls_are_listed_with_the_crashes_or_not_at_all():
    events = [
        (None, {"kind": "Mutation", "mutation": {"kind": "process_exit", "peer": "db", "at_ns": 500_000_000}}),
        (None, {"kind": "Mutation", "mutation": {"kind": "peer_resurrect", "peer": "db", "at_ns": 600_000_000}}),
        ("db", {"kind": "ProgramStalled", "thread": "thread 1", "delay_ns": 2_000_000, "code": "after read"}),
    ]
    assert program_report(events) == [
        "crashes:",
        "  db: process_exit at 0.500 s",
        "stalls:",
        "  db: thread 1 stalls for 2.000 ms after read",
    ]
    assert program_report(events, with_fault_effects=False) == []
