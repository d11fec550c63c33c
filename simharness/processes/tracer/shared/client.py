"""The engine's side of a request to the tracer (see `protocol.py`).

Before its final reply, the tracer may ask *questions*: whether a disk change should fail, or what
the user has typed into a debugger. `TracerClient.ask` answers them until the final reply arrives.
Subclasses provide the transport.
"""

import tempfile
from abc import ABC, abstractmethod
from collections.abc import Callable

from simharness.processes.disk.disk_calls import BeforeChange, FileChange, ProcessStoppedError
from simharness.processes.shared.debugger_protocol import DebuggerAnswer, DebuggerRequest
from simharness.processes.shared.outside import KILL_ADVICE, require_space
from simharness.processes.shared.process_protocol import DisconnectedError
from simharness.processes.tracer.shared.protocol import (
    AskPaths,
    AskSqlite,
    Boot,
    DiskAnswer,
    Examine,
    Reply,
    Stop,
    Turn,
)
from simharness.simulator.disk.interface import DiskFullError, PowerLostError, SyncFailedError
from simharness.support.errors import OutsideError

TracerRequest = Boot | Turn | Stop | AskPaths | AskSqlite | Examine
TracerMessage = TracerRequest | DiskAnswer | DebuggerAnswer


def is_question(reply: Reply) -> bool:
    """Tell whether the tracer is in the middle of a turn, and waits for an answer."""
    return reply.disk_change is not None or reply.debugger is not None


def is_fatal(reply: Reply) -> bool:
    """Tell whether the state of the tracer is unknown after a reply."""
    return bool(reply.stuck or (reply.end is not None and reply.end.error))


def lost_tracer_error() -> OutsideError:
    """Return the error for a tracer that has disconnected.

    A peer cannot end the tracer, so this is never a bug in the system under test.
    """
    require_space(tempfile.gettempdir())
    return OutsideError(f"the tracer has ended: it was killed, unless standard error shows a crash. {KILL_ADVICE}")


class TracerClient(ABC):
    """Sends requests to a tracer."""

    power_loss: PowerLostError | None = None
    """The power loss that interrupted the last request, if any."""

    @abstractmethod
    def exchange(self, message: TracerMessage) -> Reply:
        """Send one message, and return the next reply."""

    @abstractmethod
    def abandon(self) -> None:
        """End the tracer, because its state is unknown."""

    def ask(
        self,
        request: TracerRequest,
        before_change: BeforeChange | None = None,
        answer_debugger: Callable[[DebuggerRequest], DebuggerAnswer] = lambda _: DebuggerAnswer(),
    ) -> Reply:
        """Send a request, answer the tracer's questions with the callbacks, and return the final reply.

        Raises:
            OutsideError: If the tracer has ended, or reports trouble on the real machine.
        """
        self.power_loss = None
        try:
            reply = self.exchange(request)
            while is_question(reply):
                if reply.debugger:
                    reply = self.exchange(answer_debugger(reply.debugger))
                else:
                    assert before_change is not None
                    assert reply.disk_change is not None
                    reply = self.exchange(self._answer_disk_change(before_change, reply.disk_change))
        except DisconnectedError:
            self.abandon()
            raise lost_tracer_error() from None
        except BaseException:  # after Ctrl-C, the next reply would belong to this request
            self.abandon()
            raise
        if is_fatal(reply):
            self.abandon()
        return reply

    def _answer_disk_change(self, before_change: BeforeChange, change: FileChange) -> DiskAnswer:
        """Translate the fault that `before_change` raises into a message. The tracer raises it again."""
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
