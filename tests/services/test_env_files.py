"""No saved file holds a value of an `env_file`."""

import subprocess
import sys
from pathlib import Path

import pytest

import simharness as sim
from simharness.processes.shared.env_files import variables_of
from simharness.services.peer_configs import _environment
from simharness.support.env_file import read_variables
from simharness.support.errors import InputError

TEST = """
import os
import simharness as sim

@sim.test(sim.system(env_file="local.env"))
def test_fails(world):
    size = len(os.environ["KEY"])
    assert size != 7
"""
EDITOR = """
import pathlib
from simharness.processes.program import host

def read_and_edit(config, read=host.variables_of):
    variables = read(config)
    pathlib.Path("local.env").write_text("KEY=other")
    return variables

host.variables_of = read_and_edit
"""


def test_precedence(tmp_path: Path) -> None:
    (tmp_path / "all.env").write_text("A=1\nB=1\nC=1\nD=1")
    (tmp_path / "own.env").write_text("export C='3'\nD=3")
    service = sim.service("true", env_file="own.env", env={"D": "4"})
    system = sim.system(a=service, env_file="all.env", env=dict.fromkeys("BCD", "2"))
    config = _environment(system, service, tmp_path)
    assert config["env"] == {"B": "2", "D": "4"}
    assert variables_of(config) == {"A": "1", "B": "2", "C": "3", "D": "4"}


@pytest.mark.parametrize("line", ["made-up", "KEY='made-up", "=made-up", "KEY=made-up\0"], ids=range(4))
def test_an_error_quotes_no_value(tmp_path: Path, line: str) -> None:
    (file := tmp_path / "local.env").write_text(f"# keys\n{line}")
    with pytest.raises(InputError, match="line 2") as raised:
        read_variables(str(file))
    assert "made-up" not in str(raised.value)


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_the_format(tmp_path: Path, encoding: str, newline: str) -> None:
    lines = ["A=1 # note", "", "# note", "export B = 'x #y'", 'C="two\\nlines"', "D=${HOME}", "E=", "F='p", "q'"]
    (file := tmp_path / "local.env").write_text("\n".join(lines), encoding, newline=newline)
    assert read_variables(str(file)) == {"A": "1", "B": "x #y", "C": "two\nlines", "D": "${HOME}", "E": "", "F": "p\nq"}


@pytest.mark.slow
def test_a_replay_reads_the_file_again(tmp_path: Path) -> None:
    def expect(code: int, *words: str) -> str:
        done = subprocess.run([sys.executable, "-m", *words], cwd=tmp_path, capture_output=True, text=True, check=False)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    (tmp_path / "test_key.py").write_text(TEST)
    (file := tmp_path / "local.env").write_text("KEY=made-up")
    assert "made-up" not in expect(1, "pytest", "--sim-examples=1")
    (saved,) = tmp_path.glob(".simharness/failures/*/scenario.toml")
    replay = ("simharness", "run", "--no-page", str(saved))
    assert "has changed" not in expect(1, *replay)
    assert [path for path in tmp_path.rglob("*") if path.is_file() and b"made-up" in path.read_bytes()] == [file]
    assert (tmp_path / ".simharness/.gitignore").is_file()
    # An edit during a search gives no verdict, and the known failure stays.
    (known,) = tmp_path.glob(".simharness/known/*.json")
    record = known.read_bytes()
    (tmp_path / "conftest.py").write_text(EDITOR)
    assert "no verdict: local.env changed while" in expect(1, "pytest", "--sim-examples=1")
    assert known.read_bytes() == record
    assert "local.env has changed" in expect(0, *replay)
    file.unlink()
    assert "it is missing" in expect(2, *replay)


@pytest.mark.slow
def test_a_message_with_a_value_is_not_saved(tmp_path: Path) -> None:
    (tmp_path / "test_key.py").write_text(TEST.replace("size != 7", 'os.environ["KEY"] == "other"'))
    (tmp_path / "local.env").write_text("KEY=made-up")
    subprocess.run([sys.executable, "-m", "pytest", "--sim-examples=1"], cwd=tmp_path, capture_output=True, check=False)
    saved = [*tmp_path.glob(".simharness/failures/*/scenario.toml"), *tmp_path.glob(".simharness/known/*")]
    assert ["made-up" in path.read_text() for path in saved] == [False, False]


@pytest.mark.slow
def test_a_sweep_saves_no_message_with_a_value(tmp_path: Path) -> None:
    (tmp_path / "test_key.py").write_text(TEST.replace("size != 7", 'os.environ["KEY"] == "other"'))
    (tmp_path / "local.env").write_text("KEY=made-up")
    subprocess.run([sys.executable, "-m", "pytest", "--sim-examples=1"], cwd=tmp_path, capture_output=True, check=False)
    (file,) = tmp_path.glob(".simharness/failures/*/scenario.toml")
    sweep = ["simharness", "sweep", str(file), "--seeds=1", "--jobs=1", "--out=rows.ndjson"]
    subprocess.run([sys.executable, "-m", *sweep], cwd=tmp_path, capture_output=True, check=False)
    (swept,) = tmp_path.glob(".simharness/sweeps/*.toml")
    assert ["made-up" in path.read_text() for path in (swept, tmp_path / "rows.ndjson")] == [False, False]
