"""Start and kill the processes of programs. This is the engine's side of `guest/fork_server.py`.

There are three levels of processes. One *fork server* starts Python and patches the standard
library. It forks a *template* for each set of modules and settings. A template imports those modules
once, and then forks a process for each *program*. `warm_template` is the entry point.

A module cannot be *shared* through a template if importing it uses something that differs between
peers, such as the clock. An import cannot be undone, so the template is then restarted without the
module, and each program imports that module itself.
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
from simharness.processes.host import measured_coverage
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

_BOOT_CODE: Final = """from simharness.processes.guest import object_hashes; object_hashes.install()
from simharness.processes.program.guest.bootstrap import main; main()"""
_TIMEVAL: Final = struct.Struct("@ll")
_EXIT_POLLS: Final = 500
_EXIT_POLL_MS: Final = 10
_END_OF_IMPORTS: Final = ImportRequest("")


@contextmanager
def _reporting_dead_process() -> Iterator[None]:
    """Report a dead template or fork server as an `OutsideError`, and make the next run start new ones."""
    try:
        yield
    except (DisconnectedError, ConnectionError, OutsideError) as error:
        _template.cache_clear()
        _fork_server.cache_clear()
        if isinstance(error, OutsideError):  # the process is alive, but unusable with its last reply unread
            raise
        message = f"the programs' template process crashed or was killed. {KILL_ADVICE}"
        raise OutsideError(message) from None


class ProgramProcess(NamedTuple):
    """The process of one program."""

    pid: int
    channel: Channel


class TemplateKey(NamedTuple):
    """The settings of a template. Peers with equal keys share a template."""

    preload: tuple[str, ...]
    """Modules that must import successfully."""
    optional: tuple[str, ...]
    """Modules, or attributes of modules, whose import errors are ignored."""
    env: tuple[tuple[str, str], ...]
    """The environment variables that all its programs have in common."""
    watched_variables: tuple[str, ...]
    """The names of the variables that differ between its programs, or that they may change."""
    writable: tuple[str, ...]
    """The real paths that its programs may change."""
    measured_packages: tuple[str, ...] | None = None
    """Installed packages to include in code coverage, or None if coverage is off."""


class ForkServer(HelperProcess):
    """The parent of all templates. Its directory holds the files of all programs."""

    def __init__(self) -> None:
        super().__init__(_BOOT_CODE, search_path())
        self.bytecode = self.directory / "bytecode"
        self.bytecode.mkdir()

    def fork(self) -> tuple[int, socket.SocketType]:
        """Start the process of a template, and return its id and the connection to it."""
        connection = _request_fork(self.connection)
        return _read_reply(self.connection), connection


class TemplateProcess:
    """A handle to a template, which exits when the handle is garbage collected.

    Each process from `fork` must be passed to `kill`, even if it has already died. Commands are
    synchronous: every method reads its reply from the control socket before it returns.
    """

    monitor: CallMonitor
    """Answers the system calls of the template and its programs."""
    _pid: int
    _control: socket.SocketType

    def __init__(self, server: ForkServer, key: TemplateKey) -> None:
        """Start the template, leaving out modules that cannot be shared (`processes/guest/sharing.py`).

        Raises:
            ImportError: If a module of `key.preload` cannot be imported.
        """
        self._server = server
        self._key = key
        self.directory = server.directory
        self.bytecode = server.bytecode
        self.paths = (str(server.bytecode), *key.writable)
        """The paths that each program may change, besides its own directories."""
        self.not_shared: dict[str, str] = {}
        """Maps each module that was left out to the per-peer resource that its import used."""
        self._imports = [ImportRequest(name, is_optional=True) for name in key.optional]
        self._imports += [ImportRequest(name) for name in key.preload]
        while not self._try_start(key):
            pass

    def without_imports(self) -> "TemplateProcess":
        """Return the template with the same settings that imports nothing."""
        return _template(self._server, self._key._replace(preload=(), optional=()))

    @_reporting_dead_process()
    def _try_start(self, key: TemplateKey) -> bool:
        """Start a process and run `_imports`. If a module cannot be shared, drop it and return False."""
        self._pid, self._control = self._server.fork()
        close_control = weakref.finalize(self, self._control.close)
        channel = Channel(self._control.fileno())
        template_paths = (str(self._server.bytecode),)
        program_paths = (str(self.directory), "/proc", *key.writable)
        channel.send(
            TemplateSetup(dict(key.env), key.watched_variables, template_paths, program_paths, key.measured_packages)
        )
        _, listeners, _, _ = socket.recv_fds(self._control, 1, 1)  # type: ignore[arg-type]  # the C type has `recvmsg`
        self.monitor = CallMonitor(listeners[0] if listeners else None, self._pid, template_paths)

        for index, request in enumerate([*self._imports, _END_OF_IMPORTS]):
            result = self._import_module(channel, request)
            measured_coverage.store(result.arcs)
            if result.error:
                close_control()
                raise ImportError(result.error)
            if result.not_shared:
                close_control()
                if request is _END_OF_IMPORTS:
                    raise RuntimeError(f"the programs' template process failed: {result.not_shared}")
                self._drop_import(index, result)
                return False
        self.monitor.template_may_fork = True
        return True

    def _drop_import(self, index: int, result: ImportResult) -> None:
        """Drop an import that cannot be shared, the imports that were in progress, and their submodules."""
        for name in (self._imports[index].name, *result.running):
            self.not_shared[name] = result.not_shared
        # The dependencies that had finished loading can still be shared.
        self._imports[index:index] = [ImportRequest(name, is_optional=True) for name in result.finished]
        dropped_prefixes = tuple(f"{name}." for name in self.not_shared)
        self._imports = [request for request in self._imports if not f"{request.name}.".startswith(dropped_prefixes)]

    def _import_module(self, channel: Channel, request: ImportRequest) -> ImportResult:
        try:
            channel.send(request)
            self.monitor.wait(self._pid, channel.descriptor)
            return msgspec.msgpack.decode(channel.receive(), type=ImportResult)
        except EscapeError as escape:
            with suppress(ProcessLookupError):
                os.kill(self._pid, signal.SIGKILL)
            return ImportResult(not_shared=escape.call)
        except DisconnectedError:
            if request is _END_OF_IMPORTS:  # no module can be to blame
                raise
            return ImportResult(not_shared="the end of the process")

    @_reporting_dead_process()
    def fork(self, turn_seconds: int) -> ProgramProcess:
        """Start the process of a program.

        If a turn takes longer than `turn_seconds`, `receive` of the channel raises BlockingIOError.
        """
        connection = _request_fork(self._control)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, _TIMEVAL.pack(turn_seconds, 0))
        return ProgramProcess(self._await_reply(), Channel(connection.detach()))

    @_reporting_dead_process()
    def kill(self, process: ProgramProcess) -> None:
        """Kill a program's process, and wait until it has ended."""
        process.channel.close()
        self._control.sendall(COMMAND.pack(b"kill", process.pid))
        self._await_reply()
        self.monitor.forget(process.pid)

    @_reporting_dead_process()
    def dump_stacks(self, process: ProgramProcess) -> None:
        """Make a process that does not respond write the stack traces of its threads to its channel, as text."""
        self._control.sendall(COMMAND.pack(b"dump", process.pid))
        self._await_reply()

    @_reporting_dead_process()
    def fatal_signal(self, process: ProgramProcess) -> int:
        """Return the signal that killed a process whose channel has closed.

        Return 0 if the process exited normally, or is still running after a few seconds.
        """
        for _ in range(_EXIT_POLLS):
            self._control.sendall(COMMAND.pack(b"poll", process.pid))
            status = self._await_reply()
            if status >= 0:  # negative while the process is running
                return os.WTERMSIG(status) if os.WIFSIGNALED(status) else 0
            select.poll().poll(_EXIT_POLL_MS)
        return 0

    def _await_reply(self) -> int:
        self.monitor.wait(self._pid, self._control.fileno())
        return _read_reply(self._control)


