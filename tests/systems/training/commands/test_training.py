"""`simharness training`: scenarios with and without bugs, the report from a file, cross-check, findings."""

import subprocess
import sys
from pathlib import Path

import msgspec
import orjson
import pytest

from simharness.systems.training.report import report as reports
from tests.cli.support import Terminal, environment
from tests.cli.test_json import documented, shape
from tests.documents import ROOT
from tests.systems.training.report.reports import small

OWN = str(ROOT / "scenarios" / "training" / "clean_own.toml")
SERVER = str(ROOT / "scenarios" / "training" / "clean_own_ps.toml")
MESH = str(ROOT / "scenarios" / "smoke" / "mesh3.toml")
DDP = str(ROOT / "tests/systems/training/report/data/ddp.json")


@pytest.mark.slow
def test_scenarios(simharness: Terminal) -> None:
    """A clean run passes; with a bug the first line names it, the exit code is 1, and the run says when it broke."""
    said = simharness("training", "scenarios", OWN)
    assert said.code == 0
    heading, line = said.out.splitlines()
    assert heading == "1 to 6: the invariants, + Pass, X Fail, ? Inconclusive, - not asked"
    assert line.split()[:4] == ["Pass", "clean_own", "ring", "++++++"]
    assert said.err.splitlines() == [f"simharness: {OWN}"], "who waits in a pipe sees what runs"
    said = simharness("training", "scenarios", "--bug", "unweighted_mean", SERVER, "--bug", "UNWEIGHTED_MEAN")
    assert said.code == 1
    assert said.out.splitlines()[0] == "bugs switched on: UNWEIGHTED_MEAN"
    assert "broke at step 2, 0.0" in said.out
    assert "at hub: train_update_matches_reference" in said.out


@pytest.mark.slow
def test_scenarios_as_json(simharness: Terminal) -> None:
    """The document's form; null where nothing broke."""
    said = simharness("training", "scenarios", OWN, "--bug", "UNWEIGHTED_MEAN", "--json")
    assert said.code == 1
    assert shape(said.json) == documented("training")
    said = simharness("training", "scenarios", SERVER, "--json")
    assert said.json["runs"][0]["broken"] is None


@pytest.mark.parametrize(
    ("words", "field"),
    [
        (("scenarios", "nowhere"), "field: NAME\nrule: neither a file nor a scenario"),
        (("scenarios", "nowhere.toml"), "(io)"),
        (("scenarios", "."), "field: NAME\nrule: is a directory; name its scenario files"),
        (("scenarios",), "scenarios/training is not a directory here: go to where it is, or name scenario files"),
        (("scenarios", MESH), f"file: {MESH}\nfield: peers\nrule: is not a training job"),
        (
            ("scenarios", OWN, "--bug", "NOPE"),
            "field: --bug\nrule: unknown bug 'NOPE'; choose from UNWEIGHTED",
        ),
        (
            ("scenarios", OWN, "--bug", "dup_push"),
            f"--bug\nrule: {OWN} is of strategy 'ring', which has no code for DUP",
        ),
        (("scenarios", OWN, "--out", "x"), "unrecognized arguments"),
        (("scenarios", "--from", "x", OWN), "unrecognized arguments"),
        (("bench", "foo"), "unrecognized arguments: foo"),
        (("report", "--from", "x", OWN), "field: NAME\nrule: does nothing with --from"),
        (("report", "--from", "x", "--sweep", "nope"), "field: --sweep"),
        (("report", "--from", "x", "--bugs", "empty.json"), "field: --bugs"),
        (("report", "--from", "x", "--quick"), "field: --quick"),
        (("report", OWN, SERVER, OWN), "field: NAME\nrule: has the bare name of"),
        (("crosscheck", "--from", DDP, "--out", "x"), "field: --out"),
        (("nothing",), "invalid choice: 'nothing'"),
        ((), "the following arguments are required: ACTION"),
        (("crosscheck", "--from", OWN), "(root)"),
        (("report", "--from", DDP), "(root)"),
        (("report", OWN), "(name)"),
        (("report", OWN, "--bugs", DDP), "field: (rows)\nrule: "),
    ],
)
def test_bad_input(simharness: Terminal, words: tuple[str, ...], field: str) -> None:
    """Refused with code 2, in the three-line form."""
    said = simharness("training", *words)
    assert said.code == 2
    assert field in said.err


@pytest.mark.slow
def test_an_own_file_needs_no_header(simharness: Terminal) -> None:
    """What opens a shipped scenario is nothing that a scenario of one's own must have (docs/reference/scenario.md)."""
    text = ROOT.joinpath("scenarios/training/clean_own.toml").read_text("utf-8")
    simharness.directory.joinpath("own.toml").write_text(text[text.index("name = ") :])
    said = simharness("training", "scenarios", "own.toml")
    assert said.code == 0, said
    assert said.out.splitlines()[1].split()[1:3] == ["own", "ring"]


