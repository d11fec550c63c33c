"""`simharness sweep supervisor` and `simharness supervisor replay`."""

from pathlib import Path

import pytest

from simharness.sweep.task import Task
from tests.cli.support import Terminal

SWEEP = ("sweep", "supervisor", "--jobs", "1")
SLURM = "--option=supervisor.shape=slurm"
BROKEN = (*SWEEP, "--seed", "0", SLURM, "--bug", "ungated_start")


def printed_command(out: str, label: str) -> list[str]:
    """Return the arguments of the command in a line of the summary."""
    (words,) = [line.split()[2:] for line in out.splitlines() if line.startswith(f"{label} ")]
    return words


def test_a_clean_sweep_exits_with_0_and_an_uncovered_one_with_3(simharness: Terminal) -> None:
    """Four seeds are clean, and far too few to have seen everything."""
    argv = (*SWEEP, "--seeds", "0..4", SLURM, "--json")
    said = simharness(*argv)
    assert (said.code, said.json["runs"], said.json["first_failing"], said.json["uncovered"]) == (0, 4, None, None)
    said = simharness(*argv, "--fail-unreached")
    assert (said.code, "no outcome_lost (slurm)" in said.json["uncovered"]) == (3, True)
    common = simharness(*argv, "--fail-unreached", "--option=supervisor.coverage=common").json["uncovered"]
    assert common
    assert "no outcome_lost (slurm)" not in common


def test_a_violation_says_so_first_and_names_its_replay(simharness: Terminal) -> None:
    """The first line has the verdict and the bugs. The printed commands show the same violation."""
    said = simharness(*BROKEN)
    headline = said.out.splitlines()[0]
    assert (said.code, headline.split()[0], headline.endswith("switched on: UNGATED_START")) == (1, "violation", True)
    assert "first        seed 0, slurm: invariant 4: " in said.out
    traced = simharness(*printed_command(said.out, "trace"))
    *_, cause, violation = traced.out.partition("\nviolation")[0].splitlines()
    assert (traced.code, cause.endswith("1/1/1 is created")) == (1, True)
    assert "VIOLATION    invariant 4: 1/1/1 is open, but no Open was ever sent for it" in violation
    assert simharness(*printed_command(said.out, "replay"), "--json").json["violated"] == "4"


@pytest.mark.slow
@pytest.mark.parametrize("size", ["drawn", "mixed"])
def test_the_emitted_file_is_the_run(simharness: Terminal, size: str) -> None:
    """Also that of a large world."""
    simharness(*SWEEP, "--seed", "1", SLURM, f"--option=supervisor.size={size}", "--emit", "x.toml", "--out", "rows")
    replayed = simharness("supervisor", "replay", "--from", "x.toml", "--json").json
    assert f'"digest":"{replayed["hashes"][0]}"' in Path("rows").read_text("utf-8")


def test_each_second_mixed_world_is_large() -> None:
    """It has the maximum of steps and supervisors."""
    worlds = Task("supervisor", options=("supervisor.size=mixed",)).target()
    profiles = [worlds.run_world(seed, {"shape": "slurm"}).profile for seed in (0, 1, 3)]
    sizes = [(profile.steps, profile.supervisors, profile.lock) for profile in profiles]
    assert sizes[0] != sizes[1] == sizes[2] == (1_200, 3, "everyone")


def test_a_trace_names_causes(simharness: Terminal) -> None:
    """It has events, calls, faults and changes of objects, and no step without an effect."""
    out = simharness(*SWEEP, "--seed", "2", SLURM, "--trace").out
    for says in (
        "sup0         record 2: submission_authorised n=1 resume=0 why=first",
        "sup0.0       sends Start 1/1",
        "fault        power cut of the machine with the record",
        "env          1/1/1 goes from pending to running",
    ):
        assert says in out
    assert "Sleep" not in out
    assert "FsWrite" not in out


def test_a_failing_seed_shrinks_to_a_file(simharness: Terminal) -> None:
    """The file has no bug in it; its header names the bug. The printed command fails, and passes without the bug."""
    replay = printed_command(simharness(*BROKEN, "--shrink").out, "replay")
    text = Path(replay[3]).read_text("utf-8")
    assert "# expected: pass-now" in text
    assert "invariant 4 at seed 0 in the shape slurm, found with UNGATED_START, minimised" in text
    assert "bugs" not in text
    said = simharness(*replay)
    assert (said.code, said.out.splitlines()[0]) == (1, "bugs switched on: UNGATED_START")
    assert said.out.splitlines()[2].startswith("invariant 4: ")
    said = simharness(*replay[:4])
    assert (said.code, said.out.split()[0]) == (0, "clean")


