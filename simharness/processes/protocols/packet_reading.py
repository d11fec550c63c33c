"""What the packets of a run mean: the requests that they carry. `connections.py` works that out."""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from simharness.processes.shared.interactions import RequestEffect, SqlDialect
from simharness.processes.shared.statement_origins import StatementOrigin
from simharness.simulator.engine.call_trace import Message, Reading

_COLUMNS: Final = re.compile(r"\bSELECT (?:(?!SELECT )[\w.\",() ]){30,}? FROM ")


class Request(NamedTuple):
    """A request in a protocol that we can parse, such as HTTP, together with its outcome.

    Arrival times are taken from TCP acknowledgements.
    """

    client: str
    """The sender. For an AMQP delivery, the sender is the broker."""
    server: str
    sent_at_ns: int
    text: str
    effect: RequestEffect
    reply: str = ""
    """Empty if the server sent no reply."""
    is_error: bool = False
    transaction: int = 0
    """Transactions are numbered from 1 within a run. 0 outside a transaction."""
    arrived_at_ns: int | None = None
    replied_at_ns: int | None = None
    """When the reply arrived or, if no reply is expected, when the request arrived."""
    closed: tuple[int, str] | None = None
    """When the connection was first closed or reset, and by which side."""
    is_reset_injected: bool = False
    """Whether a fault has closed the connection, and not the program on that side."""
    touches: tuple[str, ...] = ()
    """The tables, rows, keys or paths that the request reads or writes."""
    keeps_locks: bool = False
    """Whether the request leaves an SQL transaction open."""
    connection: int = 0
    """See `PacketReading.connection`."""
    client_port: int | None = None
    """The client's TCP port. None for a statement of SQLite."""
    origin: StatementOrigin | None = None
    """The code that has sent the request, if that is known."""
    dialect: SqlDialect | None = None
    """None if the request is not SQL."""

    @property
    def end_ns(self) -> int | None:
        """When the reply arrived or, failing that, the connection closed. None if neither happened."""
        if self.replied_at_ns is None and self.closed:
            closed_at_ns, _ = self.closed
            return closed_at_ns
        return self.replied_at_ns

    @property
    def has_failed(self) -> bool:
        """Whether the reply is an error or never arrived."""
        return self.is_error or self.replied_at_ns is None


class PacketReading(Reading, frozen=True):
    """The reading of a TCP segment or a UDP datagram."""

    requests: tuple[Request, ...] | None = None
    """The requests that the packet completes, or the failed connection attempt that it begins.

    None if the protocol is unknown.
    """
    connection: int = 0
    """TCP connections are numbered from 1 within a run. 0 for a datagram."""
    is_closing: bool = False
    """Whether the packet closes or resets its connection."""
    is_reset: bool = False

    @property
    def label(self) -> str:
        """The text without a long list of columns."""
        return without_columns(self.text)

    @property
    def request_count(self) -> int | None:
        """The number of `requests`."""
        return None if self.requests is None else len(self.requests)

    @property
    def is_significant(self) -> bool:
        """Whether one of its requests may write, or has failed."""
        return any(request.effect.can_write or request.has_failed for request in self.requests or ())


def reading_of(message: Message) -> PacketReading | None:
    """Return the reading of a packet, or None for any other message."""
    return message.reading if isinstance(message.reading, PacketReading) else None


def requests_of(messages: Iterable[Message]) -> list[Request]:
    """Return the requests in these messages, in the order in which they were sent."""
    requests: list[Request] = []
    for reading in map(reading_of, messages):
        if reading and reading.requests:
            requests.extend(reading.requests)
    return requests


def without_columns(text: str) -> str:
    """Replace a query's long column list with `...`. The reply names the columns anyway."""
    return _COLUMNS.sub("SELECT ... FROM ", text)
