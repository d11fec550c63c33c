"""`pytest --simulate` runs existing tests in a peer. A session is slow, so each has many cases."""

import os
import re
import shlex
import subprocess
from xml.etree import ElementTree as ET

import pytest

from simharness.services.pytest_plugin.inner_options import inner_arguments
from tests.stateful.running import project, pytest_command, run_pytest

CONFTEST = """
import pytest
from _pytest.runner import runtestprotocol

def pytest_addoption(parser):
    parser.addoption("--flavour")

def pytest_runtest_setup(item):
    isinstance(item, pytest.DoctestItem) or item.function  # only the original test has it

def pytest_runtest_protocol(item, nextitem):
    "Repeats a failed test, as plugins for flaky tests do."
    if any(report.failed for report in runtestprotocol(item, nextitem=nextitem, log=False)):
        runtestprotocol(item, nextitem=nextitem)
    return True

def pytest_sessionfinish(session):
    if hasattr(session.config, "is_dirty"):
        session.exitstatus = 1

@pytest.fixture
def broken_teardown():
    yield
    raise RuntimeError("in teardown")
"""
CASES = """
import asyncio, ctypes, os, subprocess, sys, threading, unittest
import pytest
from hypothesis import given, settings, strategies as st

calls = []

def passed_doctest():
    '''
    >>> 1 + 1
    2
    '''

@pytest.mark.parametrize("number", [1], ids=["a b::c"])
def test_passed_with_settings(number, request, tmp_path, cache):
    assert (request.config.getoption("--flavour"), os.environ["FIXED"], os.environ["PASSED_ON"]) == ("red", "1", "2")
    assert "PEER" in os.environ and "LEFT_OUT" not in os.environ and os.path.exists("pytest.ini")
    cache.set("key", number)
    assert subprocess.run([sys.executable, "-c", "import conftest; conftest.missing"]).returncode == 1

@settings(max_examples=3)
@given(st.integers())
def test_passed_given(number): pass

class TestUnit(unittest.IsolatedAsyncioTestCase):
    async def test_passed_async(self):
        await asyncio.sleep(100)

    def test_failed_subtest(self):
        with self.subTest():
            self.fail()

@pytest.mark.skipif("PEER" in os.environ, reason="in the peer")
def test_skipped(): pass

@pytest.mark.xfail
def test_xfail(): assert False

@pytest.mark.xfail
def test_xpass(): pass

@pytest.mark.xfail(strict=True)
def test_failed_strictly(): pass

def test_failed_teardown(broken_teardown): pass

def test_failed_once():
    calls.append(1)
    assert len(calls) > 1

def test_failed_in_garbage():
    class Cycle:
        def __del__(self): 1 / 0
    cycle = Cycle()
    cycle.me = cycle

def test_failed_session(request): request.config.is_dirty = True

def test_not_joined(): threading.Thread(target=threading.Event().wait).start()
def test_not_exits(): os._exit(0)
def test_not_ends_pytest(): pytest.exit("enough", returncode=0)
def test_not_hangs(): threading.Event().wait()
def test_passed_writes_beside_the_code(): open(__file__ + ".db", "x").close()
def test_not_writes(): open("../file", "w")
def test_not_unknown_call(): ctypes.CDLL(None).mq_open(b"/queue", 0)

if "PEER" not in os.environ:
    def test_not_collected(): pass
"""
INI = """
[pytest]
filterwarnings = error
addopts = --doctest-modules --junitxml=report.xml
simharness_env =
    FIXED=1
    PASSED_ON
"""
RACE = """
import threading, time

def test_race():
    results = []
    def work():
        results.append(1)
    threading.Thread(target=work).start()
    time.sleep(0.03)
    seen = list(results)
    assert seen
"""
WITHOUT_TRACING = """
import os

if "PEER" not in os.environ:
    from simharness.support.errors import UnavailableError
    from simharness.services import existing_tests

    def refuse():
        raise UnavailableError("ptrace is denied")

    existing_tests.tracer = refuse
"""
IN_A_PROGRAM = """
import os, subprocess, threading

def test_fixtures(tmp_path, cache, capfd):
    tmp_path.joinpath("file").write_text("text")
    cache.set("key", 1)
    print("a")
    os.write(1, b"b")
    assert capfd.readouterr().out == "a\\nb"
    done = []
    threading.Timer(0.01, done.append, [1]).start()
    while not done:
        pass

def test_process():
    subprocess.run(["true"])
"""
LINES = """
import subprocess, sys, pytest

@pytest.fixture
def fixture():
    str("setup")
    yield
    str("teardown")

def test_lines(fixture):
    subprocess.run([sys.executable, "child.py"], check=True)
"""
SLOW_MACHINE = """
import time, pytest

def is_slow():
    began = time.monotonic()
    return time.monotonic() - began > 0.01

def test_skips_or_fails():
    if is_slow():
        pytest.skip("slow machine")
    assert not is_slow()

@pytest.mark.xfail
def test_known_to_be_flaky():
    assert not is_slow()
"""
OUTCOMES = {"passed": "PASSED", "failed": "FAILED", "skipped": "SKIPPED", "xfail": "XFAIL", "xpass": "XPASS"}


