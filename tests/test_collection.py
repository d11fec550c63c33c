"""The folders of `properties/real` have one format, and `python -m properties.real` reports each unexpected result."""

import ast
import os
import re
import sys
import tomllib
from pathlib import Path

import pytest

from properties.real import __main__ as command
from properties.real import environments
from properties.real.entries import COLLECTION, ROOT, Entry, read_entries, read_folder
from properties.real.tables import summary_of_systems, table_of_entries, table_of_findings
from simharness.search.scenario_header import header_of
from simharness.services.system.presets import PRESETS
from simharness.simulator.scenario_files.requirements import requirements_of
from simharness.support.errors import InputError

FOLDERS = sorted(file.parent.name for file in COLLECTION.glob("*/pyproject.toml"))
EVIDENCE = {"new": ("scenario.toml", "confirm.py", "report.md"), "known": ("scenario.toml", "confirm.py")}
# /root/dev and /root/prod are URLs of devpi.
MACHINE_PATH = re.compile(
    r"(?<![\w.:/-])/(?:home|root(?!/dev\b|/prod\b)|Users|work|opt|tmp/real)/\S+|(?<![\w.])/\S+/site-packages"
)


def entries_of(name: str) -> list[Entry]:
    return [*read_folder(COLLECTION / name).values()]


def files_of(name: str) -> list[Path]:
    """Return the sources in a folder, without what pytest, npm and the simulator have written."""
    found = []
    for directory, folders, files in os.walk(COLLECTION / name):
        folders[:] = [folder for folder in folders if not folder.startswith((".", "__", "node_modules"))]
        found += [Path(directory, file) for file in files]
    return sorted(found)


@pytest.mark.parametrize("name", FOLDERS)
def test_a_test_is_short_and_cites_its_guarantee(name: str) -> None:
    for entry in entries_of(name):
        assert entry.tests
        if entry.blind:
            lines = [line for source in entry.test_sources() for line in source.splitlines() if line.strip()]
            assert len(lines) <= 30
        assert set(entry.servers) <= set(PRESETS)
        for test in entry.test_functions():
            assert test.end_lineno - test.lineno + 1 <= 40, test.name
            assert re.search(r"https?://", ast.get_docstring(test) or ""), test.name


@pytest.mark.parametrize("name", FOLDERS)
def test_a_finding_has_its_evidence(name: str) -> None:
    """No folder of `findings/` is left out, because the command would not replay it."""
    findings = [(entry, finding) for entry in entries_of(name) for finding in entry.findings]
    for entry, finding in findings:
        needed = EVIDENCE.get(finding.status, ("scenario.toml",) if entry.file(finding, "fix.patch").exists() else ())
        assert [file for file in needed if not entry.file(finding, file).exists()] == [], finding.name
        assert finding.found_by or finding.status in {"missed", "documented"}, finding.name
        assert finding.link or finding.status in {"new", "unconfirmed"}, finding.name
    folders = {file.parent for file in files_of(name) if file.parent.parent.name == "findings"}
    assert {folder.name for folder in folders} <= {finding.name for _, finding in findings}


@pytest.mark.parametrize("name", FOLDERS)
def test_a_report_links_its_evidence(name: str) -> None:
    """The table of findings links only the report."""
    for report in COLLECTION.glob(f"{name}/findings/*/report.md"):
        text = report.read_text("utf-8")
        files = [file for file in ("scenario.toml", "confirm.py", "fix.patch") if report.with_name(file).exists()]
        assert [file for file in files if f"]({file})" not in text] == [], report


@pytest.mark.parametrize("name", FOLDERS)
def test_a_saved_file_expects_one_failure(name: str) -> None:
    for entry in entries_of(name):
        for file in entry.files("*.toml"):
            text = file.read_text("utf-8")
            header = header_of(text, file=str(file))
            assert header.expected == "fail-until-fix", file
            assert header.failure, f"{file} would accept any failure"
            assert set(requirements_of(text, file=str(file))) <= set(entry.dependencies), file


@pytest.mark.parametrize("name", FOLDERS)
def test_an_accepted_file_belongs_to_a_test(name: str) -> None:
    """`--all-patches` would ignore a file with another name."""
    tests = [test for entry in entries_of(name) for test in entry.tests_with_accepted_file()]
    modules = {COLLECTION / name / test.partition("::")[0] for test in tests}
    accepted_files = {file for file in files_of(name) if file.name.endswith(".accepted.toml")}
    assert accepted_files == {module.with_suffix(".accepted.toml") for module in modules}


