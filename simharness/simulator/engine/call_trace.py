"""The calls and messages of a run, as the engines of `traced_engine` note them."""

import sys
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from simharness.simulator.hosts.host import Wire
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.process_formats.interactions import RequestEffect
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.safe_repr import describe_exception, shown

UNDECODABLE: Final = object()
"""The content of a message that its codec refuses."""


class HostCall(NamedTuple):
    """A call of a host that had a cause or an effect."""

    host: str
    at_ns: int
    after: tuple[int, ...]
    """The calls that it directly follows: the one that sent its message or set its timer, and the previous one of its host."""


class Request(NamedTuple):
    """A request of a protocol with a reader, and its outcome. Times of arrival are those of the acknowledgements of TCP."""

    client: str
    """Its sender. For a delivery of AMQP, that is the broker."""
    server: str
    sent_at_ns: int
    text: str
    effect: RequestEffect
    reply: str = ""
    """Empty if the server has sent none."""
    is_error: bool = False
    transaction: int = 0
    """The number of its transaction in the run, from 1 on; 0 outside of one."""
    arrived_at_ns: int | None = None
    replied_at_ns: int | None = None
    """When the reply arrived. If the request needs none, when the request arrived."""
    closed: tuple[int, str] | None = None
    """The time of the first end of its connection, and who has closed or reset it."""
    touches: tuple[str, ...] = ()
    """The tables, rows, keys or paths that it reads or writes."""
    keeps_locks: bool = False
    """Whether a transaction of SQL is open after it."""
    connection: int = 0
    """The number of its connection, as in `Reading`."""

    @property
    def end_ns(self) -> int | None:
        """When its reply arrived, or else its connection ended; None if neither happened."""
        return self.closed[0] if self.replied_at_ns is None and self.closed else self.replied_at_ns

    @property
    def has_failed(self) -> bool:
        """Whether its reply is an error, or has not arrived."""
        return self.is_error or self.replied_at_ns is None


class Reading(NamedTuple):
    """The content of a message whose codec reads all messages of a run together."""

    source: str
    """The sending end of the connection, such as `a:55328`."""
    target: str
    text: str
    is_minor: bool = False
    """Whether pictures leave it out: it carries no data, a part of a message that a later one completes, or a routine request."""
    requests: tuple[Request, ...] | None = None
    """The requests that it completes, or the failed attempt to connect that it begins. None outside of the known protocols."""
    connection: int = 0
    """The number of its TCP connection, from 1 on; 0 for a datagram."""
    is_closing: bool = False
    """Whether it closes or resets its connection."""


class Message(msgspec.Struct, gc=False):
    """One message, from its sending to its arrival or loss."""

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
    """The relays on its way, with the times at which it entered and left them."""
    lost: str = ""
    """The reason of its loss; empty if it was not lost."""
    received_by: int | None = None
    """The call that received it; None if it was lost, or was still on its way at the end."""
    crashed_receiver: bool = False
    """Whether a disk fault crashed the receiver during that call."""
    reading: Reading | None = None
    """Its content, if `read_messages` has found it."""


class CallTrace:
    """The calls and messages of a run, in order.

    Args:
        max_messages: Note no calls, and at most so many messages; a run with more has an empty trace. None: note everything.
    """

    def __init__(self, max_messages: int | None = None) -> None:
        self.max_messages = max_messages
        self.is_too_long = False
        """Whether the run had more messages."""
        self.calls: list[HostCall] = []
        self.messages: list[Message] = []
        self.call_of_record: dict[int, int] = {}
        """The call that wrote a record, by the sequence number of the record."""


def read_messages(messages: Sequence[Message], scenario: Scenario) -> Sequence[Message]:
    """Set the `reading` of the messages whose codec has a method `read_messages`. Return all messages."""
    configs = {peer.id: peer.kind_config for peer in scenario.peers}
    # By class, not by kind: a program and an executable each receive only one direction of their connection.
    for codec_class, codec in {type(message.kind.codec): message.kind.codec for message in messages}.items():
        if hasattr(codec, "read_messages"):
            of_class = [message for message in messages if type(message.kind.codec) is codec_class]
            error = _guarded(codec.read_messages, of_class, configs)
            for message in of_class if isinstance(error, str) else ():
                message.reading = message.reading or Reading(message.source, message.target, error)
    return messages


def decoded_content(message: Message, peers: Sequence[str]) -> Any:
    """Return the text of the codec's `describe`, or else the message as plain data. An error of the codec becomes text."""
    return _guarded(_decoded, message.kind.codec, message.wire, peers)


def _decoded(codec: Any, wire: Wire, peers: Sequence[str]) -> Any:
    try:
        decoded = codec.decode(wire)
    except ValueError:
        return UNDECODABLE
    if hasattr(codec, "describe"):
        return codec.describe(decoded, peers)
    try:
        return msgspec.to_builtins(decoded, builtin_types=(bytes,), order="deterministic", enc_hook=shown)
    except TypeError:  # keys of several types have no order
        return shown(decoded)


def _guarded(call: Callable[..., Any], *arguments: Any) -> Any:
    """Call code of a codec that only shows messages. It must change neither the verdict nor the output of a command."""
    stdout, sys.stdout = sys.stdout, sys.stderr  # `redirect_stdout` costs as much as the call
    try:
        return call(*arguments)
    except (Exception, SystemExit) as error:  # noqa: BLE001  # code of the user
        return f"cannot be shown: {describe_exception(error)}"
    finally:
        sys.stdout = stdout
