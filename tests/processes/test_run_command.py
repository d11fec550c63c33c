"""`simharness run --program`: what is refused leaves nothing behind, and a program that fails is a Fail."""

import os
import signal
import subprocess
import sys
import time
import tomllib
from pathlib import Path
from types import SimpleNamespace

import pytest

import simharness as sim
from simharness.cli.commands.watch_command import _run_scenario
from simharness.processes.commands.new_scenario import scenario_text
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.default_assertions import with_default_assertions
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from tests.cli.support import HOLDS, Terminal, command, environment, run_process
from tests.cli.test_processes import PATIENCE_S
from tests.processes.running import scenario_of


@pytest.mark.parametrize(
    ("program", "rule"),
    [
        ("no_such_app:main", "there is no module 'no_such_app'"),
        ("http.server:zz", "AttributeError: module 'http.server' has no attribute 'zz'"),
        ("leaves:main", "SystemExit: 3"),
    ],
)
def test_a_refused_program_leaves_nothing(simharness: Terminal, program: str, rule: str) -> None:
    """Exit code 2, the reason, and no file."""
    simharness.directory.joinpath("leaves.py").write_text("raise SystemExit(3)", "utf-8")
    said = simharness("run", "--program", program, "--peers", "1", "--seconds", "1")
    assert said.code == 2
    assert rule in said.err
    assert {name for name in simharness.tree() if not name.startswith("__pycache__")} == {"leaves.py"}


@pytest.mark.slow
def test_a_program_that_fails_is_a_fail(tmp_path: Path) -> None:
    """Also if it fails while its module is imported, and so does its scenario file."""
    tmp_path.joinpath("breaks.py").write_text("import no_such_module", "utf-8")
    said = run_process(tmp_path, "run", "--program", "breaks", "--peers", "1", "--seconds", "1")
    assert said.returncode == 1
    assert "No module named 'no_such_module'" in said.stdout
    assert run_process(tmp_path, "run", ".simharness/programs/breaks.toml", "--no-page").returncode == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "end"),
    [
        (
            "import argparse; it = argparse.ArgumentParser(); it.add_argument('--port', required=True); it.parse_args()",
            2,
        ),
        ("raise SystemExit(1)", 1),
        ("raise SystemExit('fatal')", 1),
        ("import os; os._exit(3)", 3),
        ("import os; os.kill(os.getpid(), 15)", 15),
    ],
)
def test_a_program_that_ends_itself_with_an_error_is_a_fail(simharness: Terminal, code: str, end: int) -> None:
    """By its status or by a signal."""
    simharness.directory.joinpath("ends.py").write_text(code, "utf-8")
    said = simharness("run", "--program", "ends", "--peers", "1", "--seconds", "1")
    assert said.code == 1
    assert f" {end}\n" in said.out
    assert "the program ended itself with" in said.out


@pytest.mark.slow
def test_a_program_that_ends_with_status_0_passes(simharness: Terminal) -> None:
    simharness.directory.joinpath("done.py").write_text("def main():\n    return True", "utf-8")
    assert simharness("run", "--program", "done:main", "--peers", "1", "--seconds", "1").code == 0


@pytest.mark.slow
def test_a_program_gets_its_arguments(simharness: Terminal) -> None:
    """After `--` also those that look like options. The scenario file has them too."""
    simharness.directory.joinpath("shows.py").write_text("import sys\nprint(sys.argv[1:])", "utf-8")
    said = simharness("run", "--program", "shows", "--peers", "1", "--seconds", "1", "--", "--port", '8"0')
    assert """['--port', '8"0']""" in said.out
    again = simharness("run", "--output", ".simharness/programs/shows.toml")
    assert """['--port', '8"0']""" in again.out


@pytest.mark.slow
def test_no_debugger_opens_after_the_end(tmp_path: Path) -> None:
    """The run says so."""
    said = run_process(
        tmp_path, "run", "--program", "this", "--peers", "1", "--seconds", "1", "--debug", "n1", "--at", "5"
    )
    assert "no debugger opened: the program of n1 did nothing after 5 s" in said.stdout


@pytest.mark.slow
def test_a_failed_program_fails_a_run_without_assertions(simharness: Terminal) -> None:
    """The short form of the file names the program once."""
    scenario = scenario_of("waiting:fails", peers=("a", "b"))
    text = emit(scenario, brief=True)
    assert (text.count("entry"), loads(text, Kinds())) == (1, with_default_assertions(scenario))
    simharness.directory.joinpath("fails.toml").write_text(text, "utf-8")
    said = simharness("run", "fails.toml", "--no-page")
    assert (said.code, "a0 no program fails\n" in said.out) == (1, True)
    assert [verdict.outcome for verdict in sim.simulate(scenario).verdicts] == ["Fail"]


def test_an_argument_that_toml_must_escape() -> None:
    assert tomllib.loads(scenario_text("a:b", ["\x7f"], peers=1, seconds=1))["program"]["args"] == ["\x7f"]


def test_a_time_to_stop_at_needs_a_peer(simharness: Terminal) -> None:
    said = simharness("run", simharness.write("x.toml", HOLDS), "--at", "3")
    assert (said.code, "--at\nrule: needs --exec, --export, --stacks or --debug" in said.err) == (2, True)


@pytest.mark.slow
def test_the_failure_of_a_program_has_its_own_name(tmp_path: Path) -> None:
    def run(*words: str, **_: str) -> tuple[int, bytes, str]:
        done = subprocess.run([sys.executable, "-m", *words], cwd=tmp_path, capture_output=True, check=False)
        return done.returncode, done.stdout, done.stderr.decode()

    tmp_path.joinpath("app.py").write_text("def main():\n    raise KeyError")
    result = _run_scenario("--program=app:main", SimpleNamespace(run=run))
    assert result == ({"a0 no program fails": "Fail"}, "failure      KeyError at app.py:2")


@pytest.mark.slow
def test_ctrl_c_twice_while_programs_run(simharness: Terminal) -> None:
    """A terminal sends it to all processes of the command. Only the first one speaks, and it cleans up."""
    simharness.directory.joinpath("idle.py").write_text("import time\ndef main():\n    while True: time.sleep(1)\n")
    words = command("run", "--program", "idle:main", "--seconds", "10000", "--out", "x")
    process = subprocess.Popen(
        words, cwd=simharness.directory, env=environment(), stderr=subprocess.PIPE, text=True, start_new_session=True
    )
    events = simharness.directory / ".x.0.partial" / "new" / "events.ndjson"
    give_up = time.monotonic() + PATIENCE_S
    while not events.exists() and process.poll() is None and time.monotonic() < give_up:
        time.sleep(0.02)
    for _ in range(2):
        os.killpg(process.pid, signal.SIGINT)
        time.sleep(0.01)
    _, err = process.communicate()
    assert (process.returncode, err) == (130, "interrupted\n")
    assert {path.name for path in simharness.directory.iterdir()} <= {"idle.py", "__pycache__"}