@pytest.mark.slow
def test_a_bare_name(simharness: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    """Where the scenarios are, their bare names will do; options and names come in any order."""
    monkeypatch.chdir(ROOT)
    said = simharness("training", "--json", "scenarios", "--bug", "UNWEIGHTED_MEAN", "clean_own")
    assert (said.code, said.json["runs"][0]["name"]) == (1, "clean_own")
    said = simharness("training", "scenarios", "clean")
    assert "scenarios/training, which are clean_five, clean_five_ps, clean_own" in said.err


@pytest.mark.parametrize("made", ["file", "link", "directory"])
def test_foreign_files_stay(simharness: Terminal, made: str) -> None:
    """What training did not write is not written over, and that is said before anything is run."""
    place = simharness.directory.joinpath("d")
    for name in ("report.json", "index.html", "emit.toml", "record.json"):
        place.mkdir(exist_ok=True)
        if made == "file":
            place.joinpath(name).write_text("mine")
        elif made == "link":
            place.joinpath(name).symlink_to("/dev/null")
        else:
            place.joinpath(name).mkdir()
        case = ("--seed", "1", "--option=training.strategy=ps", "--option=training.policy=own", "--emit", f"d/{name}")
        words = {
            "emit.toml": ("sweep", "training", *case),
            "record.json": ("training", "crosscheck", "--out", "d/record.json"),
        }.get(name, ("training", "report", "--out", "d"))
        before = simharness.tree()
        said = simharness(*words)
        assert (said.code, f"file: d/{name}" in said.err) == (2, True), said
        assert "exists and was not written by" in said.err
        assert simharness.tree() == before
        place.joinpath(name).rmdir() if made == "directory" else place.joinpath(name).unlink()


@pytest.mark.slow
def test_a_report_from_a_file(simharness: Terminal) -> None:
    """Rendered without running, twice the same bytes; a failing run makes the exit code 1."""
    simharness.directory.joinpath("r.json").write_bytes(reports.encode(small()))
    said = simharness("training", "report", "--from", "r.json", "--out", "one")
    assert said.code == 1
    assert "written      one/index.html" in said.out
    simharness("training", "report", "--from", "one/report.json", "--out", "two")
    for name in ("report.json", "index.html"):
        assert (
            simharness.directory.joinpath(f"one/{name}").read_bytes()
            == simharness.directory.joinpath(f"two/{name}").read_bytes()
        )
    good = msgspec.structs.replace(small(), pairs=small().pairs[:2], sweep=())
    simharness.directory.joinpath("good.json").write_bytes(reports.encode(good))
    said = simharness("training", "report", "--from", "good.json", "--out", "good", "--no-html", "--json")
    assert said.code == 0
    assert said.json["files"] == ["good/report.json"]
    assert not simharness.directory.joinpath("good/index.html").exists()


def test_crosscheck_of_a_record(simharness: Terminal) -> None:
    """All cases hold, as text and as JSON; a record that was changed does not."""
    said = simharness("training", "crosscheck", "--from", DDP)
    assert said.code == 0
    assert said.out.count("Pass") == 6
    said = simharness("training", "crosscheck", "--from", DDP, "--json")
    assert shape(said.json) == documented("training-crosscheck")
    record = orjson.loads(ROOT.joinpath("tests/systems/training/report/data/ddp.json").read_bytes())
    record["outputs"][0]["gradient"] = record["outputs"][2]["gradient"]
    simharness.directory.joinpath("changed.json").write_bytes(orjson.dumps(record))
    assert simharness("training", "crosscheck", "--from", "changed.json").code == 1


WITHOUT = """
import sys


class NoNumpy:
    def find_spec(self, name, path=None, target=None):
        if name.partition(".")[0] == "numpy":
            raise ModuleNotFoundError("No module named 'numpy'", name="numpy")


sys.meta_path.insert(0, NoNumpy())
from simharness.cli.main import main
sys.exit(main(sys.argv[1:]))
"""


def without_numpy(directory: Path, *words: str) -> subprocess.CompletedProcess[str]:
    """Run a command in a process that has no numpy."""
    return subprocess.run(
        [sys.executable, "-c", WITHOUT, *words],
        cwd=directory,
        env=environment(),
        check=False,
        text=True,
        capture_output=True,
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        ("training", "report"),
        ("training", "scenarios", OWN),
        ("training", "bench"),
        ("training", "crosscheck"),
        ("training", "crosscheck", "--from", DDP),
        ("sweep", "training", "--seed", "1"),
        ("bugs", "--system", "training"),
        ("run", OWN),
    ],
    ids=" ".join,
)
def test_without_numpy_the_extra_is_named(tmp_path: Path, words: tuple[str, ...]) -> None:
    """One error names the missing extra."""
    said = without_numpy(tmp_path, *words)
    assert said.returncode == 2, said
    assert said.stderr.count("numpy, which") == 1
    assert "numpy, which is not installed: pip install 'simharness[train]'" in said.stderr
    assert [line for line in said.stdout.splitlines() if not line.startswith("scenario ")] == []
    assert [path for path in tmp_path.rglob("*") if path.is_file()] == []


@pytest.mark.slow
def test_a_report_is_rendered_without_numpy(tmp_path: Path) -> None:
    """What renders and lists computes nothing."""
    tmp_path.joinpath("r.json").write_bytes(reports.encode(small()))
    said = without_numpy(tmp_path, "training", "report", "--from", "r.json", "--out", "out")
    assert (said.returncode, said.stderr) == (1, ""), said
    assert tmp_path.joinpath("out/index.html").exists()