@pytest.mark.slow
@pytest.mark.nightly
def test_each_test_has_the_outcome_of_its_peer_or_is_not_simulated(tmp_path):
    project(tmp_path, conftest=CONFTEST, test_cases=CASES).joinpath("pytest.ini").write_text(INI)
    words = ["--simulate", "--sim-examples=1", "--sim-shrink-seconds=0", "-v", "--flavour", "red", "test_cases.py"]
    command = [word for word in pytest_command(*words) if word not in ("-p", "no:cacheprovider")]
    env = {"PASSED_ON": "2", "LEFT_OUT": "3", "PYTHONDONTWRITEBYTECODE": "1"}
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    found = dict(
        re.findall(r"^test_cases.py::\S*?test_(?:cases\.)?(\w+).*? ([A-Z][A-Z ]*[A-Z])\b", done.stdout, re.MULTILINE)
    )
    names = re.findall(r"def (?:test_)?((?:passed|failed|skipped|xfail|xpass|not)\w*)", CASES)
    assert found == {name: OUTCOMES.get(name.partition("_")[0], "NOT SIMULATED") for name in names}, done.stdout
    assert done.returncode == 1
    assert "6 failed, 5 passed, 1 skipped, 1 xfailed, 1 xpassed, 7 not simulated" in done.stdout
    assert "6 tests passed in one run without faults; no schedule was tried" in done.stdout
    assert "the test fails without any stall" in done.stdout
    assert "list it in `simharness_services`" in done.stdout
    assert len(ET.parse(tmp_path / "report.xml").findall(".//failure")) == 13  # noqa: S314  # our own file
    assert not tmp_path.joinpath("__pycache__").exists()


@pytest.mark.slow
def test_an_installed_plugin_can_fail_the_session_of_the_peer(tmp_path):
    project(tmp_path, test_dirty="def test_dirty(request): request.config.is_dirty = True")
    tmp_path.joinpath("site-packages").mkdir()
    tmp_path.joinpath("site-packages/leaks.py").write_text(CONFTEST.replace("item.function", "item.fixturenames"))
    tmp_path.joinpath("pytest.ini").write_text("[pytest]\npythonpath = site-packages\naddopts = -p leaks")
    done = run_pytest(tmp_path, "--simulate", "--sim-examples=1", "--sim-shrink-seconds=0")
    assert "the test has passed, but its session has ended with status 1" in done.stdout, done.stdout


@pytest.mark.slow
def test_stalls_fall_in_the_test_its_fixtures_and_its_children_and_nowhere_else(tmp_path):
    project(tmp_path, test_lines=LINES, child='str("child")')
    done = run_pytest(tmp_path, "--simulate", "--sim-examples=8", "--hypothesis-seed=1", "--sim-jobs=1")
    # The four calls, and the start of each function and of the child. The fixture starts again at its `yield`.
    assert "1 test passed under stalls, in 8 runs. Tried a stall at 8 of 8 lines" in done.stdout, done.stdout


@pytest.mark.slow
@pytest.mark.nightly
def test_a_skip_under_stalls_does_not_end_the_search(tmp_path):
    project(tmp_path, test_slow=SLOW_MACHINE)
    done = run_pytest(tmp_path, "--simulate", "--hypothesis-seed=1", "--sim-shrink-seconds=0", "--sim-jobs=1", "-rx")
    assert "1 failed, 1 xfailed" in done.stdout, done.stdout
    assert "(only under stalls; --runxfail shows the failure)" in done.stdout


@pytest.mark.slow
def test_a_failure_names_its_line_and_its_pause_and_replays_in_a_debugger(tmp_path):
    project(tmp_path, test_race=RACE)
    done = run_pytest(tmp_path, "--simulate", "--sim-stall-ms=500", "--hypothesis-seed=1", "--sim-jobs=1")
    report = done.stdout.partition("_ test_race _")[2]
    assert "E       assert []" in report, done.stdout
    assert re.search(r"faults:\n.*test_race.py:\d+", report)
    assert 30 <= int(re.search(r"needs a pause of (\d+) ms", report)[1]) <= 500
    (scenario,) = tmp_path.glob(".simharness/failures/*/scenario.toml")
    assert str(tmp_path) not in scenario.read_text()
    (replay,) = re.findall(r"replay: +pytest (.*)", report)
    command = pytest_command(*shlex.split(replay), "--pdb")
    keyboard, terminal = os.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb") as stdin:  # noqa: PTH123  # descriptors
        keys.write(b"p 'seen', seen\nc\n")
        again = subprocess.run(command, cwd=tmp_path, stdin=stdin, capture_output=True, text=True, check=False)
    assert "known:    found earlier" in again.stdout
    assert "('seen', [])" in again.stderr


@pytest.mark.slow
def test_without_tracing_the_peer_is_a_program(tmp_path):
    project(tmp_path, conftest=WITHOUT_TRACING, test_cases=IN_A_PROGRAM)
    command = pytest_command("--simulate", "--sim-examples=3", "--sim-jobs=1", "-n1")
    command = [word for word in command if word not in ("-p", "no:cacheprovider")]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "1 passed, 1 not simulated" in done.stdout, done.stdout
    assert "test_process\n  subprocess.Popen('true') is not simulated" in done.stdout
    assert "runtime: program, because ptrace is denied" in done.stdout


@pytest.mark.parametrize(
    ("words", "inner"),
    [
        ("-xvk slow -n 2 --junitxml out.xml --lf --pdb tests --simulate --sim-examples 3", "-v"),
        (
            "-q -p no:doctest -o a=b -Werror --import-mode importlib",
            "-p no:doctest -o a=b -W error --import-mode=importlib",
        ),
        ("--confcutdir {}/tests", "--confcutdir=tests"),
    ],
)
def test_the_peer_gets_no_option_that_selects_distributes_or_reports(tmp_path, monkeypatch, words, inner):
    project(tmp_path).joinpath("tests").mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    config = pytest.Config.fromdictargs({}, words.format(tmp_path).split())
    try:
        assert inner_arguments(config) == inner.split()
    finally:
        config._ensure_unconfigure()
