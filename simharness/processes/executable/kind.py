"""The host kind `executable`, which runs an unmodified Linux program as a peer.

The program runs under the *tracer*, a helper process that intercepts its system calls. This module
is the engine's side. It has objects with three lifetimes:

- A `RunConnection` connects all the executables of one run to the tracer.
- A `_Peer` holds what survives a peer's restarts, such as its disk.
- An `ExecutableHost` covers one start of the command. It sends `Boot`, then a `Turn` whenever the
  program has something to do, and finally `Stop`.
"""

import os
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from itertools import chain
from mmap import ACCESS_READ, mmap
from pathlib import Path
from typing import Any, Final, Literal
from weakref import WeakKeyDictionary, WeakValueDictionary

import msgspec

from simharness.processes.disk.disk_calls import PROJECT_CHANGES, BeforeChange
from simharness.processes.executable import command, python_command, set_up, volume_settings
from simharness.processes.executable.recorded_run import RecordedRun, ReplayedRun, RunConnection
from simharness.processes.executable.run_cache import ReplyDiffersError, begin_run
from simharness.processes.executable.tracer_process import events_of_interrupted_turn, tracer
from simharness.processes.host import measured_coverage
from simharness.processes.host.boots import Boots
from simharness.processes.host.process_host import ProcessHost
from simharness.processes.host.process_kind import (
    ProcessConfig,
    ProcessKind,
    check_forwarded_ports,
    check_shared_settings,
)
from simharness.processes.shared.env_files import public_digest
from simharness.processes.shared.module_search import wrong_preload
from simharness.processes.shared.outside import reporting_full_disk
from simharness.processes.shared.process_protocol import StackDump, TurnEnd, TurnStart
from simharness.processes.shared.program_events import EXECUTABLE_KIND, PROGRAM_STARTED
from simharness.processes.shared.service_events import TEST_PEER
from simharness.processes.shared.table_changes import SqliteReply
from simharness.processes.tracer.shared import site_hook
from simharness.processes.tracer.shared.client import TracerRequest
from simharness.processes.tracer.shared.installed import is_this_python
from simharness.processes.tracer.shared.protocol import (
    HOME,
    AskSqlite,
    Boot,
    DiskPowerCut,
    Examine,
    Image,
    Reply,
    Stop,
    Turn,
)
from simharness.processes.tracer.shared.unshared_imports import MANY_MODULES, StartCost
from simharness.simulator.disk.interface import Disk
from simharness.simulator.hosts.host import Host, HostContext
from simharness.simulator.hosts.kind import PeerFacts, Validated
from simharness.simulator.scenario.scenario import PeerDecl
from simharness.support.errors import OperationalError, UnavailableError
from simharness.support.file_digests import file_digest
from simharness.support.project import project_packages
from simharness.support.run_context.debugging import current_debugging
from simharness.support.run_context.process_snapshots import are_snapshots_disabled, current_use
from simharness.support.run_context.recording import current_recording

_PORTS: Final = range(1, 65_536)
_GO_MARK: Final = b"\xff Go buildinf:"
_SHELLS: Final = ("sh", "bash", "dash", "env")


class ExecutableConfig(ProcessConfig):
    """The `kind_config` of an executable."""

    command: list[str] = msgspec.field(default_factory=list)
    """The program and its arguments. It is required."""
    commands: dict[str, list[str]] | None = None
    """Other programs, by name. The request `POST /NAME` to `command_port` runs one beside `command`."""
    command_port: int | None = None
    """The TCP port of the command server. It is required with `commands`."""
    files: dict[str, str] = msgspec.field(default_factory=dict)
    """The initial contents of the disk: each path of the peer, with a real file or directory, or "" for an empty directory."""
    volumes: list[str] | None = None
    """Directories that are shared by all peers that list them. They start empty, and survive restarts."""
    setup: list[list[str]] = msgspec.field(default_factory=list)
    """Commands that prepare the disk, such as `initdb`. They run once, and their result is cached."""
    base_steps: int | None = None
    """How many of the first commands of `setup` need nothing of this peer. Other peers and systems share their result."""
    directory: str | None = None
    """The real directory in which the commands start. Their changes to it stay on the peer's disk."""
    start_in_home: bool | None = None
    """Whether the commands start in `HOME` even with `directory`, so that a server keeps its data apart from the project."""
    stop_signal: Literal["SIGTERM", "SIGINT", "SIGQUIT", "SIGHUP", "SIGUSR1", "SIGUSR2", "SIGWINCH"] = "SIGTERM"
    """The signal that the fault `process_signal` sends."""


