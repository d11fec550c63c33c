"""The engine's handles for the tracer and its snapshots.

The *tracer* is a helper process that runs executables and intercepts their system calls. It has a
simulated *machine* for each peer, whose processes are called *guests*. `tracer()` returns the root
tracer of this process. `freeze` turns running machines into a `ProcessSnapshot`, and each `Branch`
of a snapshot is a further tracer that runs copies of those machines.

Every handle owns a socket and has a finalizer, `stop`. Calling it ends the process at the other
end, unless that is a tracer kept by our parent. It also runs when the handle is garbage collected
or the engine exits.
"""

import io
import os
import select
import socket
import sys
import weakref
from array import array
from collections.abc import Callable, Iterable, Sequence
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
from simharness.support.child_process import socket_pair
from simharness.support.errors import OutsideError, UnavailableError

_STARTUP_CODE: Final = "from simharness.processes.tracer.tracer import main; main({})"
_CLEANUP_TIMEOUT_S: Final = 30
"""How long a snapshot or a branch may take to end."""
_LAST_REPLY_TIMEOUT_MS: Final = 5_000
"""How long to wait for the reply to an interrupted request. The tracer needs up to two seconds to end a turn."""
_EVENTS_ATTRIBUTE: Final = "_simharness_events_of_turn"
_decode = msgspec.msgpack.Decoder(Reply).decode


class NotCopied(NamedTuple):
    """The tracer's refusal to take a snapshot, with a reason for the user."""

    reason: str


class TracerConnection(TracerClient):
    """A connection to the root tracer or to a branch. Subclasses set `connection` and `stop`, then call `_connect`."""

    connection: socket.SocketType
    stop: "weakref.finalize[Any, Any]"
    """Ends the tracer. `stop.alive` tells whether it still serves."""
    _origin: "ProcessSnapshot | None" = None
    """The snapshot that this tracer is a branch of. None for the root."""

    def _connect(self) -> None:
        """Wait for the tracer's first reply, which says whether it is ready."""
        self._channel = Channel(self.connection.fileno())
        self._receive()

    def freeze(self, disks: Iterable[int]) -> "ProcessSnapshot | NotCopied":
        """Make a snapshot of these disks and their machines, between two turns.

        On success they belong to the snapshot, and the run must continue in a branch. After
        `NotCopied`, the run continues on this connection.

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
        try:
            return self._receive()
        except KeyboardInterrupt as interrupt:
            setattr(interrupt, _EVENTS_ATTRIBUTE, self._cut_turn_short())
            raise

    def _cut_turn_short(self) -> Sequence[dict[str, Any]]:
        """Hang up, which makes the tracer end its turn, and return the events of that turn."""
        with suppress(OSError, DisconnectedError, msgspec.DecodeError):  # the interrupt may have split a reply
            self.connection.shutdown(socket.SHUT_WR)
            poll = select.poll()
            poll.register(self.connection, select.POLLIN)
            if poll.poll(_LAST_REPLY_TIMEOUT_MS):
                return _decode(self._channel.receive()).events
        return ()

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


def events_of_interrupted_turn(interrupt: KeyboardInterrupt) -> Sequence[dict[str, Any]]:
    """Return the events of the turn that Ctrl-C has cut short. A long turn may hold all of a server's output."""
    return getattr(interrupt, _EVENTS_ATTRIBUTE, ())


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
    """The root tracer. It ends when this process does, along with all guests and snapshots.

    Args:
        kept_since_ns: The current wall time, if the tracer is to serve our child processes (see `kept_tracer.py`).

    Raises:
        UnavailableError: If this machine cannot run executables.
    """

    directory_chars = 0  # guests see no real path

    def __init__(self, kept_since_ns: int | None = None) -> None:
        require_platform()
        self._start(f"sys.dont_write_bytecode = {sys.dont_write_bytecode}; {_STARTUP_CODE.format(kept_since_ns)}")
        self._disk_numbers = count()
        self.unused_disks: list[int] = []
        """Released disks that the tracer has not been told about yet."""
        try:
            self._connect()
        except DisconnectedError:
            raise lost_tracer_error() from None

    def _start(self, code: str) -> None:
        super().__init__(code, _tracer_search_path())

    def has_ended(self) -> bool:
        """Tell whether the process has ended by itself, or was killed."""
        return self.process.poll() is not None

    def new_disk(self, owner: object) -> int:
        """Return the number of a new disk. The tracer reuses its directory when `owner` is gone."""
        number = next(self._disk_numbers)
        weakref.finalize(owner, self.unused_disks.append, number)
        return number

    def take_unused_disks(self) -> tuple[int, ...]:
        """Remove and return the released disks, for `Boot.unused_disks`."""
        # Pop them one by one, because a finalizer may append to the list at any time.
        return tuple([self.unused_disks.pop(0) for _ in range(len(self.unused_disks))])


