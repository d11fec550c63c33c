"""`simharness new` writes a project that finds its planted bug."""

import os
import subprocess
import sys

import pytest

from tests.cli.support import Terminal
from tests.documents import ROOT


@pytest.mark.slow
def test_the_project_finds_its_bug_and_passes_without_it(simharness: Terminal) -> None:
    said = simharness("new", "my_project")
    assert said.code == 0
    assert "pip install PATH/TO/simharness\nNext: cd my_project && pytest" in said.out
    project = simharness.directory / "my_project"
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-m", *words], cwd=project, env=environment, capture_output=True, text=True, check=False
        )

    found = run("pytest", "-q", "--hypothesis-seed=1")
    assert found.returncode == 1, found.stdout + found.stderr
    assert "not linearizable: " in found.stdout
    assert "FAILED scenarios/power_cut.toml" in found.stdout
    assert run("simharness", "run", "scenarios/power_cut.toml").returncode == 1

    store = project / "my_project" / "store.py"
    text = store.read_text("utf-8")
    repaired = text.replace("self.disk.write(", "sim.host.write_atomically(self.disk, ")
    assert repaired != text
    store.write_text(repaired, "utf-8")
    passed = run("pytest", "-q", "--hypothesis-seed=1")
    assert passed.returncode == 0, passed.stdout + passed.stderr
    assert run("simharness", "run", "scenarios/power_cut.toml").returncode == 0


@pytest.mark.parametrize("name", ["1st", "a-b", "class", ""])
def test_a_project_needs_the_name_of_a_package(name: str, simharness: Terminal) -> None:
    said = simharness("new", name)
    assert said.code == 2
    assert "field: NAME" in said.err
    assert list(simharness.directory.iterdir()) == []


def test_existing_files_are_kept(simharness: Terminal) -> None:
    taken = simharness.directory / "taken"
    taken.write_text("mine", "utf-8")
    said = simharness("new", "taken")
    assert (said.code, taken.read_text("utf-8")) == (2, "mine")
    assert "already exists" in said.err


@pytest.mark.slow
def test_the_project_can_be_installed(simharness: Terminal) -> None:
    """Its metadata name one package, and nothing that only a package index could provide."""
    assert simharness("new", "my_project").code == 0
    project = simharness.directory / "my_project"
    words = [sys.executable, "-c", "import setuptools; setuptools.setup()", "-q", "egg_info"]
    done = subprocess.run(words, cwd=project, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    metadata = project / "my_project.egg-info"
    assert metadata.joinpath("top_level.txt").read_text("utf-8") == "my_project\n"
    assert not metadata.joinpath("requires.txt").exists()


@pytest.mark.parametrize("name", ["json", "os", "test", "pytest", "tests"])
def test_a_project_does_not_hide_a_module(simharness: Terminal, name: str) -> None:
    """Python would import the project in place of the module, or the module in place of the project."""
    said = simharness("new", name)
    assert said.code == 2
    assert f"would shadow the existing module {name!r}" in said.err
    assert simharness.tree() == {}
