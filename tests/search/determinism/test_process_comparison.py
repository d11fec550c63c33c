"""A host whose events depend on the process is reported, and its failure has a replay that fails."""

import re
import subprocess
import sys
from pathlib import Path

import orjson
import pytest

from simharness.search.determinism import process_comparison
from simharness.search.determinism.process_comparison import Comparison, compare_processes
from simharness.simulator.engine.execution import DEFAULT_LIMITS
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.loader import loads
from tests.cli.support import command, environment
from tests.stateful.running import project, pytest_command

pytestmark = pytest.mark.slow

_HOST = """
import os, time
import simharness as sim

class Node:
    def __init__(self, context):
        print("built")
        self.picks = [{pick}]

    def tick(self, now_ns):
        picks, self.picks = self.picks, []
        return [sim.host.RecordEvent({{"kind": "Wrong" if {is_wrong} else "Right", "pick": pick}}) for pick in picks]

    def recv(self, message, now_ns):
        return []

NODE = sim.JsonKind("picking:NODE", Node, event_kinds=["Wrong", "Right"])
"""
_PROPERTY = """
import simharness as sim
from picking import NODE

class Pick(sim.SimulationMachine):
    scenarios = sim.meshes({NODE: 2})
    assertions = (sim.EventCount(event_kind="Wrong", max=0),)
    max_duration_ms = 2_000
    max_examples = 5

TestPick = Pick.TestCase
"""
_FIXTURE = """
import pytest, types

@pytest.fixture(autouse=True)
def no_files(monkeypatch):
    monkeypatch.setattr("picking.os", types.SimpleNamespace(mkdir=str))
"""
_SCENARIO = """
name = "pick"
seed = 1
duration_ns = 1_000_000_000
peers = [{ id = "a", kind = "picking:NODE" }]
assertions = [{ kind = "event_count", event_kind = "Wrong", max = 0 }]
"""
IN_SET_ORDER, SORTED = "''.join(set('abcdef'))", "''.join(sorted(set('abcdef')))"
SEED_7_OR_NONE = "os.environ.get('PYTHONHASHSEED') not in list('123456')"
"""True in the process of a command, and with the hash seed 7 for the first time."""
SWEEP = ("sweep", "test_pick.py::TestPick", "--seeds", "0..6")


def write(folder: Path, pick: str, is_wrong: str = "False") -> Path:
    return project(folder, picking=_HOST.format(pick=pick, is_wrong=is_wrong), test_pick=_PROPERTY)


