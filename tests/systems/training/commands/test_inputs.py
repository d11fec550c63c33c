"""What a report on training is given: everything is judged before anything is run, and nothing is left where it is refused."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest

from simharness.support import canonical_json
from simharness.support.errors import InputError
from simharness.systems.training.commands import training as training_command
from simharness.systems.training.commands.inputs import bug_rows
from simharness.systems.training.commands.inputs import sweep_rows as read_rows
from simharness.systems.training.report import report as reports
from tests.cli.support import Terminal
from tests.documents import ROOT
from tests.systems.training.report.reports import small, sweep_rows

OWN = str(ROOT / "scenarios" / "training" / "clean_own.toml")
SERVER = str(ROOT / "scenarios" / "training" / "clean_own_ps.toml")
ROWS = [msgspec.to_builtins(row) | {"case": {}} for row in sweep_rows()]
ROW: dict[str, Any] = {
    "system": "training",
    "bug": "DUP_PUSH",
    "found": True,
    "by": "train_weights",
    "runs": 1,
    "size": 0,
}


def lines(rows: Sequence[dict[str, Any]]) -> list[bytes]:
    """The lines of a row file."""
    return [canonical_json.compact(line) + b"\n" for line in ({"sweep": "training"}, *rows)]


def test_the_rows_of_a_sweep(tmp_path: Path) -> None:
    """What a sweep has written is read as it was written."""
    file = tmp_path / "rows.ndjson"
    file.write_bytes(b"".join(lines(ROWS)))
    assert read_rows(str(file)) == sweep_rows()


def changed(place: int, **fields: Any) -> list[dict[str, Any]]:
    """The rows, one of them with other values."""
    return [*ROWS[:place], ROWS[place] | fields, *ROWS[place + 1 :]]


def without(place: int, name: str) -> list[dict[str, Any]]:
    """The rows, one of them without a field."""
    return [*ROWS[:place], {key: value for key, value in ROWS[place].items() if key != name}, *ROWS[place + 1 :]]


WHOLE = lines(ROWS)
WRONG: dict[str, tuple[bytes, str, str]] = {
    "empty": (b"", "line 1", "it is not a sweep header"),
    "no rows": (WHOLE[0], "(rows)", "it holds no row"),
    "junk": (b"junk\n", "line 1", "it is not a sweep header"),
    "no header": (b"".join(WHOLE[1:]), "line 1", "it is not a sweep header"),
    "array": (canonical_json.compact(ROWS), "line 1", "it is truncated"),
    "junk behind": (b"".join([*WHOLE, b"junk\n"]), "line 12", "it is not JSON"),
    "blank": (b"".join([*WHOLE, b"\n"]), "line 12", "it is not JSON"),
    "cut": (b"".join(WHOLE)[:-10], "line 11", "it is truncated"),
    "twice": (b"".join(lines([*ROWS, ROWS[2]])), "line 12", "seed 400, ring, own stands in a line before"),
    "no steps": (b"".join(lines(without(2, "steps"))), "line 4", "missing required field `steps`"),
    "no counters": (b"".join(lines(without(4, "counters"))), "line 6", "missing required field `counters`"),
    "a word": (b"".join(lines(changed(1, steps="7"))), "line 3", "Expected `int`, got `str` - at `$.steps`"),
    "negative": (b"".join(lines(changed(1, steps=-1))), "line 3", "Expected `int` >= 0 - at `$.steps`"),
    "beyond": (b"".join(lines(changed(1, steps=2**63))), "line 3", "Expected `int` <= 9223372036854775807"),
    "strategy": (b"".join(lines(changed(9, strategy="star"))), "line 11", "Invalid enum value 'star'"),
    "of SWIM": (
        b"".join(lines([{"seed": 0, "case": {}, "outcome": "Pass", "digest": ""}])),
        "line 2",
        "missing required field `workers`",
    ),
}


@pytest.mark.parametrize("what", WRONG)
def test_rows_that_no_sweep_has_written(simharness: Terminal, monkeypatch: pytest.MonkeyPatch, what: str) -> None:
    """Refused by line and rule, with code 2, before anything is run; nothing is left."""
    data, field, rule = WRONG[what]
    monkeypatch.setattr(training_command, "run_pairs", None)
    simharness.directory.joinpath("rows.ndjson").write_bytes(data)
    before = simharness.tree()
    said = simharness("training", "report", OWN, SERVER, "--sweep", "rows.ndjson", "--out", "out")
    assert (said.code, said.out) == (2, "")
    assert said.err.startswith(f"file: rows.ndjson\nfield: {field}\nrule: "), said.err
    assert rule in said.err
    assert simharness.tree() == before


def test_a_number_of_70_bits_is_refused(tmp_path: Path) -> None:
    """JSON allows it, but no sweep writes it."""
    file = tmp_path / "rows.ndjson"
    file.write_bytes(b"".join(lines(changed(0, steps=123_456_789))).replace(b"123456789", str(2**70).encode()))
    with pytest.raises(InputError, match=r"field: line 2\nrule: Expected `int`, got `float` - at `\$\.steps`"):
        read_rows(str(file))


def test_planted_bugs_are_read(tmp_path: Path) -> None:
    """A bug may be in several rows, with different variants; so may the bugs of different systems with one name."""
    file = tmp_path / "bugs.json"
    rows = [ROW, ROW | {"variant": "ring"}, ROW | {"variant": "ps", "found": False, "by": None}, ROW | {"system": "x"}]
    file.write_bytes(canonical_json.pretty(rows))
    assert [(bug.system, bug.variant, bug.found) for bug in bug_rows(str(file))] == [
        ("training", "", True),
        ("training", "ring", True),
        ("training", "ps", False),
        ("x", "", True),
    ]


@pytest.mark.parametrize(
    ("data", "field", "rule"),
    [
        (b"[]", "(rows)", "it holds no row"),
        (b"[", "(rows)", "truncated"),
        (b"junk", "(rows)", "malformed"),
        (canonical_json.compact([ROW, 5]), "row 2", "Expected `object`, got `int`"),
        (canonical_json.compact([{"system": "x"}]), "row 1", "missing required field `bug`"),
        (canonical_json.compact([ROW, ROW]), "row 2", "DUP_PUSH is in an earlier row"),
        (canonical_json.compact([ROW | {"by": None}]), "row 1", "`by` is given if, and only if, `found` is true"),
        (canonical_json.compact([ROW | {"runs": -1}]), "row 1", "Expected `int` >= 0 - at `$.runs`"),
    ],
)
def test_malformed_tables_of_planted_bugs_are_refused(
    simharness: Terminal, monkeypatch: pytest.MonkeyPatch, data: bytes, field: str, rule: str
) -> None:
    """The error names the row, and nothing was run or written."""
    monkeypatch.setattr(training_command, "run_pairs", None)
    simharness.directory.joinpath("bugs.json").write_bytes(data)
    before = simharness.tree()
    said = simharness("training", "report", OWN, SERVER, "--bugs", "bugs.json", "--out", "out")
    assert (said.code, said.out) == (2, "")
    assert said.err.startswith(f"file: bugs.json\nfield: {field}\nrule: "), said.err
    assert rule in said.err
    assert simharness.tree() == before


@pytest.mark.parametrize("what", ["scenarios", "report"])
def test_scenarios_are_all_read_before_one_is_run(
    simharness: Terminal, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    """The mistakes of all files are said together, and no run has begun."""
    for name in ("run_pairs", "run_file"):
        monkeypatch.setattr(training_command, name, None)
    simharness.directory.joinpath("bad.toml").write_text("name = 3\n")
    mesh = str(ROOT / "scenarios" / "smoke" / "mesh3.toml")
    said = simharness("training", what, OWN, SERVER, "bad.toml", mesh, "nowhere.toml")
    assert (said.code, said.out) == (2, "")
    files = [line for line in said.err.splitlines() if line.startswith("file: ")]
    assert list(dict.fromkeys(files)) == ["file: bad.toml", f"file: {mesh}", "file: nowhere.toml"]


@pytest.mark.parametrize("data", [b"", b"{}", b"[" * 100_000, b'{"version":"' + b"\xff"])
def test_a_report_that_is_none_leaves_nothing(simharness: Terminal, data: bytes) -> None:
    """One structured error, and no directory."""
    simharness.directory.joinpath("r.json").write_bytes(data)
    before = simharness.tree()
    said = simharness("training", "report", "--from", "r.json", "--out", "out")
    assert (said.code, said.out, len(said.err.splitlines())) == (2, "", 3)
    assert simharness.tree() == before


@pytest.mark.slow
def test_a_huge_number_in_a_report_leaves_nothing(simharness: Terminal) -> None:
    """Wherever it stands it is found before anything is written."""
    data = reports.encode(small())
    simharness.directory.joinpath("r.json").write_bytes(data.replace(b'"seed": 400,', b'"seed": %d,' % 2**70))
    before = simharness.tree()
    said = simharness("training", "report", "--from", "r.json", "--out", "out")
    assert (said.code, said.out) == (2, "")
    assert said.err == ("file: r.json\nfield: (root)\nrule: a seed is at most 18446744073709551615 - at `$.sweep[2]`\n")
    assert simharness.tree() == before


@pytest.mark.slow
def test_what_cannot_be_rendered_is_not_half_written(simharness: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    """The page is made before the first of the two files is written."""

    def refusing(_: object) -> str:
        raise InputError(file="(page)", field="x", rule="cannot be drawn")

    monkeypatch.setattr(training_command.page, "page", refusing)
    simharness.directory.joinpath("r.json").write_bytes(reports.encode(small()))
    before = simharness.tree()
    assert simharness("training", "report", "--from", "r.json", "--out", "out").code == 2
    assert simharness.tree() == before


@pytest.mark.slow
def test_words_of_a_report_stay_words_on_a_terminal(simharness: Terminal) -> None:
    """What a report says cannot move the cursor or colour anything: the summary escapes it."""
    (first, *pairs) = small().pairs
    made = msgspec.structs.replace(small(), pairs=(msgspec.structs.replace(first, name="\x1b[31mred"), *pairs))
    simharness.directory.joinpath("r.json").write_bytes(reports.encode(made))
    said = simharness("training", "report", "--from", "r.json", "--out", "out", "--no-html")
    assert (said.code, "\\x1b[31mred" in said.out, "\x1b" in said.out) == (1, True, False)
