"""A sweep of a property that a test module defines."""

import json
import os
import re
import sys
from pathlib import Path
from typing import ClassVar

import pytest
from hypothesis import strategies as st

from simharness import EventCount, SimulationMachine, fault, faults, meshes
from simharness.simulator.scenario.checks import CheckResult, Trace, check, unique_per_key
from simharness.simulator.scenario_files.emit import emit
from simharness.stateful.seeded_examples import SeededExamples
from simharness.support.errors import InputError
from simharness.sweep.row_file import RowFile, RowFileHeader
from simharness.sweep.run_seeds import resumed_rows
from simharness.sweep.scenario_targets import ExampleTarget
from simharness.sweep.target import SweepRow
from simharness.sweep.task import RunId
from tests.cli.support import Terminal
from tests.stateful.running import project, run_pytest

_PROPERTY = """
from simharness import EventCount, SimulationMachine, meshes, faults, fault

class Busy(SimulationMachine):
    scenarios = meshes(peers=2)
    faults = faults(fault.PeerKill)
    assertions = (EventCount(event_kind="EchoReceived", max={most}),)
    max_duration_ms = 2_000
    max_dispatches = 10_000

TestBusy = Busy.TestCase
"""
_PLANNED = """
from msgspec.structs import replace
from simharness import EventCount, SimulationMachine, meshes
from simharness.fault import DiskFull, PeerKill

def with_faults(mesh):
    peer = mesh.peers[0].id
    return replace(mesh, mutations=(DiskFull(at_ns=1, peer=peer, duration_ns=1), PeerKill(at_ns=10**9, peer=peer)))

class Planned(SimulationMachine):
    scenarios = meshes(peers=2).map(with_faults)
    assertions = (EventCount(event_kind="EchoReceived", max=9_999),)
    requires = {requires}
"""
_MORE = """
import os
import traceback
import pytest
from hypothesis.stateful import invariant
from simharness import CheckResult, check, space
from simharness.checks import MessageSizeBounded
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.loader import load
from tests.documents import ROOT

MESH = load(ROOT / "scenarios/smoke/mesh3.toml", Kinds()).scenario

@check
def loud(run):
    "It holds."
    print("noise")
    return CheckResult(1, [])

@check
def outside_rechecks(run):
    "It holds."
    return CheckResult(int(all(frame.name != "replay_and_plan" for frame in traceback.extract_stack())), [])

class Fixed(SimulationMachine):
    scenarios = space(lambda _: MESH, n=(0, 1))

class More({base}):
    {method}

TestMore = More.TestCase
"""


def write(simharness: Terminal, name: str, *, most: int = 9_999) -> str:
    """Write a test module of that name, and return the id of its test."""
    text = _PROPERTY.format(most=most)
    simharness.directory.joinpath(f"{name}.py").write_text(text, "utf-8")
    return f"{name}.py::TestBusy"


@pytest.mark.slow
def test_a_seed_gives_the_same_example_in_each_process(simharness: Terminal) -> None:
    """The examples differ from seed to seed, and have faults."""
    target = write(simharness, "test_calm")
    rows = []
    for jobs in ("1", "2"):
        said = simharness("sweep", target, "--seeds", "0..10", "--jobs", jobs, "--out", f"{jobs}.ndjson", "--json")
        assert (said.code, said.json["outcomes"]) == (0, {"Pass": 10})
        assert said.json["faults"]["peer_kill"] > 0
        rows.append(simharness.directory.joinpath(f"{jobs}.ndjson").read_bytes())
    assert rows[0] == rows[1]
    assert len({line.partition(b"scenario_sha256")[2][:70] for line in rows[0].splitlines()[1:]}) == 10


@pytest.mark.slow
def test_a_failing_example_is_written_and_shrunk(simharness: Terminal) -> None:
    """The file fails in the same way."""
    target = write(simharness, "test_few", most=3)
    said = simharness("sweep", target, "--seeds", "0..5", "--jobs", "1", "--shrink", "--json")
    assert said.code == 1
    assert simharness("run", said.json["first_failing"]["replay"].split()[-1]).code == 1


