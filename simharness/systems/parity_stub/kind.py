"""The host kind of the published parity scenario. Two implementations compare its events byte for byte (§7.6)."""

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
            ValueError: If the tag is not that of this kind.
        """
        if wire.tag != _TAG:
            raise ValueError(f"unknown tag {wire.tag}")
        return wire.payload

    def frame_overhead(self, tag: str) -> int:
        """Return 0 (ruling N19)."""
        del tag
        return 0


class ParityHost:
    """Sends its tick number to every listed peer, and records every received message."""

    kind_tag = "parity_stub"

    def __init__(self, context: HostContext) -> None:
        self.id = context.host_id
        listed = context.config.get("peers", [peer.id for peer in context.peers])
        self._peers = [peer for peer in listed if peer != self.id]
        self._ticks = self._received = 0

    def tick(self, now_ns: int) -> Sequence[Action]:
        """Record the tick, then send to the peers in listed order."""
        self._ticks += 1
        record = RecordEvent({"kind": "tick_record", "tick": self._ticks, "now_ns": now_ns, "from": self.id})
        message = orjson.dumps({"kind": "ping", "tick": self._ticks})
        return [record, *(Send(peer, message) for peer in self._peers)]

    def recv(self, message: HostMessage, now_ns: int) -> Sequence[Action]:
        """Record a message or a failed send. This kind never receives a worker exit."""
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
        """`peers` are those that the host sends to, all unless given. The host itself is skipped."""

        peers: list[str] | None = None

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Check that the listed peers exist."""
        return Validated.of(config, facts.undeclared_peers(config, "peers"))

    def new(self, context: HostContext) -> Host:
        """Build one instance."""
        return ParityHost(context)


KIND: Final = ParityKind()