@pytest.mark.parametrize("name", FOLDERS)
def test_the_files_work_in_any_clone(name: str) -> None:
    """They parse, name no directory of one machine, and link to files that exist."""
    assert COLLECTION.joinpath(name, "README.md").exists()
    for file in files_of(name):
        text = file.read_text("utf-8")
        assert MACHINE_PATH.findall(text) == [], file
        if file.suffix == ".py":
            ast.parse(text, file)
        elif file.suffix == ".toml":
            tomllib.loads(text)
        elif file.suffix == ".md":
            links = re.findall(r"\]\((?!\w+:)([^)#\s]+)", text)
            assert [link for link in links if not file.parent.joinpath(link).exists()] == [], file


ENTRY = """
[tool.collection]
system = "toy 1.0"

[[tool.collection.findings]]
name = "lost"
summary = "a | b"
status = "known"
found_by = "targeted test"
debatable = true
link = "https://example.org/1"
"""


@pytest.fixture
def toy(tmp_path: Path) -> Path:
    """The folder of a system, in a collection of its own."""
    folder = tmp_path / "collection/toy"
    folder.joinpath("findings/lost").mkdir(parents=True)
    folder.joinpath("pyproject.toml").write_text(ENTRY)
    folder.joinpath("test_toy.py").write_text("def test_toy():\n    pass\n")
    folder.joinpath("findings/lost/confirm.py").write_text("raise SystemExit(1)\n")
    return folder


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("system =", "title =", "unknown field `title`"),
        ("targeted test", "luck", "Invalid enum value 'luck'"),
        ("link", "url", "unknown field `url`"),
        ('"known"', '"old"', "Invalid enum value 'old'"),
        ("[tool.collection]", "[tool.collection", "line 2"),
        ("tool.collection", "tool.other", "missing required field `system`"),
    ],
)
def test_a_wrong_entry_is_refused(toy: Path, old: str, new: str, error: str) -> None:
    toy.joinpath("pyproject.toml").write_text(ENTRY.replace(old, new))
    with pytest.raises(InputError, match=rf"(?s)toy/pyproject.toml.*{error}"):
        read_folder(toy)


def test_a_name_is_used_once(toy: Path) -> None:
    toy.with_name("other").mkdir()
    toy.with_name("other").joinpath("pyproject.toml").write_text('[tool.collection]\nname = "toy"\nsystem = "other"')
    with pytest.raises(InputError, match="another entry has the name toy"):
        read_entries(toy.parent)


def test_the_tables(toy: Path) -> None:
    entries = [*read_folder(toy).values()]
    assert table_of_entries(entries, toy.parent).splitlines()[2:] == ["| `toy` | [toy 1.0](toy/README.md) | 1 known |"]
    cells = r"| [known](https://example.org/1), debatable | [toy 1.0](README.md) | a \| b | targeted test |"
    assert table_of_findings(entries, toy).splitlines()[2:] == [f"{cells} [script](findings/lost/confirm.py) |"]
    toy.joinpath("findings/lost/report.md").touch()
    assert table_of_findings(entries, toy).splitlines()[2:] == [f"{cells} [report](findings/lost/report.md) |"]


def test_a_documented_limit_is_not_a_bug(toy: Path) -> None:
    with_bug = read_folder(toy)["toy"]
    toy.joinpath("pyproject.toml").write_text(ENTRY.replace("1.0", "2.0").replace('"known"', '"documented"'))
    summary = summary_of_systems([read_folder(toy)["toy"], with_bug], toy)
    assert summary == "We found bugs in [toy 1.0](README.md).\n\nWe found none in [toy 2.0](README.md)."