def test_shrinking_says_what_it_has_removed(simharness: Terminal) -> None:
    said = simharness("sweep", write(simharness, "test_told", most=3), "--seed", "0", "--shrink")
    assert re.search(
        r"^shrunk +from 2 peers, \d+ mutations?, [\d.]+ s to 2 peers, 0 mutations, ", said.out, re.MULTILINE
    )


def write_with(simharness: Terminal, name: str, method: str, base: str = "Busy") -> str:
    """Write a test module whose property has one more method."""
    write(simharness, name)
    with simharness.directory.joinpath(f"{name}.py").open("a", encoding="utf-8") as file:
        file.write(_MORE.format(base=base, method=method))
    return f"{name}.py::TestMore"


@pytest.mark.slow
def test_a_failure_of_a_sweep_is_known_to_pytest(simharness: Terminal) -> None:
    """The shrunk run replaces the first. It is forgotten only if the seed of the sweep passes too."""
    folder = project(simharness.directory)
    target = write_with(simharness, "test_swept", "@invariant()\n    def calm(self): assert not self.now_ns, 'late'")
    said = simharness("sweep", target, "--seed", "3", "--shrink")
    (known,) = folder.glob(".simharness/known/*")
    assert f"To forget it, remove {known.relative_to(folder)}\n" in said.out
    (saved,) = json.loads(known.read_bytes())
    assert saved["scenario"] == next(folder.glob(".simharness/sweeps/*-shrunk.toml")).read_text()
    assert "1 Fail in 0 examples, plus 1 for known failures" in run_pytest(folder, target, "--sim-profile=fix").stdout

    write_with(
        simharness,
        "test_swept",
        "scenarios = meshes(peers=3)\n    @invariant()\n    def calm(self): assert not self.now_ns",
    )
    text = run_pytest(folder, target, "--sim-profile=fix").stdout
    assert ("cannot run" in text, "1 Fail in 0 examples" in text, known.exists()) == (True, True, True), text

    write_with(simharness, "test_swept", "@invariant()\n    def calm(self): assert self.now_ns >= 0")
    text = run_pytest(folder, target, "--hypothesis-seed=1", "--sim-examples=5").stdout
    assert ("1 Pass in 5 examples" in text, "--seed 3" in text, known.exists()) == (True, True, False), text


@pytest.mark.slow
def test_the_failure_of_a_sweep_stays_known_while_its_seed_is_inconclusive(simharness: Terminal) -> None:
    """The check judges nothing while the known failure is rechecked, and passes in the main search."""
    folder = project(simharness.directory)
    target = write_with(simharness, "test_undecided", "@invariant()\n    def calm(self): assert not self.now_ns")
    assert simharness("sweep", target, "--seed", "3").code == 1
    (known,) = folder.glob(".simharness/known/*")
    write_with(simharness, "test_undecided", "assertions = (outside_rechecks,)")
    text = run_pytest(folder, target, "--hypothesis-seed=1", "--sim-examples=5").stdout
    assert ("1 Pass" in text, "stays: its seed is Inconclusive" in text, known.exists()) == (True, True, True), text


@pytest.mark.parametrize(("most", "code", "verdict"), [(9_999, 0, "Pass"), (3, 1, "Fail")])
def test_a_sweep_writes_the_json_file_of_pytest(simharness: Terminal, most: int, code: int, verdict: str) -> None:
    target = write(simharness, f"test_json_{most}", most=most)
    options = ["--seeds", "0..3", "--sim-json", "out.json"]
    assert simharness("sweep", target, *options).code == code
    written = json.loads(simharness.directory.joinpath("out.json").read_bytes())
    (search,) = written["searches"]
    assert (written["exit_status"], search["test"], search["verdict"]) == (code, target, verdict)
    assert (search["examples"], search["options"]) == (3, options)
    assert [failure["signature"] for failure in search["failures"]] == ["event_count"] * code
    assert search["faults"]["peer_kill"] == search["hits"]["kinds"]["peer_kill"]["total"] > 0


def test_the_json_file_cannot_replace_a_test(simharness: Terminal) -> None:
    target = write(simharness, "test_kept")
    assert simharness("sweep", target, "--seed", "0", "--sim-json", "test_kept.py").code == 2
    assert "class Busy" in simharness.directory.joinpath("test_kept.py").read_text()


