"""What the module of a protocol provides.

A connection is read twice. During each run, a fault needs the site of a request as soon as it is sent: that is its `Intent`.
Only a run that is shown needs values and replies, which are slow to format: that is its `Exchange`.
Both passes use one parser and take the `RequestEffect` from one function. A reply can then show that a write has changed nothing.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final, Literal, NamedTuple, Protocol, runtime_checkable

from simharness.processes.protocols.payloads import PayloadFrame
from simharness.simulator.process_formats.interactions import RequestEffect

HIDDEN: Final = "***"
"""Is shown in place of a credential."""

Describe = Callable[[bytes], str]
"""Returns the text of a value inside a message, such as a body."""


class Exchange(NamedTuple):
    """A request and its reply. Either may be missing: the server can push a message, and may never reply."""

    request: PayloadFrame | None
    reply: PayloadFrame | None
    effect: RequestEffect = RequestEffect.ROUTINE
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
    effect: RequestEffect
    summary_effect: RequestEffect | None = None
    """The effect of the part that the summary names, if the rest can do more: `SELECT id, claim(id) FROM jobs` is `SELECT jobs`."""

    @property
    def precedence(self) -> RequestEffect:
        """Decides which request names a commit or the reply to a pipeline. Saved files have these names, so it must not change."""
        return self.summary_effect or self.effect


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


class WireProtocol(NamedTuple):
    """An entry of `registry.PROTOCOLS`."""

    start: re.Pattern[bytes]
    """Matches the first bytes of a connection."""
    new_reader: Callable[[], RequestReader]
    exchanges: Callable[[bytes, bytes, Describe], Iterable[Exchange]]
    """Pairs all that a client has sent with all that it has received. The texts have no credentials."""
    server_starts: bool = False
    can_upgrade: bool = False
    """Whether another protocol can follow. If not, client data outside of the exchanges is hidden: it may be half of a login."""
    credentials: re.Pattern[bytes] | None = None
    """Its first group is hidden wherever a stream is shown as plain text, even if `start` has not matched."""


def combined(intents: Sequence[Intent]) -> Intent:
    """Return the intent of several requests. The last one with the highest precedence gives the summary."""
    named = max(reversed(intents), key=lambda intent: intent.precedence)
    return Intent(named.summary, max(intent.effect for intent in intents), named.precedence)
