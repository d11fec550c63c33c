"""A preset finds its server and the tools of that server. `tests/benchmarks/presets.py` runs the real ones."""

from pathlib import Path

import pytest

import simharness as sim
from simharness.processes.executable import command
from simharness.processes.tracer.shared import installed
from simharness.services.runtime import Runtime
from simharness.services.scenarios import peers_of_pytest
from simharness.services.system.definitions import words_of
from simharness.services.system.presets import PRESETS


def install(*programs: Path) -> None:
    for program in programs:
        program.parent.mkdir(exist_ok=True)
        program.touch(0o755)


def program_of(service: sim.Service) -> str:
    return words_of(service.command("db", ["db"]) if callable(service.command) else service.command)[0]


@pytest.mark.parametrize("name", PRESETS)
def test_a_missing_server_of_the_user_is_an_error_and_no_skip(name: str, tmp_path: Path) -> None:
    system = sim.system(db=getattr(sim, name)(server=tmp_path / "server"))
    with pytest.raises(sim.errors.InputError, match=f"there is no command '{tmp_path}/server'"):
        peers_of_pytest(system, str(tmp_path), Runtime("executable", ""))


@pytest.mark.parametrize("server", ["bin/postgres", "./postgres", "~/postgres", "", "/", 17])
def test_a_server_is_an_absolute_path_or_a_name(server) -> None:
    with pytest.raises(sim.errors.InputError, match="absolute path"):
        sim.postgres(server=server)


def test_tools_come_from_the_installation_of_the_server(tmp_path: Path) -> None:
    server, script, client = (
        tmp_path / "sbin/mariadbd",
        tmp_path / "scripts/mariadb-install-db",
        tmp_path / "bin/mariadb",
    )
    install(server, script, client)
    first, second = sim.mariadb(server=server).setup
    assert first[0] == str(script)
    assert f"{client} " in second[-1]
    assert sim.postgres(server=tmp_path / "postgres").setup[0][0] == f"{tmp_path}/initdb"


def test_a_script_prefers_the_tools_of_the_server_to_those_beside_the_shell(tmp_path: Path) -> None:
    install(tmp_path / "postgres")
    config = {"command": [f"{tmp_path}/postgres"], "env": {}, "files": {}, "python_path": []}
    path = command.environment("/usr/bin/sh", config)["PATH"].split(":")
    assert path[1] == str(tmp_path)  # after the folder of this Python


def test_redis_is_valkey_only_without_redis(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(installed, "SYSTEM_PATH", ())
    monkeypatch.setattr("sys.executable", str(tmp_path / "python"))
    monkeypatch.setenv("PATH", str(tmp_path))
    install(tmp_path / "valkey-server")
    valkey = sim.redis(setup="true")
    assert program_of(valkey) == "valkey-server"
    assert "redis-cli" not in valkey.setup[0][-1]
    install(tmp_path / "redis-server")
    assert program_of(sim.redis()) == "redis-server"


def test_setup_uses_the_configured_port() -> None:
    script = sim.postgres("port=5433", setup="migrate").setup[-1][-1]
    assert "--username=postgres --port=5433" in script
    assert "PGPORT=5433" in script
    assert "-p 6380 ping" in sim.redis("port 6380", setup="fill").setup[-1][-1]
