"""The commands that a newcomer tries end well, whichever optional packages are installed."""

import os
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from importlib.metadata import PackageNotFoundError, distribution
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tests.documents import ROOT
from tests.stateful.running import project, pytest_command

pytestmark = pytest.mark.slow


def _with_dependencies(requirements: list[str]) -> Iterator[str]:
    for requirement in map(Requirement, requirements):
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            yield requirement.name
            yield from _with_dependencies(distribution(requirement.name).requires or [])


@pytest.fixture(scope="module")
def bare(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The Python of an environment like that of `pip install -e .`. It links to the packages of ours."""
    home = tmp_path_factory.mktemp("bare")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", home], check=True)
    (site,) = home.glob("lib/*/site-packages")
    names = {*_with_dependencies(tomllib.loads(ROOT.joinpath("pyproject.toml").read_text())["project"]["dependencies"])}
    try:
        packages = [distribution(name) for name in (*names, "simharness")]
    except PackageNotFoundError:
        pytest.skip("needs an installed simharness")
    tops = {file.parts[0]: package for package in packages for file in package.files or ()}
    for top in tops.keys() - {"..", "__pycache__"}:
        site.joinpath(top).symlink_to(str(tops[top].locate_file(top)))
    return home / "bin/python"


def run(python: Path, *words: str | Path, cwd: Path = ROOT, path: Path | None = None) -> tuple[int, str]:
    """Run `simharness` or `pytest`, and return its exit code and all its output."""
    arguments = pytest_command("-q")[1:] if words[0] == "pytest" else ["-m", "simharness"]
    env = {"PATH": os.defpath, "COLUMNS": "200", "PYTHONPATH": os.pathsep.join(map(str, (ROOT, path or ROOT)))}
    done = subprocess.run(
        [python, *arguments, *words[1:]], cwd=cwd, env=env, capture_output=True, text=True, check=False
    )
    return done.returncode, done.stderr + done.stdout


def test_pytest_skips_what_needs_a_package(bare: Path, tmp_path: Path) -> None:
    """Each skip names what is missing. A skipped property is not in the table."""
    paths = (
        "properties/real/libraries/findings/pysyncobj_lost/scenario.toml",
        "scenarios/training/hub_crash.toml",
        "properties/real/libraries/test_real.py",
        "properties/real/libraries/test_public_bugs.py",
        "properties/training/test_progress.py",
    )
    code, text = run(bare, "pytest", *paths, "tests", f"--sim-artefacts={tmp_path}")
    assert (code, re.sub(r"[\d.]+", "N", text.splitlines()[-1])) == (0, "N skipped in Ns"), text
    for reason in (
        r"pysyncobj_lost/scenario.toml:1: needs pysyncobj==0.3.17",
        r"test_real.py:\d+: needs kademlia",
        r"hub_crash.toml:1: training computes with numpy",
        r"test_progress.py:\d+: training computes with numpy",
        r"tests/ needs numpy.*: pip install -e '.\[test\]'",
    ):
        assert re.search(reason, text), text
    assert "verdicts" not in text


def test_other_packages_run_only_on_request() -> None:
    """The main job has no skips, and one line says what it left out. The test above names their files."""
    code, text = run(Path(sys.executable), "pytest", "-n1", "properties/", "-k", "test_real or test_public_bugs")
    assert (code, "skipped" in text) == (pytest.ExitCode.NO_TESTS_COLLECTED, False), text
    assert text.count("python -m properties.real") == 1, text


def test_an_example_skips_without_its_packages(bare: Path) -> None:
    code, text = run(bare, "pytest", "examples", "-k", "shop")
    assert (code, "1 skipped" in text, "examples/shop needs fastapi" in text) == (0, True, True), text


def test_all_is_collected(bare: Path) -> None:
    code, text = run(bare, "pytest", "--collect-only", ".", "properties/real/libraries")
    assert code == 0, text


def test_a_scenario_needs_no_extra(bare: Path, tmp_path: Path) -> None:
    """All files are valid, and a failing one gets its page."""
    files = sorted([*ROOT.glob("scenarios/**/*.toml"), *ROOT.glob("properties/real/libraries/findings/*/*.toml")])
    assert run(bare, "simharness", "check", *files)[0] == 0
    code, text = run(bare, "simharness", "run", ROOT / "scenarios/raft/forgotten_vote.toml", cwd=tmp_path)
    assert (code, text.endswith(".html\n")) == (1, True), text


@pytest.mark.parametrize(
    ("extra", "words"),
    [
        ("watch", ("watch", ROOT / "scenarios/smoke/mesh3.toml")),
        ("dask", ("sweep", "gossip_ends", "--seeds=0..1", "--dask")),
    ],
)
def test_a_command_names_its_extra(bare: Path, tmp_path: Path, extra: str, words: tuple[str | Path, ...]) -> None:
    code, text = run(bare, "simharness", *words, cwd=tmp_path)
    assert (code, len(text.splitlines()), f"simharness[{extra}]" in text) == (2, 1, True), text


def test_a_module_that_is_not_declared_is_an_error(bare: Path, tmp_path: Path) -> None:
    """A misspelt module must not skip its file."""
    text = ROOT.joinpath("properties/real/libraries/findings/pysyncobj_lost/scenario.toml").read_text()
    tmp_path.joinpath("file.toml").write_text(text.replace("# requires: pysyncobj==0.3.17", "# requires: pytest"))
    code, text = run(bare, "pytest", "file.toml", cwd=project(tmp_path))
    assert (code, "No module named 'pysyncobj'" in text) == (1, True), text


@pytest.mark.parametrize(
    ("version", "error", "outcome"),
    [
        ("5.2.0", "4 requests passed", "1 xfailed"),
        ("5.2.0", "another bug", "1 failed"),
        ("5.3.0", "4 requests passed", "1 failed"),
    ],
)
def test_only_the_known_bug_is_expected(bare: Path, tmp_path: Path, version: str, error: str, outcome: str) -> None:
    """Another failure of the faulty version fails the property, and so does the bug in the fixed version."""
    tmp_path.joinpath(f"limits-{version}.dist-info").mkdir()
    tmp_path.joinpath(f"limits-{version}.dist-info/METADATA").write_text(f"Name: limits\nVersion: {version}\n")
    (package := tmp_path / "limits/aio").mkdir(parents=True)
    package.joinpath("strategies.py").write_text("MovingWindowRateLimiter = None\n")
    package.joinpath("storage.py").write_text(f"def MemoryStorage():\n    raise ValueError({error!r})\n")
    test = "properties/real/libraries/test_public_bugs.py::LimitsWindow"
    text = run(bare, "pytest", test, "--sim-profile=fix", f"--sim-artefacts={tmp_path}/out", path=tmp_path)[1]
    assert text.splitlines()[-1].startswith(outcome), text
    assert outcome == "1 xfailed" or error in text


def test_a_clone_refuses_to_test_another_copy(tmp_path: Path) -> None:
    clone = project(tmp_path, conftest=ROOT.joinpath("conftest.py").read_text(), test_a="def test_a(): pass")
    code, text = run(Path(sys.executable), "pytest", cwd=clone)
    assert code == 2, text
    assert f"simharness was imported from {ROOT / 'simharness'}, so these tests would ignore your edits" in text
    assert f"pip install -e {clone}" in text
