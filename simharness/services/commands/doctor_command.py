"""`simharness doctor`: check what this machine can simulate, and list the installed servers.

Simulating executables, such as a real database, needs several Linux features. The command probes
each feature, and then tries a small simulated run. It also tries a snapshot: a frozen copy of
running processes, from which later runs continue instead of starting "cold". Finally it looks for
the server behind each built-in service preset, such as `sim.postgres()`.
"""

import argparse
import os
import platform
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from typing import Final, Literal, NamedTuple

from simharness.cli import formatting
from simharness.cli.exit_codes import BAD_INPUT, PASSED
from simharness.processes.commands.new_scenario import scenario_text
from simharness.processes.executable.command import find_program
from simharness.processes.executable.tracer_process import require_platform
from simharness.processes.shared.program_events import program_output
from simharness.services.system.definitions import Service, words_of
from simharness.services.system.presets import PRESETS
from simharness.simulator.hosts.external import PROGRAM_FAILED
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import MemorySink, Run, engine_for, simulate
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.loader import loads
from simharness.support.errors import OperationalError, SimharnessError, UnavailableError
from simharness.support.run_context.process_snapshots import (
    HOW_TO_TURN_OFF,
    NO_SNAPSHOTS,
    drop_snapshots,
    mark_startup_done,
    using_snapshots,
)
from simharness.support.safe_repr import printable
from simharness.support.units import NS_PER_S

_TRIAL_SCRIPT: Final = """
import os, select, socket, time
left, right = socket.socketpair()
copy, poll = left.dup(), select.epoll()
poll.register(right)
time.sleep(2)
copy.send(b".")
assert poll.poll() and right.recv(1) == b"." and os.system("true") == 0
"""
"""The executable of the trial runs. While it sleeps, it holds the kinds of descriptors that a
snapshot can copy only with the kernel's `kcmp` and `unix_diag`."""
_SNAPSHOT_NS: Final = NS_PER_S
"""When the snapshot is taken: in the middle of the script's sleep."""
_VERSION: Final = re.compile(r"\d+(\.\d+)+")
_VERSION_TIMEOUT_S: Final = 30

DiagnosisStatus = Literal["ok", "warning", "failed"]


class Diagnosis(NamedTuple):
    """The result of one check. Only the status `failed` means that executables cannot run."""

    name: str
    status: DiagnosisStatus
    problem: str
    """The problem and its remedy. Empty if the status is `ok`."""


class Server(NamedTuple):
    """The server of a preset on this machine."""

    preset: str
    path: str | None
    """None if the server is not installed."""
    version: str | None
    install: str
    """How to install the server."""


def add_options(_parser: argparse.ArgumentParser) -> None:
    """The command has no arguments."""


def run(args: argparse.Namespace) -> int:
    """Run all checks and print the results. Exit with 2 if executables cannot run."""
    machine = f"{platform.system()} {platform.release()} on {platform.machine()}, Python {platform.python_version()}"
    python_check = _run_check("Python programs", _run_a_program, "warning")
    checks = [python_check, *_checks_of_executables()]
    servers = [_find_server(name, preset()) for name, preset in PRESETS.items()]
    can_run = all(check.status != "failed" for check in checks)
    if args.json:
        rows = {"checks": [row._asdict() for row in checks], "servers": [row._asdict() for row in servers]}
        formatting.print_json({"machine": machine, "executables": can_run, **rows})
    else:
        print(machine, *_format_results(checks, servers), sep="\n")
        testable = "protocols and Python programs" if python_check.status == "ok" else "protocols"
        print("\nExecutables can run." if can_run else f"\nExecutables cannot run. You can test {testable} here.")
    return PASSED if can_run else BAD_INPUT


def _format_results(checks: Sequence[Diagnosis], servers: Sequence[Server]) -> Iterator[str]:
    yield ""
    for check in checks:
        yield f"{check.status:<9}{check.name}"
        yield from (f"{'':<11}{printable(line)}" for line in check.problem.splitlines())
    yield ""
    for server in servers:
        if server.path:
            yield f"found    {server.preset:<9} {server.version or '?':<9} {printable(server.path)}"
        else:
            yield f"missing  {server.preset:<9} {server.install}"