class _Peer:
    """The state of a peer that survives its restarts. Creating it runs any `setup` commands that are not cached."""

    def __init__(self, context: HostContext, run: RunConnection) -> None:
        self.boots = Boots(context.disk)
        self.run = run
        self.disk = [peer.id for peer in context.peers].index(context.host_id)
        """The number that identifies this peer's disk and machine in requests."""
        config = volume_settings.with_mount_points(context.config)
        self.image = command.image_of(command.files_of(config, PROJECT_CHANGES))
        if context.config["setup"]:
            self.image = set_up.image_after(
                context.host_id,
                context.config,
                lambda words: _build_boot_request(context, words, self.image, (context.host_id,)),
            )


def _executables_of(context: HostContext) -> list[PeerDecl]:
    """Return all peers of this host's kind, whatever name the scenario uses for that kind."""
    kind = next(peer.kind for peer in context.peers if peer.id == context.host_id)
    return [peer for peer in context.peers if peer.kind == kind]


def _resolve_command(context: HostContext, words: Sequence[str]) -> tuple[str, ...]:
    """Return a command's argv, which begins with the absolute path of its program."""
    program = command.find_program(words[0], context.config)
    if program is None:
        raise UnavailableError(
            f"the command {words[0]!r} of {context.host_id} is not installed. Install it, or give its full path"
        )
    return command.arguments_of(program, words, context.config)


def _with_command_server(context: HostContext, boot: Boot) -> Boot:
    """Add the server for the setting `commands`, if the peer has any."""
    commands = context.config.get("commands")
    if not commands:
        return boot
    # Saved scenario files sort the names. Use the same order, so that a replay is the same run.
    resolved = {name: _resolve_command(context, commands[name]) for name in sorted(commands)}
    server = command.command_server(context.config["command_port"], resolved, boot.env)
    return msgspec.structs.replace(boot, sidecar=server)


def _build_boot_request(context: HostContext, words: Sequence[str], image: Image, peers: tuple[str, ...]) -> Boot:
    """Build the request that starts the command `words`. The caller fills in the disk, the seed and the times."""
    config = context.config
    name = context.host_id
    arguments = _resolve_command(context, words)
    program = arguments[0]
    python = python_command.parse(arguments)
    volumes = volume_settings.volumes_of(config)
    all_configs = [peer.kind_config for peer in _executables_of(context)]
    return Boot(
        disk=0,
        image=image,
        mounts=command.mounts_of(volume_settings.with_mount_points(config)),
        volumes=volumes,
        volume_image=volume_settings.image_of_volumes(all_configs) if volumes else None,
        template=command.template_for(program, config, python),
        python=python,
        children=tuple(command.children_of(python, config)) if python else (),
        directory=command.directory_of(config),
        peer=name,
        peers=peers,
        program=program,
        command=arguments,
        site_hook=site_hook.describe(),
        env={"HOSTNAME": name, "PEER": name, "PEERS": ",".join(peers), **command.environment(program, config)},
        seed=0,
        now_ns=0,
        boot_ns=0,
        thread_order=config["thread_order"],
        tolerate=tuple(config["tolerate"]),
        outage_errors=tuple(config.get("outage_errors") or ()),
        project_packages=project_packages(),
        stop_signal=int(signal.Signals[config["stop_signal"]]),
        turn_seconds=config["turn_seconds"],
    )


def _as_debug_request(start: Boot, config: Mapping[str, Any]) -> Boot:
    """Turn the request that starts a peer into one for a debug command on its disk. The caller adds the command."""
    # The copies of this template only execute a program, and may write to no real path.
    template = command.template_for(start.program, config, None)
    return msgspec.structs.replace(
        start,
        debugged_disk=start.disk,
        template=msgspec.structs.replace(template, writable=(), visible=(*template.visible, *template.writable)),
        command=(),
        python=None,
        children=(),
        sidecar=None,
        has_new_disk=False,
        records_origins=False,
    )


def debug_request_for_copy(context: HostContext, directory: Path) -> Boot:
    """Return the request for a debug command on a copy of a directory, with the settings of a peer that is no executable."""
    common = {name: value for name, value in context.config.items() if name in ProcessConfig.__struct_fields__}
    defaults = msgspec.to_builtins(ExecutableConfig(command=["sh"]))
    config = {name: value for name, value in defaults.items() if value is not None} | common
    image = command.image_of({HOME: str(directory)})
    peers = tuple([peer.id for peer in context.peers])
    start = _build_boot_request(msgspec.structs.replace(context, config=config), ["sh"], image, peers)
    return _as_debug_request(start, config)


