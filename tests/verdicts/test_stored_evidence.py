"""The folder of a failed invariant: it replays, no command overwrites it, and it holds no secret of the shell."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.support import environment

pytestmark = pytest.mark.slow

VALUE = "MadeUp7token"
PROPERTY = """
import os

from hypothesis.stateful import invariant

import simharness as sim

STEP = 1


class Counter(sim.Node):
    count = 0

    def on_tick(self):
        self.count += STEP
        self.record("Counted", count=self.count, token=os.environ["API_TOKEN"])
        self.send("b" if self.id == "a" else "a", "login", token=os.environ["API_TOKEN"])

    def on_login(self, sender, token):
        print(token)


COUNTER = sim.JsonKind("test_count:COUNTER", Counter)


class Count(sim.SimulationMachine):
    scenarios = sim.meshes(COUNTER, peers=2)
    max_duration_ms = 1_000

    @invariant()
    def is_small(self):
        tokens = [os.environ["API_TOKEN"] for host in self.hosts.values() for _ in range(host.count)]
        assert (
            len(tokens)
            <= 2
        ), tokens
"""


def run(folder: Path, *words: str) -> tuple[int, str]:
    variables = {**environment(), "API_TOKEN": VALUE, "PYTHONDONTWRITEBYTECODE": "1"}
    command = [sys.executable, "-m", *words]
    done = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


@pytest.fixture(scope="module")
def failed(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, str]:
    folder = tmp_path_factory.mktemp("failed")
    (folder / "test_count.py").write_text(PROPERTY)
    options = ("-x", "--hypothesis-seed=1", "--sim-shrink-seconds=0", "--sim-json=report.json", "--junitxml=junit.xml")
    code, output = run(folder, "pytest", *options)
    assert code == 1, output
    return folder, output


def bundle_in(folder: Path) -> Path:
    (bundle,) = folder.glob(".simharness/failures/*/bundle")
    return bundle


def test_nothing_holds_the_secret(failed: tuple[Path, str]) -> None:
    folder, output = failed
    assert "{{secret:API_TOKEN}}" in output
    assert VALUE not in output
    assert [path for path in folder.rglob("*") if path.is_file() and VALUE.encode() in path.read_bytes()] == []


def test_it_replays_without_the_explanation_of_pytest(failed: tuple[Path, str]) -> None:
    folder, _ = failed
    code, output = run(folder, "simharness", "replay", str(bundle_in(folder)))
    assert (code, "the same digest" in output) == (0, True), output


@pytest.mark.parametrize(
    ("old", "new", "command", "rule"),
    [
        ("STEP = 1", "STEP = 0", "eval {}", "now gives different events"),
        ("<= 2", ">= 0", "eval {}", "records a Fail"),
        ("STEP = 1", "STEP = 0", "run {0}/scenario.toml --out {0}", "evidence of a failure"),
    ],
    ids=["eval of fixed hosts", "eval of a weaker invariant", "run"],
)
def test_changed_code_does_not_replace_it(
    failed: tuple[Path, str], tmp_path: Path, old: str, new: str, command: str, rule: str
) -> None:
    shutil.copytree(failed[0], tmp_path, dirs_exist_ok=True)
    (tmp_path / "test_count.py").write_text(PROPERTY.replace(old, new))
    bundle = bundle_in(tmp_path)
    shutil.rmtree(bundle / "snapshots")  # it is empty, so Git would drop it
    before = {path: path.read_bytes() for path in bundle.iterdir()}
    code, output = run(tmp_path, "simharness", *command.format(bundle).split())
    assert (code, rule in output) == (2, True), output
    assert {path: path.read_bytes() for path in bundle.iterdir()} == before
