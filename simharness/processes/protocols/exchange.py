"""The interface that each protocol module implements, as a `WireProtocol` in `registry.py`.

A connection is read in up to two passes:

1. During a service test, `interactions.py` feeds new bytes to a `RequestReader`, which gives each request
   an `Intent`. Faults are aimed at *sites*, which are classes of requests such as "api sends
   `UPDATE orders` to db". So the intent must be known as soon as the request is sent.
2. For a run that is reported, `connections.py` passes the complete streams to `exchanges`. An
   `Exchange` includes values and the reply, which are too slow to format in every run.

A protocol shares its parser and its `RequestEffect` rules between both passes. The second pass may
lower an effect, when the reply shows that a write changed nothing.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final, Literal, NamedTuple, Protocol, runtime_checkable

from simharness.processes.protocols.payloads import PayloadFrame
from simharness.processes.shared.interactions import RequestEffect, SqlDialect

HIDDEN: Final = "***"
"""The placeholder that reports show instead of a credential."""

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
    """The tables, rows, keys or paths that the request reads or writes."""
    keeps_locks: bool = False
    """Whether an SQL transaction is still open after the request."""
    is_from_server: bool = False
    """Whether the server sends the request, as a broker does with a delivery. Such a request has no reply."""
    dialect: SqlDialect | None = None
    """None if the request is not SQL."""


class Intent(NamedTuple):
    """What a request asks for, as far as that is known without the reply."""

    summary: str
    """The request without its values, such as `UPDATE orders` or `PUT /orders/*`."""
    effect: RequestEffect
    summary_effect: RequestEffect | None = None
    """The effect that the summary suggests, which can be weaker than `effect`.

    For example, `SELECT id, claim(id) FROM jobs` may write, but its summary `SELECT jobs` is a read.
    """
    tables: tuple[str, ...] = ()
    """The tables that an SQL statement names."""
    is_uncommitted: bool = False
    """Whether an SQL statement runs inside a transaction that it does not end."""

    @property
    def precedence(self) -> RequestEffect:
        """The rank that decides which summary names a commit, or the reply to a pipeline.

        Saved scenarios refer to these names, so the ranking must not change.
        """
        return self.summary_effect or self.effect


class RequestReader(Protocol):
    """Parses the client's side of one connection incrementally, during the run."""

    def take(self, data: bytes) -> tuple[Intent | None, int]:
        """Parse the first message in `data`, and return its intent and its length in bytes.

        The caller drops that many bytes before the next call. The length is 0 if the message is still
        incomplete. The intent is None if the message is not a request by itself.

        Raises:
            ValueError: If the client has left the protocol, as after an upgrade to TLS or WebSocket.
        """


class ServerMessage(NamedTuple):
    """A reply with the intent of its request, or a request that the server sends by itself."""

    type: Literal["request", "reply"]
    intent: Intent


@runtime_checkable
class TwoWayReader(RequestReader, Protocol):
    """Also parses the server's side. With a plain reader, all server data counts as the reply to the last request."""

    def take_from_server(self, data: bytearray) -> tuple[ServerMessage | None, int]:
        """Return the first message of the server, as `take` does for the client."""


class WireProtocol(NamedTuple):
    """An entry of `registry.PROTOCOLS`."""

    start: re.Pattern[bytes]
    """Matches the first bytes of a connection."""
    new_reader: Callable[[], RequestReader]
    exchanges: Callable[[bytes, bytes, Describe], Iterable[Exchange]]
    """Pairs the bytes that a client sent with the bytes that it received. It must hide credentials."""
    server_starts: bool = False
    """Whether the server speaks first, so that `start` applies to the server's bytes."""
    can_upgrade: bool = False
    """Whether the connection can switch to another protocol, such as WebSocket.

    If not, reports hide any client data that was not parsed, because it may be part of a login.
    """
    credentials: re.Pattern[bytes] | None = None
    """A pattern whose first group is hidden in raw client data, even if `start` did not match."""


def combined(intents: Sequence[Intent]) -> Intent:
    """Return the intent of several requests. The last one with the highest precedence gives the summary."""
    named = max(reversed(intents), key=lambda intent: intent.precedence)
    writes = [intent for intent in intents if intent.effect.can_write]
    return Intent(
        named.summary,
        max(intent.effect for intent in intents),
        named.precedence,
        tables=tuple(dict.fromkeys(table for intent in intents for table in intent.tables)),
        is_uncommitted=all(intent.is_uncommitted for intent in writes or intents),
    )
