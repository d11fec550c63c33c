"""A debugger in the Python code of a peer, in both runtimes. Each test types at a real terminal."""

import os
import pty
import re
import select
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

import pytest

from simharness.processes.commands.new_scenario import scenario_text
from simharness.support.errors import UnavailableError
from tests.documents import ROOT
from tests.processes.executable.support import what_is_missing

pytestmark = pytest.mark.slow

PROMPT: Final = b"(Pdb) "
SILENCE_S: Final = 300
"""Only a test that hangs waits so long."""
ON_TERMINAL: Final = (
    "import os, sys; os.login_tty(int(sys.argv[1])); os.execv(sys.executable, [sys.executable, *sys.argv[2:]])"
)
PYTEST: Final = ("pytest", "-p", "no:cacheprovider", "--sim-examples=1")
SERVICE: Final = """
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        order = self.path[1:]
        if order == "stop":
            import pdb; pdb.set_trace()
        if order == "crash":
            {}[order]
        self.send_response(200)
        self.end_headers()

ThreadingHTTPServer(("0.0.0.0", 8000), Handler).serve_forever()
"""
TESTS: Final = """
from urllib.request import urlopen
from hypothesis import Phase, settings
import simharness as sim

system = sim.system(api=sim.service("python service.py", ready=8000, executable={executable}))

@sim.test(system)
def test_stops(world):
    status = urlopen("http://api:8000/stop").status
    breakpoint()
    assert status == 200

@settings(phases=[Phase.generate])
@sim.test(system)
def test_asserts(world):
    total = 6 * 7
    assert total == 0

@settings(phases=[Phase.generate])
@sim.test(system)
def test_crashes(world):
    urlopen("http://api:8000/crash")
"""
PROPERTY: Final = """
from hypothesis import strategies as st
import simharness as sim
from hypothesis.stateful import invariant, rule

class Counts(sim.SimulationMachine):
    scenarios = sim.meshes("echo")
    total: int = 0

    @rule(amount=st.integers(0, 1000))
    def add(self, amount):
        self.total += amount

    @invariant()
    def stays_small(self):
        excess = self.total - 9
        assert excess <= 0
"""
STALL: Final = """
[[mutations]]
kind = "stall"
at_ns = 500_000_000
peer = "n1"
prob_ppm = 500_000
delay_ns = 1_000_000
duration_ns = 1_000_000_000
"""
"""The search for stalls uses trace functions too."""
TICKS: Final = """
import threading, time

def count():
    for tick in range(4):
        time.sleep(1)
        print(tick, time.monotonic_ns(), hash(object()))

def main():
    threading.Thread(target=count).start()

if __name__ == "__main__":
    main()
"""


@pytest.fixture
def tracer() -> None:
    """Skip the test if this machine cannot run executables."""
    if reason := what_is_missing((), ()):
        raise UnavailableError(reason)


@pytest.fixture(params=["program", "executable"])
def executable(request: pytest.FixtureRequest) -> bool:
    """Run the test once in each runtime."""
    if request.param == "executable":
        request.getfixturevalue("tracer")
    return bool(request.param == "executable")


def at_terminal(folder: Path, command: tuple[str, ...], *typed: str, pause_s: int = 0) -> tuple[int, str]:
    """Run a module at a new terminal, and type one text at each prompt. Return its exit code and all that it has shown."""
    ours, theirs = pty.openpty()
    arguments = [sys.executable, "-c", ON_TERMINAL, str(theirs), "-m", *command]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "TERM": "xterm", "PYTEST_ADDOPTS": "--color=no"}
    shown, prompts = b"", 0
    with subprocess.Popen(arguments, cwd=folder, env=environment, pass_fds=[theirs]) as process:
        os.close(theirs)
        try:
            while data := _read(ours):
                shown += data
                if shown.count(PROMPT) > prompts:
                    assert prompts < len(typed), f"one stop too many:\n{shown.decode()}"
                    time.sleep(pause_s)
                    os.write(ours, typed[prompts].encode())
                    prompts += 1
            assert prompts == len(typed), f"a stop is missing:\n{shown.decode()}"
            return process.wait(SILENCE_S), shown.decode().replace("\r\n", "\n")
        finally:
            process.kill()
            os.close(ours)


