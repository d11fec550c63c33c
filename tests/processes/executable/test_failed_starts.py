"""A start that fails or hangs shows the servers' last output and guesses the refusal that matters, also after Ctrl-C."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
from hypothesis.stateful import invariant

import simharness as sim
from simharness.cli.main import main
from simharness.processes.report.program_report import start_report
from simharness.support.errors import OutsideError
from tests.documents import ROOT
from tests.processes.executable.support import python, run
from tests.stateful.running import explore, pytest_command, run_pytest

pytestmark = pytest.mark.slow
SERVER = str(ROOT / "tests/processes/apps/bad_start.py")
LAST_LINE = "loading part 19"
CAUSE = "needs the netlink family NETLINK_XFRM, which is not simulated"
_SCENARIO = """
name = "start"
seed = 1
duration_ns = {seconds}_000_000_000
peers = [{{ id = "db", kind = "executable" }}]
assertions = [{{ kind = "event_count", event_kind = "Ready", min = 1 }}]

[executable]
command = {command}
{settings}
"""
_SERVICE_TEST = """
import simharness as sim

cache = sim.service(["sh", "-c", "echo cache is up; sleep 1000000"], ready="cache is up")
db = sim.service({command}, ready="up", after="cache", {settings})

@sim.test(sim.system(cache=cache, db=db, timeout_seconds=3000))
def test_start(world):
    pass
"""
_PROPERTY = """
import simharness as sim
from hypothesis import strategies as st

class Start(sim.SimulationMachine):
    scenarios = st.just(sim.load("start.toml"))
    max_duration_ms = 1_000