@pytest.fixture
def installed(toy: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The command sees only the toy. Its environments share the packages of this one, so that pip does not run."""
    monkeypatch.setattr(environments, "ENVIRONMENTS", tmp_path / "environments")
    monkeypatch.setattr(command, "read_entries", lambda: read_entries(toy.parent))
    shared = environments.Environment(Path(sys.prefix))

    def environment(name, dependencies, patches=(), *, python):
        return environments._build(name, [], patches, shared, python)

    monkeypatch.setattr(command, "environment", environment)


@pytest.mark.usefixtures("installed")
def test_an_entry_can_need_another_python(toy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    toy.joinpath("pyproject.toml").write_text(ENTRY.replace("system =", 'python = "python3.99"\nsystem ='))
    assert command.main(["--search"]) == 1
    assert "install python3.99" in capsys.readouterr().out


@pytest.mark.usefixtures("installed")
def test_an_entry_can_need_npm(toy: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    toy.joinpath("package.json").write_text("{}")
    monkeypatch.setenv("PATH", str(toy))
    assert command.main(["--search"]) == 1
    assert "install npm" in capsys.readouterr().out


@pytest.mark.usefixtures("installed")
def test_an_unknown_name_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    assert command.main(["tyo"]) == 2
    assert "no entry has the name tyo; choose from toy" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.usefixtures("installed")
def test_a_file_must_fail_as_its_header_says(toy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A skip is a failure. The environment is built once."""
    failing = ROOT.joinpath("scenarios/raft/forgotten_vote.toml").read_text()
    header = "# expected: fail-until-fix\n"
    for line, code in (("", 0), ("# failure: another\n", 1), ("# requires: absent\n", 1)):
        toy.joinpath("findings/lost/scenario.toml").write_text(failing.replace(header, header + line))
        assert command.main([]) == code
    output = capsys.readouterr()
    assert [line.split()[1] for line in output.out.splitlines()] == ["1", "FAILED", "FAILED"]
    assert output.err == "installing the packages of toy\n"


@pytest.mark.slow
@pytest.mark.usefixtures("installed")
@pytest.mark.parametrize(
    ("marker", "option", "code"),
    [("xfail", "--search", 0), ("xfail", "--fixed", 1), ("skip", "--search", 1), ("xfail", "--confirm", 1)],
)
def test_only_an_expected_result_succeeds(
    toy: Path, capsys: pytest.CaptureFixture[str], marker: str, option: str, code: int
) -> None:
    """A fixed release may not have the known bug."""
    toy.joinpath("pyproject.toml").write_text(f'{ENTRY}fixed_in = ["toy==2.0"]')
    toy.joinpath("test_toy.py").write_text(f"import pytest\n@pytest.mark.{marker}\ndef test_toy():\n    assert 0\n")
    assert command.main([option]) == code
    assert ("has not passed" in capsys.readouterr().out) == (code == 1 and option != "--confirm")


@pytest.mark.slow
@pytest.mark.usefixtures("installed")
@pytest.mark.parametrize(("scenario", "code"), [("leader_dies", 0), ("forgotten_vote", 1)])
def test_a_patched_file_must_pass(toy: Path, tmp_path: Path, scenario: str, code: int) -> None:
    toy.joinpath("findings/lost/scenario.toml").symlink_to(ROOT / f"scenarios/raft/{scenario}.toml")
    toy.joinpath("findings/lost/fix.patch").write_text("--- /dev/null\n+++ b/fixed.py\n@@ -0,0 +1 @@\n+pass\n")
    assert command.main(["--fixed"]) == code
    assert len([*tmp_path.glob("environments/toy-lost-patched/lib/*/site-packages/fixed.py")]) == 1


NEEDS_BOTH_PATCHES = """
import fixed, pytest

def test_toy(pytestconfig):
    assert fixed.PATCHES == 2
    assert pytestconfig.getoption("--sim-all-faults")
    assert pytestconfig.getoption("--hypothesis-seed") == "1"
"""


@pytest.mark.slow
@pytest.mark.usefixtures("installed")
@pytest.mark.parametrize(("last_line", "code"), [("pass", 0), ("assert False", 1), ("pytest.xfail()", 1)])
def test_the_complete_check_must_pass_with_all_patches(toy: Path, last_line: str, code: int) -> None:
    """The patches apply in alphabetical order, although the entry lists `early` last."""
    finding = '[[tool.collection.findings]]\nname = "early"\nsummary = ""\nstatus = "new"\n'
    toy.joinpath("pyproject.toml").write_text(ENTRY + finding)
    patches = {
        "early": "--- /dev/null\n+++ b/fixed.py\n@@ -0,0 +1 @@\n+PATCHES = 1\n",
        "lost": "--- a/fixed.py\n+++ b/fixed.py\n@@ -1 +1 @@\n-PATCHES = 1\n+PATCHES = 2\n",
    }
    for name, patch in patches.items():
        toy.joinpath("findings", name).mkdir(exist_ok=True)
        toy.joinpath("findings", name, "fix.patch").write_text(patch)
    toy.joinpath("test_toy.py").write_text(f"{NEEDS_BOTH_PATCHES}    {last_line}\n")
    toy.joinpath("test_toy.accepted.toml").touch()
    assert command.main(["--all-patches"]) == code


@pytest.mark.usefixtures("installed")
def test_an_entry_without_an_accepted_file_fails_only_if_named(capsys: pytest.CaptureFixture[str]) -> None:
    assert command.main(["--all-patches"]) == 1  # nothing has run
    assert "FAILED" not in capsys.readouterr().out
    assert command.main(["--all-patches", "toy"]) == 1
    assert "no test has an .accepted.toml file" in capsys.readouterr().out


def test_a_patched_file_loses_its_bytecode(tmp_path: Path) -> None:
    cache = tmp_path / "library/__pycache__"
    cache.mkdir(parents=True)
    for name in ("worker", "other"):
        cache.joinpath(f"{name}.cpython-311.pyc").touch()
    patch = tmp_path / "fix.patch"
    patch.write_text("--- a/library/worker.py\n+++ b/library/worker.py\n")
    environments.remove_bytecode(patch, tmp_path)
    assert [path.name for path in cache.iterdir()] == ["other.cpython-311.pyc"]
