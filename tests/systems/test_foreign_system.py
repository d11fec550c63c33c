"""A system in another package can do all that ours do. The package is `foreign/turnstile`."""

import os
import re
import sys
import tomllib
from pathlib import Path

import pytest

import simharness as sim
from simharness.simulator.plugins import registry
from simharness.simulator.plugins.registry import kinds_only_this_process_knows
from tests.cli.support import EARLY, Terminal
from tests.documents import ROOT, block, pattern, typed
from tests.installed import install
from tests.stateful.running import project, run_pytest

PAGE = "docs/how-to/package_a_system.md"
FOREIGN = Path(__file__).with_name("foreign")
ROOM = """
[[peers]]
id = "door"
kind = "turnstile"
initial_state = "ready"

[[assertions]]
kind = "within_capacity"
capacity = {capacity}
"""
PROPERTY = "from turnstile.properties import NeverOverfull\n\nTestRooms = NeverOverfull.TestCase\n"


@pytest.fixture(autouse=True)
def site(simharness: Terminal, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The folder in which the package is installed, with the entry point that the page shows."""
    ((group, points),) = tomllib.loads(block(PAGE, "test", "entry").text)["project"]["entry-points"].items()
    metadata = simharness.directory.joinpath("packages", "turnstile-1.dist-info")
    metadata.mkdir(parents=True)
    metadata.joinpath("METADATA").write_text("Metadata-Version: 2.1\nName: turnstile\nVersion: 1\n", encoding="utf-8")
    entries = f"[a]\nb = c:d\n\n[{group}]\nturnstile = {points['turnstile']}\n\n[z]\ny = x:w\n"
    metadata.joinpath("entry_points.txt").write_text(entries, encoding="utf-8")
    monkeypatch.syspath_prepend(FOREIGN)
    monkeypatch.syspath_prepend(metadata.parent)
    monkeypatch.setattr(registry.KINDS, "_by_name", {})
    return metadata.parent


@pytest.mark.slow
@pytest.mark.parametrize(("page", "name"), [(PAGE, "use"), ("docs/how-to/plant_bugs.md", "bugs")])
def test_the_commands_of_the_pages(simharness: Terminal, page: str, name: str) -> None:
    for line in typed(block(page, "installed", name).text):
        said = simharness(*line.command.split()[1:])
        assert said.code == line.code
        assert re.fullmatch(pattern(line.output), said.out, re.DOTALL), said.out


def test_the_package_imports_only_the_public_api() -> None:
    assert [path.name for path in FOREIGN.rglob("*.py") if "simharness." in path.read_text("utf-8")] == []


def test_a_planted_bug_fails_a_streaming_check(simharness: Terminal) -> None:
    """The run names the bug and ends as soon as the check fails. Its bundle is judged alike."""
    file = simharness.write("x.toml", ROOM.format(capacity=3), head=EARLY)
    assert simharness("run", file).code == 0
    said = simharness("run", file, "--bug", "OFF_BY_ONE", "--out", "x", "--json")
    (run,) = said.json["runs"]
    assert (said.code, run["bugs"], run["termination"]["reason"]) == (1, ["off_by_one"], "early")
    assert (simharness("eval", "x").code, simharness("replay", "x").code) == (1, 0)


def test_an_option_reaches_the_hosts(simharness: Terminal) -> None:
    """A large crowd overfills a room for two; a small one does not."""
    file = simharness.write("x.toml", ROOM.format(capacity=2))
    assert simharness("run", file, "--no-page").code == 1
    assert simharness("run", file, "--option", "turnstile.crowd=small").code == 0


@pytest.mark.parametrize(
    ("words", "rule"),
    [
        (("--option", "turnstile.crowd=huge"), "unknown turnstile.crowd 'huge'; choose from small, large"),
        (("--option", "crowd=small"), "unknown option 'crowd'; choose from "),
        (("--option", "turnstile.crowd=small", "--option", "turnstile.crowd=large"), "takes one value"),
        (("--bug", "off_by_one", "--bug", "vote_not_saved"), "no scenario here has a raft or raft_client peer"),
    ],
)
def test_wrong_options_are_refused(simharness: Terminal, words: tuple[str, ...], rule: str) -> None:
    """Also one that would have no effect, beside one that has."""
    said = simharness("run", simharness.write("x.toml", ROOM.format(capacity=3)), *words)
    assert (said.code, rule in said.err) == (2, True)


def test_a_command(simharness: Terminal) -> None:
    """It is listed with ours, and runs."""
    assert "print the capacity of a room" in simharness("--help").out
    assert simharness("turnstile", "2") == (0, "6 visitors\n", "")


@pytest.mark.slow
def test_a_property_is_swept_and_finds_its_bug(simharness: Terminal) -> None:
    """`sweep` knows it by name, and `bugs` runs the shrunk file with and without the bug."""
    sweep = ("sweep", "never_overfull", "--seeds", "0..2", "--jobs", "1", "--json")
    assert simharness(*sweep, "--bug", "off_by_one").json["outcomes"] == {"Fail": 2}
    assert simharness(*sweep).json["outcomes"] == {"Pass": 2}
    said = simharness("bugs", "--system", "turnstile", "--json")
    assert (said.code, [(row["found"], row["without_bug"]) for row in said.json]) == (0, [(True, "Pass")])


@pytest.mark.slow
def test_a_target_is_swept(simharness: Terminal) -> None:
    """It has all options of `sweep`, although it only implements `run`."""
    sweep = ("sweep", "queues", "--seeds", "0..4", "--jobs", "1", "--twice", "--shrink", "--json")
    assert simharness(*sweep, "--out", "rows").json["outcomes"] == {"Pass": 8}
    assert simharness(*sweep, "--out", "rows").json["resumed"] == 8
    assert simharness(*sweep, "--bug", "off_by_one", "--option", "queues.doors=1").code == 0
    first = simharness(*sweep, "--bug", "off_by_one").json["first_failing"]
    assert (first["seed"], first["case"]) == (2, {"doors": "2"})
    assert (
        simharness(*first["replay"].partition("  (")[0].split()[1:]).code == 1
    )  # without the note that nothing was shrunk


@pytest.mark.slow
@pytest.mark.nightly
def test_pytest_switches_the_bug_on(tmp_path: Path, site: Path) -> None:
    """With `--bug`; or with `--sim-option` in a project that has its own `--bug`. The help names no system."""
    root = project(tmp_path / "project", test_rooms=PROPERTY)
    path = ("-o", f"pythonpath={site} {FOREIGN}", "--sim-profile=fix")
    assert run_pytest(root, *path, "--bug", "off_by_one").returncode == pytest.ExitCode.TESTS_FAILED
    options = run_pytest(root, *path, "--help").stdout
    assert "--bug" in options
    assert [name for name in registry.plugins() if f"--{name}" in options] == []
    own = 'def pytest_addoption(parser):\n    parser.addoption("--bug")\n'
    root.joinpath("conftest.py").write_text(own, encoding="utf-8")
    assert run_pytest(root, *path, "--bug", "4711").returncode == pytest.ExitCode.OK
    assert run_pytest(root, *path, "--sim-option=turnstile.bug=off_by_one").returncode == pytest.ExitCode.TESTS_FAILED


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.parametrize("workers", [(), ("-n", "1")])
def test_pytest_refuses_a_bug_that_no_test_had(tmp_path: Path, site: Path, workers: tuple[str, ...]) -> None:
    """The property passes, but that says nothing about the bug. An option that does apply is not named."""
    root = project(tmp_path / "project", test_rooms=PROPERTY)
    words = ("-o", f"pythonpath={site} {FOREIGN}", "--sim-profile=fix", "--sim-option=turnstile.crowd=small", *workers)
    assert run_pytest(root, *words).returncode == pytest.ExitCode.OK
    done = run_pytest(root, *words, "--bug", "vote_not_saved")
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "--bug: no scenario here has a raft or raft_client peer to which vote_not_saved applies" in done.stderr


def test_an_installed_kind_may_have_the_name_of_ours(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It wins. Our other kinds stay."""
    install(tmp_path, monkeypatch, mine='Plugin(kinds={"raft": "turnstile.host:KIND"})')
    kinds = registry.Kinds()
    assert kinds.get("raft") is sys.modules["turnstile.host"].KIND
    assert (kinds.is_built_in("raft"), kinds.is_built_in("raft_client")) == (False, True)


def test_a_kind_of_a_test_may_have_the_name_of_ours(simharness: Terminal) -> None:
    """Its hosts run, and not ours. A new process would find ours, so it must be sent the kind."""
    from turnstile.host import Turnstile

    scenario = sim.load(simharness.write("x.toml", ROOM.format(capacity=2).replace("turnstile", "echo")))
    assert kinds_only_this_process_knows(scenario) == []
    registry.KINDS.register(sim.JsonKind("echo", Turnstile))
    assert [verdict.outcome for verdict in sim.simulate(scenario).verdicts] == ["Fail"]
    assert kinds_only_this_process_knows(scenario) == ["echo"]


@pytest.mark.parametrize(
    ("declaration", "rule"),
    [
        ("1 / 0", "cannot be loaded: ZeroDivisionError"),
        ("{}", "must be an instance of simharness.extension.Plugin"),
        ('Plugin(kinds={"turnstile": "a:b"})', "both have this name"),
    ],
)
def test_a_broken_system_is_bad_input(
    simharness: Terminal, monkeypatch: pytest.MonkeyPatch, declaration: str, rule: str
) -> None:
    """One clear error, and no traceback."""
    install(simharness.directory, monkeypatch, broken=declaration)
    said = simharness("check", simharness.write("x.toml", ROOM.format(capacity=3)))
    assert (said.code, rule in said.err) == (2, True)


def test_the_working_directory_installs_nothing(site: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It may be a stranger's bundle. `PYTHONPATH` may still name it."""
    monkeypatch.chdir(site)
    assert "turnstile" not in registry.plugins()
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join((str(ROOT), str(site))))
    assert "turnstile" in registry.plugins()
