"""Controls the tracer from the engine."""

import os
import sys
import weakref
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Final

import msgspec

from simharness.model.disk import DiskFullError, PowerLostError, SyncFailedError
from simharness.model.errors import UnavailableError
from simharness.processes.host.disk_calls import BeforeChange, FileChange, ProcessStoppedError
from simharness.processes.host.helper_process import HelperProcess
from simharness.processes.host.module_search import search_path
from simharness.processes.host.process_protocol import Channel, DisconnectedError
from simharness.processes.python.debugger_protocol import DebuggerAnswer, DebuggerRequest
from simharness.processes.traced.protocol import AskPaths, Boot, DiskAnswer, Reply, Stop, Turn

_BOOT: Final = "from simharness.processes.traced.tracer import main; main()"
_decode = msgspec.msgpack.Decoder(Reply).decode


class TracerProcess(HelperProcess):
    """The tracer of this process. It ends with it, and so do all guests.

    Raises:
        UnavailableError: If this machine cannot run executables.
    """

    def __init__(self) -> None:
        if sys.platform != "linux" or os.uname().machine != "x86_64":
            raise UnavailableError(
                "executables run on Linux with an x86-64 processor only. Use such a machine for this test"
            )
        super().__init__(_BOOT, _own_path())
        self._channel = Channel(self.connection.fileno())
        self._disk_numbers = count()
        self.unused_disks: list[int] = []
        self.power_loss: PowerLostError | None = None
        """The fault that has ended the last request."""
        self._receive()

    def new_disk(self, owner: object) -> int:
        """Return the number of a new disk. The tracer reuses its directory when `owner` is gone."""
        number = next(self._disk_numbers)
        weakref.finalize(owner, self.unused_disks.append, number)
        return number

    def take_unused_disks(self) -> tuple[int, ...]:
        """Return the disks for `Boot.unused_disks`."""
        return tuple([self.unused_disks.pop(0) for _ in range(len(self.unused_disks))])

    def ask(
        self,
        request: Boot | Turn | Stop | AskPaths,
        before_change: BeforeChange | None = None,
        answer_debugger: Callable[[DebuggerRequest], DebuggerAnswer] = lambda _: DebuggerAnswer(),
    ) -> Reply:
        """Send a request, and return its reply. The two functions answer the questions that the tracer has meanwhile.

        Raises:
            DisconnectedError: If the tracer has ended.
        """
        self.power_loss = None
        try:
            if not self.stop.alive:
                raise DisconnectedError  # noqa: TRY301  # as if it had just ended
            self._channel.send(request)
            while (reply := self._receive()).disk_change or reply.debugger:
                if reply.debugger:
                    self._channel.send(answer_debugger(reply.debugger))
                else:
                    assert before_change is not None
                    assert reply.disk_change is not None
                    self._channel.send(self._decide(before_change, reply.disk_change))
        except BaseException:  # after Ctrl-C, the next reply would belong to this request
            self.stop()
            raise
        if reply.stuck or (reply.end is not None and reply.end.error):  # its state is unknown
            self.stop()
        return reply

    def _receive(self) -> Reply:
        reply = _decode(self._channel.receive())
        if reply.unavailable:
            self.stop()
            raise UnavailableError(reply.unavailable)
        return reply

    def _decide(self, before_change: BeforeChange, change: FileChange) -> DiskAnswer:
        try:
            before_change(change)
        except PowerLostError as error:
            self.power_loss = error
            return DiskAnswer("power")
        except ProcessStoppedError:
            return DiskAnswer("stop")
        except DiskFullError:
            return DiskAnswer("full")
        except SyncFailedError:
            return DiskAnswer("sync")
        return DiskAnswer("")


def _own_path() -> list[str]:
    """Return the search path of the tracer. The project's directory comes last, because its modules could hide ours."""
    first, *others = search_path()
    return [*others, first, str(Path(__file__).parents[3])]


_current: Final[list[TracerProcess]] = []


def tracer() -> TracerProcess:
    """Return the tracer of this process. It starts on first use, and again after it has ended."""
    if not (_current and _current[0].stop.alive and _current[0].owner == os.getpid()):
        _current[:] = [TracerProcess()]
    return _current[0]
