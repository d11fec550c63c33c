"""Peers get the secrets of the shell and of an `env_file`, but no file and no output does."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

import simharness as sim
from simharness.simulator.scenario_files.emit import emit

SHELL = {"DB_PASSWORD": "MADEUPdbpass", "TENANT": "madeuptenant"}
APP = """
import os, socket, sys

print(os.environ["DATABASE_URL"], sys.argv[1])
server = socket.create_server(("", 8000))
while True:
    with server.accept()[0] as client:
        while data := client.recv(1000):
            client.sendall(data)
"""
TEST = """
import os, socket, time
import simharness as sim

env = {"DATABASE_URL": f"postgres://app:{os.environ.get('DB_PASSWORD')}@db/app"}
api = sim.service(f"python app.py {os.environ.get('TENANT')}", ready=8000, env=env, **%r)

@sim.test(sim.system(api=api, env_file="local.env"))
def test_fails(world):
    key = os.environ["FILE_KEY"]
    with socket.create_connection(("api", 8000)) as client:
        for piece in (key[:7], key[7:], key):
            client.sendall(piece.encode())
            time.sleep(1)
            assert client.recv(1000) == piece.encode()
    assert len(key) == 17 and key.startswith("MADE")
    assert [key] * 20 == []
"""


def check_no_leak(folder: Path, **service: object) -> None:
    """Fail a test, and replay it. `service` has more arguments for its service."""

    def expect(code: int, *words: str, shell: dict[str, str] = SHELL) -> str:
        variables = {**os.environ, **shell, "XDG_CACHE_HOME": str(folder / "private")}
        command = [sys.executable, "-m", *words]
        done = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, check=False)
        assert done.returncode == code, done.stdout + done.stderr
        assert "madeup" not in (done.stdout + done.stderr).lower()
        return done.stdout + done.stderr

    (folder / "app.py").write_text(APP)
    (folder / "test_key.py").write_text(TEST % service)
    (folder / "local.env").write_text("FILE_KEY=MADEUPenvfileKey7")
    output = expect(1, "pytest", "--sim-shrink-seconds=0", "--sim-json=.simharness/report.json")
    assert "assert [key] * 20 == []" in output
    (bundle,) = folder.glob(".simharness/failures/*/bundle")
    expect(0, "simharness", "replay", str(bundle))
    expect(0, "simharness", "view", str(bundle))
    assert "needs the secret DB_PASSWORD from the environment" in expect(
        2, "simharness", "replay", str(bundle), shell={}
    )
    files = [path for path in folder.glob(".simharness/**/*") if path.is_file()]
    assert [path for path in files if b"madeup" in path.read_bytes().lower()] == []


@pytest.mark.slow
def test_programs(tmp_path: Path) -> None:
    check_no_leak(tmp_path)


@pytest.mark.slow
def test_the_arguments_of_a_command(tmp_path: Path) -> None:
    (tmp_path / "echo.py").write_text("import sys\ndef main(): print(sys.argv)")
    command = [sys.executable, "-m", "simharness", "run", "--peers=1", "--program=echo:main", SHELL["TENANT"]]
    done = subprocess.run(command, cwd=tmp_path, env={**os.environ, **SHELL}, capture_output=True, check=True)
    assert b"{{secret:TENANT}}" in done.stdout
    assert [path for path in tmp_path.rglob("*") if path.is_file() and b"madeup" in path.read_bytes()] == []


@sim.check
def runs_in_production(trace: sim.Trace) -> sim.CheckResult:
    starts = [event for event in trace.events if event.kind == "Started"]
    return sim.CheckResult(len(starts), [event for event in starts if event.event["mode"] != "production"])


class Starter(sim.Node):
    def on_tick(self) -> None:
        self.record("Started", mode="production")


STARTER = sim.JsonKind(f"{__name__}:STARTER", Starter)
FILE = f"""
name = "words"
seed = 0
duration_ns = 300000000
peers = [{{ id = "a", kind = "{__name__}:STARTER", initial_state = "ready" }}]
default_tick = {{ period_ns = 100000000 }}
assertions = [{{ kind = "{__name__}:runs_in_production" }}]
"""


@pytest.mark.slow
@pytest.mark.parametrize(("name", "mode"), [("MODE", "production"), ("API_TOKEN", "{{secret:API_TOKEN}}")])
def test_a_mask_changes_no_verdict(tmp_path: Path, name: str, mode: str) -> None:
    """A plain word of the shell is no secret unless the scenario has it, or the name of its variable says so."""
    (file := tmp_path / "words.toml").write_text(FILE)
    command = [sys.executable, "-m", "simharness", "run", str(file), "--out", str(tmp_path / "out")]
    done = subprocess.run(command, env={**os.environ, name: "production"}, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    first_line, *_ = (tmp_path / "out/events.ndjson").read_text().splitlines()
    assert json.loads(first_line)["event"]["mode"] == mode


def test_a_word_that_the_test_names_is_no_secret(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("local.env").write_text("DB_HOST=database\nDB_NAME=inventory")
    Path("inventory.py").write_text("")
    monkeypatch.syspath_prepend(tmp_path)
    config = '{ entry = "inventory", env_files = [{ path = "local.env" }] }'
    peer = f'{{ id = "database", kind = "program", initial_state = "ready", kind_config = {config} }}'
    Path("words.toml").write_text(f'name = "words"\nseed = 0\nduration_ns = 1\npeers = [{peer}]')
    assert "{{secret:" not in emit(sim.load("words.toml"))
