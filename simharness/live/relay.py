"""The process that runs one relay of a live run.

A relay forwards messages between peers that have no direct route. This is the real-time counterpart of
the simulator's relay model (§5A). `node_process.py` provides the clock and the network.
"""

from simharness.live.channel import SetupCommand, StartCommand
from simharness.live.datagrams import Envelope
from simharness.live.node_process import NodeProcess
from simharness.simulator.network.network_events import relay_dequeue, relay_drop, relay_enqueue
from simharness.simulator.network.results import DropReason
from simharness.simulator.scenario.faults.relays import RelayBoot, RelayCapacityChange
from simharness.simulator.scenario.mutations import Mutation
from simharness.support.units import transmission_ns


class RelayProcess(NodeProcess):
    """A store-and-forward relay with a bounded queue.

    A message first crosses the ingress link, which all senders share, and then the egress link of its
    destination. Each link transmits one message at a time, in order of arrival. A message occupies the
    queue from its arrival until its last byte is sent. If it does not fit, its sender gets a refusal.
    """

    def __init__(self, setup: SetupCommand, start_command: StartCommand, out_fd: int) -> None:
        super().__init__(setup, start_command, out_fd)
        (decl,) = [relay for relay in setup.scenario.relays if relay.id == setup.subject]
        self._ingress_bps = decl.ingress_capacity_bps
        self._egress_bps = decl.egress_capacity_bps_per_link
        self._depth_bytes = decl.queue_depth_bytes
        self._cold_start_ns = decl.cold_start_penalty_ns
        self._cold = False
        """Whether the next message is the first since a `RelayBoot`. Relays are warm when a run starts."""
        self._held_bytes = 0
        """The total size of the messages that are accepted but not yet forwarded."""
        self._ingress_free_ns = 0
        """When the ingress link will have finished all accepted messages."""
        self._egress_free_ns: dict[str, int] = {}
        """The same for the egress link of each destination."""

    def _start(self) -> None:
        self.advance(self._start_command.instance_start_ns)

    def _on_mutation(self, mutation: Mutation) -> None:
        match mutation:
            case RelayBoot(relay=relay) if relay == self.id:
                self._cold = True
            case RelayCapacityChange(relay=relay) if relay == self.id:
                if mutation.ingress_capacity_bps is not None:
                    self._ingress_bps = mutation.ingress_capacity_bps
                if mutation.egress_capacity_bps_per_link is not None:
                    self._egress_bps = mutation.egress_capacity_bps_per_link
                if mutation.queue_depth_bytes is not None:
                    self._depth_bytes = mutation.queue_depth_bytes

    def _send_last_reports(self) -> None:
        """Do nothing: a relay has no last report."""

    def _on_message(self, envelope: Envelope, frame: bytes) -> None:
        """Accept or refuse a message, and compute when it is forwarded."""
        now_ns = self.time_at_least(envelope.due_ns)
        if self.ended(now_ns):
            return
        self.advance(now_ns)
        source, target = self._pair(envelope)
        size = len(frame)
        if self._held_bytes + size > self._depth_bytes:
            self.record_notices((relay_drop(now_ns, self.id, source, target, size, "queue_full"),))
            self._refuse(envelope, "relay_queue_full", now_ns)
            return
        self._held_bytes += size
        event = relay_enqueue(now_ns, self.id, source, target, size).event
        self.record(now_ns, None, "relay", event | {"enqueued_bytes": self._held_bytes})
        penalty_ns = self._cold_start_ns if self._cold else 0
        self._cold = False
        self._ingress_free_ns = max(now_ns, self._ingress_free_ns) + transmission_ns(size, self._ingress_bps)
        egress_start_ns = max(self._ingress_free_ns, self._egress_free_ns.get(target, 0)) + penalty_ns
        egress_end_ns = egress_start_ns + transmission_ns(size, self._egress_bps)
        self._egress_free_ns[target] = egress_end_ns
        self.at(egress_end_ns, self._forward, envelope, frame, egress_end_ns)

    def _forward(self, envelope: Envelope, frame: bytes, due_ns: int) -> None:
        """Forward a message whose last byte was sent."""
        now_ns = self.time_at_least(due_ns)
        if self.ended(now_ns):
            return
        self.advance(now_ns)
        source, target = self._pair(envelope)
        size = len(frame)
        self._held_bytes -= size
        event = relay_dequeue(now_ns, self.id, source, target, size).event
        self.record(now_ns, None, "relay", event | {"enqueued_bytes": self._held_bytes})
        if self._links.is_down_for(self.id, source, target, now_ns):
            self.record_loss(now_ns, source, target, "relay_peer_conn_down", envelope.sent_ns)
            return
        arrival = self._links.send_from_relay(self.id, source, target, size, envelope.sent_ns, now_ns)
        if arrival is None:
            self._refuse(envelope, "lossy", now_ns)
            return
        self.record_notices(arrival.notices)
        self.transmit(envelope._replace(due_ns=arrival.at_ns), frame, target)

    def _refuse(self, envelope: Envelope, reason: DropReason, now_ns: int) -> None:
        refusal = envelope._replace(due_ns=now_ns, refusal=reason)
        self.transmit(refusal, b"", self._peer_ids[envelope.source])

    def _pair(self, envelope: Envelope) -> tuple[str, str]:
        return self._peer_ids[envelope.source], self._peer_ids[envelope.target]