@pytest.mark.parametrize(
    ("name", "method", "base"),
    [
        ("invariant", "@invariant()\n    def calm(self): print('noise'); assert not self.now_ns, 'late'", "Busy"),
        ("fail", "@invariant()\n    def calm(self): self.now_ns and pytest.fail('late')", "Busy"),
        ("teardown", "def teardown(self): super().teardown(); assert False, 'late'", "Busy"),
        (
            "override",
            "@invariant()\n    def assertions_hold(self): super().assertions_hold(); assert 0, 'late'",
            "Busy",
        ),
        ("space", "@invariant()\n    def calm(self): assert False, 'late'", "Fixed"),
    ],
)
def test_an_assert_of_a_property_fails_its_seed(simharness: Terminal, name: str, method: str, base: str) -> None:
    """The sweep goes on, and the file of the seed fails too."""
    said = simharness("sweep", write_with(simharness, f"test_{name}", method, base), "--seeds", "0..2", "--json")
    first = said.json["first_failing"]
    assert (said.code, said.json["outcomes"], first["failed"]) == (1, {"Fail": 2}, ["rules_hold"])
    again = simharness(*first["replay"].split()[1:])
    assert (again.code, f"late (test_{name}.py, line " in again.out) == (1, True)


@pytest.mark.parametrize(
    ("name", "method", "base"),
    [
        ("exit", "@invariant()\n    def leave(self): raise SystemExit(0)", "Busy"),
        ("os_exit", "@invariant()\n    def leave(self): os._exit(0)", "Busy"),
        ("skip", "@invariant()\n    def leave(self): pytest.skip()", "Busy"),
        ("build", "scenarios = space(lambda numbers: 1 // 0, n=(0,))", "Fixed"),
    ],
)
def test_other_exceptions_are_refused(simharness: Terminal, name: str, method: str, base: str) -> None:
    said = simharness("sweep", write_with(simharness, f"test_{name}", method, base), "--seeds", "0..2")
    assert (said.code, ", seed 0: " in said.err) == (2, True)


@pytest.mark.parametrize("base", ["Busy", "Fixed"])
def test_an_example_over_the_limit_of_its_property_is_aborted(simharness: Terminal, base: str) -> None:
    """The command for the replay has the limit. The sweep can stop there."""
    target = write_with(simharness, f"test_flood_{base}", "max_dispatches = 20", base)
    said = simharness("sweep", target, "--seeds", "0..5", "--jobs", "1", "--stop-at-first", "--shrink", "--json")
    first = said.json["first_failing"]
    assert (said.code, said.json["seeds"], first["error"]["rule"]) == (4, first["seed"] + 1, "dispatch-budget")
    assert simharness(*first["replay"].split()[1:]).code == 4


@pytest.mark.slow
def test_a_file_of_one_foreign_line_is_kept(simharness: Terminal) -> None:
    """It begins like a row and has no line end, as a row has that was cut off."""
    notes = simharness.directory / "notes.json"
    notes.write_text('{"sweep":"mine"}')
    assert simharness("sweep", write(simharness, "test_kept"), "--seed", "0", "--out", "notes.json").code == 2
    assert notes.read_text() == '{"sweep":"mine"}'


@pytest.mark.slow
@pytest.mark.parametrize("changed", ["test_changed.py", "app/imported_by_some_seeds.py", "settings.yaml"])
def test_rows_of_other_code_are_refused(simharness: Terminal, changed: str) -> None:
    """A change may break other seeds than those that run again. Rows that are kept are counted. A log is no code."""
    sweep = ("sweep", write(simharness, "test_changed"), "--out", "rows", "--seeds")
    file = simharness.directory / changed
    simharness.directory.joinpath(".elsewhere").mkdir()
    simharness.directory.joinpath("app").symlink_to(".elsewhere")
    simharness.directory.joinpath("app", "cycle").symlink_to("..")
    file.touch()
    assert "resumed" not in simharness(*sweep, "0..2").out
    simharness.directory.joinpath("sweep.log").write_text("clean")
    file.touch()
    assert "resumed      2 of these rows were in rows already" in simharness(*sweep, "0..3").out
    before = file.stat()
    file.write_text(file.read_text() + "# changed")
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    said = simharness(*sweep, "0..3")
    assert (said.code, "its rows come from different code" in said.err) == (2, True)


