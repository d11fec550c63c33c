"""`simharness doctor` on other systems, its list of servers, and the container. The tests of the tracer have the rest."""

import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import orjson
import pytest

import simharness as sim
from simharness.services.commands import doctor_command
from simharness.services.system.presets import PRESETS
from tests.cli.support import Terminal, environment
from tests.documents import ROOT, block


def doctor_after(code: str, directory: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", f"{code}\nfrom simharness.__main__ import main\nsys.exit(main())", "doctor"]
    return subprocess.run(command, cwd=directory, env=environment(), capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_macos_has_protocols_and_programs(tmp_path: Path) -> None:
    code = """
import sys, sysconfig, urllib.request
sysconfig.get_config_vars()  # these two would load modules of macOS
sys.platform = "darwin"
sys.modules["simharness.processes.tracer.ptrace"] = None  # it binds functions of Linux
from simharness.services.system.presets import PRESETS
PRESETS.clear()
"""
    done = doctor_after(code, tmp_path)
    assert (done.returncode, done.stderr) == (2, "")
    assert "failed   system and processor\n           executables run on Linux" in done.stdout
    assert done.stdout.endswith("Executables cannot run. You can test protocols and Python programs here.\n")


def test_windows_gets_one_sentence(tmp_path: Path) -> None:
    code = "import signal, sys; sys.platform = 'win32'; del signal.SIGHUP, signal.SIGQUIT; sys.modules['fcntl'] = None"
    done = doctor_after(code, tmp_path)
    (line,) = done.stderr.splitlines()
    assert (done.returncode, "WSL 2" in line) == (2, True)


def test_the_servers_are_those_of_the_presets(simharness: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    """A server is asked only with the command of its preset, because another option might start it."""
    server = simharness.directory / "server-9.9"
    server.write_text('#!/bin/sh\ntouch "$0$1"; echo "$0 v=1.2.3, built with 4.5" >&2; test "$1" = -v\n')
    server.chmod(0o700)
    found = sim.service(lambda _name, _members: [str(server)])
    presets = {
        "asked": lambda: replace(found, version_command=(str(server), "-v")),
        "failing": lambda: replace(found, version_command=(str(server), "-x")),
        "silent": lambda: found,
        "absent": lambda: sim.service("no-such-server", install="apt install it"),
    }
    monkeypatch.setattr(doctor_command, "PRESETS", presets)
    monkeypatch.setattr(doctor_command, "_run_a_program", lambda: None)
    monkeypatch.setattr(doctor_command, "_checks_of_executables", list)
    assert [line.split() for line in simharness("doctor").out.splitlines()[4:8]] == [
        ["found", "asked", "1.2.3", str(server)],
        ["found", "failing", "?", str(server)],
        ["found", "silent", "?", str(server)],
        ["missing", "absent", "apt", "install", "it"],
    ]
    assert sorted(simharness.tree()) == ["server-9.9", "server-9.9-v", "server-9.9-x"]


def test_the_container_has_each_server_of_debian() -> None:
    hints = [preset().install for preset in PRESETS.values()]
    packages = {package for hint in hints for package in re.findall(r"^apt install (\S+)$", hint)}
    assert packages
    assert packages - set(ROOT.joinpath(".devcontainer/Dockerfile").read_text("utf-8").split()) == set()


def test_the_page_starts_the_container_as_an_editor_does() -> None:
    settings = orjson.loads(ROOT.joinpath(".devcontainer/devcontainer.json").read_bytes())
    commands = block("docs/how-to/run_on_macos_and_windows.md", "container", "start").text
    assert re.findall(r"--security-opt (\S+)", commands) == settings["securityOpt"] == ["seccomp=unconfined"]
    assert ("--init" in commands) == settings["init"]
