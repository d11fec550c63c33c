"""`simharness doctor`: try what executables need, and list the installed servers."""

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
from simharness.cli.new_scenario import scenario_text
from simharness.processes.executable.command import find_program
from simharness.processes.executable.tracer_process import require_platform
from simharness.services.system.definitions import Service, words_of
from simharness.services.system.presets import PRESETS
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.process_formats.program_events import PROGRAM_FAILED, program_output
from simharness.simulator.run import MemorySink, Run, engine_for, simulate
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.loader import loads
from simharness.support.errors import OperationalError, SimharnessError, UnavailableError
from simharness.support.run_context.process_snapshots import (
    HOW_TO_TURN_OFF,
    NO_SNAPSHOTS,
    drop_snapshots,
    end_start,
    using_snapshots,
)
from simharness.support.safe_repr import printable
from simharness.support.units import NS_PER_S

_GUEST: Final = """
import os, select, socket, time
left, right = socket.socketpair()
copy, poll = left.dup(), select.epoll()
poll.register(right)
time.sleep(2)
copy.send(b".")
assert poll.poll() and right.recv(1) == b"." and os.system("true") == 0
"""
"""While it sleeps, it holds the kinds of files for which a snapshot needs more of the kernel: `kcmp` and `unix_diag`."""
_SNAPSHOT_NS: Final = NS_PER_S
_VERSION: Final = re.compile(r"\d+(\.\d+)+")
_VERSION_SECONDS: Final = 30

DiagnosisStatus = Literal["ok", "warning", "failed"]


class Diagnosis(NamedTuple):
    """The result of one attempt. Only `failed` keeps executables from running."""

    name: str
    status: DiagnosisStatus
    problem: str
    """The problem and its remedy."""


class Server(NamedTuple):
    """The server of a preset on this machine."""

    preset: str
    path: str | None
    version: str | None
    install: str


def add_options(_parser: argparse.ArgumentParser) -> None:
    """The command has no arguments."""


def run(args: argparse.Namespace) -> int:
    """Try everything, and print the results."""
    machine = f"{platform.system()} {platform.release()} on {platform.machine()}, Python {platform.python_version()}"
    checks = [_attempt("Python programs", _run_a_program, "warning"), *_checks_of_executables()]
    servers = [_server(name, preset()) for name, preset in PRESETS.items()]
    can_run = all(check.status != "failed" for check in checks)
    if args.json:
        rows = {"checks": [row._asdict() for row in checks], "servers": [row._asdict() for row in servers]}
        formatting.print_json({"machine": machine, "executables": can_run, **rows})
    else:
        print(machine, *_lines(checks, servers), sep="\n")
        works = "protocols and Python programs" if checks[0].status == "ok" else "protocols"
        print("\nExecutables can run." if can_run else f"\nExecutables cannot run. You can test {works} here.")
    return PASSED if can_run else BAD_INPUT


def _lines(checks: Sequence[Diagnosis], servers: Sequence[Server]) -> Iterator[str]:
    yield ""
    for check in checks:
        yield f"{check.status:<9}{check.name}"
        yield from (f"{'':<11}{printable(line)}" for line in check.problem.splitlines())
    yield ""
    for server in servers:
        found = f"{server.version or '?':<9} {printable(server.path)}" if server.path else server.install
        yield f"{'found' if server.path else 'missing':<9}{server.preset:<9} {found}"


def _checks_of_executables() -> list[Diagnosis]:
    """Try each stage, unless an earlier one has failed. Its failure would only repeat that problem."""
    checks = [_attempt("system and processor", require_platform, "failed")]
    if checks[0].problem:
        return checks
    from simharness.cli.optional_features import OPTIONAL  # noqa: PLC0415  # needs Linux
    from simharness.processes.tracer.requirements import REQUIRED  # noqa: PLC0415  # needs Linux

    checks += [_check(item.name, item.problem(), "failed") for item in REQUIRED]
    may_run = not any(check.problem for check in checks)
    checks += [_check(item.name, item.problem(), "warning") for item in OPTIONAL]
    if may_run:
        checks.append(_attempt("a run of an executable", _run_an_executable, "failed"))
        if not checks[-1].problem:
            checks.append(_attempt("a run from a snapshot", _run_from_a_snapshot, "warning"))
    return checks


def _check(name: str, problem: str, on_failure: DiagnosisStatus) -> Diagnosis:
    return Diagnosis(name, on_failure if problem else "ok", problem)


def _attempt(name: str, function: Callable[[], object], on_failure: DiagnosisStatus) -> Diagnosis:
    try:
        function()
    except (SimharnessError, OSError) as error:
        return _check(name, str(error) or type(error).__name__, on_failure)
    return _check(name, "", on_failure)


def _scenario(entry: str | None, *args: str) -> Scenario:
    return loads(scenario_text(entry, args, peers=1, seconds=3), KINDS)


def _passing_run(scenario: Scenario) -> Run:
    finished = simulate(scenario)
    for event in finished.events:
        if event.kind == PROGRAM_FAILED:
            raise OperationalError(program_output(event.event))
    return finished


def _run_a_program() -> None:
    _passing_run(_scenario("gc:enable"))  # any function that returns None


def _run_an_executable() -> Run:
    return _passing_run(_scenario(None, sys.executable, "-I", "-S", "-c", _GUEST))


def _run_from_a_snapshot() -> None:
    """Freeze a run, let it go on in a copy, and compare it with the cold run."""
    if os.environ.get(NO_SNAPSHOTS):
        raise UnavailableError(f"{NO_SNAPSHOTS} is set, so each example cold-starts its servers. Unset it")
    cold, sink = _run_an_executable(), MemorySink()
    try:
        with using_snapshots() as use:
            engine = engine_for(cold.scenario, KINDS, sink)
            engine.run_until(_SNAPSHOT_NS)
            end_start()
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


def _server(preset: str, service: Service) -> Server:
    command = words_of(service.command(preset, [preset])) if callable(service.command) else service.command
    path = _find(command[0])
    return Server(preset, path, path and _version(service.version_command), service.install)


def _find(program: str) -> str | None:
    return find_program(program, {"files": {}, "env": {}})


def _version(command: Sequence[str]) -> str | None:
    """Return the first version number that a command prints. It runs on the real machine, so it gets a separate home."""
    if not (command and (program := _find(command[0]))):
        return None
    try:
        with tempfile.TemporaryDirectory() as home:
            done = subprocess.run(  # noqa: S603  # the command of a preset
                [program, *command[1:]],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                cwd=home,
                env={**os.environ, "HOME": home},
                timeout=_VERSION_SECONDS,
                check=True,
            )
    except (OSError, subprocess.SubprocessError):
        return None
    found = _VERSION.search(done.stdout.decode(errors="replace").replace(program, ""))  # its path may have a number
    return found and found[0]