def _checks_of_executables() -> list[Diagnosis]:
    """Check the platform, its features and the trial runs. Skip stages that would only repeat a failure."""
    checks = [_run_check("system and processor", require_platform, "failed")]
    if checks[0].problem:
        return checks
    from simharness.processes.tracer.requirements import REQUIRED  # noqa: PLC0415  # needs Linux
    from simharness.services.commands.optional_features import OPTIONAL  # noqa: PLC0415  # needs Linux

    checks += [_diagnose(feature.name, feature.problem(), "failed") for feature in REQUIRED]
    may_run = not any(check.problem for check in checks)
    checks += [_diagnose(feature.name, feature.problem(), "warning") for feature in OPTIONAL]
    if may_run:
        checks.append(_run_check("a run of an executable", _run_an_executable, "failed"))
        if not checks[-1].problem:
            checks.append(_run_check("a run from a snapshot", _run_from_a_snapshot, "warning"))
    return checks


def _diagnose(name: str, problem: str, on_failure: DiagnosisStatus) -> Diagnosis:
    return Diagnosis(name, on_failure if problem else "ok", problem)


def _run_check(name: str, function: Callable[[], object], on_failure: DiagnosisStatus) -> Diagnosis:
    try:
        function()
    except (SimharnessError, OSError) as error:
        return _diagnose(name, str(error) or type(error).__name__, on_failure)
    return _diagnose(name, "", on_failure)


def _one_peer_scenario(entry: str | None, *args: str) -> Scenario:
    return loads(scenario_text(entry, args, peers=1, seconds=3), KINDS)


def _simulate_or_raise(scenario: Scenario) -> Run:
    finished = simulate(scenario)
    for event in finished.events:
        if event.kind == PROGRAM_FAILED:
            raise OperationalError(program_output(event.event))
    return finished


def _run_a_program() -> None:
    _simulate_or_raise(_one_peer_scenario("gc:enable"))  # any function that returns None


def _run_an_executable() -> Run:
    return _simulate_or_raise(_one_peer_scenario(None, sys.executable, "-I", "-S", "-c", _TRIAL_SCRIPT))


def _run_from_a_snapshot() -> None:
    """Check that a run that continues from a snapshot has the same events as a cold run."""
    if os.environ.get(NO_SNAPSHOTS):
        raise UnavailableError(f"{NO_SNAPSHOTS} is set, so each example cold-starts its servers. Unset it")
    cold = _run_an_executable()
    sink = MemorySink()
    try:
        with using_snapshots() as use:
            engine = engine_for(cold.scenario, KINDS, sink)
            engine.run_until(_SNAPSHOT_NS)
            mark_startup_done()  # the snapshot is taken here
            copy = Run(cold.scenario, sink.records, engine.run())
    finally:
        drop_snapshots()
    if use.not_copied or not use.is_branched:
        raise UnavailableError(
            f"each example cold-starts its servers, which is slower: {use.not_copied}. "
            "Use Linux 5.9 or newer, with the kcmp system call and the unix_diag module"
        )
    if copy.digest != cold.digest:
        raise OperationalError(f"it differs from the cold run. Please report that, and {HOW_TO_TURN_OFF}")


def _find_server(preset: str, service: Service) -> Server:
    if callable(service.command):  # the command depends on the cluster, so use a single node
        command: Sequence[str] = words_of(service.command(preset, [preset]))
    else:
        command = service.command
    path = _find_executable(command[0])
    version = _query_version(service.version_command) if path else None
    return Server(preset, path, version, service.install)


def _find_executable(program: str) -> str | None:
    return find_program(program, {"files": {}, "env": {}})


def _query_version(command: Sequence[str]) -> str | None:
    """Return the first version number that a command prints, or None if that fails."""
    program = _find_executable(command[0]) if command else None
    if not program:
        return None
    try:
        # This runs outside the simulator, so keep it away from the user's home directory.
        with tempfile.TemporaryDirectory() as home:
            process = subprocess.run(  # noqa: S603  # the command of a preset
                [program, *command[1:]],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                cwd=home,
                env={**os.environ, "HOME": home},
                timeout=_VERSION_TIMEOUT_S,
                check=True,
            )
    except (OSError, subprocess.SubprocessError):
        return None
    # The program may print its own path, which can contain a version-like number.
    output = process.stdout.decode(errors="replace").replace(program, "")
    match = _VERSION.search(output)
    return match[0] if match else None
