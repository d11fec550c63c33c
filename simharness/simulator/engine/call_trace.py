"""The trace of a run's messages and host calls, from which reports and diagrams are built.

The runtimes in `traced_runtime.py` fill a `CallTrace` during the run. Calls are identified by their
index in `CallTrace.calls`. Messages stay encoded until they are shown, in one of two ways:

- `decoded_content` decodes a self-contained message.
- `read_messages` handles messages that only make sense together, such as the packets of a TCP
  connection. It gives each message a `Reading`.
"""

import sys
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import msgspec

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


class Reading(msgspec.Struct, frozen=True):
    """What a message means in the context of the other messages on its connection. A codec may use a subclass."""

    source: str
    """The sending end of the connection, such as `a:55328`."""
    target: str
    text: str
    is_minor: bool = False
    """Whether diagrams omit the message, because it is empty, an incomplete fragment or a routine request."""

    @property
    def label(self) -> str:
        """The text for a diagram, which has little room."""
        return self.text

    @property
    def request_count(self) -> int | None:
        """How many requests the message completes, if reports list the requests of its protocol in place of its messages."""
        return None

    @property
    def is_significant(self) -> bool:
        """Whether the message is more likely than others to explain a failure, for example because it writes data."""
        return False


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
