"""The process that runs one peer of a live run.

A host is the peer's state machine. It does no networking itself: each call of `start`, `tick` or `recv`
returns actions, such as sending a message or setting a timer. `PeerProcess` plays the part of the
simulator's engine, with real timers and a real socket, and records the same events. A host kind can
name a subclass in `Kind.live_process`. `node_process.py` provides the clock and the network.

The class inherits these from `NodeProcess`. Times are nanoseconds since the start of the run.

- `at(time, function, ...)` sets a timer. Its callback reads the clock with `time_at_least(time)`,
  because timers can fire early.
- `advance(now)` applies the faults that are due. It must precede any use of `_links`.
- `ended(now)` is true from the end of the run, or from this peer's scheduled kill. The process lives
  a little longer than that, so ticks and deliveries check it. `record` checks it by itself.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from simharness.live.channel import (
    ActivityKind,
    ActivityReport,
    HaltReport,
    SetupCommand,
    SnapshotReport,
    StartCommand,
    TickReport,
)
from simharness.live.datagrams import Envelope, frame, unframe
from simharness.live.node_process import NodeProcess
from simharness.live.tick_delays import first_tick_ns
from simharness.simulator.disk.real import RealDisk
from simharness.simulator.engine.records import (
    HOST_HALTED,
    delivered_event,
    left_to_engine,
    requested_events,
    sent_event,
)
from simharness.simulator.hosts.host import (
    Action,
    Clock,
    Halt,
    HostContext,
    HostMessage,
    Received,
    RecordEvent,
    ScheduleTimer,
    Send,
    SendFailed,
    SlowedDown,
    TimerFired,
    Wire,
)
from simharness.simulator.hosts.kind import Kind, describe_invalid_host
from simharness.simulator.network.results import Arrive, DropReason
from simharness.simulator.rng.streams import Root
from simharness.simulator.scenario.faults.network import Partition
from simharness.simulator.scenario.faults.peers import PeerSlow
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import PeerDecl
from simharness.support.errors import EngineAbort

_NORMAL_SPEED_X100: Final = 100


def peer_declaration(setup: SetupCommand) -> PeerDecl:
    """Return the declaration of the peer that this process runs."""
    (decl,) = [peer for peer in setup.scenario.peers if peer.id == setup.subject]
    return decl


class PeerProcess(NodeProcess):
    """Ticks its host in real time, passes it received messages, and executes its actions in the returned order (§4.6)."""

    def __init__(self, setup: SetupCommand, start_command: StartCommand, out_fd: int, kind: Kind) -> None:
        super().__init__(setup, start_command, out_fd)
        decl = peer_declaration(setup)
        root = Root(setup.scenario.seed)
        self._period_ns = 0
        """The tick period, or 0 for a host without ticks."""
        self._first_tick_ns = 0
        if kind.ticks:
            self._period_ns = setup.scenario.tick_period_ns(decl)
            self._first_tick_ns = first_tick_ns(setup.scenario, decl, start_command.instance_start_ns)
        self._tag = kind.kind_tag
        self._codec = kind.codec
        self._kind_records_halt = kind.records_halt
        self._evidence_tags = kind.evidence_tags
        """The message types whose delivery is recorded as an event."""
        self._message_events = left_to_engine(requested_events(setup.scenario), kind)
        self._host = kind.new(
            HostContext(
                host_id=self.id,
                config=decl.kind_config,
                initial_state=decl.initial_state,
                tick_period_ns=self._period_ns,
                rng=root.host_rng(self.id),
                peers=setup.scenario.peers,
                disk=RealDisk(Path(setup.disks, str(self._peer_index[self.id]))),
                instance=setup.instance,
                clock=Clock(self.now),
            )
        )
        mistake = describe_invalid_host(self._host, ticked=kind.ticks)
        if mistake is not None:
            raise EngineAbort(rule="kind-contract", detail=f"kind {self._tag}: {mistake}", host_id=self.id)
        self._halted = False
        """Whether the host has returned `Halt`, which stops its ticks."""
        self._recv_halted = False
        """Whether it returned `Halt` from `recv`, which also stops all deliveries."""
        self._partitions = [item for item in setup.scenario.mutations if isinstance(item, Partition)]
        self._slowdowns = [item for item in self._timeline if isinstance(item, PeerSlow) and item.peer == self.id]
        self._notified_x100 = _NORMAL_SPEED_X100
        """The slowdown factor that the host was last told, in percent."""
        self._tap = setup.tap
        self._snapshot_times = sorted(
            item.at_ns for item in setup.scenario.snapshots if item.at_ns >= start_command.instance_start_ns
        )
        """The times of the snapshots that are still to be taken."""

    def _start(self) -> None:
        instance_start_ns = self._start_command.instance_start_ns
        if hasattr(self._host, "start"):
            self.at(instance_start_ns, self._start_host, instance_start_ns)
        if self._period_ns:
            self.at(self._first_tick_ns, self._tick, self._first_tick_ns)
        for slowdown in self._slowdowns:
            for at_ns in (slowdown.at_ns, slowdown.at_ns + slowdown.duration_ns):
                self.at(at_ns, self._notify_slowdown, max(at_ns, instance_start_ns))
        for at_ns in self._snapshot_times:
            self.at(at_ns, self._take_snapshots, at_ns)

    # --- calls of the host -----------------------------------------------------------------------------------------

    def _start_host(self, due_ns: int) -> None:
        """Make the first call of the host."""
        now_ns = self.time_at_least(due_ns)
        self.perform(self._host.start(now_ns), now_ns, in_recv=False)  # type: ignore[attr-defined]  # `_start` checks

    def _tick(self, due_ns: int) -> None:
        """Tick the host, then wait for the next tick time. Missed ticks are skipped."""
        now_ns = self.time_at_least(due_ns)
        if self.ended(now_ns) or self._halted:
            return
        missed_ticks = (now_ns - due_ns) // self._period_ns
        next_ns = due_ns + (missed_ticks + 1) * self._period_ns
        self.report(TickReport(now_ns, next_ns))  # before the host can halt
        self._report_activity(now_ns, "tick")
        self.perform(self._host.tick(now_ns), now_ns, in_recv=False)
        self.at(next_ns, self._tick, next_ns)

    def deliver(self, message: HostMessage, now_ns: int) -> None:
        """Call the host's `recv` and execute its actions, unless the host has stopped receiving."""
        if not (self.ended(now_ns) or self._recv_halted):
            self.perform(self._host.recv(message, now_ns), now_ns, in_recv=True)

    def _notify_slowdown(self, due_ns: int) -> None:
        """Notify the host when its slowdown factor changes. If several factors apply, the last one counts."""
        now_ns = self.time_at_least(due_ns)
        factors = [item.factor_x100 for item in self._slowdowns if item.at_ns <= now_ns < item.at_ns + item.duration_ns]
        factor_x100 = factors[-1] if factors else _NORMAL_SPEED_X100
        if factor_x100 != self._notified_x100:
            self._notified_x100 = factor_x100
            self._report_activity(now_ns, "slow", data=b"%d" % factor_x100)
            self.deliver(SlowedDown(factor_x100), now_ns)

    def _on_message(self, envelope: Envelope, data: bytes) -> None:
        """Handle a datagram that is due: a message for us, or a relay's refusal of a message from us."""
        now_ns = self.time_at_least(envelope.due_ns if envelope.refusal is None else 0)
        self.advance(now_ns)
        if envelope.refusal is not None:
            self._drop(self._peer_ids[envelope.target], envelope.refusal, now_ns)
            return
        source = self._peer_ids[envelope.source]
        sent_ns = envelope.sent_ns
        cut_ns = self._cut_ns(source, sent_ns, envelope.due_ns)
        if cut_ns is not None:
            self.record_loss(cut_ns, source, self.id, "partition", sent_ns)
        elif self._recv_halted:
            self.record_loss(now_ns, source, self.id, "host_halted", sent_ns)
        elif not self.ended(now_ns):
            self._receive(source, data, sent_ns=sent_ns, now_ns=now_ns)

    def _receive(self, source: str, data: bytes, *, sent_ns: int, now_ns: int) -> None:
        """Decode a frame that has survived the network, and pass its message to the host."""
        self._report_activity(now_ns, "received", source, data, sent_ns)
        try:
            wire = Wire(*unframe(data))
            message = self._codec.decode(wire)
        except ValueError as error:
            detail = f"{len(data)} bytes from {source}: {error}"
            raise EngineAbort(rule="undecodable-message", detail=detail, host_id=self.id, at_ns=now_ns) from None
        if wire.tag in self._evidence_tags or "Delivered" in self._message_events:
            byte_len = len(wire.payload) + self._codec.frame_overhead(wire.tag)
            self.record(now_ns, self.id, "engine", delivered_event(source, self.id, wire, byte_len, sent_ns))
        self.deliver(Received(message, source), now_ns)

    def _cut_ns(self, source: str, sent_ns: int, due_ns: int) -> int | None:
        """Return when a partition cut off a message in flight, or None.

        The receiver has to check this, because the datagram left the sender before the partition began.
        """
        pair = {source, self.id}
        for cut in self._partitions:
            if not sent_ns < cut.at_ns <= due_ns:
                continue
            separates_pair = all(len(pair.intersection(side)) == 1 for side in (cut.peers_a, cut.peers_b))
            if separates_pair:
                return cut.at_ns
        return None

    # --- actions (§4.6) --------------------------------------------------------------------------------------------

    def perform(self, actions: Sequence[Action], now_ns: int, *, in_recv: bool) -> None:
        """Execute the actions that a host call has returned. `in_recv` says whether that call was `recv`."""
        for action in actions:
            match action:
                case Send():
                    self._send(action, now_ns)
                case RecordEvent(event):
                    self.record_host_event(event, now_ns)
                case ScheduleTimer():
                    self.schedule(action)
                case Halt():
                    if not (self._halted or self._kind_records_halt):
                        self.record(now_ns, self.id, "engine", {"kind": HOST_HALTED})
                    self._halted = True
                    if in_recv:
                        self._recv_halted = True
                    # Not `now_ns`: the call that halts may have been stalled.
                    self.report(HaltReport(min(self.now(), self._end_ns)))

    def record_host_event(self, event: dict[str, Any], now_ns: int) -> None:
        """Record an event of the host."""
        self.record(now_ns, self.id, self._tag, event)

    def schedule(self, timer: ScheduleTimer) -> None:
        """Let a timer fire at its time."""
        self.at(timer.at_ns, self._fire, timer)

    def _fire(self, timer: ScheduleTimer) -> None:
        now_ns = self.time_at_least(timer.at_ns)
        self._report_activity(now_ns, "timer", data=b"%d" % timer.token)
        self.deliver(TimerFired(timer.token), now_ns)

    def _send(self, send: Send, now_ns: int) -> None:
        wire = send.wire or self._codec.encode(send.message)
        if "MessageSent" in self._message_events:
            self.record(now_ns, self.id, "engine", sent_event(send.to, wire))
        data = frame(*wire)
        self._report_activity(now_ns, "sent", send.to, data)
        self.advance(now_ns)
        outcome = self._links.send(self.id, send.to, len(data), now_ns)
        self.record_notices(outcome.notices)
        if isinstance(outcome, Arrive):
            envelope = Envelope(self._peer_index[self.id], self._peer_index[send.to], now_ns, outcome.at_ns)
            self.transmit(envelope, data, self._links.next_hop(self.id, send.to))
        else:
            self._drop(send.to, outcome.reason, now_ns)

    def _drop(self, to: str, reason: DropReason, now_ns: int) -> None:
        """Record a refused send. The host is told later, once its current actions have been executed."""
        self.record(now_ns, self.id, "engine", {"kind": "DropOnSend", "from": self.id, "to": to, "reason": reason})
        self._loop.call_soon(self._deliver_send_failure, to, reason)

    def _deliver_send_failure(self, to: str, reason: str) -> None:
        now_ns = self.now()
        if self._recv_halted:
            return
        self.record(now_ns, self.id, "engine", {"kind": "SendFailed", "from": self.id, "to": to, "reason": reason})
        if not self.ended(now_ns):
            self._report_activity(now_ns, "failed", to, reason.encode())
        self.deliver(SendFailed(to, reason), now_ns)

    def _report_activity(
        self, now_ns: int, kind: ActivityKind, other: str = "", data: bytes = b"", sent_at_ns: int = 0
    ) -> None:
        # The coordinator always needs the frames, for the message list of the bundle.
        if self._tap or kind in ("sent", "received"):
            self.report(ActivityReport(now_ns, self.id, kind, other, data, sent_at_ns))

    # --- snapshots -------------------------------------------------------------------------------------------------

    def _take_snapshots(self, due_ns: int) -> None:
        """Take every snapshot that is due, even at the very end of the run or after a halt, but not after a kill."""
        now_ns = self.time_at_least(due_ns)
        while self._snapshot_times and self._snapshot_times[0] <= min(now_ns, self._scenario.duration_ns):
            self._snapshot_times.pop(0)
            if now_ns < self._end_ns or not self._will_be_killed:
                at_ns = min(now_ns, self._scenario.duration_ns)
                self.report(SnapshotReport(at_ns, self._tag, self._host.snapshot()))

    def _on_mutation(self, mutation: Mutation) -> None:
        """Do nothing: the links apply network faults, and `_start` has set the timers for slowdowns."""

    def _send_last_reports(self) -> None:
        self._take_snapshots(self._end_ns)
        if hasattr(self._host, "close"):
            self._host.close()
