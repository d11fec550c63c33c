"""Ctrl-C in a terminal, in each phase of a search, loses nothing."""

import json
import os
import pty
import re
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.stateful.running import ANY_SHRINK_TIME, REPO, STREAM_PROPERTY, project, pytest_command, run_pytest

pytestmark = pytest.mark.slow

_SERVICE_TEST = """
import simharness as sim
from hypothesis import strategies as st

site = sim.system(web=sim.service("python web.py", ready="up"{options}))

@sim.test(site, number=st.integers(7, 1000))
def test_number(world, number):
    assert {holds}
"""
_WEB = "import time\nprint('up', flush=True)\ntime.sleep(3600)\n"
_HOLD = """
import time
from pathlib import Path
from simharness.search import judge_run
from simharness.report import artefacts
from simharness.pytest_plugin.progress import TerminalObserver as Observer
from simharness.support.worker_process import WorkerProcess

calls = []

def watch(owner, name):
    real = getattr(owner, name)

    def watched(*args, **more):
        result = real(*args, **more) if name == "send" else None
        calls.append("ready" if name == "step" and args[1] == "web is ready" else name)
        if "held" not in calls and ({when}):
            calls.append("held")
            Path("/dev/tty").write_text("HELD")
            while True:  # Python may notice a signal only after the sleep that follows it
                time.sleep(0.05)
        return result if name == "send" else real(*args, **more)

    setattr(owner, name, watched)

for name in ("step", "searching", "failed", "shrinking", "shrunk"):
    watch(Observer, name)
watch(judge_run, "rerun_and_diff"), watch(artefacts, "RunPage"), watch(WorkerProcess, "send")
"""
"""Stops the session at a call, until Ctrl-C. At "ready", the services of a run are alive."""


class Interrupted(NamedTuple):
    before: str
    """What the terminal showed before Ctrl-C."""
    after: str


def interrupt(place: Path, when: str, *options: str) -> Interrupted:
    """Press Ctrl-C when an expression of `_HOLD` is true. Check what must hold after each interruption."""
    place.joinpath("conftest.py").write_text(_HOLD.format(when=when))
    ours, theirs = pty.openpty()
    # The shell opens the terminal as the leader of a new session, so that it sends Ctrl-C to that session.
    start = "sh", "-c", f'exec "$@" <>{os.ttyname(theirs)} >&0 2>&0', "sh"
    process = subprocess.Popen(
        [*start, *pytest_command("-q", "--color=no", "--hypothesis-seed=0", ANY_SHRINK_TIME, *options)],
        cwd=place,
        env={"PYTHONPATH": str(REPO), "PATH": os.environ["PATH"], "STARTED_IN": str(place)},
        start_new_session=True,
        pass_fds=[theirs],
    )
    os.close(theirs)
    shown = b""
    with process, open(ours, "r+b", buffering=0) as terminal, suppress(OSError):  # noqa: PTH123  # Linux ends with EIO
        while part := terminal.read(4096):
            if b"HELD" not in shown and b"HELD" in shown + part:
                terminal.write(b"\x03")
            shown += part
    before, held, after = shown.decode().replace("\r\n", "\n").partition("HELD")
    assert (held, process.returncode) == ("HELD", pytest.ExitCode.INTERRUPTED), before + after
    assert "Traceback" not in after.replace("    Traceback", ""), after
    assert _processes_in(place) == []
    assert list(place.rglob("*.partial")) == []
    for text in (after, *(path.read_text() for path in place.glob(".simharness/failures/*/report.md"))):
        assert [page for page in re.findall(r"\S+/view\.html", text) if not place.joinpath(page).exists()] == []
    return Interrupted(before, after)


