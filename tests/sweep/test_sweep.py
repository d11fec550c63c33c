"""Sweeps: rows that depend on the seed alone, and a row file that survives whatever ends the process."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import orjson
import pytest
from msgspec.structs import replace

from simharness.cli.main import main
from simharness.simulator.plugins import registry
from simharness.simulator.plugins.overrides import Overrides
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.stateful.seeded_examples import SeededExamples, property_named
from simharness.support.errors import InputError
from simharness.sweep.scenario_targets import FileTarget
from simharness.sweep.target import Totals
from simharness.sweep.task import TWICE_EVERY
from tests.cli.support import BREAKS, HOLDS, Terminal
from tests.documents import ROOT
from tests.search.shrink.test_shrinker import noisy

SPACE = "healthy_cluster"
"""A quick one."""

BROKEN = "--bug=OWN_PAUSE_COUNTED"


def sweep(*words: str) -> int:
    return main(["sweep", *words])


def rows_in(path: Path) -> list[dict]:
    return [orjson.loads(line) for line in path.read_bytes().splitlines()[1:]]


def echo_file(path: Path, assertion: str, **changes: Any) -> Path:
    """A scenario file in which some seeds fail: how many messages are lost depends on the seed."""
    scenario = replace(noisy(), mutations=(), snapshots=(), assertions=(), **changes)
    scenario = replace(scenario, default_link=replace(scenario.default_link, loss_prob_ppm=500_000))
    path.write_text(emit(scenario) + "\n" + assertion)
    return path


# --- the scenario of a seed ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", [name for name in registry.names("properties") if "_under_" not in name])
@pytest.mark.slow
@pytest.mark.nightly
def test_a_space_is_a_function_of_the_seed(name: str) -> None:
    """Every space: the same scenario each time, another for another seed, a file that loads."""
    examples = SeededExamples(name, property_named(name))
    scenario = examples.example(5).scenario
    assert scenario == examples.example(5).scenario != examples.example(6).scenario
    assert loads(emit(scenario), KINDS, name=name) == scenario
    assert scenario.assertions


def test_unknown_names_are_refused_with_the_choices() -> None:
    """A property, a space: the error names what there is."""
    with pytest.raises(InputError, match=r"choose from .*gossip_flap"):
        property_named("nonesuch")


# --- rows ------------------------------------------------------------------------------------------------------------------


def test_rows_of_a_file_vary_its_seed() -> None:
    """The file's scenario under each seed; verdicts, first evidence and effects are counted."""
    target = FileTarget("noisy.toml", Overrides(), noisy())
    row = target.row(3, {})
    assert (row["seed"], row["outcome"], row["failed"][0]) == (3, "Fail", "event_count")
    assert row["verdicts"] == {"Fail": 2, "Pass": 1}
    assert set(row["faults"]) == {"loss_burst", "partition", "peer_kill", "heal"}
    assert row["digest"] != target.row(4, {})["digest"]


def test_totals_keep_the_first_failing_row_and_silent_faults() -> None:
    """The lowest seed that failed, and fault kinds without any effect."""
    totals = Totals(
        {"seed": seed, "case": {}, "digest": "", "outcome": outcome, "faults": {"heal": 0, "partition": seed}}
        for seed, outcome in enumerate(("Pass", "Fail", "Diverged", "Fail"))
    )
    assert [row["seed"] for row in totals.failing] == [1, 2, 3]
    assert totals.faults_without_effect == ("heal",)


