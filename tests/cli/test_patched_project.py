"""`simharness bugs PATCH_DIR`: which patches the tests of a project notice."""

import os
import subprocess
from pathlib import Path

import pytest

from simharness.cli import patched_project
from tests.cli.support import Terminal

PATCH = "--- a/{file}\n+++ b/{file}\n@@ -1,2 +1,2 @@\n def double(x):\n-    return 2 * x\n+    {line}\n"
FILES = {
    "src/math2/__init__.py": "def double(x):\n    return 2 * x\n",
    "lib/unused.py": "def double(x):\n    return 2 * x\n",
    "tests/test_double.py": "from math2 import double\n\n\ndef test_double():\n    assert double(2) == 4\n",
    "bugs/wrong.patch": PATCH.format(file="src/math2/__init__.py", line="return 3 * x"),
}

PROPERTY = """
import simharness as sim
from math2 import double


class Doubler:
    def __init__(self, context):
        pass

    def tick(self, now_ns):
        return [sim.host.RecordEvent({"kind": "Right" if double(1) == 2 else "Wrong"})]

    def recv(self, message, now_ns):
        return []


KIND = sim.JsonKind("test_small:KIND", Doubler)


class Small(sim.SimulationMachine):
    scenarios = sim.meshes(KIND, peers=2)
    assertions = (sim.EventCount(event_kind="Wrong", max=0),)
    max_duration_ms = 1_000
    max_examples = 5


TestSmall = Small.TestCase
"""


@pytest.fixture
def project(simharness: Terminal) -> Path:
    """Write a small project into the working directory."""
    for name, text in FILES.items():
        place = simharness.directory.joinpath(name)
        place.parent.mkdir(parents=True, exist_ok=True)
        place.write_text(text, "utf-8")
    return simharness.directory


