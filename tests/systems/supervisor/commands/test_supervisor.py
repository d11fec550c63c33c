"""`simharness supervisor`: batches that add up and go on, failures that replay and shrink, exit codes."""

from pathlib import Path

import pytest

from simharness.systems.supervisor.world.batch import Tally, Task, run_block, total
from tests.cli.support import Terminal

ONE_JOB = ("--jobs", "1")


def test_a_clean_batch_exits_with_0_and_an_uncovered_one_with_3(simharness: Terminal) -> None:
    """Four seeds are clean, and far too few to have seen everything."""
    argv = ("supervisor", "batch", "--seeds", "0..4", "--shape", "slurm", "--json", *ONE_JOB)
    said = simharness(*argv)
    assert (said.code, said.json["runs"], said.json["breaches"]) == (0, {"slurm": 4}, [])
    said = simharness(*argv, "--coverage")
    assert said.code == 3
    assert "outcome_lost" in said.json["uncovered"]["slurm"]
    assert [*said.json] == ["task", *Tally.__struct_fields__, "uncovered", "seconds"]


def test_a_violation_says_so_first_and_names_its_replay(simharness: Terminal) -> None:
    """The bugs come first, then the verdict, then invariant, place, last steps and both commands."""
    said = simharness("supervisor", "batch", "--seed", "0", "--shape", "slurm", "--bug", "ungated_start", *ONE_JOB)
    assert said.code == 1
    lines = said.out.splitlines()
    assert lines[0] == "bugs switched on: UNGATED_START"
    assert lines[1].startswith("violation")
    assert lines[2].startswith("invariant 4: ")
    assert "    simharness supervisor minimise --seed 0 --shape slurm --bug UNGATED_START" in lines
    traced = simharness("supervisor", "batch", "--seed", "0", "--shape", "slurm", "--trace", "--bug", "UNGATED_START")
    assert traced.code == 1
    *_, cause, violation, _ = traced.out.splitlines()
    assert cause.endswith("1/1/1 is created")
    assert "VIOLATION    invariant 4: 1/1/1 is open, but no Open was ever sent for it" in violation


def test_a_trace_names_causes(simharness: Terminal) -> None:
    """It has events, calls, faults and changes of objects, and no step without an effect."""
    out = simharness("supervisor", "batch", "--seed", "4", "--shape", "slurm", "--trace").out
    for says in (
        "sup0         record 2: submission_authorised n=1 resume=0 why=first",
        "sup0.0       sends Start 1/1",
        "fault        power cut of the machine with the record",
        "env          1/1/1 goes from pending to running",
    ):
        assert says in out
    assert "Sleep" not in out
    assert "FsWrite" not in out


def test_a_failing_seed_shrinks_to_a_file(simharness: Terminal, tmp_path: Path) -> None:
    """The minimised schedule is short, and the file has no bug in it; its header names the one that found it."""
    out = str(tmp_path / "small.toml")
    argv = ("--seed", "0", "--shape", "slurm", "--bug", "UNGATED_START", "--out", out, "--json")
    said = simharness("supervisor", "minimise", *argv)
    assert said.code == 0
    assert 0 < said.json["size"] <= 12 < said.json["before"]
    text = Path(out).read_text("utf-8")
    assert "# expected: pass-now" in text
    assert "invariant 4 at seed 0 in the shape slurm, found with UNGATED_START, minimised" in text
    assert "bugs" not in text


def test_the_line_that_minimise_prints_shows_the_failure(simharness: Terminal) -> None:
    """Parents are made; the printed command fails with the same invariant, without the bug it passes; once more is no harm."""
    argv = (
        "supervisor",
        "minimise",
        "--seed",
        "0",
        "--shape",
        "slurm",
        "--bug",
        "ungated_start",
        "--out",
        "a/b.toml",
    )
    said = simharness(*argv)
    assert said.code == 0
    (line,) = [line.split()[2:] for line in said.out.splitlines() if line.startswith("replay ")]
    assert line == ["supervisor", "replay", "--from", "a/b.toml", "--bug", "UNGATED_START"]
    said = simharness(*line)
    assert (said.code, said.out.splitlines()[0]) == (1, "bugs switched on: UNGATED_START")
    assert said.out.splitlines()[2].startswith("invariant 4: ")
    assert simharness(*line, "--json").json["violated"] == "4"
    said = simharness(*line[:4])
    assert (said.code, said.out.split()[0]) == (0, "clean")
    assert simharness(*argv).code == 0


