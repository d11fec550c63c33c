"""With `directory`, commands run in the project, and their changes stay on the disk of their peer."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import simharness as sim
from simharness.processes.executable.command import objection_to_directory
from simharness.processes.executable.tracer_process import tracer
from simharness.processes.tracer.shared.installed import find_installed
from simharness.support.errors import InputError, UnavailableError

CHANGES = """
cd tree
echo more >> a/one; echo new > a/new; echo linked >> link/two; cp link/two copy
rm gone; cat gone; rmdir b; mkdir b; echo no > missing/file
mv b moved; ls b; mkdir b; ls b; cat b/deep/one; (cd moved/deep; cp ../../kept .; echo up > ../../up)
rm -r c; echo file > c; rm plain; mkdir plain; cat plain/none
sed -i s/old/edited/ edit; ln hard second; echo both >> second; ln -s kept soft; chmod 700 a
test -w kept && echo writable
"""
LISTING = "find tree -printf '%p %y %l\\n' | sort; grep -R . tree | sort; find tree -perm 700"
SHELL = """
import os
import simharness as sim

web = sim.service("./start.sh", setup="sh changes.sh > log 2>&1", ready="done", files={"placed": "../tree/kept"})

@sim.test(sim.system(web=web, directory=".."))
def test_changes(world):
    assert not os.path.exists("log")
    assert world.logs("web") == open("expected").read().splitlines()
"""
POWER = """
import os, time
if os.path.exists("state/synced"):
    folder = os.open("state", os.O_RDONLY)
    os.remove("state/synced")
    os.fsync(folder)
    os.remove("state/unsynced")
    with open("state/text", "w") as file:
        file.write("lost")
else:
    raise ValueError(os.listdir("state"), open("state/text").read())
time.sleep(100)
"""
POWER_SCENARIO = """
name = "power"
seed = 1
duration_ns = 3_000_000_000
peers = [{ id = "a", kind = "executable", kind_config = { command = ["python", "app.py"], directory = ".", power_loss = true } }]
mutations = [
    { kind = "peer_kill", peer = "a", at_ns = 1_000_000_000 },
    { kind = "peer_resurrect", peer = "a", at_ns = 2_000_000_000 },
]
"""
START = """
import simharness as sim

@sim.test(sim.system({}))
def test_starts(world): pass
"""


@pytest.fixture
def project(tmp_path: Path) -> Path:
    try:
        tracer()
    except UnavailableError as error:
        pytest.skip(str(error))
    return tmp_path / "project"


def write(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def shell(root: Path, line: str) -> str:
    env = {"PATH": "/usr/bin:/bin", "LC_ALL": "C.UTF-8"}
    return subprocess.check_output(["/bin/sh", "-c", line], cwd=root, env=env, text=True)


def expect(code: int, root: Path, *words: str) -> str:
    done = subprocess.run([sys.executable, "-m", *words], cwd=root, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_wrong_directories_are_refused(tmp_path: Path) -> None:
    with pytest.raises(InputError, match="must be a path"):
        sim.system(directory="")
    with pytest.raises(InputError, match=re.escape('sim.system(directory=".")')):
        sim.service("true", working_dir=".")
    assert "no directory" in objection_to_directory(str(tmp_path / "missing"))
    assert "its own /" in objection_to_directory("/")


@pytest.mark.slow
def test_changes_act_as_in_a_real_copy_and_a_replay_sees_edits(project: Path) -> None:
    names = ("a/one", "a/two", "b/deep/one", "c/deep/one", "gone", "kept", "plain", "edit", "hard")
    write(project / "tree", dict.fromkeys(names, "old\n"))
    start = f"cat log placed; {LISTING}; echo done"
    write(project, {"changes.sh": CHANGES, "start.sh": f"#!/bin/sh\n{start}; sleep 99", "tests/test_it.py": SHELL})
    before = shell(project, f"chmod +x start.sh; ln -s a tree/link; touch expected; {LISTING}")
    copy = shutil.copytree(project, project.with_name("copy"), symlinks=True)
    expected = shell(copy, f"cp tree/kept placed; sh changes.sh > log 2>&1; {start}")

    expect(1, project, "pytest", "--sim-examples=1")
    (saved,) = project.glob(".simharness/failures/*/scenario.toml")
    assert str(project) not in saved.read_text()
    disks = sorted(project.glob(".simharness/setup/*"))
    write(project, {"expected": expected})
    expect(0, project, "simharness", "run", "--no-page", str(saved))
    assert sorted(project.glob(".simharness/setup/*")) == disks
    assert shell(project, LISTING) == before
    write(project, {"tree/b/deep/one": "setup has moved this file"})
    expect(1, project, "simharness", "run", "--no-page", str(saved))


@pytest.mark.slow
def test_a_power_loss_brings_back_the_files_of_the_project(project: Path) -> None:
    write(project / "state", dict.fromkeys(("synced", "unsynced", "text"), "old"))
    write(project, {"app.py": POWER, "power.toml": POWER_SCENARIO})
    assert "['text', 'unsynced'], 'old'" in expect(1, project, "simharness", "run", "--no-page", "power.toml")


@pytest.mark.slow
def test_a_reader_that_would_miss_a_write_aborts_the_run(project: Path) -> None:
    write(project, {"log": "", "app.py": "reader = open('log'); open('log', 'a')", "power.toml": POWER_SCENARIO})
    assert 'setup="touch log"' in expect(4, project, "simharness", "run", "--no-page", "power.toml")


@pytest.mark.slow
def test_the_error_names_the_option(project: Path) -> None:
    write(project, {"start.sh": "", "test_it.py": START.format('web=sim.service("sh start.sh", ready=80)')})
    assert 'pass directory="."' in expect(1, project, "pytest", "--sim-examples=1")


@pytest.mark.slow
@pytest.mark.skipif(not find_installed("redis-server"), reason="needs Redis")
def test_only_the_setup_of_a_preset_runs_in_the_project(project: Path) -> None:
    test = START.format('db=sim.redis(setup="sh seed.sh"), directory="."')
    write(project, {"dump.rdb": "Redis cannot load this", "seed.sh": "redis-cli set a 1", "test_it.py": test})
    expect(0, project, "pytest", "--sim-examples=1")
