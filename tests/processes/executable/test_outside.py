"""Trouble outside the simulation is an error with its cause, and never a finding."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from simharness.simulator.scenario_files.emit import emit
from simharness.support.errors import EngineAbort, OutsideError
from simharness.support.run_context.progress import at_checkpoints
from simharness.support.run_context.source_watch import watching_sources
from tests.processes.executable.support import python, run, scenario_of
from tests.processes.executable.test_branches import descendants

pytestmark = pytest.mark.slow
both_runtimes = pytest.mark.parametrize(
    "peer", [{"entry": "disturbed"}, python("-m", "disturbed")], ids=["program", "executable"]
)
APP = """
import ctypes, os, time
marker = open("marker-of-disturbed", "w")
exec(os.environ.get("CODE", ""))
while True:
    time.sleep(1)
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """One directory for all tests, so that they share their templates."""
    return tmp_path_factory.mktemp("project")


@pytest.fixture(autouse=True)
def app(project: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(project)
    (project / "disturbed.py").write_text(APP)
    return project / "disturbed.py"


def run_disturbed(peer: dict[str, Any], disturb: Callable[[int], object]) -> None:
    """Run a peer, and call a function once with its real process id, between two turns."""
    pending = [disturb]

    def after_turn(_: str) -> None:
        for pid in descendants(os.getpid()) if pending else ():
            if any("marker-of-disturbed" in os.path.realpath(link) for link in Path(f"/proc/{pid}").glob("fd/*")):
                pending.pop()(pid)
                return

    with watching_sources(), at_checkpoints(after_turn):
        run({"a": peer})
    assert not pending


@both_runtimes
def test_a_killed_peer(peer: dict[str, Any]) -> None:
    with pytest.raises(OutsideError, match="of a was killed from outside"):
        run_disturbed(peer, lambda pid: os.kill(pid, signal.SIGKILL))


def test_another_signal_from_outside() -> None:
    with pytest.raises(OutsideError, match="of a got signal 15"):
        run_disturbed(python("-m", "disturbed"), lambda pid: os.kill(pid, signal.SIGTERM))


@both_runtimes
def test_a_killed_parent_is_replaced_in_the_next_run(peer: dict[str, Any]) -> None:
    def kill_parent(pid: int) -> None:
        os.kill(int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1]), signal.SIGKILL)

    with pytest.raises(OutsideError, match=r"(template|tracer).* was killed"):
        run_disturbed(peer, kill_parent)
    run({"a": peer})


@pytest.mark.parametrize("code", ["ctypes.string_at(0)", "ctypes.CDLL(None)['raise'](9)"])
def test_a_crash_of_its_own_stays_a_finding(code: str) -> None:
    with pytest.raises(EngineAbort, match="program-crashed"):
        run({"a": {"entry": "disturbed", "env": {"CODE": code}}})


@both_runtimes
def test_only_an_edit_of_a_file_that_was_read_counts(peer: dict[str, Any], app: Path) -> None:
    run_disturbed(peer, lambda _: app.with_name("other.py").write_text(APP))
    with pytest.raises(OutsideError, match=r"disturbed\.py changed while"):
        run_disturbed(peer, lambda _: app.write_text(f"print(1){APP}"))


@both_runtimes
def test_a_disk_that_is_full_for_a_moment(peer: dict[str, Any], tmp_path: Path) -> None:
    script = 'mount -t tmpfs -o size=16m none "$0" && TMPDIR=$0 exec "$@"'
    on_small_disk = ["sh", "-c", 'unshare -rm sh -c "$@"', "sh", script, str(tmp_path)]
    if subprocess.run([*on_small_disk, "true"], check=False).returncode:
        pytest.skip("needs a mount namespace")
    code = "try: marker.write('x' * 2**25)\nfinally: os.ftruncate(marker.fileno(), 0)"
    Path("full.toml").write_text(emit(scenario_of({"a": {**peer, "env": {"CODE": code}}})))
    command = [*on_small_disk, sys.executable, "-m", "simharness", "run", "full.toml"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, "the real disk" in result.stderr) == (2, True), result


TESTS = """
import pytest, simharness as sim

@pytest.mark.xfail
@sim.test(sim.system(a=sim.service("sleep 99", setup=["false"])))
def test_setup(world):
    assert world
"""


def test_pytest_neither_expects_nor_saves_it(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(TESTS)
    result = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (result.returncode, "no verdict: setup[0] of a has failed" in result.stdout) == (1, True), result.stdout
    assert not list(tmp_path.glob(".simharness/known/*"))