@pytest.mark.parametrize("out", ["notes", "link", "folder", "notes/x.toml", "/dev/full"])
def test_minimise_destroys_nothing(simharness: Terminal, monkeypatch: pytest.MonkeyPatch, out: str) -> None:
    """A file of somebody else, a link to it, a directory, a device: refused before anything is run, and left as they are."""
    monkeypatch.setattr("simharness.systems.supervisor.commands.seed.run_seed", None)
    Path("notes").write_text("mine", "utf-8")
    Path("link").symlink_to("notes")
    Path("folder").mkdir()
    before = simharness.tree()
    argv = ("--seed", "0", "--shape", "slurm", "--bug", "ungated_start", "--out", out)
    said = simharness("supervisor", "minimise", *argv)
    assert (said.code, said.err.splitlines()[0]) == (2, f"file: {out}")
    assert (simharness.tree(), Path("link").is_symlink()) == (before, True)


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
        (("minimise", "--seed", "1", "--shape", "slurm", "--jobs", "2"), "(arguments)"),
        (("minimise", "--shape", "slurm"), "(arguments)"),
        (("batch", "--seed", "1", "--common"), "--common"),
        (("batch", "--seed", "1", "--from", "x"), "(arguments)"),
        (("batch", "--merge", "x", "--twice"), "--twice"),
        (("batch", "--seed", "1", "--trace", "--twice"), "--twice"),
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


def test_shards_add_up_and_a_stopped_batch_goes_on(simharness: Terminal, tmp_path: Path) -> None:
    """Two shards merge to the batch; a file that was cut off in a line is taken up where it is whole."""
    argv = ("supervisor", "batch", "--seeds", "0..7", "--shape", "slurm", "--json", *ONE_JOB)
    whole = simharness(*argv).json
    files = []
    for shard in ("0/2", "1/2"):
        files.append(str(tmp_path / shard[0]))
        assert simharness(*argv, "--shard", shard, "--out", files[-1]).code == 0
    both = simharness("supervisor", "batch", "--merge", *files, "--json").json
    assert [both[key] for key in ("runs", "counters", "digest", "steps")] == [
        whole[key] for key in ("runs", "counters", "digest", "steps")
    ]
    path = Path(files[0])
    data = path.read_bytes()
    path.write_bytes(data[:-20])
    assert simharness(*argv, "--shard", "0/2", "--out", files[0]).code == 0
    assert path.read_bytes() == data
    path.write_bytes(data.replace(b'"steps":', b'"steps":1'))
    for words in ((*argv, "--shard", "0/2", "--out", files[0]), ("supervisor", "batch", "--merge", *files)):
        said = simharness(*words)
        assert (said.code, "line 2" in said.err, "its checksum does not fit" in said.err) == (2, True, True)
    path.write_bytes(b"words")
    assert (simharness(*argv, "--out", files[0]).code, path.read_bytes()) == (2, b"words")
    path.write_bytes(data)
    assert simharness(*argv, "--out", files[0]).code == 2
    assert simharness("supervisor", "batch", "--merge", files[0]).code == 2


@pytest.mark.parametrize(
    "argv",
    [
        ("batch",),
        ("batch", "--seed", "1", "--seeds", "0..2"),
        ("batch", "--seeds", "2..1"),
        ("batch", "--seed", "1", "--shape", "pbs"),
        ("batch", "--seed", "1", "--bug", "nothing"),
        ("batch", "--seed", "1", "--shard", "2/2"),
        ("minimise", "--seed", "1"),
        ("minimise", "--seed", "1", "--shape", "slurm"),
        ("replay", "--seeds", "0..2", "--shape", "slurm"),
    ],
)
def test_bad_input_exits_with_2(simharness: Terminal, argv: tuple[str, ...]) -> None:
    """Each is one structured error; nothing runs."""
    said = simharness("supervisor", *argv)
    assert said.code == 2
    assert "rule: " in said.err


def test_blocks_of_any_cut_add_up() -> None:
    """Digest and counters do not depend on how seeds were dealt out."""
    whole = Task(first=3, last=9, shapes=("kubeflow",))
    parts = [Task(first=3, last=9, shapes=("kubeflow",), index=i, shards=3) for i in range(3)]
    dealt = total(run_block(part, block) for part in parts for block in part.blocks())
    assert dealt == total(run_block(whole, block) for block in whole.blocks())
    assert sorted(seed for part in parts for block in part.blocks() for seed in part.seeds(block)) == [*range(3, 9)]


def test_blocks_are_counted_without_making_them() -> None:
    """The file of a batch may state any number of seeds."""
    for first, last, shards in ((0, 0, 1), (0, 1, 1), (3, 103, 1), (3, 104, 1), (0, 701, 3), (9, 2, 1)):
        task = Task(first=first, last=last, shards=shards)
        assert task.block_count == len([*task.blocks()])
    assert Task(first=0, last=2**64, shapes=("slurm",)).block_count == -(-(2**64) // 100)
