"""Host runtimes that fill a `CallTrace` with the fate of each message and the cause of each host call.

Reports and diagrams need this detail, but most runs do not. Tracing therefore lives in subclasses
that wrap the methods of `HostRuntime`, and costs the other runs nothing. A traced run must
produce exactly the same records as an untraced run.
"""

from collections.abc import Sequence
from typing import Any, Final

from simharness.simulator.disk.interface import DISK_FAULT_ERRORS
from simharness.simulator.engine.call_trace import CallTrace, HostCall, Message
from simharness.simulator.engine.host_runtime import HostRuntime
from simharness.simulator.engine.peer_state import PeerState
from simharness.simulator.engine.queue import QueueEntry
from simharness.simulator.engine.records import Record
from simharness.simulator.hosts.host import Action, HostMessage, ScheduleTimer, Send, TimerFired
from simharness.simulator.network.results import Arrive, Drop, Notice, SendOutcome

_NO_CALL: Final = -1


def _relay_stops(notices: Sequence[Notice]) -> tuple[tuple[str, int], ...]:
    """Return the relay and time of each relay notice, for `Message.stops`."""
    return tuple([(notice.event["relay"], notice.at_ns) for notice in notices if notice.kind_tag == "relay"])


class MessageTracingRuntime(HostRuntime):
    """A runtime that traces messages but not calls, which is enough for a bundle.

    `_send` adds each message to the trace. An accepted message then stays in `_in_flight` until its
    host receives it or `drop_on_delivery` marks it as lost. `deliver` alone does not prove
    receipt, because the receiver may be paused or dead. So the message is marked as received in
    `perform`, which follows every `recv` that returns.
    """

    def __init__(self, trace: CallTrace, *args: Any) -> None:
        super().__init__(*args)
        self._trace = trace
        self._in_flight: dict[int, Message] = {}  # by message id
        self._current_call = _NO_CALL  # an index into `trace.calls`; only the subclass sets it
        self._delivering: Message | None = None  # set only during `deliver`

    def _send(self, peer: PeerState, send: Send, refused: Drop | None = None) -> SendOutcome:
        """Send and trace a message, along with its copy if the network duplicates it."""
        if self._trace.is_too_long:
            return super()._send(peer, send, refused)
        # Pass the encoded message on, so that the codec runs only once.
        wire = send.wire or peer.codec.encode(send.message)
        sent = super()._send(peer, send if send.wire else Send(send.to, send.message, wire), refused)
        outcome: SendOutcome | None = sent
        while outcome is not None:
            stops = _relay_stops(outcome.notices) if outcome.notices else ()
            message = Message(
                source=peer.id,
                target=send.to,
                wire=wire,
                kind=self.peers[send.to].kind,
                sent_at_ns=self.now_ns,
                sent_by=self._current_call,
                ended_at_ns=stops[-1][1] if stops else self.now_ns,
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
            self._trace.messages = []
            self._trace.is_too_long = True
            self._in_flight.clear()
        return sent

    def deliver(self, entry: QueueEntry) -> None:
        """Deliver a message, and note whether it was received or has crashed its receiver."""
        _, _, _, peer, _, _, arrival, _ = entry  # a `DeliveryEntry`, which is too slow to build here
        message_id = arrival.message_id
        self._delivering = self._in_flight.get(message_id)
        try:
            super().deliver(entry)
        except DISK_FAULT_ERRORS:
            if self._delivering is not None:
                self._delivering.crashed_receiver = True
                if self._delivering.received_by is None:
                    # `recv` raised before `perform` was reached, so trace a call without actions.
                    self.perform(peer, ())
            raise
        finally:
            if self._delivering is not None and self._delivering.received_by is not None:
                self._in_flight.pop(message_id, None)  # it is gone if the trace has just become too long
            self._delivering = None

    def perform(self, peer: PeerState, actions: Sequence[Action], in_recv: bool = True) -> None:  # noqa: FBT001, FBT002  # as in the base class
        """Mark the message that is being delivered as received, and carry out the actions."""
        if self._delivering is not None:
            self._delivering.ended_at_ns = self.now_ns
            self._delivering.received_by = self._current_call
        super().perform(peer, actions, in_recv)

    def drop_on_delivery(self, source: str, target: str, reason: str, sent_at_ns: int) -> None:
        """Mark a message as lost. We are not given its id, so take the oldest matching message in flight."""
        for message_id, message in self._in_flight.items():
            if (message.source, message.target, message.sent_at_ns) == (source, target, sent_at_ns):
                message.ended_at_ns = self.now_ns
                message.lost = reason
                message.stops = tuple((relay, at_ns) for relay, at_ns in message.stops if at_ns <= self.now_ns)
                del self._in_flight[message_id]
                break
        super().drop_on_delivery(source, target, reason, sent_at_ns)


class CallTracingRuntime(MessageTracingRuntime):
    """A runtime that also traces host calls and their causal order, for the diagram of a run."""

    def __init__(self, trace: CallTrace, *args: Any) -> None:
        super().__init__(trace, *args)
        # All calls are indices into `trace.calls`.
        self._last_call: dict[str, int] = {}  # by peer id
        self._call_by_timer: dict[tuple[str, int, int], int] = {}  # by (peer id, instance, token)
        self._timer_cause: int | None = None  # while a timer fires, the call that set it

    def perform(self, peer: PeerState, actions: Sequence[Action], in_recv: bool = True) -> None:  # noqa: FBT001, FBT002  # as in the base class
        """Trace the call, then carry out its actions. Calls with neither a cause nor actions are omitted."""
        cause = self._timer_cause if self._delivering is None else self._delivering.sent_by
        if actions or cause is not None:
            previous = self._last_call.get(peer.id)
            # The cause may also be the previous call, so remove duplicates.
            predecessors = dict.fromkeys(call for call in (cause, previous) if call is not None)
            self._current_call = len(self._trace.calls)
            self._last_call[peer.id] = self._current_call
            self._trace.calls.append(HostCall(peer.id, self.now_ns, tuple(predecessors)))
        super().perform(peer, actions, in_recv)
        self._current_call = _NO_CALL

    def write(self, record: Record) -> None:
        """Write a record, and note the call that made it."""
        if self._current_call != _NO_CALL:
            self._trace.call_of_record[record.sequence] = self._current_call
        super().write(record)

    def _schedule_timer(self, peer: PeerState, timer: ScheduleTimer) -> None:
        self._call_by_timer[peer.id, peer.instance, timer.token] = self._current_call
        super()._schedule_timer(peer, timer)

    def deliver_envelope(self, peer: PeerState, envelope: HostMessage, entry: QueueEntry) -> None:
        """Deliver an envelope. If it is a timer, its cause is the call that set it."""
        if isinstance(envelope, TimerFired):
            self._timer_cause = self._call_by_timer.get((peer.id, peer.instance, envelope.token))
        try:
            super().deliver_envelope(peer, envelope, entry)
        finally:
            self._timer_cause = None
