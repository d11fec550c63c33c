"""Peers get the secrets of the shell and of an `env_file`, but no file and no output does."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

import simharness as sim
from simharness.pytest_plugin.masked_reports import masked_id
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario.links import LinkPolicy
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import load
from simharness.support.secret_sources import variables_read_for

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
import pytest
import simharness as sim

env = {"DATABASE_URL": f"postgres://app:{os.environ['DB_PASSWORD']}@db/app"}
api = sim.service(f"python app.py {os.environ['TENANT']}", ready=8000, env=env, **%r)

@pytest.mark.parametrize("password", [os.environ["DB_PASSWORD"]])
@sim.test(sim.system(api=api, env_file="local.env"))
def test_fails(world, password):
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


def unwritten(value: str) -> str:
    """Return a value that is not a literal in this file."""
    return value[::-1]


def save_program(file: Path, env: dict[str, str]) -> str:
    """Save the scenario of one program, and return its text."""
    peers = sim.declare_peers({"a": ("program", {"entry": "http.server", "env": env})}, tick_ns=0)
    text = emit(sim.Scenario(name="saved", seed=0, duration_ns=1, default_link=LinkPolicy(), peers=peers))
    file.write_text(text)
    return text


def test_a_literal_stays_unless_it_is_a_credential(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CLOUD_REGION", "xx-east-1")
    monkeypatch.setenv("CLOUD_TOKEN", "Qw3rTy7uIo9p")
    text = save_program(tmp_path / "saved.toml", {"REGION": "xx-east-1", "KEY": "Qw3rTy7uIo9p"})
    assert 'REGION = "xx-east-1"' in text
    assert 'KEY = "{{secret:CLOUD_TOKEN#' in text


def test_a_literal_of_a_scenario_file_stays(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    region = unwritten("2-tsew-yy")
    save_program(tmp_path / "saved.toml", {"REGION": region})
    monkeypatch.setenv("CLOUD_REGION", region)
    assert region in emit(sim.load(tmp_path / "saved.toml"))


def test_a_changed_variable_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    region = unwritten("3-htron-zz")
    monkeypatch.setenv("CLOUD_REGION", region)
    file = tmp_path / "saved.toml"
    assert region not in save_program(file, {"REGION": region})
    assert load(file, Kinds()).changed_inputs() == []
    monkeypatch.setenv("CLOUD_REGION", unwritten("4-htuos-zz"))
    (note,) = load(file, Kinds()).changed_inputs()
    assert note.startswith("the variable CLOUD_REGION has changed")


def test_variables_have_the_order_of_the_saved_file() -> None:
    (peer,) = sim.declare_peers({"a": ("program", {"entry": "http.server", "env": {"Z": "", "M": ""}})}, tick_ns=0)
    assert list(peer.kind_config["env"]) == ["M", "Z"]


def test_the_variables_that_the_test_peer_needs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHOP_PORT", "81")
    assert variables_read_for(f"serve --port {os.environ['SHOP_PORT']}") == {"SHOP_PORT": "81"}
    assert variables_read_for("serve --port 8181") == {}


def test_the_id_of_a_parameter(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CLOUD_TOKEN", "Qw3rTy7uIo9p")
    monkeypatch.setenv("CLOUD_REGION", "xx-east-1")
    assert masked_id("key Qw3rTy7uIo9p") == "key secret-CLOUD_TOKEN"
    assert masked_id("xx-east-1") is None
