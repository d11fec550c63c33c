"""The choice between programs and executables."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from simharness.services.runtime import Runtime, choose_runtime
from simharness.support.errors import UnavailableError
from tests.processes.executable.support import what_is_missing
from tests.stateful.running import run_pytest


def write(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        root.joinpath(name).parent.mkdir(parents=True, exist_ok=True)
        root.joinpath(name).write_text(text)


def runtime_of(command: str, project: Path, *folders: Path, **settings: object) -> Runtime:
    config = {"command": command.split(), "python_path": [str(project), *map(str, folders)], **settings}
    return choose_runtime({"api": config}, (), project)


@pytest.mark.parametrize(
    ("command", "settings", "reason"),
    [
        ("/usr/bin/postgres -D data", {}, "api runs `postgres`, which is not a Python module or script"),
        ("python -O -m app", {}, "api runs `python -O`, which is not a Python module or script"),
        ("python -m app --workers=2", {}, "api starts processes with `--workers=2`"),
        ("python -m app", {"files": {}}, "api has the setting `files`"),
        ("python -m app", {}, "api imports subprocess in app.jobs, and subprocess starts processes"),
        ("python -m http.server app:main", {}, "api imports subprocess in app.jobs, and subprocess starts processes"),
    ],
)
def test_the_reason_names_the_peer_and_the_cause(command: str, settings: dict, reason: str, tmp_path: Path) -> None:
    """An import counts also after the code has changed its environment."""
    init = "import os\nos.environ['A'] = ''\nfrom . import jobs"
    write(tmp_path, {"pyproject.toml": "", "src/app/__init__.py": init, "src/app/jobs.py": "import subprocess"})
    assert runtime_of(command, tmp_path, **settings) == Runtime("executable", reason)


@pytest.mark.parametrize(
    ("folder", "marker"),
    [
        ("elsewhere", "elsewhere/README"),
        ("project/packages", "project/packages/library-1.dist-info/METADATA"),
        ("project/checkout/src", "project/checkout/pyproject.toml"),
    ],
)
def test_the_place_of_a_library_changes_nothing(
    folder: str, marker: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may be on a `.pth` path, or installed as editable. Only what it is known to need counts, if a command names it."""
    sources = {"library.py": "import subprocess", "server.py": "import zmq", "zmq.py": ""}
    write(tmp_path / folder, sources)
    write(tmp_path, {marker: "", "project/app.py": "import library"})
    monkeypatch.syspath_prepend(tmp_path / folder)
    folders = [tmp_path / "project", *([tmp_path / folder] if folder.startswith("project") else [])]
    kinds = [runtime_of(f"python -m {module}", *folders).kind for module in ("app", "library", "server")]
    assert kinds == ["program", "program", "executable"]


SERVICE = """
import json, sys, threading, time
def take(outer, inner):
    with outer:
        time.sleep(1)
        with inner:
            pass
if sys.argv[1] == "deadlock":
    locks = threading.Lock(), threading.Lock()
    for order in (locks, locks[::-1]):
        threading.Thread(target=take, args=order).start()
for _ in range(2):
    print(json.dumps({"kind": "Charged"}))
print("up")
time.sleep(1000)
"""
TESTS = """
import time
from hypothesis import Phase, settings
import simharness as sim

@settings(phases=[Phase.generate])
@sim.test(sim.system(app=sim.service("python app.py deadlock", ready="up")))
def test_deadlock(world):
    time.sleep(10)

@settings(phases=[Phase.generate])
@sim.test(sim.system(app=sim.service("python app.py charge", ready="up")))
def test_charged_once(world):
    assert len(world.events("Charged")) < 2, "charged twice"
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("header", "runtime"),
    [("", "program, because each command"), ("import subprocess", "executable, because app imports subprocess in app")],
)
def test_an_import_changes_the_runtime_and_not_the_verdict(header: str, runtime: str, tmp_path: Path) -> None:
    """Each failure and the summary say which runtime it was."""
    if header and (reason := what_is_missing((), ())):
        raise UnavailableError(reason)
    write(tmp_path, {"app.py": header + SERVICE, "test_app.py": TESTS})
    command = [sys.executable, "-m", "pytest", "-v", "--sim-examples=1"]
    env = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    text = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False).stdout
    for part in (
        "2 failed",
        "deadlock: these wait for each other",
        "AssertionError: charged twice",
        f"\nruntime:  {runtime}",
    ):
        assert part in text
    assert text.count(f"\n  runtime: {runtime}") == 2


_USES_A_HELPER = """
import simharness as sim
from checks import check_deposit