def _request_fork(control: socket.SocketType) -> socket.SocketType:
    """Ask a process to fork, and return the connection to its child."""
    engine_end, child_end = socket_pair()
    with closing(child_end):
        socket.send_fds(control, [COMMAND.pack(b"fork", 0)], [child_end.fileno()])  # type: ignore[arg-type]  # the C type has `sendmsg`
    return engine_end


def _read_reply(control: socket.SocketType) -> int:
    data = control.recv(COMMAND.size, socket.MSG_WAITALL)
    if len(data) < COMMAND.size:
        raise DisconnectedError
    _command, value = COMMAND.unpack(data)
    return int(value)


@lru_cache(maxsize=2)
def _fork_server(owner: int, path: tuple[str, ...]) -> ForkServer:
    del owner, path  # cache keys: a forked engine or a new search path needs its own server
    return ForkServer()


@lru_cache(maxsize=8)
def _template(server: ForkServer, key: TemplateKey) -> TemplateProcess:
    return TemplateProcess(server, key)


def warm_template(key: TemplateKey) -> TemplateProcess:
    """Return the template for these settings and the current search path, starting it if necessary.

    The template exits with this process, or once it has left the cache and no host uses it.
    """
    return _template(_fork_server(os.getpid(), tuple(search_path())), key)
