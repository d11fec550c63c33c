"""The watcher: it notices a change of a source file, runs the changed code, and says what that did to the verdicts."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import orjson
import pytest

from simharness.cli.main import main
from simharness.cli.watch_verdicts import changes, count_outcomes, verdicts_of_property, verdicts_of_run
from tests.documents import ROOT

RULE = "if state is MemberState.ALIVE:"
BROKEN = "if state is not MemberState.DEAD:"
"""A node verifies the suspicions of others. Without the rule, it suspects a peer that answers its probes."""
CHECK = "a0 no_flap_while_probes_ok(peer=orchestrator)"


def test_changes() -> None:
    """What is new, gone and different, each in a line; nothing for nothing."""
    before, after = {"a": "Pass", "b": "Fail", "c": "Pass"}, {"a": "Pass", "b": "Pass", "d": "Fail"}
    assert changes(before, after) == ["b: Fail -> Pass", "d: new, Fail", "c: gone, was Pass"]
    assert changes(after, after) == []


def test_counted() -> None:
    """The worst first; an abort is an outcome of its own."""
    assert count_outcomes({"a": "Pass", "b": "Fail", "c": "Pass"}) == "1 Fail, 2 Pass"
    assert count_outcomes({"engine": "aborted: self-send"}) == "1 aborted: self-send"
    assert count_outcomes({}) == "no verdict"


def test_verdicts_of_reports() -> None:
    """A run's verdicts go by name and subject; a property's by kind, the worst of all examples."""
    verdict = {
        "name": "a1",
        "kind": "event_count",
        "outcome": "Fail",
        "parameters": {"kind": "event_count", "peer": "b", "max": 3},
    }
    assert verdicts_of_run({"verdicts": [verdict]}) == {"a1 event_count(peer=b)": "Fail"}
    assert verdicts_of_run({"error": {"rule": "self-send"}, "bundle": None}) == {"engine": "aborted: self-send"}
    rows = [{"kind": "x", "outcome": outcome} for outcome in ("Pass", "Inconclusive", "Pass")]
    assert verdicts_of_property(rows) == {"x": "Inconclusive"}
    default = verdict | {"parameters": {"event_kind": "ProgramFailed", "max": 0}}
    assert verdicts_of_property([default]) == {"no program fails": "Fail"}


@pytest.mark.parametrize("target", ["missing.toml", "missing.py::TestX", "::TestX"])
def test_bad_target(target: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Neither a file nor in one: refused before anything is run."""
    assert main(["watch", target]) == 2
    assert "watch a scenario file" in capsys.readouterr().err


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A copy of the package and of what is watched, which a test may break."""
    ignored = shutil.ignore_patterns("__pycache__")
    shutil.copytree(ROOT / "simharness", tmp_path / "simharness", ignore=ignored)
    shutil.copytree(ROOT / "scenarios", tmp_path / "scenarios", ignore=ignored)
    tmp_path.joinpath("pytest.ini").write_text("[pytest]\n")
    shutil.copy(ROOT / "conftest.py", tmp_path)  # brings the plugin, installed or not
    text = ROOT.joinpath("properties", "swim", "test_recovery.py").read_text()
    tmp_path.joinpath("test_pause.py").write_text(text)
    return tmp_path


class Watcher:
    """`simharness watch --json` in a process of its own; each turn is a line."""

    def __init__(self, project: Path, target: str) -> None:
        clean = {key: value for key, value in os.environ.items() if not key.startswith(("PYTEST", "HYPOTHESIS"))}
        self.process = subprocess.Popen(
            [sys.executable, "-m", "simharness", "watch", "--json", target],
            cwd=project,
            env={**clean, "PYTHONPATH": str(project)},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )

    def turn(self) -> dict:
        assert self.process.stdout is not None
        return orjson.loads(self.process.stdout.readline())

    def end(self) -> tuple[int, bytes]:
        self.process.send_signal(signal.SIGINT)
        _, err = self.process.communicate(timeout=60)
        return self.process.returncode, err


@pytest.fixture
def watching(project: Path) -> Iterator:
    started: list[Watcher] = []

    def start(target: str) -> Watcher:
        started.append(Watcher(project, target))
        return started[-1]

    yield start
    for watcher in started:
        if watcher.process.poll() is None:
            watcher.process.kill()
            watcher.process.communicate()


def edit(file: Path, old: str, new: str) -> None:
    text = file.read_text()
    assert old in text
    file.write_text(text.replace(old, new))


@pytest.mark.slow
def test_a_scenario_runs_again_on_the_edited_code(project: Path, watching) -> None:
    """Breaking a rule of the protocol turns a verdict, mending it turns it back; a syntax error is shown; Ctrl-C is clean."""
    watcher = watching("scenarios/reproduction/gossip_flap_fixed.toml")
    first = watcher.turn()
    assert first["changed"] == []
    assert set(first["verdicts"].values()) == {"Pass"}
    source = project / "simharness" / "systems" / "swim" / "unverified_suspicions.py"
    edit(source, RULE, BROKEN)
    broken = watcher.turn()
    assert broken["changed"] == ["simharness/systems/swim/unverified_suspicions.py"]
    assert f"{CHECK}: Pass -> Fail" in broken["new"]
    edit(source, BROKEN, "if (:")
    unparsable = watcher.turn()
    assert "SyntaxError" in unparsable["message"]
    edit(source, "if (:", RULE)
    mended = watcher.turn()
    assert f"{CHECK}: Fail -> Pass" in mended["new"]
    assert watcher.end() == (130, b"interrupted\n")


@pytest.mark.slow
def test_a_property_runs_again_on_the_edited_code(project: Path, watching) -> None:
    """The same for a property: its verdicts are those of all examples together."""
    watcher = watching("test_pause.py::PauseExcused")
    check = "swim_rules_hold"
    assert watcher.turn()["verdicts"] == {check: "Pass", "pytest": "Pass"}
    node = project / "simharness" / "systems" / "swim" / "node.py"
    edit(node, "self._probe.excuse_pause(self._tick)", "pass")
    assert watcher.turn()["new"] == [f"{check}: Pass -> Fail", "pytest: Pass -> Fail"]
    (folder,) = project.glob(".simharness/failures/*")
    assert sorted(path.name for path in folder.iterdir()) == ["bundle", "report.md", "scenario.toml"]
    assert "look at:  simharness view " in folder.joinpath("report.md").read_text()
    node.write_text(ROOT.joinpath(node.relative_to(project)).read_text())
    saved = watcher.turn()
    assert saved["target"] == "saved failure 1 of test_pause.py::PauseExcused::runTest"
    assert saved["verdicts"] == {f"a0 {check}()": "Pass"}
    assert watcher.end() == (130, b"interrupted\n")
