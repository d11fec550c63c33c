"""The host kind `echo`: each host pings its targets on every tick, and answers each ping with a pong.

Tests use it to put traffic on the simulated network. It is also a minimal example of the low-level
host interface: `EchoKind` validates the settings and builds hosts, `EchoHost` returns actions for
the engine to perform, and `EchoCodec` converts messages to bytes and back.
"""

from collections.abc import Mapping, Sequence
from struct import Struct
from typing import Annotated, Any, Final

import msgspec
import orjson

from simharness.extension import Kind, PeerFacts, Validated, Wire
from simharness.host import Action, Host, HostContext, HostMessage, Received, RecordEvent, Send, SendFailed

_IS_PONG_BY_TAG: Final = {"echo::Ping": False, "echo::Pong": True}
_HEADER: Final = Struct(">QB")
_HEADER_BYTES: Final = _HEADER.size


class Echo(msgspec.Struct):
    """A ping or its pong. It contains its sender, as real messages do. `size` is the payload length in bytes."""

    sender: str
    number: int
    size: int
    pong: bool = False


class EchoCodec:
    """The payload is a number (8 bytes, big-endian), the length of the sender (1 byte), the sender, and zeros up to `size`."""

    def encode(self, message: Echo) -> Wire:
        """Encode a message. If `size` is too small for the content, the payload is longer."""
        sender = message.sender.encode()
        head = _HEADER.pack(message.number, len(sender)) + sender
        return Wire("echo::Pong" if message.pong else "echo::Ping", head.ljust(message.size, b"\0"))

    def decode(self, wire: Wire) -> Echo:
        """Decode a message. The wire tag says whether it is a ping or a pong.

        Raises:
            ValueError: If the tag is unknown or the payload is cut short.
        """
        tag = wire.tag
        payload = wire.payload
        pong = _IS_PONG_BY_TAG.get(tag)
        size = len(payload)
        if pong is None or size < _HEADER_BYTES:
            raise ValueError(f"not an echo message: {tag}")
        number, sender_length = _HEADER.unpack_from(payload)
        sender_end = _HEADER_BYTES + sender_length
        if size < sender_end:
            raise ValueError(f"not an echo message: {tag}")
        return Echo(payload[_HEADER_BYTES:sender_end].decode(), number, size, pong)

    def frame_overhead(self, tag: str) -> int:
        """Return 0, because the echo transport adds no framing bytes to the payload."""
        del tag
        return 0


class EchoHost:
    """Pings every target on every tick and answers every ping."""

    kind_tag = "echo"

    def __init__(self, context: HostContext) -> None:
        self.id = context.host_id
        others = [peer.id for peer in context.peers if peer.id != self.id]
        self._targets: Sequence[str] = context.config.get("targets", others)
        self._size: int = context.config["payload_bytes"]
        self._answers_pings: bool = context.config["answers"]
        self._records_messages: bool = context.config["records"]
        self._ticks = 0
        self._pings_received = 0
        self._pongs_received = 0
        self._failed_sends = 0

    def tick(self, now_ns: int) -> Sequence[Action]:
        """Ping every target."""
        del now_ns
        self._ticks += 1
        ping = Echo(self.id, self._ticks, self._size)
        return [Send(target, ping) for target in self._targets]

    def recv(self, message: HostMessage, now_ns: int) -> Sequence[Action]:
        """Handle a ping, a pong or a failed send, and ignore anything else."""
        del now_ns
        if not isinstance(message, Received):
            return self._on_send_failed(message) if isinstance(message, SendFailed) else ()
        echo: Echo = message.message
        actions: list[Action] = []
        if self._records_messages:
            actions.append(RecordEvent({"kind": "EchoReceived", "from": echo.sender, "number": echo.number}))
        if echo.pong:
            self._pongs_received += 1
        else:
            self._pings_received += 1
            if self._answers_pings:
                actions.append(Send(echo.sender, Echo(self.id, echo.number, self._size, pong=True)))
        return actions

    def _on_send_failed(self, message: SendFailed) -> Sequence[Action]:
        self._failed_sends += 1
        return (RecordEvent({"kind": "EchoFailed", "to": message.to, "reason": message.reason}),)

    def snapshot(self) -> bytes:
        """Return the counters."""
        counters = {
            "ticks": self._ticks,
            "pings": self._pings_received,
            "pongs": self._pongs_received,
            "failures": self._failed_sends,
        }
        return orjson.dumps(counters)


_MAX_PAYLOAD: Final = 1 << 20


class EchoKind(Kind):
    """Hosts that ping each other."""

    kind_tag = "echo"
    initial_states = ("ready",)
    codec = EchoCodec()
    event_kinds = ("EchoFailed", "EchoReceived")

    class Config(msgspec.Struct):
        """The settings of one echo host."""

        targets: list[str] | None = None
        """The peers to ping. None means all others, and is not expanded because n hosts would store n * n ids."""
        payload_bytes: Annotated[int, msgspec.Meta(ge=0, le=_MAX_PAYLOAD)] = 64
        """The size to which each message is padded."""
        answers: bool = True
        """Whether to answer pings."""
        records: bool = True
        """Whether to record an `EchoReceived` event for each message."""

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Check that the targets are other peers."""
        errors = facts.undeclared_peers(config, "targets")
        if facts.id in config.get("targets", ()):
            errors.append(("targets", "a host may not send to itself"))
        return Validated.of(config, errors)

    def new(self, context: HostContext) -> Host:
        """Build one instance."""
        return EchoHost(context)


KIND: Final = EchoKind()
