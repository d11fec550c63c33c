"""The host kind `executable`: it validates the configuration, and builds hosts that talk to the tracer."""

import os
import signal
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any, Final, Literal
from weakref import WeakKeyDictionary, WeakValueDictionary

import msgspec

from simharness.processes.disk.disk_calls import PROJECT_CHANGES, BeforeChange
from simharness.processes.executable import command, python_command, set_up
from simharness.processes.executable.recorded_run import RecordedRun, ReplayedRun, RunConnection
from simharness.processes.executable.run_cache import ReplyDiffersError, begin_run
from simharness.processes.executable.tracer_process import tracer
from simharness.processes.host.process_config import ProcessConfig, check_outage_errors
from simharness.processes.host.process_host import (
    Boots,
    ProcessHost,
    ProcessKind,
    check_forwarded_ports,
    check_real_paths,
)
from simharness.processes.shared.module_search import wrong_preload
from simharness.processes.shared.outside import reporting_full_disk
from simharness.processes.shared.process_protocol import TurnEnd, TurnStart
from simharness.processes.shared.table_changes import SqliteReply
from simharness.processes.tracer.shared import site_hook
from simharness.processes.tracer.shared.installed import is_this_python
from simharness.processes.tracer.shared.protocol import AskSqlite, Boot, Image, Reply, Stop, Turn
from simharness.processes.tracer.shared.unshared_imports import MANY_MODULES, StartCost
from simharness.simulator.disk.interface import Disk
from simharness.simulator.hosts.host import Host, HostContext
from simharness.simulator.hosts.kind import PeerFacts, Validated
from simharness.simulator.process_formats.program_events import EXECUTABLE_KIND, PROGRAM_STARTED
from simharness.simulator.process_formats.service_test import TEST_PEER
from simharness.simulator.scenario_files.env_files import public_digest
from simharness.support.errors import UnavailableError
from simharness.support.project import project_packages
from simharness.support.run_context import measured_coverage
from simharness.support.run_context.debugging import current_debugging
from simharness.support.run_context.process_snapshots import NO_SNAPSHOTS, current_use
from simharness.support.run_context.recording import current_recording

_FORBIDDEN_TARGETS: Final = ("/proc/", "/sys/", "/dev/")
_SHELLS: Final = ("sh", "bash", "dash", "env")


class ExecutableConfig(ProcessConfig):
    """The `kind_config` of an executable."""

    command: list[str] = msgspec.field(default_factory=list)
    """The program and its arguments. It is required."""
    files: dict[str, str] = msgspec.field(default_factory=dict)
    """The initial contents of the disk: each path of the peer, with a real file or directory, or "" for an empty directory."""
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
    """What the hosts of one peer share during a run."""

    def __init__(self, context: HostContext, run: RunConnection) -> None:
        self.boots, self.run = Boots(context.disk), run
        self.disk = [peer.id for peer in context.peers].index(context.host_id)
        self.image = command.image_of(command.files_of(context.config, PROJECT_CHANGES))
        if context.config["setup"]:
            self.image = set_up.image_after(
                context.host_id, context.config, lambda words: _boot(context, words, self.image, (context.host_id,))
            )


