"""The base class of the child processes of a live run: `PeerProcess` and `RelayProcess`.

A live run has no central network simulator. Each process has its own copy of the simulator's link model,
and applies the scenario's mutations (scheduled faults) to that copy by its own clock. The model decides
whether an outgoing message is lost, and when it is due. The datagram is sent at once, and the receiver
holds it until that time.

Times are nanoseconds since the common start of all processes. An instance is one life of a peer or
relay, from its start or restart to its kill. Each instance is a separate process.
"""

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from socket import socket
from typing import Any, Final

import msgspec

from simharness.live.channel import (
    EventReport,
    FailureReport,
    FinalReport,
    SetupCommand,
    StartCommand,
    encode_message,
    write_all,
)
from simharness.live.datagrams import MAX_DATAGRAM, Envelope, UdpSocket, sign, unpack_envelope, verify
from simharness.simulator.network.in_flight import InFlight
from simharness.simulator.network.link_network import LinkNetwork, Relayed
from simharness.simulator.network.results import Arrive, Drop, Notice, SendOutcome
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.faults.relays import RelayKill
from simharness.simulator.scenario.mutations import Mutation
from simharness.support.errors import EngineAbort
from simharness.support.units import NS_PER_S

_MAX_DETAIL_CHARS: Final = 500
_NEVER_NS: Final = 1 << 64


class OutgoingLinks(LinkNetwork):
    """Applies the simulator's link rules (§5.4, §5.5) to the messages of one process.

    For a relayed message, this covers the way to the relay. The relay's process applies the rest.

    From `LinkNetwork`, it uses `_routes[source][target]`, the message counter `_next_id`, and
    `_inboxes`, which track the messages in flight so that a later kill can report them as lost. A leg
    is a single link, whose `transmit` returns the arrival, or None if the link loses the message.
    """

    def next_hop(self, source: str, target: str) -> str:
        """Return the first hop of this pair: the relay or the target."""
        route = self._routes[source][target]
        return route.relay.id if isinstance(route, Relayed) else target

    def send_from_relay(
        self, relay: str, source: str, target: str, byte_len: int, sent_at_ns: int, now_ns: int
    ) -> Arrive | None:
        """Send a message from a relay to its target. Return None if it is lost.

        `sent_at_ns` is the time at which the source sent it.
        """
        message_id = self._next_id
        self._next_id = message_id + 1
        arrival = self._relay_leg(relay, target).transmit(message_id, byte_len, now_ns, now_ns)
        if arrival is None:
            return None
        flight = InFlight(arrival.at_ns, message_id, source, target, sent_at_ns, relay, now_ns)
        self._inboxes[target].add(flight, now_ns)
        return arrival

    def is_down_for(self, relay: str, source: str, target: str, now_ns: int) -> bool:
        """Return whether a relay refuses this ordered pair."""
        return self._relays[relay].is_down_for(source, target, now_ns)

    def _forward(
        self, route: Relayed, source: str, target: str, byte_len: int, sent_at_ns: int, tag: str, late_ns: int
    ) -> SendOutcome:
        """Override the simulator's relaying, to cover only the leg from the source to the relay."""
        del tag, late_ns  # these serve faults that target a message type, which live runs do not support
        refused = self._refused(route.relay, source, target, byte_len, sent_at_ns)
        if refused is not None:
            return refused
        message_id = self._next_id
        self._next_id = message_id + 1
        arrival = route.inbound.transmit(message_id, byte_len, sent_at_ns, sent_at_ns)
        return Drop("lossy") if arrival is None else arrival


