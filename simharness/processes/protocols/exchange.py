"""What the readers of protocols return: the intent of a request during a run, and the exchange with its reply afterwards."""

from collections.abc import Callable, Iterable
from typing import Literal, NamedTuple, Protocol, get_args, runtime_checkable

from simharness.model.call_trace import Effect
from simharness.model.interactions import Writes
from simharness.processes.protocols.payloads import PayloadFrame

Describe = Callable[[bytes], str]
"""Returns the text of a value inside a message, such as a body."""


class Exchange(NamedTuple):
    """A request and its reply. Either may be missing: the server can push a message, and may never reply."""

    request: PayloadFrame | None
    reply: PayloadFrame | None
    effect: Effect = "routine"
    is_error: bool = False
    transaction: int = 0
    """The number of its transaction in this connection, from 1 on; 0 outside of one."""
    expects_reply: bool = True
    touches: tuple[str, ...] = ()
    """This and the next field are those of `Request`."""
    keeps_locks: bool = False
    is_from_server: bool = False
    """Whether the server sends the request, as a broker does with a delivery. Such a request has no reply."""


class Intent(NamedTuple):
    """What a request asks for. It is known as soon as the request is sent. See `Interaction` for the fields."""

    summary: str
    writes: Writes
    is_routine: bool = False


class RequestReader(Protocol):
    """Reads what the client of one connection sends, while the run goes on."""

    def take(self, data: bytes) -> tuple[Intent | None, int]:
        """Return the first message of some data, and its length.

        The length is 0 if the message is incomplete. The intent is None if the message only prepares a later one.

        Raises:
            ValueError: If the client has left the protocol, as after an upgrade to TLS or WebSocket.
        """


class ServerMessage(NamedTuple):
    """A reply with the intent of its request, or a request that the server sends by itself."""

    type: Literal["request", "reply"]
    intent: Intent


@runtime_checkable
class TwoWayReader(RequestReader, Protocol):
    """Also reads what the server sends. With other readers, all of that is the reply to the last request."""

    def take_from_server(self, data: bytearray) -> tuple[ServerMessage | None, int]:
        """Return the first message of the server, as `take` does for the client."""


def most_writing(intents: Iterable[Intent]) -> Intent:
    """Return the intent that stands for several: a write before a read before a routine request, and the last among equals."""
    return max(reversed([*intents]), key=lambda intent: (get_args(Writes).index(intent.writes), not intent.is_routine))