@pytest.mark.slow
def test_lost_determinism_is_seen(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """One seed in twenty runs twice; member order that changes within a process fails the sweep, and the first line says so."""
    assert TWICE_EVERY == 20
    rows = tmp_path / "rows"
    code = sweep(SPACE, "--seeds", "40", "--jobs", "1", "--bug", "UNORDERED_MEMBERS", "--out", str(rows))
    assert code == 1
    assert rows_in(rows)[0]["outcome"] == "Diverged"
    first = capsys.readouterr().out.splitlines()[0]
    assert first.startswith("lost determinism")
    assert "UNORDERED_MEMBERS" in first


# --- the command -------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_the_same_rows_for_any_number_of_processes(tmp_path: Path) -> None:
    """Bytes of the row file for one process, two and three."""
    files = [tmp_path / str(jobs) for jobs in (1, 2, 3)]
    for file in files:
        assert sweep(SPACE, "--seeds", "10..22", "--jobs", file.name, "--out", str(file)) == 0
    one, *others = (file.read_bytes() for file in files)
    assert [row["seed"] for row in rows_in(files[0])] == list(range(10, 22))
    assert others == [one, one]


@pytest.mark.slow
def test_a_torn_file_is_taken_up(tmp_path: Path) -> None:
    """Cut in the middle of a line, at a line end, to nothing: the rest is computed, nothing twice, the same bytes."""
    whole, cut = tmp_path / "whole", tmp_path / "cut"
    sweep(SPACE, "--seeds", "0..5", "--jobs", "1", "--out", str(whole))
    data = whole.read_bytes()
    second_line_end = data.index(b"\n", data.index(b"\n") + 1) + 1
    for length in (0, 20, second_line_end, second_line_end + 1, second_line_end + 40):
        cut.write_bytes(data[:length])
        assert sweep(SPACE, "--seeds", "0..5", "--jobs", "1", "--out", str(cut)) == 0
        assert cut.read_bytes() == data


@pytest.mark.slow
def test_a_finished_sweep_computes_nothing_and_may_grow(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Asked again it reports the same; asked for more it goes on; asked for less it counts only that."""
    file = tmp_path / "rows"
    reports = []
    for seeds in ("0..3", "0..3", "0..5", "0..2"):
        sweep(SPACE, "--seeds", seeds, "--jobs", "1", "--out", str(file), "--json")
        reports.append(orjson.loads(capsys.readouterr().out))
    assert [report["seeds"] for report in reports] == [3, 3, 5, 2]
    assert [report.pop("resumed") for report in reports] == [0, 3, 3, 2]
    assert reports[0] == reports[1]
    assert [row["seed"] for row in rows_in(file)] == [0, 1, 2, 3, 4]


@pytest.mark.slow
def test_killed_and_taken_up(tmp_path: Path) -> None:
    """SIGKILL while rows are being written; the next call completes the file to what an undisturbed sweep writes."""
    calm, hard = tmp_path / "calm", tmp_path / "hard"
    words = [sys.executable, "-m", "simharness", "sweep", SPACE, "--seeds", "0..24", "--jobs", "2", "--out", str(hard)]
    process = subprocess.Popen(words, cwd=ROOT, start_new_session=True)
    while not hard.exists() or hard.read_bytes().count(b"\n") < 3:
        assert process.poll() is None
        time.sleep(0.01)
    os.killpg(process.pid, signal.SIGKILL)
    process.wait()
    hard.write_bytes(hard.read_bytes() + b'{"space":"hea')
    for file in (calm, hard):
        assert subprocess.run([*words[:-3], "1", "--out", str(file)], cwd=ROOT, check=False).returncode in (0, 3)
    assert hard.read_bytes() == calm.read_bytes()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "second"),
    [
        ((SPACE, "--seeds", "0..2"), ("pause_excused", "--seeds", "0..2")),
        ((SPACE, "--seeds", "0..2"), (SPACE, "--seeds", "1..3")),
        (("pause_excused", "--seeds", "0..2"), ("pause_excused", "--seeds", "0..4", BROKEN)),
    ],
)
def test_a_foreign_row_file_is_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], first: tuple[str, ...], second: tuple[str, ...]
) -> None:
    """Another space, other seeds, other code or options: rows are not mixed; the file stays as it is."""
    file = tmp_path / "rows"
    sweep(*first, "--jobs", "1", "--out", str(file))
    before = file.read_bytes()
    assert sweep(*second, "--jobs", "1", "--out", str(file)) == 2
    assert "does not belong to this sweep" in capsys.readouterr().err
    assert file.read_bytes() == before


@pytest.mark.parametrize(
    ("change", "line", "why"),
    [
        (lambda lines: [lines[0], lines[1].replace(b'"outcome":"', b'"outcome":"X')], 2, "Invalid enum value"),
        (lambda lines: [lines[0], lines[2]], 2, "it does not hold seed 0"),
        (lambda lines: [lines[0], lines[1], lines[2][:-28]], 3, "it is not JSON"),
        (lambda lines: [lines[0], lines[1].replace(b'"digest":"', b'"digest":"0')], 2, "rerunning its seed"),
        (lambda lines: [b"words of somebody else"], 1, "it is not a sweep header"),
    ],
)
@pytest.mark.slow
def test_a_row_that_was_changed_is_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], change: Any, line: int, why: str
) -> None:
    """Edited, taken out from between others, cut off: the error names the line; the file stays as it is."""
    file = tmp_path / "rows"
    words = (SPACE, "--seeds", "0..3", "--jobs", "1", "--out", str(file))
    sweep(*words)
    file.write_bytes(b"\n".join([*change(file.read_bytes().splitlines()), b'{"space":"t']))
    before = file.read_bytes()
    capsys.readouterr()
    assert sweep(*words) == 2
    assert f"line {line} does not belong to this sweep: {why}" in capsys.readouterr().err
    assert file.read_bytes() == before


@pytest.mark.slow
def test_a_file_without_a_whole_line_is_kept(tmp_path: Path) -> None:
    """What does not begin as a row does is somebody else's, and is not cut away as a torn line."""
    file = tmp_path / "notes"
    file.write_bytes(b"words")
    assert sweep(SPACE, "--seeds", "0..3", "--jobs", "1", "--out", str(file)) == 2
    assert file.read_bytes() == b"words"


@pytest.mark.slow
def test_a_failing_seed_is_named_written_and_shrunk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The first failing seed, a line that replays it, and a smaller file on request; both files fail again."""
    monkeypatch.chdir(tmp_path)
    file = echo_file(tmp_path / "lossy.toml", BREAKS, duration_ns=10_000_000_000)
    assert sweep(str(file.name), "--seeds", "0..3", "--jobs", "1") == 1
    out = capsys.readouterr().out
    assert out.startswith("violation")
    assert "first        seed 0: a0 event_count" in out
    assert "replay       simharness run .simharness/sweeps/lossy-0.toml" in out
    assert sweep(str(file.name), "--seeds", "0..3", "--jobs", "1", "--shrink") == 1
    replay = capsys.readouterr().out.splitlines()[-1].split()[1:]
    assert replay[-1].endswith("lossy-0-shrunk.toml")
    for written in ("lossy-0.toml", "lossy-0-shrunk.toml"):
        assert main(["run", f".simharness/sweeps/{written}"]) == 1
    assert (
        Path(".simharness/sweeps/lossy-0-shrunk.toml").stat().st_size
        < Path(".simharness/sweeps/lossy-0.toml").stat().st_size
    )


@pytest.mark.slow
def test_a_failure_of_a_check_is_written_and_shrunk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A check is part of the scenario file: `sweep`, `shrink` and `run` judge it alike."""
    monkeypatch.chdir(tmp_path)
    # Without the model, which would fail before the check.
    Path("calm.py").write_text(
        "from functools import partial\n"
        "import simharness as sim\n"
        "from simharness.systems.swim import checks; from simharness.systems.swim import strategies\n"
        "class Calm(sim.SimulationMachine):\n"
        "    scenarios = sim.space(partial(strategies.swim_cluster, duration_ms=3_000), peers=[3], latency_ms=[20])\n"
        "    assertions = (checks.healthy_cluster,)\n"
    )
    assert sweep("calm.py::Calm", "--seeds", "0..2", "--jobs", "1", "--shrink", "--bug=ACK_DISPATCHED_AS_PING") == 1
    out = capsys.readouterr().out
    assert "healthy_cluster" in out
    (words,) = [line.split()[2:] for line in out.splitlines() if line.startswith("replay")]
    assert main(words) == 1
    assert "healthy_cluster" in capsys.readouterr().out


@pytest.mark.parametrize(
    "words",
    [
        ("nonesuch", "--seeds", "0..3"),
        ("mesh_under_fault", "--seeds", "0..3"),
        (SPACE, "--seeds", "3..3"),
        (SPACE, "--seeds", "5..3"),
        (SPACE, "--seeds=-1..3"),
        (SPACE, "--seeds", "0..3..5"),
        (SPACE, "--seeds", "x"),
        (SPACE, "--seeds", f"0..{2**64 + 1}"),
        (SPACE, "--seeds", "0..3", "--bug", "NONESUCH"),
        (SPACE, "--seeds", "0..3", "--option", "swim.profile=nonesuch"),
        ("missing.toml", "--seeds", "0..3"),
        (SPACE,),
        (SPACE, "--seed", "1", "--seeds", "0..3"),
        (SPACE, "--seeds", "0..3", "--shard", "2/2"),
        (SPACE, "--seed", "0", "--shard", "1/2"),
        (SPACE, "--seeds", "0..3", "--trace"),
        (SPACE, "--seeds", "0..3", "--merge", "rows"),
    ],
)
def test_bad_input(words: tuple[str, ...], capsys: pytest.CaptureFixture[str]) -> None:
    """Exit code 2 and one structured error."""
    assert sweep(*words, "--jobs", "1") == 2
    assert capsys.readouterr().err.count("rule: ") == 1


def test_one_run_is_traced_and_written(simharness: Terminal) -> None:
    """The file of a seed gives the same events as the seed."""
    first = simharness("sweep", SPACE, "--seed", "3", "--trace", "--emit", "x.toml", "--json").json
    seed = loads(Path("x.toml").read_text("utf-8"), KINDS).seed
    second = simharness("sweep", "x.toml", "--seed", str(seed), "--trace", "--json").json
    assert first["trace"] == second["trace"] != []


def test_the_required_counters_of_a_property(simharness: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    """`--fail-unreached` requires what `--sim-fail-unreached` does."""
    monkeypatch.setattr(property_named(SPACE), "requires", ("event:MessageSent", "event:Never"))
    said = simharness("sweep", SPACE, "--seed", "3", "--fail-unreached", "--json")
    assert (said.code, said.json["uncovered"]) == (3, ["no event:Never"])


@pytest.mark.slow
def test_exit_codes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """0 clean, 1 a violation, 3 only Inconclusive left or a fault that never had an effect."""
    monkeypatch.chdir(tmp_path)
    held = echo_file(tmp_path / "held.toml", HOLDS)
    assert sweep(str(held), "--seeds", "0..3", "--jobs", "1") == 0
    idle = echo_file(
        tmp_path / "idle.toml", '[[assertions]]\nkind = "message_size_bounded"\nmessage_kind = "X"\nmax_bytes = 1\n'
    )
    assert sweep(str(idle), "--seeds", "0..3", "--jobs", "1") == 3
    silent = tmp_path / "silent.toml"
    silent.write_text(held.read_text() + '\n[[mutations]]\nkind = "heal"\nat_ns = 1\n')
    assert sweep(str(silent), "--seeds", "0..3", "--jobs", "1") == 3


@pytest.mark.slow
def test_a_library_property_with_rules_can_be_swept(capsys: pytest.CaptureFixture[str]) -> None:
    assert sweep("mesh_under_faults", "--seeds", "0..12", "--jobs", "1") == 0  # enough for each fault to have an effect
    assert "12 Pass" in capsys.readouterr().out


def test_an_inconclusive_seed_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    echo_file(
        tmp_path / "idle.toml", '[[assertions]]\nkind = "message_size_bounded"\nmessage_kind = "X"\nmax_bytes = 1\n'
    )
    assert sweep("idle.toml", "--seeds", "0..3", "--jobs", "1") == 3
    said = capsys.readouterr().out
    assert said.startswith("inconclusive idle.toml")
    assert "undecided    seed " in said
    assert "no message of the kind `X` was sent. Check that name" in said.partition("\nreason ")[2]


def test_merge_refuses_dask_without_an_address(capsys: pytest.CaptureFixture[str]) -> None:
    assert sweep(SPACE, "--seeds", "0..3", "--merge", "rows", "--dask") == 2
    assert "does nothing with --merge" in capsys.readouterr().err