def run(words: list[str], folder: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(words, cwd=folder, env=environment() | variables, capture_output=True, text=True, check=False)


def replayed(line: str, folder: Path) -> int:
    """Return the exit code of a printed command."""
    return run(
        ["sh", "-c", re.sub(r"\b(simharness|pytest) ", rf"{sys.executable} -m \1 ", line, count=1)], folder
    ).returncode


def compared(folder: Path, monkeypatch: pytest.MonkeyPatch, *, has_failed: bool = False) -> Comparison:
    monkeypatch.chdir(folder)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    try:
        return compare_processes(loads(_SCENARIO, Kinds()), DEFAULT_LIMITS, has_failed=has_failed)
    finally:
        del sys.modules["picking"]


def test_a_sorted_set_is_no_difference(tmp_path, monkeypatch, capfd):
    """The other processes print nothing."""
    assert compared(write(tmp_path, SORTED, "True"), monkeypatch, has_failed=True) == Comparison()
    assert capfd.readouterr() == ("", "")


def test_the_order_of_a_set_gives_the_same_report_each_time(tmp_path, monkeypatch):
    found = compared(write(tmp_path, IN_SET_ORDER), monkeypatch)
    assert found.lines[0] == "PYTHONHASHSEED=1 and PYTHONHASHSEED=2 give different events, first at events.ndjson:0"
    assert "order of a set" in found.lines[-1]
    assert (found.hash_seeds, found) == ((1, 2), compared(tmp_path, monkeypatch))


def test_another_cause_is_not_blamed_on_the_hash_seed(tmp_path, monkeypatch):
    comparison = compared(write(tmp_path, "os.getpid()", "True"), monkeypatch, has_failed=True)
    assert (comparison.lines[0].startswith("two new processes give"), comparison.hash_seeds) == (True, ())


@pytest.mark.parametrize("pick", ["time.sleep(999)", "os.kill(os.getpid(), 9)"])
def test_a_process_without_an_answer_is_named(tmp_path, monkeypatch, pick):
    monkeypatch.setattr(process_comparison, "_TIMEOUT_S", 2)
    comparison = compared(write(tmp_path, pick), monkeypatch)
    assert (comparison.lines, comparison.left_out.startswith("no example was compared")) == ((), True)


@pytest.mark.parametrize("jobs", ["1", "2"])
def test_a_sweep_without_a_failure_is_not_clean(tmp_path, jobs):
    done = run(command(*SWEEP, "--jobs", jobs), write(tmp_path, IN_SET_ORDER))
    assert (done.returncode, done.stdout.startswith("lost determinism")) == (1, True), done.stderr
    assert "differs      seed 0: PYTHONHASHSEED=1 and" in done.stdout


def test_the_replay_of_a_sweep_has_a_hash_seed_that_fails(tmp_path):
    done = run(command(*SWEEP, "--shrink", "--json"), write(tmp_path, IN_SET_ORDER, SEED_7_OR_NONE))
    report = orjson.loads(done.stdout)
    replay = report["first_failing"]["replay"]
    assert (done.returncode, len(report["differs"])) == (1, 4)
    assert re.fullmatch(r"PYTHONHASHSEED=7 simharness run \S+  # not shrunk; .*", replay)
    assert (replayed(replay, tmp_path), replayed(replay.replace("=7", "=6"), tmp_path)) == (1, 0)


@pytest.mark.parametrize("tag", ["picking:NODE", "picking"])
def test_a_property_without_a_failure_does_not_pass(tmp_path, tag):
    """A kind with a short name is compared too, although no command can load it."""
    host = write(tmp_path, IN_SET_ORDER).joinpath("picking.py")
    host.write_text(host.read_text().replace("picking:NODE", tag))
    done = run(pytest_command(), tmp_path)
    assert (done.returncode, "two runs of one scenario differ in pick" in done.stdout) == (1, True), done.stdout
    assert "order of a set" in next(tmp_path.glob(".simharness/failures/*/report.md")).read_text()
    lines = re.findall(r"^look at: +(PYTHONHASHSEED=.*)", done.stdout, re.MULTILINE)
    assert [replayed(line, tmp_path) for line in lines] == ([0, 1] if ":" in tag else [2, 2])


def test_the_replay_of_a_property_has_a_hash_seed_that_fails(tmp_path):
    done = run(pytest_command("-v"), write(tmp_path, IN_SET_ORDER, SEED_7_OR_NONE))
    replay, search = re.findall(r"^replay: +(.*)", done.stdout, re.MULTILINE)
    assert "warning:  PYTHONHASHSEED=7 and PYTHONHASHSEED=1 give different events" in done.stdout
    assert (replay.startswith("PYTHONHASHSEED=7 "), replayed(replay, tmp_path)) == (True, 1)
    assert search.startswith("PYTHONHASHSEED=7 pytest ")
    report = next(tmp_path.glob(".simharness/failures/*/report.md")).read_text()
    assert (replay in report, "give different events" in report) == (True, True)


def test_a_set_that_shrinking_has_removed_is_reported(tmp_path):
    """The order counts only with three peers. The first example has three, and the property allows two."""
    write(tmp_path, f"{IN_SET_ORDER} if len(context.peers) > 2 else ''", "True")
    peers = "NODE: sim.ints(0, 1).map(lambda fewer: 3 - fewer)"
    tmp_path.joinpath("test_pick.py").write_text(_PROPERTY.replace("NODE: 2", peers))
    done = run(pytest_command(), tmp_path)
    assert "warning:  in a larger example, PYTHONHASHSEED=1 and" in done.stdout
    assert "replay:   simharness run" in done.stdout


@pytest.mark.parametrize(("is_wrong", "code"), [("False", 0), ("True", 1)])
def test_code_that_a_fixture_replaces_does_not_run(tmp_path, is_wrong, code):
    write(tmp_path, "os.mkdir('real')", is_wrong).joinpath("conftest.py").write_text(_FIXTURE)
    done = run(pytest_command(), tmp_path)
    assert (done.returncode, tmp_path.joinpath("real").exists()) == (code, False), done.stdout
    assert "would run without the fixture no_files" in done.stdout


@pytest.mark.parametrize(
    ("is_wrong", "code", "module"), [("False", 0, "_socket"), ("True", 1, "_socket"), ("False", 0, "socket")]
)
def test_forbidden_sockets_change_no_result(tmp_path, is_wrong, code, module):
    """A worker needs a pair of sockets. Plugins such as pytest-socket forbid only those of Python, so the worker still starts."""
    write(tmp_path, SORTED, is_wrong).joinpath("conftest.py").write_text(
        f"import socket, _socket\n{module}.socketpair = None\n"
    )
    done = run(pytest_command(), tmp_path)
    is_left_out = "simharness: pick: no example was compared" in done.stdout
    assert (done.returncode, is_left_out) == (code, module == "_socket"), done.stdout


@pytest.mark.parametrize("words", [command(*SWEEP), pytest_command()], ids=["sweep", "pytest"])
def test_both_remedies_work(tmp_path, words):
    assert run(words, write(tmp_path / "fixed", IN_SET_ORDER), PYTHONHASHSEED="0").returncode == 0
    assert run(words, write(tmp_path / "sorted", SORTED)).returncode == 0


_PROGRAM_PROPERTY = """
import simharness as sim

class Pick(sim.SimulationMachine):
    scenarios = sim.meshes("program", peers=1, config={"entry": "picking:main"})
    assertions = (sim.EventCount(event_kind="ProgramFailed", max=0),)
    max_duration_ms, max_examples = 1_000, 2

TestPick = Pick.TestCase
"""


@pytest.mark.parametrize(
    ("words", "printed", "code"),
    [
        (pytest_command(), "id(object) // 4096", 1),
        (command(*SWEEP), "id(object)", 1),
        (pytest_command(), "object()", 0),
    ],
    ids=["pytest", "sweep", "masked"],
)
def test_a_program_that_depends_on_an_address(tmp_path, words, printed, code):
    """All forks of one template have the same addresses."""
    project(tmp_path, picking=f"def main(): print({printed})", test_pick=_PROGRAM_PROPERTY)
    done = run(words, tmp_path)
    assert (done.returncode, "two new processes give different events" in done.stdout) == (code, bool(code)), (
        done.stdout
    )


def test_a_sweep_says_that_it_has_compared_nothing(tmp_path):
    """A host ends a new process of the comparison."""
    done = run(
        command(*SWEEP, "--jobs", "1"),
        write(tmp_path, "os.environ.get('PYTHONHASHSEED') == '1' and os.kill(os.getpid(), 9)"),
    )
    assert (done.returncode, "left out     no example was compared" in done.stdout) == (0, True), done.stdout


_SECOND_PROPERTY = """
class Second(Pick):
    scenarios = sim.meshes({NODE: 3})
"""


@pytest.mark.nightly
def test_the_profile_fix_compares_every_test(tmp_path):
    """Only the second test has the host that depends on the order of a set."""
    write(tmp_path, f"{IN_SET_ORDER} if context.host_id == 'c' else {SORTED}")
    tmp_path.joinpath("test_pick.py").write_text(_PROPERTY + _SECOND_PROPERTY, "utf-8")
    output = run(pytest_command("--sim-profile=fix"), tmp_path).stdout
    assert "1 failed, 1 passed" in output
    assert "the order of a set" in output


def test_a_new_process_does_not_import_hypothesis(tmp_path):
    """That import took a quarter of the time of a short search."""
    code = "import sys, simharness.search.determinism.process_comparison; sys.exit('hypothesis' in sys.modules)"
    assert run([sys.executable, "-c", code], tmp_path).returncode == 0
