"""Replay a scenario up to some moment, and look inside its processes: their files, their stacks, or a command's output.

Nothing differs from an ordinary replay before that moment. A command takes virtual time, in which the rest of
the run continues with all its faults. The run stays open beyond its own end, so the servers still answer then.

A peer that is off or paused cannot run anything. Its commands get a *spare machine*, which has the peer's disk and no
network. The spare machine is unknown to the engine, so this module runs its turns. The commands of a Python program
always run there, on a copy of its files, and get its network from a `ProgramBridge`.
"""

import os
import posixpath
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from simharness.processes.executable import command
from simharness.processes.executable.cold_run import ColdRun
from simharness.processes.executable.kind import ExecutableHost, debug_request_for_copy
from simharness.processes.executable.tracer_process import tracer
from simharness.processes.host.process_host import ProcessHost, TurnRequested
from simharness.processes.net import segments
from simharness.processes.shared.process_protocol import CommandProgress, StackDump, TurnStart
from simharness.processes.shared.program_events import PROCESS_KINDS
from simharness.processes.tracer.shared.client import TracerRequest
from simharness.processes.tracer.shared.installed import find_installed
from simharness.processes.tracer.shared.peer_disk import walk
from simharness.processes.tracer.shared.protocol import HOME, Boot, DiskEntry, Examine, Reply, Stop, Turn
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
_Send = Callable[[TracerRequest], Reply]
LOOPBACK_PEER: Final = "own-program"


class ProgramBridge:
    """Carries the packets of one command. Set `divert` as `Boots.divert`, and pass `received` to the spare machine.

    A program has no machine on which another process could start, so the command runs on a spare machine with the
    same name and address. Its packets leave through the program's host, and so meet the peer's faults. Their replies
    are recognised by their ports, and are diverted before the program sees them.

    The spare machine forwards the program's ports to the made-up peer `LOOPBACK_PEER`. The program takes these
    connections for those of another peer, because its own address never leaves its process.

    Args:
        other_peer: The peer in whose name the command connects to the program, or None if the run has no other.
    """

    def __init__(self, other_peer: str | None) -> None:
        self._other_peer = other_peer
        self._flows: set[tuple[str, int, int]] = set()
        """The remote peer, the remote port and the command's port, for all that the command has sent."""
        self.received: list[tuple[str, bytes]] = []

    def notices_for(self, packets: Sequence[tuple[str, bytes]]) -> list[TurnRequested]:
        """Return what the program's host must be told, so that the packets of the spare machine reach their targets."""
        for target, data in packets:
            header = segments.decode(data)
            self._flows.add((target, header.target_port, header.source_port))
        incoming = [
            (self._other_peer, data) for target, data in packets if target == LOOPBACK_PEER and self._other_peer
        ]
        outgoing = [(target, data) for target, data in packets if target != LOOPBACK_PEER]
        notices = [TurnRequested(incoming=incoming), TurnRequested(outgoing=outgoing)]
        return [notice for notice in notices if notice.incoming or notice.outgoing]

    def divert(self, peer: str, data: bytes, is_incoming: bool) -> bool:  # noqa: FBT001  # a callback
        """Keep a packet of the program's host if it is a reply to the command, and return whether it is."""
        header = segments.decode(data)
        sender = peer if is_incoming else LOOPBACK_PEER
        flow = sender, header.source_port, header.target_port
        is_reply = (is_incoming or peer == self._other_peer) and flow in self._flows
        if is_reply:
            self.received.append((sender, data))
        return is_reply


class CommandEnd(NamedTuple):
    """How a command has ended."""

    status: int | None
    """As a shell gives it. None if the command was killed together with its peer."""
    has_executed: bool = True