def connection_variable(parent: int) -> str:
    """Return the environment variable that holds the descriptor for a parent's tracer.

    Its name includes the parent's process id, so that grandchildren ignore the variable.
    """
    return f"SIMHARNESS_TRACER_OF_{parent}"


class _TracerOfParent(TracerProcess):
    """The tracer that the parent keeps. Its process and its directory belong to the parent, so `stop` only disconnects."""

    stop: "weakref.finalize[Any, Any]"

    def _start(self, _code: str) -> None:
        self.owner = os.getpid()
        self.connection = socket.SocketType(fileno=int(os.environ.pop(connection_variable(os.getppid()))))
        self.stop = weakref.finalize(self, self.connection.close)
        self.connection.settimeout(None)  # the project may have set a default
        self.connection.send(b".")  # asks the parent to pass the other end to its tracer

    def has_ended(self) -> bool:
        poll = select.poll()
        poll.register(self.connection, select.POLLHUP)
        return bool(poll.poll(0))


class ProcessSnapshot:
    """Frozen machines and their disks. A process holds them until `close`, or until the tracer of this process ends."""

    def __init__(self, connection: socket.SocketType, origin: "ProcessSnapshot | None") -> None:
        self._connection = connection
        self._origin = origin  # keeps the parent snapshot from being garbage collected
        self._dependents: list[weakref.finalize[Any, Any]] = []
        self.stop = weakref.finalize(self, _hang_up, connection, os.getpid(), self._dependents)
        if origin is not None:
            origin.add_dependent(self.stop)

    def add_dependent(self, stop: "weakref.finalize[Any, Any]") -> None:
        """Register the finalizer of a branch or child snapshot, which must end before this snapshot."""
        # Update the list in place, because our own finalizer refers to it.
        self._dependents[:] = [other for other in self._dependents if other.alive]
        self._dependents.append(stop)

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
    """A tracer that continues from a copy of a snapshot."""

    def __init__(self, connection: socket.SocketType, origin: ProcessSnapshot) -> None:
        self.connection = connection
        self._origin = origin
        self.stop = weakref.finalize(self, _hang_up, connection, os.getpid(), ())
        origin.add_dependent(self.stop)
        self._connect()

    def close(self) -> None:
        """Kill its machines. The snapshots that were made in it stay."""
        self.stop()


def pass_connection(over: socket.SocketType, passed: socket.SocketType) -> None:
    """Give the process at the other end of `over` a descriptor of `passed`."""
    over.sendmsg([b"."], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array("i", [passed.fileno()]))])


def _send_connection(connection: socket.SocketType) -> socket.SocketType:
    """Create a socket pair, send one end over `connection`, and return the other end."""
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
            connection.settimeout(_CLEANUP_TIMEOUT_S)
            while connection.recv(io.DEFAULT_BUFFER_SIZE):
                pass


def _tracer_search_path() -> list[str]:
    """Return the search path of the tracer. The project's directory comes last, because its modules could hide ours."""
    working_directory, *others = search_path()
    return [*others, working_directory]


_current: Final[list[TracerProcess]] = []
"""The root tracer of this process, once it has started."""


def _is_usable(process: TracerProcess) -> bool:
    """Return whether a tracer still runs and is ours, rather than inherited through a fork."""
    return process.stop.alive and process.owner == os.getpid() and not process.has_ended()


def tracer() -> TracerProcess:
    """Return the tracer of this process. It starts on first use, and again after it has ended."""
    if not _current and connection_variable(os.getppid()) in os.environ:
        with suppress(OutsideError, OSError):  # fall back to starting a tracer, which reports any lasting error
            _current.append(_TracerOfParent())
    if not _current or not _is_usable(_current[0]):
        _current[:] = [TracerProcess()]
    return _current[0]