class ExecutableHost(ProcessHost):
    """The processes of an executable, from `start` to `close`."""

    kind_tag = EXECUTABLE_KIND

    def __init__(self, context: HostContext, peer: _Peer, *, traces_calls: bool) -> None:
        super().__init__(context, peer.boots, " ".join(context.config["command"]))
        self._peer = peer
        self._traces_calls = traces_calls
        self._start_cost = StartCost()
        peer_ids = tuple([other.id for other in context.peers])
        boot = _build_boot_request(context, context.config["command"], peer.image, peer_ids)
        self._boot_request = _with_command_server(context, boot)

    def _boot_at(self, now_ns: int, boot_ns: int, seed: int) -> Boot:
        cut = None if self.has_new_disk else self.boots.power_cut
        return msgspec.structs.replace(
            self._boot_request,
            disk=self._peer.disk,
            seed=seed,
            now_ns=now_ns,
            boot_ns=boot_ns,
            is_rebooted=self.boots.is_rebooted,
            has_new_disk=self.has_new_disk,
            power_cut=None if cut is None else DiskPowerCut(cut.kept_ppm, cut.rng.u64(), cut.keeps_names),
            corruptions=self.boots.corruptions,
            traces_calls=self._traces_calls,
            records_origins=self.records_origins,
            debug_at_ns=self._debug_at_ns(),
            forwarded_ports=self.context.config.get("forwarded_ports", {}),
        )

    def _launch(self, now_ns: int, boot_ns: int, seed: int) -> list[dict[str, Any]]:
        start = self._boot_at(now_ns, boot_ns, seed)
        self._note_sources(chain([start.program], command.sources_of(self.context.config["files"])))
        end = self._ask(start, None, now_ns)
        if end.error:
            raise self._abort("program-cannot-start", end.error, now_ns)
        self.is_running = True
        # These digests reveal a changed executable or disk image before the program runs.
        # They do not cover scripts or libraries outside the image.
        started: dict[str, Any] = {
            "kind": PROGRAM_STARTED,
            "program": Path(start.program).name,
            "sha256": file_digest(start.program),
            "files_sha256": public_digest(start.image.digest, self.context.config),
        }
        if start.directory:
            started["has_directory"] = True
        return [*end.events, started]

    def _exchange(self, turn: TurnStart, before_change: BeforeChange | None) -> TurnEnd:
        request = Turn(self._peer.disk, turn, asks_before_changes=before_change is not None)
        end = self._ask(request, before_change, turn.now_ns)
        self._power_loss = self._peer.run.power_loss
        return end

    def read_sqlite(self, since: int | None) -> SqliteReply:
        """Answer `ReadSqlite`, even while the peer is down."""
        request = AskSqlite(self._peer.disk, since, self._boot_request.template.writable, self._boot_request.directory)
        reply = self.send(request)
        assert reply.sqlite is not None
        return reply.sqlite

    def log_files(self) -> Mapping[str, Sequence[str]]:
        """Return the last lines of the files that seem to be logs, by path, unless the machine is off."""
        logs = self.send(Examine(self._peer.disk, "log_files")).log_files if self.is_running else ()
        return {log.path: log.last_lines for log in logs}

    def debug_request(self, now_ns: int, *, is_dead: bool) -> Boot:
        """Return a `Boot` for the peer's disk, without a command. If the peer is dead, it has the damage of its next start."""
        context = self.context
        boot_ns = self.boots.boot_ns or 0
        if is_dead:
            next_peer = copy(self._peer)
            next_peer.boots = copy(self.boots)
            next_context = msgspec.structs.replace(context, instance=context.instance + 1)
            start = ExecutableHost(next_context, next_peer, traces_calls=False)._boot_at(now_ns, boot_ns, 0)  # noqa: SLF001  # its own class
        else:
            start = self._boot_at(now_ns, boot_ns, 0)
            start = msgspec.structs.replace(start, is_rebooted=False, power_cut=None, corruptions=())
        return _as_debug_request(start, context.config)

    def dump_stacks(self) -> Sequence[StackDump]:
        """Return a dump for each process. That ends those of Go.

        Raises:
            OperationalError: If a thread does not let the others run.
        """
        reply = self.send(Examine(self._peer.disk, "stacks"))
        if reply.stuck:
            raise OperationalError(f"{self.id} gives no stacks, because a thread computes without end: {reply.stuck}")
        return reply.stacks

    def send(self, request: TracerRequest) -> Reply:
        """Send a request outside of a turn."""
        return self._reply_to(request, None, self._now_ns)

    def _reply_to(self, request: TracerRequest, before_change: BeforeChange | None, now_ns: int) -> Reply:
        try:
            return self._peer.run.ask(request, before_change, self._answer_debugger)
        except ReplyDiffersError as error:
            raise self._abort("snapshot-differs", str(error), now_ns) from None
        except KeyboardInterrupt as interrupt:
            self._activity.add(events_of_interrupted_turn(interrupt))
            raise

    def _ask(self, request: Boot | Turn, before_change: BeforeChange | None, now_ns: int) -> TurnEnd:
        """Run the program until it waits. Abort the run if it never does."""
        reply = self._reply_to(request, before_change, now_ns)
        self._store_coverage(reply)
        if isinstance(request, Boot) and self.id != TEST_PEER:  # the test peer never restarts
            self._start_cost = StartCost((*reply.unshared, *request.template.unshared))
        elif reply.end and reply.end.opened:
            self._note_slow_start(reply.end.opened)
        self._activity.add(reply.stuck_events)
        if reply.spins:
            detail = (
                f"a thread spins forever: {reply.stuck}. No other thread has ended the loop within a virtual minute, "
                "or none can. Find what the loop waits for"
            )
            raise self._abort_hang("program-does-not-wait", detail, now_ns)
        if reply.end is None:
            detail = (
                f"a thread has not waited for {self.context.config['turn_seconds']} s of wall time: {reply.stuck}. It computes "
                "without end, or waits for another thread in a loop that cannot be preempted, such as one with a counter. "
                "Raise `turn_seconds` if the work is that long"
            )
            raise self._abort_hang("program-does-not-wait", detail, now_ns)
        return reply.end

    def _note_slow_start(self, opened_paths: list[bytes]) -> None:
        """Leave a hint for the user if each start imports many modules that could not be preloaded."""
        use = current_use()
        if use is None:
            return
        cause = self._start_cost.add(opened_paths)
        if cause and not use.slow_start:
            use.slow_start = (
                f"each start of {self.id} imports {MANY_MODULES} or more modules again, "
                f"because {cause.module} {cause.reason}"
            )

    def _store_coverage(self, reply: Reply) -> None:
        if reply.arcs:
            files = command.files_of(self.context.config, self._boot_request.directory)
            real = {file: command.real_path(file, files) for file in dict.fromkeys(arc.file for arc in reply.arcs)}
            measured_coverage.store(arc._replace(file=real[arc.file]) for arc in reply.arcs)
        for program in reply.unmeasured:
            measured_coverage.warn_of_unmeasured(self.id, program)

    def close(self) -> None:
        """Kill all processes."""
        self._explain_interrupt()
        was_running = self.is_running
        self.is_running = False
        if was_running and self._peer.run.is_alive:
            self._store_coverage(self._peer.run.ask(Stop(self._peer.disk)))