def _read(terminal: int) -> bytes:
    assert select.select([terminal], [], [], SILENCE_S)[0], "the command hangs"
    try:
        return os.read(terminal, 4096)
    except OSError:  # Linux reports the end of a terminal so
        return b""


def without_terminal(folder: Path, *command: str) -> subprocess.CompletedProcess[str]:
    """Run a module as a CI job does."""
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "COLUMNS": "200"}
    return subprocess.run(
        [sys.executable, "-m", *command],
        cwd=folder,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )


def write_project(folder: Path, *, executable: bool) -> None:
    folder.joinpath("service.py").write_text(SERVICE, "utf-8")
    folder.joinpath("test_shop.py").write_text(TESTS.format(executable=executable), "utf-8")


def saved(folder: Path) -> list[Path]:
    """Return the failures and the known failures."""
    return [*folder.glob(".simharness/failures/*"), *folder.glob(".simharness/known/*")]


def ticks(folder: Path, *, executable: bool) -> tuple[str, ...]:
    """Write a scenario with a thread that stalls, and return the command that runs it."""
    folder.joinpath("ticks.py").write_text(TICKS, "utf-8")
    entry, args = (None, ("python", "ticks.py")) if executable else ("ticks:main", ())
    folder.joinpath("ticks.toml").write_text(scenario_text(entry, args, peers=1, seconds=5) + STALL, "utf-8")
    return ("simharness", "run", "ticks.toml")


def test_a_breakpoint_stops_once_and_what_is_typed_there_gives_no_verdict(tmp_path: Path, *, executable: bool) -> None:
    """The first stop is in a thread of the service. Ctrl-C only discards a line."""
    write_project(tmp_path, executable=executable)
    typed = ("p order * 2\n", "half a line\x03", "c\n", "p status + 1\n", "status = 500\n", "c\n")
    code, shown = at_terminal(tmp_path, (*PYTEST, "-k", "stops"), *typed)
    assert code == 0, shown
    assert re.search(r"peer api.*'stopstop'.*peer test.*-> assert status == 200.*\b201\n", shown, re.DOTALL), shown
    assert not saved(tmp_path)


def test_quit_ends_the_session_and_saves_nothing(tmp_path: Path, *, executable: bool) -> None:
    write_project(tmp_path, executable=executable)
    code, shown = at_terminal(tmp_path, (*PYTEST, "-s"), "quit\n")
    assert (code, "Quitting debugger" in shown, "no tests ran" in shown) == (2, True, True), shown
    assert "Traceback" not in shown
    assert not saved(tmp_path)


@pytest.mark.parametrize("options", [(), ("-n", "1")], ids=["plain", "xdist"])
def test_a_breakpoint_without_a_terminal_is_one_sentence(tmp_path: Path, options: tuple[str, ...]) -> None:
    write_project(tmp_path, executable=False)
    result = without_terminal(tmp_path, *PYTEST, "-k", "stops", *options)
    assert result.returncode == 1
    assert re.search(r"___\n(\[gw0.*\n)?the breakpoint at service.py:8 in peer api needs a terminal", result.stdout)
    assert not saved(tmp_path)


def test_pdb_opens_in_the_frame_of_the_error(tmp_path: Path, *, executable: bool) -> None:
    """First in the test function, then in the service. The failure does not end the run while a command waits."""
    write_project(tmp_path, executable=executable)
    request, sleep = "p total + urlopen('http://api:8000/').status\n", "import time; time.sleep(1)\n"
    typed = (request, "c\n", sleep, "p order * 2\n", "\x04")
    code, shown = at_terminal(tmp_path, (*PYTEST, "--pdb", "-k", "asserts or crashes"), *typed)
    expected = r"peer test.*-> assert total == 0.*\b242\n.*peer api.*-> \{\}\[order\].*'crashcrash'.*Quitting debugger"
    assert (code, bool(re.search(expected, shown, re.DOTALL))) == (2, True), shown


