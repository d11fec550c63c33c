"""Controls the tracer from the engine."""

import io
import os
import select
import socket
import sys
import weakref
from array import array
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from itertools import count
from typing import Any, Final, NamedTuple

import msgspec

from simharness.processes.containment import confinement
from simharness.processes.host.helper_process import HelperProcess
from simharness.processes.shared.module_search import search_path
from simharness.processes.shared.process_protocol import Channel, DisconnectedError
from simharness.processes.tracer.shared.client import TracerClient, TracerMessage, lost_tracer_error
from simharness.processes.tracer.shared.protocol import Freeze, Reply
from simharness.support import own_package
from simharness.support.child_process import socket_pair
from simharness.support.errors import OutsideError, UnavailableError

_BOOT: Final = "from simharness.processes.tracer.tracer import main; main({})"
_CLEANUP_S: Final = 30
"""How long a snapshot or a branch may take to end."""
_decode = msgspec.msgpack.Decoder(Reply).decode


class NotCopied(NamedTuple):
    """Why a run cannot be frozen, in words for users."""

    reason: str


class TracerConnection(TracerClient):
    """A tracer that runs machines: that of this process, or a branch of a snapshot."""

    connection: socket.SocketType
    stop: "weakref.finalize[Any, Any]"
    """Ends the tracer. `stop.alive` tells whether it still serves."""
    _origin: "ProcessSnapshot | None" = None

    def _connect(self) -> None:
        self._channel = Channel(self.connection.fileno())
        self._receive()

    def freeze(self, disks: Iterable[int]) -> "ProcessSnapshot | NotCopied":
        """Make a snapshot of these disks and their machines, between two turns.

        They then belong to the snapshot, and the run goes on in one of its branches. After `NotCopied` it goes on here.

        Raises:
            DisconnectedError: If the tracer has ended.
        """
        try:
            if reason := self.exchange(Freeze(tuple(disks))).not_copied:
                return NotCopied(reason)
            return ProcessSnapshot(_send_connection(self.connection), self._origin)
        except BaseException:  # after Ctrl-C, the tracer would misread the next request
            self.stop()
            raise

    def exchange(self, message: TracerMessage | Freeze) -> Reply:
        """Send one message, and return the next reply."""
        if not self.stop.alive:
            raise DisconnectedError
        self._channel.send(message)
        return self._receive()

    def abandon(self) -> None:
        """End the tracer."""
        self.stop()

    def _receive(self) -> Reply:
        reply = _decode(self._channel.receive())
        if reply.unavailable:
            self.stop()
            raise UnavailableError(reply.unavailable)
        if reply.outside:
            self.stop()
            raise OutsideError(reply.outside)
        return reply


def require_platform() -> None:
    """Check the operating system and the processor.

    Raises:
        UnavailableError: If the tracer does not support them.
    """
    if sys.platform != "linux" or not confinement.IS_SUPPORTED:
        raise UnavailableError(
            "executables run on Linux with an x86-64 or arm64 processor only. Use such a machine for this test"
        )


class TracerProcess(HelperProcess, TracerConnection):
    """The tracer of this process. It ends with it, and so do all guests and snapshots.

    Args:
        kept_since_ns: The real time now, for a tracer that serves the children of this process. See `kept_tracer.py`.

    Raises:
        UnavailableError: If this machine cannot run executables.
    """

    def __init__(self, kept_since_ns: int | None = None) -> None:
        require_platform()
        self._start(f"sys.dont_write_bytecode = {sys.dont_write_bytecode}; {_BOOT.format(kept_since_ns)}")
        self._disk_numbers = count()
        self.unused_disks: list[int] = []
        try:
            self._connect()
        except DisconnectedError:
            raise lost_tracer_error() from None

    def _start(self, code: str) -> None:
        super().__init__(code, _own_path())

    def has_ended(self) -> bool:
        """Tell whether the process has ended by itself, or was killed."""
        return self.process.poll() is not None

    def new_disk(self, owner: object) -> int:
        """Return the number of a new disk. The tracer reuses its directory when `owner` is gone."""
        number = next(self._disk_numbers)
        weakref.finalize(owner, self.unused_disks.append, number)
        return number

    def take_unused_disks(self) -> tuple[int, ...]:
        """Return the disks for `Boot.unused_disks`."""
        return tuple([self.unused_disks.pop(0) for _ in range(len(self.unused_disks))])