class ExecutableKind(ProcessKind):
    """Runs any Linux executable."""

    Config = ExecutableConfig
    kind_tag = EXECUTABLE_KIND
    table = EXECUTABLE_KIND
    has_snapshots = True
    has_child_processes = True
    dispatch_cost = 20  # understated on purpose: a system of seven servers needs a hundred runs to shrink
    event_kinds = (*ProcessKind.event_kinds, PROGRAM_STARTED)

    def __init__(self) -> None:
        self.traced: tuple[str, ...] = ()
        """Peers whose system calls are written to standard error."""
        self._peers: WeakKeyDictionary[Disk, _Peer] = WeakKeyDictionary()
        """The peers of all open runs. The engine's disk object identifies a peer across restarts."""
        self._pending_connections: WeakValueDictionary[str, RunConnection] = WeakValueDictionary()
        """While the engine builds a run's hosts: the connection for each peer that has no host yet."""

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Check a `kind_config`. The command is looked up only when the run starts, so any machine can load the scenario."""
        return Validated.of(config, [*_config_errors(config), *check_forwarded_ports(config, facts)])

    @reporting_full_disk()
    def new(self, context: HostContext) -> Host:
        """Build the host of one start of the command."""
        peer = self._peers.get(context.disk)
        if peer is None:
            peer = self._peers[context.disk] = _Peer(context, self._connection_for(context))
        return ExecutableHost(context, peer, traces_calls=context.host_id in self.traced)

    def _connection_for(self, context: HostContext) -> RunConnection:
        """Return a new peer's connection. The engine builds hosts in order, so the first executable opens it."""
        first, *others = [peer.id for peer in _executables_of(context)]
        if context.host_id != first:
            return self._pending_connections.pop(context.host_id)
        run = self._open_run(context)
        self._pending_connections.update(dict.fromkeys(others, run))
        return run

    def _open_run(self, context: HostContext) -> RunConnection:
        """Choose whether a new run uses snapshots, and whether it is recorded or replayed."""
        snapshot_use = None if are_snapshots_disabled() else current_use()
        if snapshot_use is not None and any(peer.kind_config.get("writable") for peer in context.peers):
            snapshot_use.not_copied = "a peer has `writable` paths, and a snapshot cannot restore real files"
            snapshot_use = None

        debugging = current_debugging()
        if self.traced or debugging.line or debugging.error:
            # A recorded reply would neither print its system calls nor stop in the debugger.
            return begin_run(tracer(), None)

        recording = current_recording()
        if recording is None:
            return begin_run(tracer(), snapshot_use)
        if recording.is_replaying:
            return ReplayedRun(recording)
        return RecordedRun(begin_run(tracer(), snapshot_use), recording)

    @staticmethod
    def may_run_python(config: Mapping[str, Any]) -> bool:
        """Return whether any command of a peer may run our Python."""
        return any(_may_run_python(words[0], config) for words in command.commands_of(config))

    def may_give_stacks(self, config: Mapping[str, Any]) -> bool:
        """Return whether a peer may run Python, Go or Java, whose runtimes can print their stacks."""
        if self.may_run_python(config):
            return True
        program = Path(str(command.find_program(config["command"][0], config)))
        with (
            suppress(OSError, ValueError),
            program.open("rb") as file,
            mmap(file.fileno(), 0, access=ACCESS_READ) as data,
        ):
            return program.name == "java" or data[:2] == b"#!" or data.find(_GO_MARK) >= 0
        return True  # it is on the peer's disk

    def end_run(self, disk: Disk) -> None:
        """Forget a peer, and close the connection after the run's last peer.

        If we left that to the garbage collector, the next run could not reuse the disks.
        """
        peer = self._peers.pop(disk, None)
        if peer is not None and all(other.run is not peer.run for other in self._peers.values()):
            peer.run.close()
            super().end_run(disk)