class NodeProcess(ABC):
    """One instance of a peer or relay. Construct it after `StartCommand`, then await `run` once.

    Everything happens in event loop callbacks. Mutations are applied lazily, so a callback must call
    `advance` before it uses the links. It must also check `ended`: the coordinator's SIGKILL arrives a
    little late, and the instance must not act after its scheduled death.
    """

    def __init__(self, setup: SetupCommand, start_command: StartCommand, out_fd: int) -> None:
        self.id = setup.subject
        self._scenario = setup.scenario
        self._start_command = start_command
        self._out_fd = out_fd
        self._key = setup.key
        self._links = OutgoingLinks(setup.scenario)
        self._peer_ids = tuple(peer.id for peer in setup.scenario.peers)
        self._peer_index = {peer_id: index for index, peer_id in enumerate(self._peer_ids)}
        self._addresses = {node: (setup.address, port) for node, port in setup.ports.items()}

        self._timeline = sorted(setup.scenario.mutations, key=lambda mutation: mutation.at_ns)
        self._next_mutation = 0
        """`_links` and `_dead_peers` reflect the mutations of `_timeline` before this index."""
        self._dead_peers: set[str] = set()
        self._now_ns = start_command.instance_start_ns
        """The latest clock reading. It never decreases."""
        killed_ns = _killed_ns(self._timeline, self.id, start_command.instance_start_ns)
        self._will_be_killed = killed_ns <= setup.scenario.duration_ns
        self._end_ns = min(killed_ns, setup.scenario.duration_ns)

        self._finished = asyncio.Event()
        self._foreign_datagrams = 0
        # Set by `run`.
        self._socket: UdpSocket
        self._loop: asyncio.AbstractEventLoop

    async def run(self, bound: socket) -> None:
        """Take part in the run until its end. A process that will be killed waits for the signal."""
        self._loop = asyncio.get_running_loop()
        self._loop.set_exception_handler(self._on_exception)
        self._socket = await UdpSocket.open(bound, self._on_datagram)
        self._start()
        self.at(self._end_ns, self._finish)
        await self._finished.wait()
        self._socket.close()

    # --- implemented by subclasses ---------------------------------------------------------------------------------

    @abstractmethod
    def _start(self) -> None:
        """Set the first timers."""

    @abstractmethod
    def _on_message(self, envelope: Envelope, frame: bytes) -> None:
        """Handle a message that has arrived. A message that a relay refused arrives at its source."""

    @abstractmethod
    def _on_mutation(self, mutation: Mutation) -> None:
        """React to a mutation. The links have applied it already."""

    @abstractmethod
    def _send_last_reports(self) -> None:
        """Send the last reports of the run."""

    # --- time ------------------------------------------------------------------------------------------------------

    def now(self) -> int:
        """Return the time since the common start. It never decreases."""
        return self.time_at_least(0)

    def time_at_least(self, due_ns: int) -> int:
        """Return the current time, but at least `due_ns`, because a timer can fire slightly early."""
        self._now_ns = max(self._now_ns, due_ns, time.monotonic_ns() - self._start_command.start_ns)
        return self._now_ns

    def at(self, at_ns: int, call: Callable[..., object], *operands: Any) -> None:
        """Call a function at a time since the start, or soon if that time has passed."""
        self._loop.call_at((self._start_command.start_ns + at_ns) / NS_PER_S, call, *operands)

    def ended(self, now_ns: int) -> bool:
        """Return whether this instance has ended by `now_ns`, by the end of the run or by a kill."""
        return now_ns >= self._end_ns

    def advance(self, now_ns: int) -> None:
        """Apply every mutation that is due."""
        timeline = self._timeline
        while self._next_mutation < len(timeline) and timeline[self._next_mutation].at_ns <= now_ns:
            mutation = timeline[self._next_mutation]
            self._next_mutation += 1
            if isinstance(mutation, PeerKill):
                if mutation.peer in self._dead_peers:
                    continue
                self._dead_peers.add(mutation.peer)
            elif isinstance(mutation, PeerResurrect):
                self._dead_peers.discard(mutation.peer)
            effect = self._links.apply_mutation(mutation, mutation.at_ns)
            for lost in effect.invalidated:
                if lost.reason == "host_killed":  # all other losses are recorded by the process that drops the message
                    self.record_loss(mutation.at_ns, lost.source, lost.target, lost.reason, lost.sent_at_ns)
            self.record_notices(effect.notices)
            self._on_mutation(mutation)

    # --- records ---------------------------------------------------------------------------------------------------

    def report(self, value: msgspec.Struct) -> None:
        """Send a report to the coordinator."""
        write_all(self._out_fd, encode_message(value))

    def record(self, at_ns: int, host_id: str | None, kind_tag: str, event: dict[str, Any]) -> None:
        """Record an event, unless it happens after the end of this instance."""
        if not self.ended(at_ns):
            self.report(EventReport(at_ns, host_id, kind_tag, event))

    def record_notices(self, notices: Iterable[Notice]) -> None:
        """Record events of the links. Events in the future are recorded at their time."""
        for notice in notices:
            operands = (notice.at_ns, notice.host_id, notice.kind_tag, notice.event)
            if notice.at_ns <= self._now_ns:
                self.record(*operands)
            else:
                self.at(notice.at_ns, self.record, *operands)

    def record_loss(self, at_ns: int, source: str, target: str, reason: str, sent_ns: int) -> None:
        """Record a message that is lost on its way."""
        event = {"kind": "DropOnDelivery", "from": source, "to": target, "reason": reason, "sent_at_ns": sent_ns}
        self.record(at_ns, target, "engine", event)

    # --- datagrams -------------------------------------------------------------------------------------------------

    def transmit(self, envelope: Envelope, frame: bytes, hop: str) -> None:
        """Send a frame to the peer or relay `hop`, which holds it until it is due.

        The receiver holds it because messages of a killed sender must still arrive.

        Raises:
            EngineAbort: If the frame is too large for a datagram.
        """
        datagram = sign(envelope.pack(frame), self._key)
        if len(datagram) > MAX_DATAGRAM:
            raise EngineAbort(rule="live-message-too-large", detail=f"{len(frame)} bytes", host_id=self.id)
        self._socket.send(datagram, self._addresses[hop])
        if hop in self._dead_peers and envelope.refusal is None:  # a refusal is not a message between peers
            self.at(envelope.due_ns, self._lose_at_dead_peer, envelope, hop)

    def _lose_at_dead_peer(self, envelope: Envelope, target: str) -> None:
        """Record a message that arrives at a dead peer."""
        self.advance(self.time_at_least(envelope.due_ns))
        if target in self._dead_peers:
            self.record_loss(envelope.due_ns, self._peer_ids[envelope.source], target, "host_killed", envelope.sent_ns)

    def _on_datagram(self, datagram: bytes) -> None:
        """Hold a message until it is due. Drop datagrams that do not belong to this run, and messages for an earlier instance."""
        message = verify(datagram, self._key)
        if message is None:
            self._foreign_datagrams += 1
            return
        envelope, frame = unpack_envelope(message)
        if envelope.sent_ns < self._start_command.drop_sent_before_ns:
            return
        if envelope.due_ns < self._start_command.instance_start_ns:  # it arrived while this node was down
            return
        if envelope.due_ns <= self.now():
            self._on_message(envelope, frame)
        else:
            self.at(envelope.due_ns, self._on_message, envelope, frame)

    # --- the end ---------------------------------------------------------------------------------------------------

    def _finish(self) -> None:
        if self._end_ns == self._scenario.duration_ns:
            self.advance(self._end_ns)  # record the effects of the remaining mutations
        if not self._will_be_killed:
            self._send_last_reports()
            self.report(FinalReport(self._foreign_datagrams))
            self._finished.set()

    def _on_exception(self, _: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Report an unexpected error in the event loop, and end the process."""
        self.report(failure_report(context.get("exception"), context["message"], self._now_ns))
        self._finished.set()


def failure_report(error: BaseException | None, message: str, at_ns: int) -> FailureReport:
    """Describe an error for the coordinator. `message` is used only if there is no exception."""
    if isinstance(error, EngineAbort):
        return FailureReport(error.rule, error.detail, at_ns)
    if error is None:
        return FailureReport("host-raised", message[:_MAX_DETAIL_CHARS], at_ns)
    traceback = error.__traceback__
    while traceback is not None and traceback.tb_next is not None:
        traceback = traceback.tb_next
    location = "" if traceback is None else f" ({traceback.tb_frame.f_code.co_name}, line {traceback.tb_lineno})"
    return FailureReport("host-raised", f"{type(error).__name__}: {error}{location}"[:_MAX_DETAIL_CHARS], at_ns)


def _killed_ns(timeline: Iterable[Mutation], subject: str, instance_start_ns: int) -> int:
    """Return when the timeline kills the instance that started at `instance_start_ns`, or `_NEVER_NS`."""
    for mutation in timeline:
        match mutation:
            case PeerKill(peer=victim) | RelayKill(relay=victim) if victim == subject:
                # A kill at the very time of a restart hit the previous instance. At time 0 there is none.
                if mutation.at_ns > instance_start_ns or instance_start_ns == 0:
                    return mutation.at_ns
    return _NEVER_NS
