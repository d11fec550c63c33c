"""The trace of a run's messages and host calls, from which reports and diagrams are built.

The engines in `traced_engine.py` fill a `CallTrace` during the run. Calls are identified by their
index in `CallTrace.calls`. Messages stay encoded until they are shown, in one of two ways:

- `decoded_content` decodes a self-contained message.
- `read_messages` handles messages that only make sense together, such as the packets of a TCP
  connection. It gives each message a `Reading`.
"""

import sys
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from simharness.processes.shared.interactions import RequestEffect, SqlDialect
from simharness.processes.shared.statement_origins import StatementOrigin
from simharness.simulator.hosts.host import Wire
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.safe_repr import describe_exception, shown

UNDECODABLE: Final = object()
"""What `decoded_content` returns for a message that its codec cannot decode."""


class HostCall(NamedTuple):
    """A call into a host that handled a message or a timer, or that returned actions."""

    host: str
    at_ns: int
    after: tuple[int, ...]
    """Its causal predecessors: the call that sent its message or set its timer, and the host's previous call."""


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
    """See `Reading.connection`."""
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


class Reading(NamedTuple):
    """What a message means in the context of the other messages on its connection."""

    source: str
    """The sending end of the connection, such as `a:55328`."""
    target: str
    text: str
    is_minor: bool = False
    """Whether diagrams omit the message, because it is empty, an incomplete fragment or a routine request."""
    requests: tuple[Request, ...] | None = None
    """The requests that the message completes, or the failed connection attempt that it begins.

    None if the protocol is unknown.
    """
    connection: int = 0
    """TCP connections are numbered from 1 within a run. 0 for a datagram."""
    is_closing: bool = False
    """Whether the message closes or resets its connection."""
    is_reset: bool = False


class Message(msgspec.Struct, gc=False):
    """One message and what became of it. The engine updates it until it is received or lost."""

    source: str
    target: str
    wire: Wire
    kind: Kind
    """The kind of the receiver, whose codec reads the message."""
    sent_at_ns: int
    sent_by: int
    """The call that sent it."""
    ended_at_ns: int
    """The time of its arrival or loss."""
    stops: tuple[tuple[str, int], ...] = ()
    """A (relay id, time) pair for the message's arrival at a relay, and another for its departure."""
    lost: str = ""
    """Why the message was lost. Empty if it was not."""
    received_by: int | None = None
    """The call that received it; None if it was lost, or was still on its way at the end."""
    crashed_receiver: bool = False
    """Whether a disk fault crashed the receiver during that call."""
    reading: Reading | None = None
    """Set by `read_messages` after the run, if the codec supports that."""


class CallTrace:
    """The calls and messages of a run, in order.

    Args:
        max_messages: If set, only messages are traced, and a run that exceeds this number gets an
            empty trace. With None, all messages and calls are traced.
    """

    def __init__(self, max_messages: int | None = None) -> None:
        self.max_messages = max_messages
        self.is_too_long = False
        """Whether the run exceeded `max_messages`."""
        self.calls: list[HostCall] = []
        self.messages: list[Message] = []
        self.call_of_record: dict[int, int] = {}
        """The call that wrote a record, by the sequence number of the record."""


def read_messages(messages: Sequence[Message], scenario: Scenario) -> Sequence[Message]:
    """Fill in `Message.reading` wherever the codec has a `read_messages` method, and return `messages`."""
    configs = {peer.id: peer.kind_config for peer in scenario.peers}
    # Group by codec class rather than by host kind. When a Python program talks to an executable,
    # each kind receives only one direction of the connection, but the codec needs both.
    codecs_by_class = {type(message.kind.codec): message.kind.codec for message in messages}
    for codec_class, codec in codecs_by_class.items():
        if not hasattr(codec, "read_messages"):
            continue
        codec_messages = [message for message in messages if type(message.kind.codec) is codec_class]
        error = _call_guarded(codec.read_messages, codec_messages, configs)
        if isinstance(error, str):
            for message in codec_messages:
                if message.reading is None:
                    message.reading = Reading(message.source, message.target, error)
    return messages


def requests_of(messages: Iterable[Message]) -> list[Request]:
    """Return the requests in these messages, in the order in which they were sent."""
    requests: list[Request] = []
    for message in messages:
        if message.reading and message.reading.requests:
            requests.extend(message.reading.requests)
    return requests


def decoded_content(message: Message, peers: Sequence[str]) -> Any:
    """Decode a message for display.

    Returns:
        The result of the codec's `describe` if it has that method, otherwise the message as plain
        data. `UNDECODABLE` if the codec rejects the bytes, and an error message if it crashes.
    """
    return _call_guarded(_decode_for_display, message.kind.codec, message.wire, peers)


def _decode_for_display(codec: Any, wire: Wire, peers: Sequence[str]) -> Any:
    try:
        decoded = codec.decode(wire)
    except ValueError:
        return UNDECODABLE
    if hasattr(codec, "describe"):
        return codec.describe(decoded, peers)
    try:
        return msgspec.to_builtins(decoded, builtin_types=(bytes,), order="deterministic", enc_hook=shown)
    except TypeError:  # keys of mixed types cannot be sorted
        return shown(decoded)


def _call_guarded(call: Callable[..., Any], *arguments: Any) -> Any:
    """Call a codec's display code, and return its result or a description of its exception.

    Showing a message must not change a verdict or a command's output, so prints go to stderr.
    """
    # `contextlib.redirect_stdout` would cost as much as the call itself.
    stdout = sys.stdout
    sys.stdout = sys.stderr
    try:
        return call(*arguments)
    except (Exception, SystemExit) as error:  # noqa: BLE001  # code of the user
        return f"cannot be shown: {describe_exception(error)}"
    finally:
        sys.stdout = stdout