system = sim.system(web=sim.service("python web.py", ready=80))

@sim.test(system)
def test_checked(world):
    check_deposit(world)

@sim.test(system)
def test_plain(world):
    pass  # no check_consistency
"""
_SIMPLEST_EXAMPLE_HAS_NO_CHECK = """
from hypothesis import reject, strategies as st

import simharness as sim
from checks import check_deposit

@sim.test(sim.system(web=sim.service("python web.py", ready=80)), amount=st.integers(0, 1000))
def test_checked(world, amount):
    if amount > 0:
        check_deposit(world)
    else:
        {otherwise}
"""
_HELPER = """
from urllib.request import urlopen

def check_deposit(world):
    with world.check_consistency(faults=False, settle_seconds=1):
        urlopen("http://web/deposit", b"").close()
"""
_LOSES_UPDATES = """
import sqlite3
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

def execute(statement):
    return sqlite3.connect("bank.db", isolation_level=None).execute(statement).fetchone()

class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        (balance,) = execute("SELECT balance FROM account")
        execute(f"UPDATE account SET balance = {balance + 1}")
        self.send_response(204)
        self.end_headers()

execute("CREATE TABLE IF NOT EXISTS account AS SELECT 0 AS balance")
ThreadingHTTPServer(("", 80), Handler).serve_forever()
"""


@pytest.fixture
def checked_project(tmp_path: Path) -> Path:
    if reason := what_is_missing((), ()):
        raise UnavailableError(reason)
    write(tmp_path, {"test_web.py": _USES_A_HELPER, "checks.py": _HELPER, "web.py": _LOSES_UPDATES})
    return tmp_path


def searches_in(project: Path, *options: str) -> list[dict]:
    run_pytest(project, "--sim-jobs=1", "--sim-json=out.json", *options)
    return json.loads(project.joinpath("out.json").read_text())["searches"]


@pytest.mark.slow
def test_only_the_test_that_enters_a_consistency_check_gets_executables(checked_project: Path) -> None:
    checked, plain = searches_in(checked_project, "--sim-examples=1")
    assert checked["runtime"] == "executable, because the test uses `world.check_consistency`"
    assert plain["runtime"].startswith("program")
    assert not list(checked_project.glob(".simharness/known/*"))


@pytest.mark.slow
@pytest.mark.nightly
def test_a_known_failure_of_a_check_is_replayed_with_executables(checked_project: Path) -> None:
    write(checked_project, {"test_web.py": _SIMPLEST_EXAMPLE_HAS_NO_CHECK.format(otherwise="pass")})
    (found,) = searches_in(checked_project, "-x", "-k", "checked")
    (replayed,) = searches_in(checked_project, "-x", "-k", "checked", "--sim-examples=1")
    assert (len(found["failures"]), len(replayed["failures"]), replayed["examples"]) == (1, 1, 0)


_TIME_ENDS_AT_A_FAILURE = """
from simharness.pytest_plugin.progress import TerminalObserver
from simharness.services.orchestrator.orchestrator import Orchestrator

failures = []
on_event = Orchestrator._on_event

def watching(*arguments):
    action = on_event(*arguments)
    if getattr(action, "event", {}).get("kind") == "ProgramFailed":
        failures.append(action)
    return action

Orchestrator._on_event = watching
TerminalObserver.stopwatch = lambda *_: lambda: bool(failures)  # the grace period ends too
"""


@pytest.mark.slow
@pytest.mark.nightly
def test_the_time_limit_drops_no_trial_that_has_begun_to_fail(checked_project: Path) -> None:
    write(checked_project, {"conftest.py": _TIME_ENDS_AT_A_FAILURE})
    (search,) = searches_in(checked_project, "-k", "checked", "--sim-seconds=1")
    assert len(search["failures"]) == 1