@pytest.mark.slow
def test_a_row_file_may_be_deleted_during_the_sweep(tmp_path: Path) -> None:
    with RowFile(tmp_path / "rows", RowFileHeader(sweep="x")) as file:
        file.append({"seed": 0})
        tmp_path.joinpath("rows").unlink()
    assert list(tmp_path.iterdir()) == []


def test_an_undecided_seed_has_a_file(simharness: Terminal) -> None:
    """Its run names the assertion."""
    method = "assertions = (MessageSizeBounded(message_kind='Never', max_bytes=1),)"
    said = simharness("sweep", write_with(simharness, "test_undecided", method), "--seeds", "0..2")
    again = simharness(*said.out.splitlines()[-1].split()[3:])
    assert (said.code, again.code, "message_size_bounded" in again.out) == (3, 3, True)


def test_a_rule_cannot_move_the_files_of_a_sweep(simharness: Terminal) -> None:
    simharness.directory.joinpath("sub").mkdir()
    method = "def teardown(self): super().teardown(); os.chdir('sub'); assert 0"
    said = simharness("sweep", write_with(simharness, "test_moving", method), "--seeds", "0..2")
    assert (said.code, list(simharness.directory.joinpath("sub").iterdir())) == (1, [])


def test_what_a_check_prints_is_no_part_of_the_json(simharness: Terminal) -> None:
    said = simharness("sweep", write_with(simharness, "test_loud", "assertions = (loud,)"), "--seed", "0", "--json")
    assert (said.json["outcomes"], "noise" in said.err) == ({"Pass": 1}, True)


@pytest.mark.slow
def test_swim_options_need_a_swim_peer(simharness: Terminal) -> None:
    """Else the summary would name a bug that no run had."""
    said = simharness("sweep", "raft_under_faults", "--seed", "0", "--bug", "ONE_STEP_REFUTE")
    assert (said.code, "no scenario here has a swim or stage peer" in said.err) == (2, True)


@pytest.mark.parametrize(
    ("target", "rule"),
    [
        ("test_odd.py::Nothing", "has no attribute"),
        ("test_odd.py::faults", "is not a property"),
        ("test_odd.py", "test_x.py::MyProperty"),
    ],
)
def test_a_target_that_is_not_a_property_is_refused(simharness: Terminal, target: str, rule: str) -> None:
    """One structured error."""
    write(simharness, "test_odd")
    said = simharness("sweep", target, "--seeds", "0..5")
    assert said.code == 2
    assert rule in said.err


class Idle(SimulationMachine):
    """Counts how often an example begins."""

    scenarios = meshes(peers=2)
    faults = faults(fault.PeerKill)
    assertions = (EventCount(event_kind="EchoReceived", max=9_999),)
    max_duration_ms, max_steps = 500, 5
    _begun: ClassVar[list[int]] = []

    def __init__(self) -> None:
        super().__init__()
        self._begun.append(1)


def test_a_seed_runs_one_example() -> None:
    """The search of Hypothesis runs the simplest example before each random one, which doubled the time of a sweep."""
    examples = SeededExamples("idle", Idle)
    one, other, again = (examples.example(seed).scenario for seed in (1, 2, 1))
    assert len(Idle._begun) == 3
    assert emit(one) == emit(again) != emit(other)


@pytest.mark.slow
def test_a_property_without_examples_is_refused() -> None:
    """A filter that nothing passes ends in one structured error."""
    none = type("NoExample", (Idle,), {"__doc__": "Has none.", "scenarios": meshes(peers=2).filter(lambda _: False)})
    with pytest.raises(InputError, match="gave no example"):
        SeededExamples("none", none).example(0)


