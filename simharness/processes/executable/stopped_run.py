"""Replay a scenario up to some moment, and look inside its executables: their files, their stacks, or a command's output.

Nothing differs from an ordinary replay before that moment. A command takes virtual time, in which the rest of
the run continues with all its faults. The run stays open beyond its own end, so the servers still answer then.

A peer that is off or paused cannot run anything. Its commands get a *spare machine*, which has the peer's disk and no
network. The spare machine is unknown to the engine, so this module runs its turns.
"""

import os
import posixpath
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from simharness.processes.executable import command
from simharness.processes.executable.kind import ExecutableHost
from simharness.processes.host.process_host import TurnRequested
from simharness.processes.shared.process_protocol import CommandProgress, TurnStart
from simharness.processes.shared.program_events import EXECUTABLE_KIND
from simharness.processes.tracer.shared.installed import find_installed
from simharness.processes.tracer.shared.protocol import Boot, DiskEntry, Examine, Reply, StackDump, Stop, Turn
from simharness.simulator.engine.execution import Limits
from simharness.simulator.engine.peer_state import NEVER
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.run import MemorySink, engine_for
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import OperationalError
from simharness.support.run_context.debugging import debugging
from simharness.support.run_context.process_snapshots import using_snapshots

_SPARE_MACHINE: Final = -2
"""Its number in requests. No peer has this index."""


class CommandEnd(NamedTuple):
    """How a command has ended."""

    status: int | None
    """As a shell gives it. None if the command was killed together with its peer."""
    has_executed: bool = True


def executables_of(scenario: Scenario) -> list[str]:
    """Return the peers into which a `StoppedRun` can look."""
    return [peer.id for peer in scenario.peers if peer.kind == EXECUTABLE_KIND]


def find_program(scenario: Scenario, peer: str, name: str) -> str | None:
    """Return the path of a command's program, or None if it is not installed. A path may lead to the peer's disk, and stays."""
    if "/" in name:
        return name
    config = next(each.kind_config for each in scenario.peers if each.id == peer)
    return command.find_program(name, config) or find_installed(name)


@contextmanager
def stopped_run(scenario: Scenario, kinds: KindRegistry, at_ns: int | None, limits: Limits) -> Iterator["StoppedRun"]:
    """Replay a scenario up to and including `at_ns`, or to its end if that comes first or `at_ns` is None.

    Raises:
        EngineAbort: If the run is aborted.
    """
    with debugging(None), using_snapshots(is_on=False), closing(StoppedRun(scenario, kinds, limits)) as run:
        run.replay_until(at_ns)
        yield run


