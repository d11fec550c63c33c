"""The host kind `parity_stub`, a trivial host for comparing implementations of the simulator.

Two implementations run the same published scenario and compare their events byte for byte
(specification, §7.6). Do not change the messages, events or snapshots here, or the comparison breaks.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
import orjson

from simharness.extension import Kind, PeerFacts, Validated, Wire
from simharness.host import Action, Host, HostContext, HostMessage, Received, RecordEvent, Send, SendFailed, TimerFired

_TAG: Final = "parity::Bytes"


class ParityCodec:
    """Messages are raw bytes."""

    def encode(self, message: bytes) -> Wire:
        """Return the bytes unchanged."""
        return Wire(_TAG, message)

    def decode(self, wire: Wire) -> bytes:
        """Return the bytes unchanged.

        Raises:
            ValueError: If the wire tag is unknown.
        """
        if wire.tag != _TAG:
            raise ValueError(f"unknown tag {wire.tag}")
        return wire.payload

    def frame_overhead(self, tag: str) -> int:
        """Return 0, because this transport adds no framing bytes to the payload."""
        del tag
        return 0


class ParityHost:
    """Sends its tick number to every listed peer, and records every received message."""

    kind_tag = "parity_stub"

    def __init__(self, context: HostContext) -> None:
        self.id = context.host_id
        configured_peers = context.config.get("peers", [peer.id for peer in context.peers])
        self._peers = [peer for peer in configured_peers if peer != self.id]
        self._ticks = 0
        self._received = 0

    def tick(self, now_ns: int) -> Sequence[Action]:
        """Record the tick, then send to the peers in listed order."""
        self._ticks += 1
        record = RecordEvent({"kind": "tick_record", "tick": self._ticks, "now_ns": now_ns, "from": self.id})
        message = orjson.dumps({"kind": "ping", "tick": self._ticks})
        return [record, *(Send(peer, message) for peer in self._peers)]

    def recv(self, message: HostMessage, now_ns: int) -> Sequence[Action]:
        """Record a message, a timer or a failed send."""
        self._received += 1
        event: dict[str, Any]
        match message:
            case Received(message=payload):
                event = {"kind": "app_recv", "now_ns": now_ns, "host": self.id, "n_bytes": len(payload)}
            case TimerFired(token=token):
                event = {"kind": "timer_recv", "now_ns": now_ns, "host": self.id, "token": token}
            case SendFailed(to=to):
                event = {"kind": "send_failed_recv", "now_ns": now_ns, "host": self.id, "to": to}
            case _:
                raise AssertionError(f"the engine lets no {message!r} through to this kind")
        return (RecordEvent(event),)

    def snapshot(self) -> bytes:
        """Return the counters in the published form."""
        counters = {"tick_count": self._ticks, "recv_count": self._received}
        return orjson.dumps({"members": {}, "self_incarnation": 0} | counters)


class ParityKind(Kind):
    """Hosts that send their tick numbers."""

    kind_tag = "parity_stub"
    initial_states = ("ready",)
    codec = ParityCodec()
    event_kinds = ("app_recv", "send_failed_recv", "tick_record", "timer_recv")

    class Config(msgspec.Struct):
        """The settings of one host."""

        peers: list[str] | None = None
        """The peers to send to, by default all. A host never sends to itself."""

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Check that the listed peers exist."""
        return Validated.of(config, facts.undeclared_peers(config, "peers"))

    def new(self, context: HostContext) -> Host:
        """Build one instance."""
        return ParityHost(context)


KIND: Final = ParityKind()
