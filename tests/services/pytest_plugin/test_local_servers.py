"""The configuration option `simharness_services`. The tests of executables run it with real servers."""

import sys
from pathlib import Path

import pytest

import simharness as sim
from simharness.processes.shared.program_events import PROGRAM_KIND
from simharness.services.pytest_plugin.local_servers import system_of_config
from simharness.services.runtime import Runtime
from simharness.services.scenarios import peers_of_pytest
from simharness.support.errors import UnavailableError
from tests.documents import block
from tests.stateful.running import project, run_pytest

env_file = sim.redis()
cache = sim.redis()
moved = sim.postgres("port=5433", ports=[5433])


def system_of(pytestconfig, monkeypatch, entries: str, **env: str) -> sim.ServiceSystem:
    monkeypatch.setattr(pytestconfig, "getini", lambda _: entries.replace("here:", f"{__name__}:").split())
    try:
        return system_of_config(pytestconfig, env)
    finally:
        monkeypatch.undo()


def test_presets_publish_their_usual_ports(pytestconfig, monkeypatch):
    entries = block("docs/tutorials/flaky.md", "servers", "presets").text.partition("=")[2]
    usual = system_of(pytestconfig, monkeypatch, entries)
    assert {name: service.ports for name, service in usual.services.items()} == {"postgres": (5432,), "redis": (6379,)}
    own = system_of(pytestconfig, monkeypatch, "here:moved", PGHOST="moved")
    assert (own.services["moved"].ports, own.test.env) == ((5433,), {"PGHOST": "moved"})


@pytest.mark.parametrize(
    ("entries", "error"),
    [
        ("mysql", "is not a preset"),
        ("here:missing", "cannot be loaded"),
        ("here:system_of", "not a function"),
        ("here:env_file", "Rename the service"),
        ("redis redis", "two entries"),
        ("redis here:cache", "both publish port 6379"),
    ],
)
def test_a_wrong_entry_is_a_usage_error(pytestconfig, monkeypatch, entries, error):
    with pytest.raises(pytest.UsageError, match=error):
        system_of(pytestconfig, monkeypatch, entries)


def test_a_server_needs_the_tracer(monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])
    with pytest.raises(UnavailableError, match=r"redis-server.*no tracer"):
        peers_of_pytest(sim.system(cache=cache), str(Path.cwd()), Runtime(PROGRAM_KIND, "no tracer"))


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", "install='apt install it'"])
def test_a_missing_server_is_neither_a_pass_nor_a_skip(tmp_path, options):
    servers = f"import simharness as sim\ndb = sim.service('no-such-server', {options})"
    project(tmp_path, servers=servers, test_one="def test_one(): pass")
    done = run_pytest(tmp_path, "--simulate", "-o", "simharness_services=servers:db")
    assert (done.returncode, "1 not simulated" in done.stdout, "no-such-server" in done.stdout) == (1, True, True)
