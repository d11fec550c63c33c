"""Controls the processes of programs from the engine.

One fork server starts Python and installs the replacement modules. It forks a template for each set of modules and settings. A
template imports these modules once, and then forks a process for each program.
"""

import os
import select
import signal
import socket
import struct
import weakref
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec

from simharness.processes.containment.write_access import EscapeError
from simharness.processes.host.helper_process import HelperProcess
from simharness.processes.program.call_monitor import CallMonitor
from simharness.processes.shared.module_search import search_path
from simharness.processes.shared.outside import KILL_ADVICE
from simharness.processes.shared.process_protocol import (
    COMMAND,
    Channel,
    DisconnectedError,
    ImportRequest,
    ImportResult,
    TemplateSetup,
)
from simharness.support.child_process import socket_pair
from simharness.support.errors import OutsideError
from simharness.support.run_context import measured_coverage

_BOOT: Final = """from simharness.processes.guest import object_hashes; object_hashes.install()
from simharness.processes.program.guest.bootstrap import main; main()"""
_TIMEVAL: Final = struct.Struct("@ll")
_EXIT_POLLS: Final = 500
_EXIT_POLL_MS: Final = 10


@contextmanager
def _reporting_loss() -> Iterator[None]:
    """Turn the end of a template or of the fork server into an `OutsideError`. The next run then starts new ones."""
    try:
        yield
    except (DisconnectedError, ConnectionError, OutsideError) as error:
        _template.cache_clear()
        _fork_server.cache_clear()
        if isinstance(error, OutsideError):  # the answer to the last command is still unread
            raise
        message = f"the programs' template process crashed or was killed. {KILL_ADVICE}"
        raise OutsideError(message) from None


class ProgramProcess(NamedTuple):
    """The process of one program."""

    pid: int
    channel: Channel


class TemplateKey(NamedTuple):
    """Everything in which templates differ."""

    preload: tuple[str, ...]
    optional: tuple[str, ...]
    """Modules and attributes of modules that may fail to import."""
    env: tuple[tuple[str, str], ...]
    """The variables of `env` that all its programs have."""
    peer_variables: tuple[str, ...]
    """The names of the other variables."""
    writable: tuple[str, ...]
    measured_packages: tuple[str, ...] | None = None


class ForkServer(HelperProcess):
    """The parent of all templates. Its directory holds the files of all programs."""

    def __init__(self) -> None:
        super().__init__(_BOOT, search_path())
        self.bytecode = self.directory / "bytecode"
        self.bytecode.mkdir()

    def fork(self) -> tuple[int, socket.SocketType]:
        """Start the process of a template, and return its id and the connection to it."""
        connection = _request_fork(self.connection)
        return _read_answer(self.connection), connection