def _processes_in(place: Path) -> list[str]:
    """Return the command lines of the processes that have the directory or the environment of a session."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has ended, or belongs to another user
            if (process / "cwd").readlink() == place or bytes(place) in (process / "environ").read_bytes():
                found.append((process / "cmdline").read_text())
    return found


def service_project(place: Path, *, fails: bool, options: str = "") -> Path:
    return project(
        place, web=_WEB, test_site=_SERVICE_TEST.format(holds="number < 7" if fails else "number", options=options)
    )


@pytest.mark.parametrize(
    ("when", "examples", "options"),
    [
        pytest.param("'ready' in calls", 0, (), id="start"),
        # On a slow machine, the third example would run in a worker, where `_HOLD` cannot see it.
        pytest.param("calls.count('searching') == 2 and calls[-1] == 'ready'", 2, ("-s", "--sim-jobs=1"), id="search"),
        pytest.param("calls.count('send') == 2", 3, (), id="comparison"),
    ],
)
def test_without_a_failure_the_summary_has_the_examples_so_far(tmp_path, when, examples, options):
    _, after = interrupt(service_project(tmp_path, fails=False), when, "--sim-examples=3", *options)
    assert f"1 Unfinished in {examples} examples" in after, after
    assert f"interrupted after {examples} examples, without a verdict" in after
    assert "\n1 interrupted in " in after
    assert list(tmp_path.glob(".simharness/known/*")) == []


@pytest.mark.parametrize(
    ("when", "has_page"),
    [
        pytest.param("'RunPage' in calls", False, id="page"),
        pytest.param("'rerun_and_diff' in calls and calls[-1] == 'ready'", True, id="second run"),
    ],
)
def test_the_first_failure_is_reported_and_known(tmp_path, when, has_page):
    before, after = interrupt(service_project(tmp_path, fails=True), when)
    assert re.search(r"(?s)_ test_number _.*number=7\n.*\n1 failed in ", after), after
    assert ["/report.md" in before, "what led to it:" in after, "/view.html" in after] == [has_page] * 3
    assert len(list(tmp_path.glob(".simharness/known/*"))) == 1


@pytest.mark.parametrize(
    ("when", "line", "page"),
    [
        pytest.param(
            "calls.count('shrinking') == 12", "shrinking stopped early. To continue:", "/view.html", id="shrinking"
        ),
        pytest.param("'RunPage' in calls", "/smaller.toml", "simharness view ", id="page"),
    ],
)
def test_what_shrinking_has_found_is_kept(tmp_path, when, line, page):
    before, after = interrupt(project(tmp_path, test_gap=STREAM_PROPERTY), when)
    assert re.search(r"failed \(before shrinking\).*\n  full report: \S+/report.md", before), before
    assert (line in after, page in after, "\n1 failed in " in after) == (True, True, True), after
    assert tmp_path.joinpath(re.search(r"simharness shrink (\S+)", after)[1]).exists()


_ALARM = """
import signal, pytest
from simharness.pytest_plugin.progress import TerminalObserver

signal.signal(signal.SIGALRM, lambda *_: pytest.fail("Timeout"))
TerminalObserver.shrinking = lambda *_: signal.raise_signal(signal.SIGALRM)
"""


def test_a_timeout_during_shrinking_keeps_the_report(tmp_path):
    text = run_pytest(project(tmp_path, test_gap=STREAM_PROPERTY, conftest=_ALARM), "--hypothesis-seed=0").stdout
    assert re.search(r"(?s)Failed: Timeout.*- simharness -.*NoGap.from_file.*look at:  simharness view ", text), text


_TWICE = """
import signal
from simharness.pytest_plugin.progress import TerminalObserver

TerminalObserver.failed = lambda *_: signal.raise_signal(signal.SIGINT)

def pytest_keyboard_interrupt():
    signal.raise_signal(signal.SIGINT)
    signal.raise_signal(signal.SIGTERM)
"""


def test_a_second_signal_does_not_take_the_report(tmp_path):
    done = run_pytest(project(tmp_path, test_gap=STREAM_PROPERTY, conftest=_TWICE), "--hypothesis-seed=0")
    assert (done.returncode, "NoGap.from_file" in done.stdout) == (pytest.ExitCode.INTERRUPTED, True), done.stdout


_NEVER_REPORTS = """
import os, signal, threading, time
from simharness.pytest_plugin.progress import TerminalObserver
from simharness.pytest_plugin.result_writer import ResultWriter

def wait_for_ever(*_):
    threading.Timer(0.5, os.kill, (os.getpid(), signal.SIGTERM)).start()
    while True:
        time.sleep(0.05)

TerminalObserver.failed = ResultWriter.interrupted_text = wait_for_ever
"""


def test_a_second_signal_ends_a_slow_report_and_the_failure_stays(tmp_path):
    place = service_project(tmp_path, fails=True)
    place.joinpath("conftest.py").write_text(_NEVER_REPORTS)
    done = run_pytest(place, "--hypothesis-seed=0")
    assert done.returncode == pytest.ExitCode.INTERRUPTED
    assert len(list(place.glob(".simharness/failures/*/scenario.toml"))) == 1
    while _processes_in(place):  # their watchdogs end them
        time.sleep(0.05)


def test_a_worker_of_xdist_prints_its_report_itself(tmp_path):
    """The headline of the first failure arrives before the test ends."""
    before, after = interrupt(
        service_project(tmp_path, fails=True), "'rerun_and_diff' in calls", "-n1", "--sim-json=r.json"
    )
    assert ["/report.md" in before, "number=7" in after, "/view.html" in after] == [True] * 3, before + after
    assert "interrupted after 1 example" in after, after
    written = json.loads((tmp_path / "r.json").read_bytes())
    assert (written["exit_status"], [search["verdict"] for search in written["searches"]]) == (2, ["Fail"])