class StoppedRun:
    """A run that has dispatched everything up to `now_ns`. Use `stopped_run` to get one."""

    def __init__(self, scenario: Scenario, kinds: KindRegistry, limits: Limits) -> None:
        self._scenario = replace(scenario, early_terminate_on_all_assertions_resolved=False)
        self.sink = MemorySink()
        self._engine = engine_for(self._scenario, kinds, self.sink, limits=limits)
        self._engine.is_kept_open = True
        self.now_ns = 0

    def replay_until(self, at_ns: int | None) -> None:
        """Run up to a time, but not beyond the end of the run."""
        duration_ns = self._scenario.duration_ns
        self.now_ns = duration_ns if at_ns is None else min(at_ns, duration_ns)
        self._engine.run_until(self.now_ns + 1)
        if self._engine.passed_end_ns is not None:
            self.now_ns = self._engine.passed_end_ns

    def close(self) -> None:
        """End all processes."""
        self._engine.close()

    @property
    def end_ns(self) -> int | None:
        """When the saved run has ended, or None if that is still to come."""
        duration_ns = self._scenario.duration_ns
        if self._engine.passed_end_ns is None and self.now_ns >= duration_ns:
            return duration_ns
        return self._engine.passed_end_ns

    def why_offline(self, peer: str) -> str:
        """Return why a peer's commands would run on the spare machine, or an empty string."""
        if peer in self._engine.dead_peers():
            return "is powered off"
        if not self._host(peer).is_running:
            return "has not started yet"
        return "is paused" if self._engine.paused_until_ns(peer) > self.now_ns else ""

    def _host(self, peer: str) -> ExecutableHost:
        host: Any = self._engine.host_of(peer)
        assert isinstance(host.process_host, ExecutableHost)
        return host.process_host

    def _request(self, peer: str) -> Boot:
        return self._host(peer).debug_request(self.now_ns, is_dead=peer in self._engine.dead_peers())

    def working_directory(self, peer: str) -> str:
        """Return the directory in which the peer's commands start."""
        return self._request(peer).template.working_directory

    def stacks(self, peer: str) -> Sequence[StackDump]:
        """Return where the threads of a peer wait. That ends its Go programs, so only more stacks may follow."""
        host = self._host(peer)
        return host.send(Examine(self._request(peer).disk, "stacks")).stacks if host.is_running else ()

    def files(self, peer: str) -> Sequence[DiskEntry]:
        """Return the peer's files. Their real paths are valid until the run continues."""
        with self._spare_machine(peer, self._request(peer)) as host:
            return host.send(Examine(_SPARE_MACHINE, "files")).files

    @contextmanager
    def _spare_machine(self, peer: str, request: Boot) -> Iterator[ExecutableHost]:
        host = self._host(peer)
        _require_success(host.send(replace(request, disk=_SPARE_MACHINE)))
        yield host
        host.send(Stop(_SPARE_MACHINE))

    def run_command(
        self, peer: str, words: Sequence[str], write: Callable[[str, bytes], None], is_interrupted: Callable[[], bool]
    ) -> CommandEnd:
        """Run a command on a peer, and let the run continue until the command has ended.

        Args:
            peer: One of `executables_of`.
            words: The command. The first word is a result of `find_program`.
            write: Gets each piece of output, after `stdout` or `stderr`.
            is_interrupted: Is asked often. Once it returns True, the command is killed.
        """
        request = self._request(peer)
        # The user's own tools may be anywhere on their PATH.
        tool_folders = [folder for folder in os.get_exec_path() if posixpath.isabs(folder)]
        path = ":".join(dict.fromkeys([*request.env["PATH"].split(":"), *tool_folders]))
        visible = command.visible_entries([words[0], os.path.realpath(words[0]), *tool_folders])
        request = replace(
            request, program=words[0], command=tuple(words), env=request.env | {"PATH": path}, debug_visible=visible
        )
        if self.why_offline(peer):
            with self._spare_machine(peer, request) as host:
                return _follow(self._spare_turns(host, is_interrupted), write)
        return _follow(self._own_turns(self._host(peer), request, is_interrupted), write)

    def _own_turns(
        self, host: ExecutableHost, request: Boot, is_interrupted: Callable[[], bool]
    ) -> Iterator[CommandProgress]:
        """Yield what a command does on its peer's machine, until that machine stops."""
        engine = self._engine
        _require_success(host.send(request))
        engine.notify_at(host.id, TurnRequested(), self.now_ns + 1)
        is_killed = False
        while host.is_running:
            if not is_killed and (is_interrupted() or engine.next_ns == NEVER):
                is_killed = True
                host.send(Examine(request.disk, "interrupt"))
                engine.notify_at(host.id, TurnRequested(), self.now_ns + 1)
            self._advance(engine.next_ns)
            while host.command_progress:
                yield host.command_progress.pop(0)

    def _spare_turns(self, host: ExecutableHost, is_interrupted: Callable[[], bool]) -> Iterator[CommandProgress]:
        """Yield what a command does on the spare machine. The engine keeps pace with it."""
        wake_ns: int | None = self.now_ns
        while True:
            if wake_ns is None or is_interrupted():  # without a timer, nothing can wake it
                host.send(Examine(_SPARE_MACHINE, "interrupt"))
                wake_ns = self.now_ns
            self._advance(min(wake_ns, self._engine.next_ns))
            if self.now_ns >= wake_ns:
                turn = TurnStart(self.now_ns, self.now_ns + host.wall_offset_ns)
                end = _require_success(host.send(Turn(_SPARE_MACHINE, turn, asks_before_changes=False))).end
                assert end is not None
                assert end.command is not None
                wake_ns = end.wake_ns
                yield end.command

    def _advance(self, at_ns: int) -> None:
        while self._engine.next_ns <= at_ns:  # the end of the run interrupts `run_until`
            self._engine.run_until(at_ns + 1)
        self.now_ns = max(self.now_ns, at_ns)


def _follow(turns: Iterator[CommandProgress], write: Callable[[str, bytes], None]) -> CommandEnd:
    for progress in turns:
        for stream, data in progress.output:
            write(stream, data)
        if progress.status is not None:
            return CommandEnd(progress.status, progress.has_executed)
    return CommandEnd(None)


def _require_success(reply: Reply) -> Reply:
    if reply.end is None:
        raise OperationalError(f"the command computes without end: {reply.stuck}")
    if problem := reply.end.error or reply.end.escaped:
        raise OperationalError(problem)
    return reply