@pytest.mark.slow
def test_each_patch_is_tested(simharness: Terminal, project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A wrong result, an endless loop, a change without effect, a module that no test imports, no test left.

    The project is unchanged. It may contain a FIFO, and a link to itself.
    """
    monkeypatch.setattr(patched_project, "_MIN_LIMIT_S", 5)
    monkeypatch.setattr(patched_project, "_MAX_SLOWDOWN", 3)
    for name, file, line in (
        ("endless", "src/math2/__init__.py", "while True: pass"),
        ("equal", "src/math2/__init__.py", "return x * 2"),
        ("unused", "lib/unused.py", "return 3 * x"),
    ):
        project.joinpath("bugs", f"{name}.patch").write_text(PATCH.format(file=file, line=line), "utf-8")
    lines = FILES["tests/test_double.py"].splitlines(keepends=True)
    removal = f"--- a/tests/test_double.py\n+++ /dev/null\n@@ -1,{len(lines)} +0,0 @@\n-{'-'.join(lines)}"
    project.joinpath("bugs", "removed.patch").write_text(removal, "utf-8")
    project.joinpath("lib", "loop").symlink_to(project)
    before = simharness.tree()
    os.mkfifo(project / "pipe")
    said = simharness("bugs", "bugs", "tests/test_double.py", "--json")
    project.joinpath("pipe").unlink()
    assert said.code == 1
    endless, equal, removed, unused, wrong = [(row["noticed"], row["detail"]) for row in said.json]
    assert (endless[0], endless[1].startswith("timed out after ")) == (True, True)
    assert equal == (False, "")
    assert removed == (False, "ERROR: file or directory not found: tests/test_double.py")
    assert unused == (False, "no test imports lib/unused.py")
    assert wrong == (True, "tests/test_double.py::test_double")
    assert simharness.tree() == before


@pytest.mark.slow
def test_a_patch_may_begin_at_the_root_of_the_repository(
    simharness: Terminal, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As `git diff` writes it in a project that is a folder of a larger repository."""
    subprocess.run(["git", "init", "-q"], cwd=project, check=True)
    project.joinpath("src", "test_double.py").write_text(FILES["tests/test_double.py"], "utf-8")
    monkeypatch.chdir(project / "src")
    (row,) = simharness("bugs", "../bugs", "--json").json
    assert (row["noticed"], row["detail"]) == (True, "test_double.py::test_double")


@pytest.mark.slow
def test_a_patch_may_have_whole_paths(simharness: Terminal, project: Path) -> None:
    """As `diff -u old.py src/math2/__init__.py` writes it."""
    text = PATCH.format(file="src/math2/__init__.py", line="return 3 * x").replace("--- a/", "--- ../old/")
    project.joinpath("bugs", "wrong.patch").write_text(text.replace("+++ b/", "+++ "), "utf-8")
    (row,) = simharness("bugs", "bugs", "tests/test_double.py", "--json").json
    assert (row["noticed"], row["detail"]) == (True, "tests/test_double.py::test_double")


@pytest.mark.slow
@pytest.mark.parametrize("line", ["return 2 *", "import nonesuch", "return 2 * x\n+import nonesuch"])
def test_a_patch_that_breaks_the_import_is_refused(simharness: Terminal, project: Path, line: str) -> None:
    """A syntax error, and an import error in a test or before it. Any test would notice these."""
    text = PATCH.format(file="src/math2/__init__.py", line=line).replace("+1,2", f"+1,{1 + len(line.splitlines())}")
    project.joinpath("bugs", "wrong.patch").write_text(text, "utf-8")
    said = simharness("bugs", "bugs", "tests/test_double.py")
    assert (said.code, "rule: the patched code cannot be imported" in said.err) == (2, True)


def test_a_patch_that_does_not_apply_is_refused(simharness: Terminal, project: Path) -> None:
    """Before any test runs, with every such patch."""
    for name in ("a", "b"):
        text = PATCH.format(file="src/math2/__init__.py", line="pass").replace("2 * x", "5 * x")
        project.joinpath("bugs", f"{name}.patch").write_text(text, "utf-8")
    said = simharness("bugs", "bugs")
    assert (said.code, said.out, said.err.count("rule: does not apply: patch failed: src/math2/__init__.py:1")) == (
        2,
        "",
        2,
    )


def test_a_patch_names_files_of_the_project(simharness: Terminal, project: Path) -> None:
    """`diff -u` writes the path of the file as it was given."""
    text = PATCH.format(file="src/math2/__init__.py", line="pass").replace("b/src", f"{project}/other")
    project.joinpath("bugs", "wrong.patch").write_text(text, "utf-8")
    said = simharness("bugs", "bugs")
    assert said.code == 2
    assert "The path after `+++` is relative to the project" in said.err


@pytest.mark.slow
@pytest.mark.nightly
def test_the_failure_of_a_property_is_kept(simharness: Terminal, project: Path) -> None:
    """The command names its page, which is that of the run with the patch."""
    folder = project / "tests"
    folder.joinpath("test_double.py").unlink()
    project.joinpath("test_small.py").write_text(PROPERTY, "utf-8")
    said = simharness("bugs", "bugs")
    assert said.code == 0, said.err
    assert said.out.splitlines()[2].strip() == "shrunk file: fails with the patch, passes without it"
    page = Path(said.out.splitlines()[3].partition("look at: ")[2])
    assert page.is_relative_to(".simharness/bugs/wrong.patch")
    assert str(page.parent) in page.read_text("utf-8")
    assert page.with_name("scenario.toml").is_file()
    assert simharness("bugs", "bugs", "--json").json[0]["view"] == str(page)


@pytest.mark.slow
def test_a_shrunk_file_must_pass_without_the_patch(simharness: Terminal, project: Path) -> None:
    """This patch changes the claim and not the host, so the file fails on the correct code too."""
    changed = PROPERTY.replace('"Right" if double(1) == 2 else "Wrong"', '"Wrong"')
    changed = changed.replace("max=0", "max={2: 100_000, 3: 1}[double(1)]")
    project.joinpath("test_small.py").write_text(changed, "utf-8")
    said = simharness("bugs", "bugs", "test_small.py", "--json")
    assert (said.code, said.json[0]["noticed"]) == (1, True)
    assert said.json[0]["shrunk"].startswith("WRONG: it fails without the patch too")


@pytest.mark.slow
def test_the_tests_must_pass_without_a_patch(simharness: Terminal, project: Path) -> None:
    """Otherwise a failure with a patch would mean nothing. So must the arguments of pytest be right."""
    project.joinpath("tests", "test_double.py").write_text(
        FILES["tests/test_double.py"].replace("== 4", "== 5"), "utf-8"
    )
    said = simharness("bugs", "bugs")
    said_first, _, field, _ = said.err.splitlines()
    assert said_first == "simharness: running the tests without a patch first, which must pass"
    assert (said.code, field) == (2, "field: tests/test_double.py::test_double")
    said = simharness("bugs", "bugs", "tests/none.py")
    assert (said.code, "file or directory not found: tests/none.py" in said.err) == (2, True)


@pytest.mark.parametrize(
    ("argv", "field"),
    [
        (("none",), "(io)"),
        (("tests",), "PATCH_DIR"),
        (("bugs", "--list"), "--list"),
        (("bugs", "--bug", "X"), "--bug"),
        (("bugs", "--out", "x"), "--out"),
    ],
)
def test_wrong_arguments(simharness: Terminal, project: Path, argv: tuple[str, ...], field: str) -> None:
    """No such directory, no patch in it, an option that is for planted bugs."""
    del project
    said = simharness("bugs", *argv)
    assert (said.code, said.err.splitlines()[1]) == (2, f"field: {field}")


def test_an_unimported_module_is_noted_below_the_repository_root(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    subprocess.run(["git", "init", "-q"], cwd=project, check=True)
    patch = project / "unused.patch"
    patch.write_text(PATCH.format(file="lib/unused.py", line="return x"), "utf-8")
    monkeypatch.chdir(project / "lib")
    assert patched_project._note_unimported_module(project / "lib", patch) == "no test imports unused.py"
