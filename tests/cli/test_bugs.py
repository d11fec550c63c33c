"""`simharness bugs`: finds planted bugs, and lists them."""

import sys
from pathlib import Path

import pytest

from simharness.cli.commands import bugs_command
from simharness.cli.main import main
from simharness.sweep.planted_bugs import Detection, PlantedBug
from simharness.sweep.target import SweepTarget
from tests.cli.support import Terminal
from tests.optional_packages import needs_packages


class Easy(PlantedBug, frozen=True, kw_only=True):
    """A bug that is found in a given run."""

    breaks: str = "nothing"
    searched_with: str = "a search"
    found_by: tuple[str, ...] = ("rule",)
    budget: int = 5
    at: int = 3

    def target(self) -> SweepTarget:
        """Return a target that the search does not use."""
        return SweepTarget(self.name)

    def search(self, budget: int) -> Detection:
        """Return the result at once."""
        return Detection(runs=self.at, by="rule") if self.at <= budget else Detection(runs=budget)


@pytest.mark.slow
@needs_packages("systems/supervisor")
def test_the_table(simharness: Terminal) -> None:
    """Bugs of two systems, in any case. The scenario file of each shows its bug."""
    said = simharness("bugs", "--bug", "own_pause_counted", "--bug", "UNGATED_START", "--jobs", "1", "--out", "d")
    assert said.code == 0
    head, supervisor, swim, last = said.out.splitlines()
    assert head.split() == ["system", "bug", "runs", "budget", "seconds", "without", "bug", "found", "by"]
    assert supervisor.split()[:4] == ["supervisor", "UNGATED_START", "1", "100"]
    assert (swim.split()[1], swim.split()[-1]) == ("OWN_PAUSE_COUNTED", "swim_rules_hold")
    assert last == "found        2 of 2"
    assert sorted(path.name for path in Path("d").iterdir()) == ["OWN_PAUSE_COUNTED.toml", "UNGATED_START.toml"]
    assert simharness("run", "d/OWN_PAUSE_COUNTED.toml").code == 1


@pytest.mark.parametrize(
    ("bug", "code", "last_cell", "problem"),
    [
        (Easy(name="EASY"), 0, "rule", ""),
        (Easy(name="HARD", at=6), 1, "NOTHING", "HARD was not found by a search in 5 runs"),
        (Easy(name="NONE", at=6, exempt="no check can see it"), 0, "nothing (exempt)", ""),
        (Easy(name="SEEN", exempt="no check can see it"), 1, "rule", "SEEN was found: remove the exemption"),
    ],
)
def test_the_exit_code(
    simharness: Terminal, monkeypatch: pytest.MonkeyPatch, bug: PlantedBug, code: int, last_cell: str, problem: str
) -> None:
    """It is 0 only if each bug is found within its budget, or is exempt and not found."""
    monkeypatch.setattr(bugs_command, "bugs_of", lambda _: [("x", bug)])
    said = simharness("bugs")
    assert (said.code, said.out.splitlines()[1].endswith(f"  {last_cell}")) == (code, True)
    assert [line.split(" ", 1)[1].strip() for line in said.out.splitlines() if line.startswith("wrong")] == [
        text for text in [problem] if text
    ]


@needs_packages("systems/supervisor")
def test_only_files_of_the_command_are_replaced(simharness: Terminal) -> None:
    """The file of an earlier search is replaced. Any other file is refused before the search."""
    argv = ("bugs", "--bug", "UNGATED_START", "--out", "d")
    assert [simharness(*argv).code, simharness(*argv).code] == [0, 0]
    Path("d", "UNGATED_START.toml").write_text("mine", "utf-8")
    said = simharness(*argv)
    assert (said.code, said.out, said.err.splitlines()[0]) == (2, "", "file: d/UNGATED_START.toml")
    assert Path("d", "UNGATED_START.toml").read_text("utf-8") == "mine"


@needs_packages("systems/training")
def test_an_unknown_name_is_refused(simharness: Terminal) -> None:
    """The error lists each choice once, although some bugs have several searches."""
    said = simharness("bugs", "--system", "training", "--bug", "NOPE", "--json")
    (problem,) = said.json["problems"]
    choices = problem["rule"].partition("choose from ")[2].split(", ")
    assert (said.code, problem["field"], len(choices)) == (2, "--bug", len(set(choices)))
    assert "UNWEIGHTED_MEAN" in choices
    assert simharness("bugs", "--system", "nope").code == 2


@needs_packages("systems/training")
def test_a_missing_library_is_named(simharness: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    """The search for bugs of training needs numpy. The other systems do not."""
    monkeypatch.setitem(sys.modules, "simharness.systems.training.float_arithmetic", None)
    said = simharness("bugs", "--system", "training")
    assert (said.code, "simharness[train]" in said.err, said.out) == (2, True, "")
    assert simharness("bugs", "--list").code == 0


@needs_packages("systems/supervisor")
def test_the_list(capsys: pytest.CaptureFixture[str]) -> None:
    """One line for each bug, with what it breaks."""
    assert main(["bugs", "--list", "--system", "supervisor", "--bug", "STALE_FIND_EVIDENCE"]) == 0
    (line,) = capsys.readouterr().out.splitlines()
    assert line.startswith("supervisor  STALE_FIND_EVIDENCE  a listing of the scheduler counts as evidence")
