"""The command line on files with commands and with `rules_hold`."""

import re
import subprocess
import sys
from hashlib import sha256
from pathlib import Path

import pytest
from hypothesis.stateful import rule

import simharness as sim
from simharness.simulator.scenario.mutations import kind_of
from tests.cli.support import Terminal, environment
from tests.optional_packages import needs_packages
from tests.stateful.replicated_store import REPLICA
from tests.stateful.running import project, run_pytest

MS = sim.NS_PER_MS


class Store(sim.SimulationMachine):
    """A replica has what was saved."""

    __test__ = False
    scenarios = sim.meshes(REPLICA, peers=3)

    @rule()
    def save(self):
        self.is_saved = self.call("a", "save", "k", "v").ok

    @rule()
    def pause_c(self):
        self.inject(sim.fault.PeerPause(at_ns=self.now_ns, peer="c", duration_ns=MS))

    @rule()
    def fetch(self):
        assert self.call("b", "fetch", "k").result == ["v"] or not self.is_saved


COMMANDS = f"""
name = "store"
seed = 1
duration_ns = 200_000_000
peers = [{", ".join(f'{{ id = "{peer}", kind = "{REPLICA.kind_tag}", kind_config = {{ bug = "one_ack" }} }}' for peer in "abc")}]
meshes = [{{}}]
mutations = [
    {{ at_ns = 1_000_000, kind = "partition", peers_a = ["a"], peers_b = ["b"] }},
    {{ at_ns = 2_000_000, kind = "peer_pause", peer = "a", duration_ns = 48_000_000 }},
    {{ at_ns = 10_000_000, kind = "command", peer = "a", call = "save", key = "k", argument = "v" }},
    {{ at_ns = 53_000_000, kind = "command", peer = "b", call = "fetch", key = "k" }},
]
"""
STEPS = f"""{COMMANDS}
[[assertions]]
kind = "rules_hold"
machine = "{__name__}:Store"
steps = ["10000000: state.save()", "53000000: state.fetch()"]
injected = ["10000000: command", "53000000: command"]
"""


@pytest.fixture
def file(simharness: Terminal) -> str:
    simharness.directory.joinpath("s.toml").write_text(STEPS)
    return "s.toml"


def test_check_counts_commands_separately(simharness: Terminal, file: str) -> None:
    """They are no faults."""
    assert "2 mutations  2 commands" in simharness("check", file).out


def test_run_prints_the_error_and_the_steps(simharness: Terminal, file: str) -> None:
    """`eval` prints the same, and `replay` gives the same digest."""
    ran, judged = simharness("run", file, "--out", "b", "--no-page"), simharness("eval", "b")
    lines = [line.strip() for line in judged.out.splitlines()]
    assert lines[0] == f"Fail         a0 rules_hold  machine={__name__}:Store"
    assert re.fullmatch(r"fetch raised AssertionError.*line \d+\): assert self.call.*", lines[1])
    assert lines[2:] == ["at 0.01 s  state.save()", "at 0.053 s  state.fetch()", "verdict      1 Fail"]
    assert judged.out in ran.out
    assert (ran.code, judged.code, simharness("replay", "b").code) == (1, 1, 0)


@pytest.mark.parametrize(
    ("old", "new", "rule"),
    [
        (f"{__name__}:Store", "b/evil.py:Store", "a bundle brings no code"),
        (REPLICA.kind_tag, "b/evil.py:KIND", "a bundle brings no code"),
        pytest.param(REPLICA.kind_tag, "program", "would run the programs", marks=needs_packages("processes")),
    ],
    ids=["property", "kind", "program"],
)
def test_eval_runs_no_code_of_the_bundle(simharness: Terminal, file: str, old: str, new: str, rule: str) -> None:
    """The steps build the hosts, so their kinds count as code too."""
    simharness("run", file, "--out", "b", "--no-page")
    Path("b/evil.py").write_text("open('ran', 'w')")
    before = Path("b/scenario.toml").read_bytes()
    after, manifest = before.replace(old.encode(), new.encode()), Path("b/manifest.json")
    Path("b/scenario.toml").write_bytes(after)
    manifest.write_text(manifest.read_text().replace(sha256(before).hexdigest(), sha256(after).hexdigest()))
    said = simharness("eval", "b")
    assert (said.code, rule in said.err, Path("ran").exists()) == (2, True, False), said


def test_shrink_removes_faults_and_keeps_the_steps(simharness: Terminal, file: str) -> None:
    """The file has no `[shrink]` table, but its commands stay."""
    said = simharness("shrink", file, "--out", "small.toml")
    assert "mutations    2 -> 1\ncommands     2 -> 2" in said.out
    small = [(kind_of(mutation), mutation.at_ns // MS) for mutation in sim.load("small.toml").mutations]
    assert small == [("partition", 1), ("command", 10), ("command", 53)]
    assert simharness("run", "small.toml", "--no-page").code == 1


def test_shrink_keeps_the_faults_of_steps(simharness: Terminal) -> None:
    """The step would inject the fault again, so the file must show it."""
    Path("s.toml").write_text(STEPS.replace('steps = ["', 'steps = ["3000000: state.pause_c()", "'))
    simharness("shrink", "s.toml", "--out", "small.toml")
    paused = [mutation.peer for mutation in sim.load("small.toml").mutations if kind_of(mutation) == "peer_pause"]
    assert paused == ["c"]


@pytest.mark.slow
def test_explain_names_faults_and_no_commands(simharness: Terminal, file: str) -> None:
    """It claims nothing about random numbers, which do not reach the run of the steps."""
    report = simharness("explain", file, "--json").json
    assert [needed["faults"] for needed in report["needed"]] == ["network cut: a | b, at 0.001 s"]
    assert (report["others"], report["over_time"]) == (["a: paused, at 0.002 s"], [])


def test_the_page_shows_steps_commands_and_answers(simharness: Terminal, file: str) -> None:
    """Commands are points in the lanes and bars among the operations."""
    assert simharness("view", file, "--out", "v.html").code == 0
    page = Path("v.html").read_text().replace("&#39;", "'")
    for text in ("2 faults, 2 commands", "fetch raised AssertionError", "<code>state.save()</code>"):
        assert text in page
    assert sorted(re.findall(r'<text class="command"[^>]*>(.*?)<', page)) == ["ok", "save('k', 'v')"]
    assert "<title>a: save(k, v) -&gt; None" in page
    assert "prove the failure" not in page


@pytest.mark.slow
def test_a_sweep_shrinks_such_a_file(simharness: Terminal, file: str) -> None:
    """It counts the commands separately."""
    said = simharness("sweep", file, "--seeds", "1", "--shrink")
    assert said.code == 1
    assert "to 3 peers, 1 mutation, 2 commands" in said.out


@pytest.mark.slow
def test_such_a_file_is_a_test(tmp_path: Path) -> None:
    """Its report has the line that failed."""
    project(tmp_path).joinpath("s.toml").write_text(
        f"# reproduces: a lost value\n# expected: pass-now\n# extends: none\n{STEPS}"
    )
    result = run_pytest(tmp_path, "s.toml")
    assert result.returncode == 1
    assert 'assert self.call("b", "fetch", "k")' in result.stdout


@pytest.mark.slow
def test_commands_need_no_hypothesis(tmp_path: Path) -> None:
    """It is slow to import."""
    tmp_path.joinpath("s.toml").write_text(COMMANDS)
    code = "import sys; from simharness.cli.main import main; sys.exit(main(['run', 's.toml']) or 'hypothesis' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], cwd=tmp_path, env=environment(), check=True, capture_output=True)