def test_an_error_in_a_strategy_names_its_seed() -> None:
    broken = type("Broken", (Idle,), {"step_ms": st.just(0).map(lambda zero: 1 // zero), "__doc__": "Broken."})
    with pytest.raises(InputError, match=r"(?s)seed 3.*ZeroDivisionError"):
        SeededExamples("broken", broken).example(3)


@pytest.mark.slow
@pytest.mark.parametrize(("is_default", "code"), [(True, 0), (False, 3)])
def test_only_a_named_fault_must_have_an_effect(simharness: Terminal, is_default: bool, code: int) -> None:
    """These hosts never write to their disks. pytest passes the default faults too."""
    chosen = f"replace(faults(fault.PeerKill, fault.DiskCrash), is_default={is_default})"
    text = _PROPERTY.format(most=9_999).replace("faults(fault.PeerKill)", chosen)
    name = f"test_unused_disk_{code}.py"
    simharness.directory.joinpath(name).write_text(f"from msgspec.structs import replace\n{text}")
    said = simharness("sweep", f"{name}::Busy", "--seeds", "0..20", "--jobs", "1")
    assert (said.code, "disk_crash was injected and never had an effect" in said.out) == (code, True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("requires", "codes"), [(None, (3, 1)), (("event:EchoReceived",), (3, 1)), (("peer_kill",), (0, 0))]
)
def test_pytest_and_a_sweep_require_the_same_faults(
    simharness: Terminal, requires: tuple[str, ...] | None, codes: tuple[int, int]
) -> None:
    """A planned fault must have an effect, unless `requires` lists other faults. It counts in the summary if it has one."""
    name = f"test_planned_{codes[0]}_{len(requires or ())}"
    project(simharness.directory, **{name: _PLANNED.format(requires=requires)})
    said = simharness("sweep", f"{name}.py::Planned", "--seeds", "0..1", "--jobs", "1")
    done = run_pytest(simharness.directory, "-v", "--sim-fail-unreached", "--sim-examples=1")
    assert (said.code, done.returncode) == codes, said.out + done.stdout
    assert "disk_full was injected and never had an effect" in said.out
    assert "  peer_kill 1\n" in done.stdout


def test_an_interrupted_shrink_keeps_its_result(simharness: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    """The summary is printed before, and the smallest file so far is written."""

    def interrupt(_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("simharness.search.shrink.shrinker.Shrinker.run", interrupt)
    said = simharness("sweep", write(simharness, "test_stopped", most=3), "--seeds", "0..3", "--shrink")
    assert said.out.startswith("violation")
    assert said.err.splitlines()[0].endswith("is Fail; the sweep continues")
    assert simharness("run", said.err.splitlines()[1].split()[2], "--json").code == 1


@pytest.mark.slow
def test_failing_rows_of_fixed_code_are_refused(tmp_path: Path) -> None:
    """The fix changes the first row, and not the last one."""

    def sweep(*outcomes: str) -> list[SweepRow]:
        def row(run: RunId) -> SweepRow:
            return {"seed": run.seed, "case": {}, "digest": "", "outcome": outcomes[run.seed]}

        runs = iter([RunId(0, {}), RunId(1, {})])
        with RowFile(tmp_path / "rows", RowFileHeader(sweep="x")) as file:
            resumed = list(resumed_rows(file, runs, row))
            for run in runs:
                file.append(row(run))
        return resumed

    assert [len(sweep("Fail", "Pass")) for _ in range(2)] == [0, 2]
    with pytest.raises(InputError, match="have changed"):
        sweep("Pass", "Pass")


@check
def wraps_agree(run: Trace) -> CheckResult:
    """A mistake of new users."""
    return CheckResult(1, unique_per_key(run.events, key=id, value=id))


def test_a_finding_inside_a_finding_is_explained() -> None:
    wrong = type("Wrong", (Idle,), {"__doc__": "Has a wrong check.", "assertions": (wraps_agree,)})
    target = ExampleTarget("wrong")
    target.draw = lambda seed, case: SeededExamples("wrong", wrong).example(seed)
    with pytest.raises(InputError, match="a CheckResult inside a CheckResult"):
        target.row(1, {})


def test_the_setup_of_pytest_is_run_or_named(simharness: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    """A sweep imports `conftest.py`. It cannot run a fixture, so it is not clean."""
    monkeypatch.setitem(sys.modules, "conftest", sys.modules.get("conftest"))  # the sweep replaces ours
    conftest = "import pytest\nopen('imported', 'w').close()\n@pytest.fixture(autouse=True)\ndef patched(): pass\n"
    simharness.directory.joinpath("conftest.py").write_text(conftest, "utf-8")
    said = simharness("sweep", write(simharness, "test_patched"), "--seeds", "0..3")
    assert (said.code, "untested     conftest.py has fixtures" in said.out) == (3, True)
    assert simharness.directory.joinpath("imported").exists()
