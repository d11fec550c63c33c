"""Engines that also note what happened to each message, and why each host was called. Their records are those of `Engine`."""

from collections.abc import Sequence
from typing import Any

from simharness.simulator.disk.interface import DISK_FAULT_ERRORS
from simharness.simulator.engine.call_trace import CallTrace, HostCall, Message
from simharness.simulator.engine.engine import Engine
from simharness.simulator.engine.peer_state import PeerState
from simharness.simulator.engine.queue import QueueEntry
from simharness.simulator.engine.records import Record
from simharness.simulator.hosts.host import Action, HostMessage, ScheduleTimer, Send, TimerFired
from simharness.simulator.network.results import Arrive, Drop, Notice, SendOutcome


def _stops(notices: Sequence[Notice]) -> tuple[tuple[str, int], ...]:
    return tuple([(notice.event["relay"], notice.at_ns) for notice in notices if notice.kind_tag == "relay"])


class MessageTracingEngine(Engine):
    """Fills the messages of a `CallTrace`, for a bundle."""

    def __init__(self, trace: CallTrace, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._trace = trace
        self._in_flight: dict[int, Message] = {}
        self._call = -1
        self._received: Message | None = None

    def _send(self, peer: PeerState, send: Send, refused: Drop | None = None) -> SendOutcome:
        """Note the message, and its copy if the network duplicates it."""
        if self._trace.is_too_long:
            return super()._send(peer, send, refused)
        wire = send.wire or peer.codec.encode(send.message)
        sent = super()._send(peer, send if send.wire else Send(send.to, send.message, wire), refused)
        outcome: SendOutcome | None = sent
        while outcome is not None:
            stops = _stops(outcome.notices) if outcome.notices else ()
            message = Message(
                source=peer.id,
                target=send.to,
                wire=wire,
                kind=self._peers[send.to].kind,
                sent_at_ns=self._now_ns,
                sent_by=self._call,
                ended_at_ns=stops[-1][1] if stops else self._now_ns,
                stops=stops,
            )
            self._trace.messages.append(message)
            if isinstance(outcome, Arrive):
                message.ended_at_ns = outcome.at_ns
                self._in_flight[outcome.message_id] = message
                outcome = outcome.duplicate
            else:
                message.lost = outcome.reason
                outcome = None
        if self._trace.max_messages is not None and len(self._trace.messages) > self._trace.max_messages:
            self._trace.messages, self._trace.is_too_long = [], True
            self._in_flight.clear()
        return sent

    def _deliver(self, entry: QueueEntry) -> None:
        _, _, _, _, _, _, arrival, _ = entry  # a `Delivery`, which is too slow to build for each message
        message_id = arrival.message_id
        self._received = self._in_flight.get(message_id)
        try:
            super()._deliver(entry)
        except DISK_FAULT_ERRORS:
            if self._received is not None:
                self._received.crashed_receiver = True
                if self._received.received_by is None:  # the call has returned nothing
                    self._perform(entry[3], ())
            raise
        finally:
            if self._received is not None and self._received.received_by is not None:
                self._in_flight.pop(message_id, None)  # it is gone if the trace has just become too long
            self._received = None

    def _perform(self, peer: PeerState, actions: Sequence[Action], in_recv: bool = True) -> None:  # noqa: FBT001, FBT002  # as in the base class
        if self._received is not None:
            self._received.ended_at_ns, self._received.received_by = self._now_ns, self._call
        super()._perform(peer, actions, in_recv)

    def _drop_on_delivery(self, source: str, target: str, reason: str, sent_at_ns: int) -> None:
        """Note the loss of the first such message that is still on its way."""
        for message_id, message in self._in_flight.items():
            if (message.source, message.target, message.sent_at_ns) == (source, target, sent_at_ns):
                message.ended_at_ns, message.lost = self._now_ns, reason
                message.stops = tuple(stop for stop in message.stops if stop[1] <= self._now_ns)
                del self._in_flight[message_id]
                break
        super()._drop_on_delivery(source, target, reason, sent_at_ns)


class CallTracingEngine(MessageTracingEngine):
    """Fills the calls of a `CallTrace` too, for the picture of a run."""

    def __init__(self, trace: CallTrace, *args: Any, **options: Any) -> None:
        super().__init__(trace, *args, **options)
        self._last_call: dict[str, int] = {}
        self._timers: dict[tuple[str, int, int], int] = {}
        self._cause: int | None = None

    def _perform(self, peer: PeerState, actions: Sequence[Action], in_recv: bool = True) -> None:  # noqa: FBT001, FBT002  # as in the base class
        """Note the call before its actions. Ticks without an action are left out."""
        message, cause = self._received, self._cause
        if message is not None:
            cause = message.sent_by
        if actions or cause is not None:
            previous = self._last_call.get(peer.id)
            after = dict.fromkeys(call for call in (cause, previous) if call is not None)
            self._call = self._last_call[peer.id] = len(self._trace.calls)
            self._trace.calls.append(HostCall(peer.id, self._now_ns, tuple(after)))
        super()._perform(peer, actions, in_recv)
        self._call = -1

    def _write(self, record: Record) -> None:
        if self._call >= 0:
            self._trace.call_of_record[record.sequence] = self._call
        super()._write(record)

    def _schedule(self, peer: PeerState, timer: ScheduleTimer) -> None:
        self._timers[peer.id, peer.instance, timer.token] = self._call
        super()._schedule(peer, timer)

    def _deliver_envelope(self, peer: PeerState, envelope: HostMessage, entry: QueueEntry) -> None:
        if isinstance(envelope, TimerFired):
            self._cause = self._timers.get((peer.id, peer.instance, envelope.token))
        try:
            super()._deliver_envelope(peer, envelope, entry)
        finally:
            self._cause = None
