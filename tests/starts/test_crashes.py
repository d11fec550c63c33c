"""A recent fault does not explain the exit of a program in Go, Node.js, Rust or Java."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.processes.executable.support import needs
from tests.stateful.running import run_pytest

pytestmark = [pytest.mark.slow, pytest.mark.nightly]
SOURCES = Path(__file__).with_name("members")
LANGUAGES = [
    pytest.param("go build -o member {}/member.go", "{}/member", marks=needs("go"), id="go"),
    pytest.param("cp {}/member.js .", "node {}/member.js", marks=needs("node"), id="node"),
    pytest.param("rustc {}/member.rs", "{}/member", marks=needs("rustc"), id="rust"),
    pytest.param("javac -d . {}/Member.java", "java -cp {} Member", marks=needs("javac", "java"), id="java"),
]
TEST = """
import time
import simharness as sim

def make(command, **options):
    @sim.test(sim.system(member=sim.service(command, ready="ready", **options)))
    def test(world):
        world.pause("member", 0.1)
        time.sleep(2.8)
    return test
"""


def results(directory: Path, **tests: str) -> tuple[list[str], str]:
    """Run tests, each given by the arguments of `make`. Return the names of those that fail, and the output."""
    definitions = "".join(f"test_{name} = make({arguments})\n" for name, arguments in tests.items())
    directory.joinpath("test_member.py").write_text(TEST + definitions, "utf-8")
    out = run_pytest(directory, "-q", "--sim-examples=1", "--sim-shrink-seconds=0").stdout
    assert re.search(r"\d+ (passed|failed)", out), out
    return sorted(re.findall(r"^FAILED test_member.py::test_(\w+)", out, re.MULTILINE)), out


@pytest.mark.parametrize(("build", "command"), LANGUAGES)
def test_only_declared_exits_pass(tmp_path: Path, build: str, command: str) -> None:
    subprocess.run(build.format(SOURCES).split(), cwd=tmp_path, check=True)
    command = command.format(tmp_path)
    declared = 'outage_errors=["exit status 1"]'
    failed, out = results(
        tmp_path,
        crashes=f"'{command} crashes', {declared}",
        exits=f"'{command} exits'",
        thread=f"'{command} thread'",
        worker_crashes=f"'echo ready; while true; do {command} crashes 2>/dev/null; done'",
        worker_exits=f"'while true; do {command} exits; done'",
        declared_exit=f"'{command} exits', {declared}",
    )
    assert failed == ["crashes", "exits", "thread", "worker_crashes", "worker_exits"], out
    assert len(re.findall(r"_\n.*invariant broken: term 7 follows 9.*\n  member failed after 0 restarts", out)) == 3, (
        out
    )

    (advice,) = re.findall(
        r"give member (outage_errors=.*)\)", out.split("_ test_exits _")[0].split("_ test_crashes _")[1]
    )
    assert results(tmp_path, advised=f"'{command} crashes', {advice}")[0] == []