def test_pdb_opens_in_the_invariant_of_the_shrunk_example(tmp_path: Path) -> None:
    tmp_path.joinpath("test_counts.py").write_text(PROPERTY, "utf-8")
    command = ("pytest", "-p", "no:cacheprovider", "--pdb", "--hypothesis-seed=1")
    code, shown = at_terminal(tmp_path, command, "p [excess]\n", "c\n")
    assert (code, "-> assert excess <= 0" in shown, "[1]\n" in shown) == (1, True, True), shown


def test_a_debugger_opens_at_a_virtual_time_and_leaves_the_run_as_it_is(tmp_path: Path, *, executable: bool) -> None:
    """The program prints its clock and the hash of a new object, so the digest shows any effect on those."""
    command = ticks(tmp_path, executable=executable)
    plain = without_terminal(tmp_path, *command).stdout
    debugged = (*command[:2], "--debug", "n1", "--at", "2", *command[2:])
    typed = (
        "p [tick], time.time(), hash(object())\n",
        "list\n",
        "display tick\n",
        "next\n",
        "where\n",
        "print(7)\n",
        "c\n",
    )
    code, shown = at_terminal(tmp_path, debugged, *typed)
    assert (code, "([1], " in shown) == (0, True), shown
    assert re.findall(r"digest +\w+", shown) == re.findall(r"digest +\w+", plain) != [], shown + plain
    refused = without_terminal(tmp_path, *debugged)
    assert (refused.returncode, "needs a terminal" in refused.stderr, refused.stderr.count("\n")) == (2, True, 1)


def test_quit_in_a_host_is_no_abort(tmp_path: Path) -> None:
    """A host runs in the process of the command, where pdb raises its own exception."""
    host = "import simharness as sim\nclass Stops(sim.Node):\n    def on_start(self):\n        breakpoint()\n        pass\n"
    host += "KIND = sim.JsonKind('hosts:KIND', Stops)\n"
    tmp_path.joinpath("hosts.py").write_text(host, "utf-8")
    text = scenario_text("unused", (), peers=1, seconds=1).replace('[program]\nentry = "unused"', "")
    tmp_path.joinpath("host.toml").write_text(text.replace('"program"', '"hosts:KIND"'), "utf-8")
    typed, last_shown = ("quit\ny\n", "[y/n] ") if sys.version_info >= (3, 14) else ("quit\n", "quit\n")
    code, shown = at_terminal(tmp_path, ("simharness", "run", "host.toml"), typed)
    assert (code, shown.endswith(f"{last_shown}interrupted\n")) == (130, True), shown


def with_turn_limit(folder: Path, entry: str | None, *args: str) -> tuple[str, ...]:
    """Write a scenario whose code stops at once, with a limit of four real seconds. Return the command that runs it."""
    folder.joinpath("stops.py").write_text("breakpoint()\npass\n", "utf-8")
    text = scenario_text(entry, args, peers=1, seconds=1).replace("[default_link]", "turn_seconds = 4\n[default_link]")
    folder.joinpath("stops.toml").write_text(text, "utf-8")
    return ("simharness", "run", "stops.toml")


def test_a_slow_command_does_not_reach_the_limit_of_a_turn(tmp_path: Path) -> None:
    """The C library sleeps in real time."""
    typed = ("import ctypes; ctypes.CDLL(None).sleep(5)\n", "c\n")
    code, shown = at_terminal(tmp_path, with_turn_limit(tmp_path, "stops"), *typed)
    assert code == 0, shown


@pytest.mark.usefixtures("tracer")
def test_a_child_process_waits_at_its_prompt_beyond_the_limit_of_a_turn(tmp_path: Path) -> None:
    command = with_turn_limit(tmp_path, None, "sh", "-c", "python -c 'answer = 6 * 7; breakpoint()\npass'; true")
    code, shown = at_terminal(tmp_path, command, "print([answer]);;continue\n", pause_s=6)
    assert (code, "[42]" in shown) == (0, True), shown


@pytest.mark.usefixtures("tracer")
def test_only_python_has_a_debugger(tmp_path: Path) -> None:
    result = without_terminal(tmp_path, "simharness", "run", "--debug", "n1", "--", "sleep", "1")
    assert (result.returncode, "must name a peer that runs Python: there is none" in result.stderr) == (2, True)