def _may_run_python(name: str, config: Mapping[str, Any]) -> bool:
    """Return whether a program is our Python, a script for our Python, or a shell that might start it."""
    program = command.find_program(name, config)
    if program is None:  # the run will report the missing program
        return True
    is_python = is_this_python(program) or python_command.parse([program]) is not None
    return is_python or Path(program).name in _SHELLS or program.endswith(".sh")


def _command_errors(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    commands = {
        "command": config["command"],
        **{f"setup[{index}]": words for index, words in enumerate(config["setup"])},
        **{f"commands.{name}": words for name, words in (config.get("commands") or {}).items()},
    }
    for field, words in commands.items():
        if not words or not words[0] or any("\0" in word for word in words):
            yield field, 'must name a program and its arguments, as in ["redis-server", "--port", "6379"]'
    if config.get("commands") and config.get("command_port") not in _PORTS:
        yield "command_port", "must be the TCP port at which the peer serves its `commands`"
    if not 0 <= (config.get("base_steps") or 0) <= len(config["setup"]):
        yield "base_steps", "must be between 0 and the number of commands in `setup`"


def _config_errors(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield (field, rule) for each value that is wrong."""
    yield from _command_errors(config)
    for name, value in config["env"].items():
        if not name or "=" in name or "\0" in name + value:
            yield f"env.{name}", "is not a valid environment variable"
    for target, source in config["files"].items():
        path = command.guest_path(target)
        if "\0" in target or not path.strip("/") or f"{path}/".startswith(command.FORBIDDEN_TARGETS):
            yield f"files.{target}", "the key must be a path of the peer, outside of /proc, /sys and /dev"
        elif source and not os.path.exists(source):  # noqa: PTH110  # it never raises, even for an invalid path
            yield (
                f"files.{target}",
                f"there is no file or directory {source!r}. The value is the real path, and the key the peer's",
            )
        elif rule := command.objection_to_copy(target, config["files"]):
            yield f"files.{target}", rule
    if config.get("directory") is not None and (rule := command.objection_to_directory(config["directory"])):
        yield "directory", rule
    yield from volume_settings.check_volumes(config)
    yield from check_shared_settings(config)
    yield from wrong_preload(config["preload"])


KIND: Final = ExecutableKind()