"""


def command(*arguments: str) -> str:
    return json.dumps([sys.executable, "-S", SERVER, *arguments])


def assert_explained(text: str, reason: str, peer: str = "db") -> None:
    assert (text.count(LAST_LINE), text.count("loading part 0")) == (1, 0), text
    assert f"a guess: {peer} {CAUSE} ({reason}" in text, text
    is_retried = reason.startswith("refused at least")
    assert ("also refused repeatedly: the socket option SO_MARK" in text) == is_retried, text


@pytest.mark.parametrize(
    ("behaviour", "settings", "reason"),
    [
        ("exits", "", "the last of 2 refused features"),
        ("gives_up", "", "the last of 2 refused features"),
        ("retries", "", "refused at least 10 times"),
        ("retries", "max_busy_calls = 200", "refused at least 10 times"),
        ("computes", "turn_seconds = 1", "the last of 2 refused features"),
    ],
)
def test_a_scenario_file(behaviour, settings, reason, tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.chdir(tmp_path)
    Path("start.toml").write_text(_SCENARIO.format(seconds=3, command=command(behaviour), settings=settings))
    assert main(["run", "start.toml", "--no-page"])
    assert_explained("".join(capsys.readouterr()), reason)


@pytest.mark.parametrize(("behaviour", "reason"), [("exits", "the last of 2"), ("retries", "refused at least")])
def test_a_setup_step(behaviour, reason, tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("simharness.processes.executable.set_up._LIMIT_NS", -3_597 * 10**9)
    with pytest.raises(OutsideError) as raised:
        run({"db": {"command": ["true"], "setup": [json.loads(command(behaviour))]}})
    assert_explained(str(raised.value), reason, peer="setup[0] of db")


def test_a_rule_that_waits_in_vain() -> None:
    class Waits(sim.SimulationMachine):
        scenarios = sim.meshes("executable", peers=1, config=python("-S", SERVER, "gives_up"))
        max_duration_ms = 500

        @invariant()
        def is_ready_soon(self) -> None:
            assert self.now_ns < 100_000_000

    _, error = explore(Waits)
    assert error is not None
    assert_explained(str(error), "the last of 2", peer=error.failure.scenario.peers[0].id)


def test_a_service_that_is_never_ready(tmp_path: Path) -> None:
    tmp_path.joinpath("test_it.py").write_text(
        _SERVICE_TEST.format(command=command("retries"), settings="ready_seconds=2")
    )
    done = run_pytest(tmp_path, "-q")
    report = done.stdout.partition("short test summary")[0]
    assert_explained(report, "refused at least 10 times")
    assert "last output of cache" not in report


def test_a_failure_after_a_fault_is_not_blamed_on_the_start() -> None:
    refusal = {"kind": "ProgramErrorTolerated", "signature": "X", "is_not_simulated": True}
    start = [("db", {"kind": "ProgramStarted"}), ("db", refusal)]
    failure = ("db", {"kind": "ProgramFailed", "signature": "E", "error": "E", "traceback": ""})
    guess = "a guess: db needs X, which is not simulated (the only refused feature)"
    assert start_report([*start, failure], is_hang=False) == [guess]
    assert start_report([*start, (None, {"kind": "Mutation"}), failure], is_hang=True) == []


def test_an_error_above_a_stack_trace_is_shown() -> None:
    lines = ["starting", "Error: no such host", *[f"  frame {number}" for number in range(6)]]
    events = [("db", {"kind": "ProgramPrinted", "stream": "stderr", "text": line}) for line in lines]
    report = start_report([("db", {"kind": "ProgramStarted"}), *events], is_hang=True)
    assert report[:4] == ["last output of db:", "  Error: no such host", "  ...", "    frame 1"]


def test_refusals_have_their_c_names() -> None:
    attempts = {
        "the socket option IP_TRANSPARENT": "socket().setsockopt(0, 19, 1)",
        "the socket option 999 of level 6": "socket().getsockopt(6, 999)",
        "the socket option SO_PASSCRED": "socket(AF_UNIX).setsockopt(1, 16, 1)",
        "the netlink family NETLINK_AUDIT": "socket(AF_NETLINK, SOCK_RAW, 9)",
        "the socket family AF_VSOCK": "socket(40)",
        "the protocol IPPROTO_SCTP": "socket(AF_INET, SOCK_STREAM, 132)",
    }
    code = "from _socket import *\n" + "".join(f"try: {call}\nexcept OSError: pass\n" for call in attempts.values())
    ran = run({"a": python("-S", "-c", code)})
    assert [event["signature"] for event in ran.of("a", "ProgramErrorTolerated")] == list(attempts)
    assert not ran.failures()


class Hang:
    """A project whose server hangs, and tells the test so through a real file."""

    def __init__(self, place: Path, behaviour: str) -> None:
        self._place = place
        shared = place / "shared"
        shared.mkdir()
        self._marker = shared / "hangs"
        self.command = command(behaviour, str(self._marker))
        self.writable = f'writable = ["{shared}"]'

    def interrupt(self, *argv: str, status: int) -> str:
        """Run a command, send SIGINT to its process group once the server hangs, and return its output."""
        with subprocess.Popen(
            argv, cwd=self._place, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True
        ) as process:
            while not self._marker.exists():
                assert process.poll() is None, process.communicate()[0]
                time.sleep(0.05)
            os.killpg(process.pid, signal.SIGINT)
            output, _ = process.communicate(timeout=300)
        assert process.returncode == status, output
        return output


@pytest.mark.parametrize(
    ("behaviour", "reason", "is_setup"),
    [("retries", "refused at least", False), ("computes", "the last of 2", False), ("computes", "the last of 2", True)],
)
def test_ctrl_c_in_the_run_command(behaviour, reason, is_setup, tmp_path) -> None:
    hang = Hang(tmp_path, behaviour)
    settings = f"{hang.writable}\nsetup = [{hang.command}]" if is_setup else hang.writable
    tmp_path.joinpath("start.toml").write_text(_SCENARIO.format(seconds=10**6, command=hang.command, settings=settings))
    output = hang.interrupt(sys.executable, "-m", "simharness", "run", "start.toml", status=130)
    assert_explained(output, reason, peer="setup[0] of db" if is_setup else "db")


@pytest.mark.parametrize("options", [(), pytest.param(("-n1",), marks=pytest.mark.nightly)])
def test_ctrl_c_in_a_service_test(options, tmp_path) -> None:
    hang = Hang(tmp_path, "computes")
    tmp_path.joinpath("test_it.py").write_text(_SERVICE_TEST.format(command=hang.command, settings=hang.writable))
    output = hang.interrupt(*pytest_command("-q", *options), status=pytest.ExitCode.INTERRUPTED)
    assert_explained(output, "the last of 2")
    assert "last output of cache:\n  cache is up\n" in output


@pytest.mark.nightly
def test_ctrl_c_in_a_property(tmp_path: Path) -> None:
    hang = Hang(tmp_path, "computes")
    tmp_path.joinpath("start.toml").write_text(
        _SCENARIO.format(seconds=1, command=hang.command, settings=hang.writable)
    )
    tmp_path.joinpath("test_it.py").write_text(_PROPERTY)
    assert_explained(hang.interrupt(*pytest_command("-q"), status=pytest.ExitCode.INTERRUPTED), "the last of 2")