def process_peers(scenario: Scenario) -> list[str]:
    """Return the peers into which a `StoppedRun` can look."""
    return [peer.id for peer in scenario.peers if peer.kind in PROCESS_KINDS]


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

    def _host(self, peer: str) -> ProcessHost:
        host: Any = self._engine.host_of(peer)
        assert isinstance(host.process_host, ProcessHost)
        return host.process_host

    def _directory_of_program(self, host: Any) -> Path:
        return Path(host.directory(is_dead=host.id in self._engine.dead_peers()))

    def _request(self, host: ProcessHost) -> Boot:
        """Return the request for a command on a peer, without the command."""
        if isinstance(host, ExecutableHost):
            return host.debug_request(self.now_ns, is_dead=host.id in self._engine.dead_peers())
        request = debug_request_for_copy(host.context, self._directory_of_program(host))
        own_ports = [] if self.why_offline(host.id) else sorted({port for _, port in host.listening})
        return replace(
            request,
            peers=(*request.peers, LOOPBACK_PEER),
            forwarded_ports={**host.context.config.get("forwarded_ports", {}), LOOPBACK_PEER: own_ports},
            seed=self.now_ns,  # so that it takes other ports than the command before it
            now_ns=self.now_ns,
            boot_ns=host.boots.boot_ns or 0,
        )

    def working_directory(self, peer: str) -> str:
        """Return the directory in which the peer's commands start."""
        host = self._host(peer)
        return self._request(host).template.working_directory if isinstance(host, ExecutableHost) else HOME

    def stacks(self, peer: str) -> Sequence[StackDump]:
        """Return where the threads of a peer wait. The run cannot continue after that, but other peers can be asked."""
        host = self._host(peer)
        return host.dump_stacks() if host.is_running else ()

    def files(self, peer: str) -> Sequence[DiskEntry]:
        """Return the peer's files. Their real paths are valid until the run continues."""
        host = self._host(peer)
        if isinstance(host, ExecutableHost):
            with _spare_machine(host, self._request(host)) as send:
                return send(Examine(_SPARE_MACHINE, "files")).files
        root = str(self._directory_of_program(host))
        return [
            DiskEntry(os.fsencode(HOME + path.removeprefix(root)), os.fsencode(path), status.st_mtime_ns)
            for path, status in [(root, os.lstat(root)), *walk(root)]
        ]

    def run_command(
        self,
        peer: str,
        words: Sequence[str],
        write: Callable[[str, bytes], None],
        is_interrupted: Callable[[], bool],
        env: Mapping[str, str] | None = None,
    ) -> CommandEnd:
        """Run a command on a peer, and let the run continue until the command has ended.

        Args:
            peer: One of `process_peers`.
            words: The command. The first word is a result of `find_program`.
            write: Gets each piece of output, after `stdout` or `stderr`.
            is_interrupted: Is asked often. Once it returns True, the command is killed.
            env: Variables in addition to those of the peer.
        """
        host = self._host(peer)
        request = self._request(host)
        # The user's own tools may be anywhere on their PATH.
        tool_folders = [folder for folder in os.get_exec_path() if posixpath.isabs(folder)]
        path = ":".join(dict.fromkeys([*request.env["PATH"].split(":"), *tool_folders]))
        visible = command.visible_entries([words[0], os.path.realpath(words[0]), *tool_folders])
        request = replace(
            request,
            program=words[0],
            command=tuple(words),
            env={**request.env, "PATH": path, **(env or {})},
            debug_visible=visible,
        )
        if isinstance(host, ExecutableHost) and not self.why_offline(peer):
            return _follow(self._own_turns(host, request, is_interrupted), write)
        bridge = None
        if not self.why_offline(peer):
            bridge = ProgramBridge(next((other.id for other in self._scenario.peers if other.id != peer), None))
            host.boots.divert = bridge.divert  # it stays, so that late replies do not reach the program
        with _spare_machine(host, request) as send:
            return _follow(self._spare_turns(host, send, bridge, is_interrupted), write)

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

    def _spare_turns(
        self, host: ProcessHost, send: _Send, bridge: ProgramBridge | None, is_interrupted: Callable[[], bool]
    ) -> Iterator[CommandProgress]:
        """Yield what a command does on the spare machine. The engine keeps pace with it."""
        engine = self._engine
        clock = host.context.clock
        received = [] if bridge is None else bridge.received
        wake_ns = self.now_ns
        while True:
            waits_forever = wake_ns == NEVER and (bridge is None or engine.next_ns == NEVER)
            if waits_forever or is_interrupted():
                send(Examine(_SPARE_MACHINE, "interrupt"))
                wake_ns = self.now_ns
            self._advance(min(wake_ns, engine.next_ns))
            if self.now_ns < wake_ns and not received:
                continue
            turn = TurnStart(self.now_ns, self.now_ns + clock.wall_ns - clock.now_ns, tuple(received))
            received.clear()
            end = _require_success(send(Turn(_SPARE_MACHINE, turn, asks_before_changes=False))).end
            assert end is not None
            assert end.command is not None
            for notice in () if bridge is None else bridge.notices_for(end.packets):
                engine.notify_at(host.id, notice, self.now_ns + 1)
            wake_ns = NEVER if end.wake_ns is None else end.wake_ns
            yield end.command

    def _advance(self, at_ns: int) -> None:
        while self._engine.next_ns <= at_ns:  # the end of the run interrupts `run_until`
            self._engine.run_until(at_ns + 1)
        self.now_ns = max(self.now_ns, at_ns)


@contextmanager
def _spare_machine(host: ProcessHost, request: Boot) -> Iterator[_Send]:
    with ExitStack() as stack:
        send: _Send = (
            host.send if isinstance(host, ExecutableHost) else stack.enter_context(closing(ColdRun(tracer()))).ask
        )
        _require_success(send(replace(request, disk=_SPARE_MACHINE)))
        yield send
        send(Stop(_SPARE_MACHINE))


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