def connection_variable(parent: int) -> str:
    """Return the variable with the descriptor that leads to a parent's tracer. The id in its name excludes grandchildren."""
    return f"SIMHARNESS_TRACER_OF_{parent}"


class _TracerOfParent(TracerProcess):
    """The tracer that the parent keeps. Its process and its directory belong to the parent, so `stop` only disconnects."""

    stop: "weakref.finalize[Any, Any]"

    def _start(self, _code: str) -> None:
        self.owner = os.getpid()
        self.connection = socket.SocketType(fileno=int(os.environ.pop(connection_variable(os.getppid()))))
        self.stop = weakref.finalize(self, self.connection.close)
        self.connection.settimeout(None)  # the project may have set a default
        self.connection.send(b".")

    def has_ended(self) -> bool:
        poll = select.poll()
        poll.register(self.connection, select.POLLHUP)
        return bool(poll.poll(0))


class ProcessSnapshot:
    """Frozen machines and their disks. A process holds them until `close`, or until the tracer of this process ends."""

    def __init__(self, connection: socket.SocketType, origin: "ProcessSnapshot | None") -> None:
        self._connection = connection
        self._origin = origin  # it must stay open for as long as this one
        self._dependents: list[weakref.finalize[Any, Any]] = []
        self.stop = weakref.finalize(self, _hang_up, connection, os.getpid(), self._dependents)
        if origin is not None:
            origin.end_with_this(self.stop)

    def end_with_this(self, stop: "weakref.finalize[Any, Any]") -> None:
        """Note a branch or a later snapshot, which must end before this one."""
        self._dependents[:] = [*[other for other in self._dependents if other.alive], stop]

    def branch(self) -> "Branch":
        """Return a tracer with copies of the machines. Of the snapshots that share disks, only one branch may be open at a time.

        Raises:
            DisconnectedError: If the snapshot has ended.
        """
        return Branch(_send_connection(self._connection), self)

    def close(self) -> None:
        """End its processes, its open branch and the snapshots made in its branches, and free its disks."""
        self.stop()


class Branch(TracerConnection):
    """A tracer that goes on from a snapshot."""

    def __init__(self, connection: socket.SocketType, origin: ProcessSnapshot) -> None:
        self.connection, self._origin = connection, origin
        self.stop = weakref.finalize(self, _hang_up, connection, os.getpid(), ())
        origin.end_with_this(self.stop)
        self._connect()

    def close(self) -> None:
        """Kill its machines. The snapshots that were made in it stay."""
        self.stop()


def pass_connection(over: socket.SocketType, passed: socket.SocketType) -> None:
    """Give the process at the other end of `over` a descriptor of `passed`."""
    over.sendmsg([b"."], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array("i", [passed.fileno()]))])


def _send_connection(connection: socket.SocketType) -> socket.SocketType:
    """Make a new connection, and pass its other end over this one."""
    ours, theirs = socket_pair()
    with closing(theirs):
        try:
            pass_connection(connection, theirs)
        except OSError as error:
            ours.close()
            raise DisconnectedError from error
    return ours


def _hang_up(connection: socket.SocketType, owner: int, dependents: Iterable[Callable[[], object]]) -> None:
    """Close a connection, and wait until the other side has closed it too. It does that when its guests have ended."""
    for stop in dependents:
        stop()
    with closing(connection), suppress(OSError):
        if os.getpid() == owner:  # a forked copy of the engine runs the same finalizers
            connection.shutdown(socket.SHUT_WR)
            connection.settimeout(_CLEANUP_S)
            while connection.recv(io.DEFAULT_BUFFER_SIZE):
                pass


def _own_path() -> list[str]:
    """Return the search path of the tracer. The project's directory comes last, because its modules could hide ours."""
    first, *others = search_path()
    return [*others, first, own_package.IMPORT_ROOT]


_current: Final[list[TracerProcess]] = []


def tracer() -> TracerProcess:
    """Return the tracer of this process. It starts on first use, and again after it has ended."""
    if not _current and connection_variable(os.getppid()) in os.environ:
        with suppress(OutsideError, OSError):  # a tracer of our own works, or says why none can
            _current.append(_TracerOfParent())
    if not (_current and _current[0].stop.alive and _current[0].owner == os.getpid() and not _current[0].has_ended()):
        _current[:] = [TracerProcess()]
    return _current[0]