class TemplateProcess:
    """A process with imported modules. Forked copies of it start in milliseconds."""

    def __init__(self, server: ForkServer, key: TemplateKey) -> None:
        """Start the process. A module that the peers cannot share is left out, see `processes/guest/sharing.py`.

        Raises:
            ImportError: If a module of `key.preload` cannot be imported.
        """
        self._server = server
        self.directory, self.bytecode = server.directory, server.bytecode
        self.paths = (str(server.bytecode), *key.writable)
        """The paths that each program may change, besides its own directories."""
        self.not_shared: dict[str, str] = {}
        """The modules that were left out, each with what it has used."""
        imports = [ImportRequest(name, is_optional=True) for name in key.optional] + [
            ImportRequest(name) for name in key.preload
        ]
        while (retry := self._start(key, imports)) is not None:
            imports = retry

    @_reporting_loss()
    def _start(self, key: TemplateKey, imports: list[ImportRequest]) -> list[ImportRequest] | None:
        """Start a process that imports modules. If one cannot be shared, return the imports for the next attempt."""
        self._pid, self._control = self._server.fork()
        close = weakref.finalize(self, self._control.close)
        channel, own_paths = Channel(self._control.fileno()), (str(self._server.bytecode),)
        all_paths = (str(self.directory), "/proc", *key.writable)
        channel.send(TemplateSetup(dict(key.env), key.peer_variables, own_paths, all_paths, key.measured_packages))
        _, listeners, _, _ = socket.recv_fds(self._control, 1, 1)  # type: ignore[arg-type]  # the C type has `recvmsg`
        self.monitor = CallMonitor(listeners[0] if listeners else None, self._pid, own_paths)
        for index, request in enumerate([*imports, ImportRequest("")]):
            answer = self._import(channel, request)
            measured_coverage.store(answer.arcs)
            if answer.error:
                close()
                raise ImportError(answer.error)
            if answer.not_shared:
                close()
                if not request.name:
                    raise RuntimeError(f"the programs' template process failed: {answer.not_shared}")
                self.not_shared |= dict.fromkeys((request.name, *answer.running), answer.not_shared)
                # The packages that it has imported up to that point can still be shared.
                finished = [ImportRequest(name, is_optional=True) for name in answer.finished]
                dropped = tuple(f"{name}." for name in self.not_shared)
                retry = [*imports[:index], *finished, *imports[index:]]
                return [request for request in retry if not f"{request.name}.".startswith(dropped)]
        self.monitor.template_may_fork = True
        return None

    def _import(self, channel: Channel, request: ImportRequest) -> ImportResult:
        try:
            channel.send(request)
            self.monitor.wait(self._pid, channel.descriptor)
            return msgspec.msgpack.decode(channel.receive(), type=ImportResult)
        except EscapeError as escape:
            with suppress(ProcessLookupError):
                os.kill(self._pid, signal.SIGKILL)
            return ImportResult(not_shared=escape.call)
        except DisconnectedError:
            if not request.name:  # no module has caused it
                raise
            return ImportResult(not_shared="the end of the process")

    @_reporting_loss()
    def fork(self, turn_seconds: int) -> ProgramProcess:
        """Start the process of a program.

        If a turn takes longer than `turn_seconds`, `receive` of the channel raises BlockingIOError.
        """
        connection = _request_fork(self._control)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, _TIMEVAL.pack(turn_seconds, 0))
        return ProgramProcess(self._answer(), Channel(connection.detach()))

    @_reporting_loss()
    def kill(self, process: ProgramProcess) -> None:
        """Kill a program's process, and wait until it has ended."""
        process.channel.close()
        self._control.sendall(COMMAND.pack(b"kill", process.pid))
        self._answer()
        self.monitor.forget(process.pid)

    @_reporting_loss()
    def dump_stacks(self, process: ProgramProcess) -> None:
        """Make a process that does not respond write the stack traces of its threads to its channel, as text."""
        self._control.sendall(COMMAND.pack(b"dump", process.pid))
        self._answer()

    @_reporting_loss()
    def fatal_signal(self, process: ProgramProcess) -> int:
        """Return the signal that has ended a process whose channel is closed; 0 if it has exited, or only closed that."""
        for _ in range(_EXIT_POLLS):
            self._control.sendall(COMMAND.pack(b"poll", process.pid))
            if (status := self._answer()) >= 0:
                return os.WTERMSIG(status) if os.WIFSIGNALED(status) else 0
            select.poll().poll(_EXIT_POLL_MS)
        return 0

    def _answer(self) -> int:
        self.monitor.wait(self._pid, self._control.fileno())
        return _read_answer(self._control)


def _request_fork(control: socket.SocketType) -> socket.SocketType:
    """Ask a process to fork, and return the connection to its child."""
    ours, theirs = socket_pair()
    with closing(theirs):
        socket.send_fds(control, [COMMAND.pack(b"fork", 0)], [theirs.fileno()])  # type: ignore[arg-type]  # the C type has `sendmsg`
    return ours


def _read_answer(control: socket.SocketType) -> int:
    data = control.recv(COMMAND.size, socket.MSG_WAITALL)
    if len(data) < COMMAND.size:
        raise DisconnectedError
    pid: int = COMMAND.unpack(data)[1]
    return pid


@lru_cache(maxsize=2)
def _fork_server(owner: int, path: tuple[str, ...]) -> ForkServer:
    del owner, path
    return ForkServer()


@lru_cache(maxsize=8)
def _template(server: ForkServer, key: TemplateKey) -> TemplateProcess:
    return TemplateProcess(server, key)


def warm_template(key: TemplateKey) -> TemplateProcess:
    """Return this process's template for these settings and the present search path. It starts on first use.

    It ends with this process, or when it is no longer used.
    """
    return _template(_fork_server(os.getpid(), tuple(search_path())), key)