def _boot(context: HostContext, words: Sequence[str], image: Image, peers: tuple[str, ...]) -> Boot:
    """Describe the start of a command in a network of these peers. The caller fills in disk, seed and times."""
    config, name = context.config, context.host_id
    program = command.find_program(words[0], config)
    if program is None:
        raise UnavailableError(
            f"the command {words[0]!r} of {context.host_id} is not installed. Install it, or give its full path"
        )
    arguments = command.arguments_of(program, words, config)
    python = python_command.parse(arguments)
    return Boot(
        disk=0,
        image=image,
        mounts=command.mounts_of(config),
        template=command.template_for(program, config, python),
        python=python,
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


class ExecutableHost(ProcessHost):
    """The processes of an executable, from `start` to `close`."""

    kind_tag = EXECUTABLE_KIND

    def __init__(self, context: HostContext, peer: _Peer, *, traces_calls: bool) -> None:
        super().__init__(context, peer.boots, " ".join(context.config["command"]))
        self._peer, self._traces_calls = peer, traces_calls
        self._cost = StartCost()
        self._start = _boot(
            context, context.config["command"], peer.image, tuple([other.id for other in context.peers])
        )

    def _launch(self, now_ns: int, boot_ns: int, seed: int) -> list[dict[str, Any]]:
        cut, peer = self._power_cut, self._peer
        start = msgspec.structs.replace(
            self._start,
            disk=peer.disk,
            seed=seed,
            now_ns=now_ns,
            boot_ns=boot_ns,
            is_rebooted=self._is_rebooted,
            power_cut=None if cut is None else (cut.kept_ppm, cut.rng.u64()),
            traces_calls=self._traces_calls,
            debug_at_ns=self._debug_at_ns(),
            forwarded_ports=self._context.config.get("forwarded_ports", {}),
        )
        self._note_sources(chain([start.program], command.sources_of(self._context.config["files"])))
        end = self._ask(start, None, now_ns)
        if end.error:
            raise self._abort("program-cannot-start", end.error, now_ns)
        self._is_running = True
        # Two runs are equal only with equal programs and files. With this event, a comparison shows that difference first.
        files_digest = public_digest(start.image.digest, self._context.config)
        digests = {"sha256": command.file_digest(start.program), "files_sha256": files_digest}
        project = {"has_directory": True} if start.directory else {}
        return [*end.events, {"kind": PROGRAM_STARTED, "program": Path(start.program).name, **digests, **project}]

    def _exchange(self, turn: TurnStart, before_change: BeforeChange | None) -> TurnEnd:
        end = self._ask(Turn(self._peer.disk, turn, before_change is not None), before_change, turn.now_ns)
        self._power_loss = self._peer.run.power_loss
        return end

    def read_sqlite(self, since: int | None) -> SqliteReply:
        """Answer `ReadSqlite`, also while the peer is down."""
        request = AskSqlite(self._peer.disk, since, self._start.template.writable, self._start.directory)
        reply = self._reply_to(request, None, self._now_ns)
        assert reply.sqlite is not None
        return reply.sqlite

    def _reply_to(self, request: Boot | Turn | AskSqlite, before_change: BeforeChange | None, now_ns: int) -> Reply:
        try:
            return self._peer.run.ask(request, before_change, self._answer_debugger)
        except ReplyDiffersError as error:
            raise self._abort("snapshot-differs", str(error), now_ns) from None

    def _ask(self, request: Boot | Turn, before_change: BeforeChange | None, now_ns: int) -> TurnEnd:
        reply = self._reply_to(request, before_change, now_ns)
        self._store_coverage(reply)
        if isinstance(request, Boot) and self.id != TEST_PEER:  # that one never restarts
            self._cost = StartCost((*reply.unshared, *request.template.unshared))
        elif reply.end and reply.end.opened and (use := current_use()) and (cause := self._cost.add(reply.end.opened)):
            use.slow_start = use.slow_start or (
                f"each start of {self.id} imports {MANY_MODULES} or more modules again, because {cause.module} {cause.reason}"
            )
        if reply.spins:
            detail = (
                f"a thread spins forever: {reply.stuck}. No other thread has ended the loop within a virtual minute, "
                "or none can. Find what the loop waits for"
            )
            raise self._abort("program-does-not-wait", detail, now_ns)
        if reply.end is None:
            detail = (
                f"a thread has not waited for {self._context.config['turn_seconds']} s of wall time: {reply.stuck}. It computes "
                "without end, or waits for another thread in a loop that cannot be preempted, such as one with a counter. "
                "Raise `turn_seconds` if the work is that long"
            )
            raise self._abort("program-does-not-wait", detail, now_ns)
        return reply.end

    def _store_coverage(self, reply: Reply) -> None:
        if reply.arcs:
            files = command.files_of(self._context.config, self._start.directory)
            real = {file: command.real_path(file, files) for file in dict.fromkeys(arc.file for arc in reply.arcs)}
            measured_coverage.store(arc._replace(file=real[arc.file]) for arc in reply.arcs)
        for program in reply.unmeasured:
            measured_coverage.warn_of_unmeasured(self.id, program)

    def close(self) -> None:
        """Kill all processes."""
        was_running, self._is_running = self._is_running, False
        if was_running and self._peer.run.is_alive:
            self._store_coverage(self._peer.run.ask(Stop(self._peer.disk)))


class ExecutableKind(ProcessKind):
    """Runs any Linux executable."""

    Config = ExecutableConfig
    kind_tag = EXECUTABLE_KIND
    table = EXECUTABLE_KIND
    dispatch_cost = 20  # a dispatch costs more, but a system of seven servers needs a hundred runs to shrink
    event_kinds = (*ProcessKind.event_kinds, PROGRAM_STARTED)

    def __init__(self) -> None:
        self.traced: tuple[str, ...] = ()
        """Peers whose system calls are written to standard error."""
        self._peers: WeakKeyDictionary[Disk, _Peer] = WeakKeyDictionary()
        self._unfinished: WeakValueDictionary[str, RunConnection] = WeakValueDictionary()
        """The run that is being built, for each of its peers that has no host yet."""

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Check a `kind_config`. Whether the command is installed shows when the run starts, so any machine can read the file."""
        return Validated.of(config, [*_errors(config), *check_forwarded_ports(config, facts)])

    @reporting_full_disk()
    def new(self, context: HostContext) -> Host:
        """Build the host of one start of the command."""
        peer = self._peers.get(context.disk)
        if peer is None:
            peer = self._peers[context.disk] = _Peer(context, self._run_of(context))
        return ExecutableHost(context, peer, traces_calls=context.host_id in self.traced)

    def _run_of(self, context: HostContext) -> RunConnection:
        """Return the run of a new peer. An engine builds all its hosts in a row, so its first executable begins a run."""
        kind = next(peer.kind for peer in context.peers if peer.id == context.host_id)
        first, *others = [peer.id for peer in context.peers if peer.kind == kind]
        if context.host_id != first:
            return self._unfinished.pop(context.host_id)
        use, debugging = None if os.environ.get(NO_SNAPSHOTS) else current_use(), current_debugging()
        if use is not None and any(peer.kind_config.get("writable") for peer in context.peers):
            use.not_copied, use = "a peer has `writable` paths, and a snapshot cannot restore real files", None
        # A recorded reply would neither print its system calls nor stop at a line.
        is_watched = self.traced or debugging.line or debugging.error
        recording = None if is_watched else current_recording()
        run: RunConnection
        if recording is None:
            run = begin_run(tracer(), None if is_watched else use)
        elif recording.is_replaying:
            run = ReplayedRun(recording)
        else:
            run = RecordedRun(begin_run(tracer(), use), recording)
        self._unfinished.update(dict.fromkeys(others, run))
        return run

    @staticmethod
    def may_run_python(config: Mapping[str, Any]) -> bool:
        """Tell whether the command of a peer is this Python, a script of it, or a shell, which may start it."""
        program = command.find_program(config["command"][0], config)
        if program is None:  # the run reports that
            return True
        is_python = is_this_python(program) or python_command.parse([program]) is not None
        return is_python or Path(program).name in _SHELLS or program.endswith(".sh")

    def end_run(self, disk: Disk) -> None:
        """Close the run after its last peer. Until the garbage collector runs, the next one would need new copies of the images."""
        peer = self._peers.pop(disk, None)
        if peer is not None and all(other.run is not peer.run for other in self._peers.values()):
            peer.run.close()
            super().end_run(disk)


def _command_errors(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    commands = {
        "command": config["command"],
        **{f"setup[{index}]": words for index, words in enumerate(config["setup"])},
    }
    for field, words in commands.items():
        if not words or not words[0] or any("\0" in word for word in words):
            yield field, 'must name a program and its arguments, as in ["redis-server", "--port", "6379"]'
    if not 0 <= (config.get("base_steps") or 0) <= len(config["setup"]):
        yield "base_steps", "must be between 0 and the number of commands in `setup`"


def _errors(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield (field, rule) for each value that is wrong."""
    yield from _command_errors(config)
    for name, value in config["env"].items():
        if not name or "=" in name or "\0" in name + value:
            yield f"env.{name}", "is not a valid environment variable"
    for target, source in config["files"].items():
        path = command.guest_path(target)
        if "\0" in target or not path.strip("/") or f"{path}/".startswith(_FORBIDDEN_TARGETS):
            yield f"files.{target}", "the key must be a path of the peer, outside of /proc, /sys and /dev"
        elif source and not os.path.exists(source):  # noqa: PTH110  # it raises no error for any text
            yield (
                f"files.{target}",
                f"there is no file or directory {source!r}. The value is the real path, and the key the peer's",
            )
        elif rule := command.objection_to_copy(target, config["files"]):
            yield f"files.{target}", rule
    if config.get("directory") is not None and (rule := command.objection_to_directory(config["directory"])):
        yield "directory", rule
    yield from check_real_paths(config)
    yield from check_outage_errors(config)
    yield from wrong_preload(config["preload"])


KIND: Final = ExecutableKind()