@pytest.mark.parametrize(
    ("argv", "field"),
    [
        (("replay", "--seed", "1", "--shape", "slurm", "--twice"), "(arguments)"),
        (("replay", "--seed", "1", "--shape", "slurm", "--out", "x"), "(arguments)"),
        (("replay", "--seed", "1", "--shape", "slurm", "--trace"), "--trace"),
        (("replay", "--from", "x", "--shape", "slurm"), "--shape"),
        (("replay", "--from", "x", "--seed", "1"), "--seed"),
        (("replay",), "(arguments)"),
        (("replay", "--seed", "1"), "--shape"),
    ],
)
def test_an_option_that_would_do_nothing_is_refused(simharness: Terminal, argv: tuple[str, ...], field: str) -> None:
    """So is one that is missing: the field is its name."""
    said = simharness("supervisor", *argv)
    assert (said.code, said.err.splitlines()[1]) == (2, f"field: {field}")
    assert simharness.tree() == {}


def test_a_seed_replays(simharness: Terminal) -> None:
    """Twice, and from its recorded schedule."""
    said = simharness("supervisor", "replay", "--seed", "1", "--shape", "kubeflow", "--json")
    assert (said.code, said.json["equal"], len(set(said.json["hashes"]))) == (0, True, 1)


@pytest.mark.slow
def test_shards_add_up(simharness: Terminal) -> None:
    """Two shards merge to the whole sweep. A missing, repeated, unfinished or foreign shard is refused."""
    argv = ("sweep", "supervisor", "--seeds", "3..8", SLURM, "--json")
    for index in "01":
        assert simharness(*argv, "--jobs", "1", "--shard", f"{index}/2", "--out", index).code == 0
    assert simharness(*argv, "--merge", "1", "0").json == simharness(*argv, "--jobs", "1").json
    for words in (("--merge", "0"), ("--merge", "0", "0"), ("--twice", "--merge", "0", "1"), ("--out", "0")):
        assert simharness(*argv, *words).code == 2
    *lines, last = Path("0").read_bytes().splitlines(keepends=True)
    for data, rule in (
        (b"".join(lines), "the shard is not finished"),
        (b"".join([*lines, last[:-20]]), "it is truncated"),
        (b"".join([*lines, last]).replace(b'"sources":"', b'"sources":"0'), "different code"),
    ):
        Path("0").write_bytes(data)
        said = simharness(*argv, "--merge", "0", "1")
        assert (said.code, rule in said.err) == (2, True)


@pytest.mark.slow
def test_rows_on_a_cluster_are_those_of_one_process(simharness: Terminal) -> None:
    """Byte for byte."""
    pytest.importorskip("distributed")
    simharness(*SWEEP, "--seeds", "0..10", "--out", "alone")
    simharness("sweep", "supervisor", "--seeds", "0..10", "--jobs", "2", "--out", "cluster", "--dask")
    alone, cluster = (Path(name).read_bytes() for name in ("alone", "cluster"))
    assert (cluster, cluster.count(b"\n")) == (alone, 21)


@pytest.mark.parametrize(
    "argv",
    [
        (*SWEEP, "--seed", "1", "--option=supervisor.shape=pbs"),
        (*SWEEP, "--seed", "1", "--option=supervisor.shap=slurm"),
        (*SWEEP, "--seed", "1", "--option=supervisor.size=drawn", "--option=supervisor.size=mixed"),
        (*SWEEP, "--seed", "1", "--bug", "nothing"),
        (*SWEEP, "--seed", "1", "--trace"),
        ("supervisor", "replay", "--seeds", "0..2", "--shape", "slurm"),
    ],
)
def test_bad_input_exits_with_2(simharness: Terminal, argv: tuple[str, ...]) -> None:
    """Each is one structured error; nothing runs."""
    said = simharness(*argv)
    assert (said.code, "rule: " in said.err) == (2, True)
