"""Common code of the processes of peers and relays: clock, socket, timeline, records."""

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec

from simharness.live.channel import Done, Event, Failed, Go, Setup, packed, write
from simharness.live.datagrams import MAX_DATAGRAM, Endpoint, Envelope, opened, sealed, unsealed
from simharness.live.links import OwnLinks
from simharness.model.errors import EngineAbort
from simharness.model.mutations import Mutation, Partition, PeerKill, PeerResurrect, RelayKill
from simharness.model.network import Notice
from simharness.model.units import NS_PER_S

_LONGEST_DETAIL: Final = 500


class Vertex(ABC):
    """One process of the run, from `Go` to its end.

    Every process knows the scenario and the common start, and follows the mutations by its own clock. Before it sends or records
    anything, it applies all mutations of the links up to that time. A process that the timeline kills stops all activity at that
    time and waits for the signal.
    """

    def __init__(self, setup: Setup, go: Go, out_fd: int) -> None:
        self._scenario, self._go, self._out_fd = setup.scenario, go, out_fd
        self.id = setup.subject
        self._links = OwnLinks(setup.scenario)
        self._peer_ids = tuple(peer.id for peer in setup.scenario.peers)
        self._place = {peer_id: place for place, peer_id in enumerate(self._peer_ids)}
        self._addresses = {vertex: (setup.address, port) for vertex, port in setup.ports.items()}
        self._now_ns = go.born_ns
        self._timeline = sorted(setup.scenario.mutations, key=lambda item: item.at_ns)
        self._reached = 0
        self._partitions = tuple(item for item in setup.scenario.mutations if isinstance(item, Partition))
        self._dead: dict[str, None] = {}
        self._end_ns = min(_killed_ns(self._timeline, self.id, go.born_ns), setup.scenario.duration_ns)
        self.over = asyncio.Event()
        self.late_ns = 0
        self._key, self._foreign_datagrams = setup.key, 0
        self._endpoint: Endpoint
        self._loop: asyncio.AbstractEventLoop

    async def play(self, bound: Any) -> None:
        """Take part in the run until its end. A process that will be killed waits for the signal."""
        self._loop = asyncio.get_running_loop()
        self._loop.set_exception_handler(self._on_exception)
        self._endpoint = await Endpoint.open(bound, self._on_datagram)
        self._start()
        self.at(self._end_ns, self._finish)
        await self.over.wait()
        self._endpoint.close()

    # --- what the two kinds of process do ----------------------------------------------------------------------------

    @abstractmethod
    def _start(self) -> None:
        """Set the first timers."""

    @abstractmethod
    def _arrived(self, envelope: Envelope, frame: bytes) -> None:
        """Handle a message that has arrived. A message that a relay refused arrives at its source."""

    @abstractmethod
    def _applied(self, mutation: Mutation) -> None:
        """React to a mutation. The links have applied it already."""

    @abstractmethod
    def _conclude(self) -> None:
        """Send the last reports of the run."""

    # --- time ------------------------------------------------------------------------------------------------------

    def now(self) -> int:
        """Return the time since the common start. It never decreases."""
        return self.moment(0)

    def moment(self, due_ns: int) -> int:
        """Return the current time, but at least `due_ns`, because a timer can fire slightly early."""
        self._now_ns = max(self._now_ns, due_ns, time.monotonic_ns() - self._go.start_ns)
        return self._now_ns

    def at(self, at_ns: int, call: Callable[..., object], *operands: Any) -> None:
        """Call a function at a time since the start, or soon if that time has passed."""
        self._loop.call_at((self._go.start_ns + at_ns) / NS_PER_S, call, *operands)

    def ended(self, now_ns: int) -> bool:
        """Return whether this instance has ended by `now_ns`, by the end of the run or by a kill."""
        return now_ns >= self._end_ns

    def advance(self, now_ns: int) -> None:
        """Apply every mutation that is due."""
        timeline = self._timeline
        while self._reached < len(timeline) and timeline[self._reached].at_ns <= now_ns:
            mutation = timeline[self._reached]
            self._reached += 1
            if isinstance(mutation, PeerKill):
                if mutation.peer in self._dead:
                    continue
                self._dead[mutation.peer] = None
            elif isinstance(mutation, PeerResurrect):
                self._dead.pop(mutation.peer, None)
            effect = self._links.apply_mutation(mutation, mutation.at_ns)
            for lost in effect.invalidated:
                if lost.reason == "host_killed":  # all other losses are recorded by the process that drops the message
                    self.lost(mutation.at_ns, lost.source, lost.target, lost.reason, lost.sent_at_ns)
            self.notices(effect.notices)
            self._applied(mutation)

    # --- records ---------------------------------------------------------------------------------------------------

    def tell(self, value: msgspec.Struct) -> None:
        """Send a report to the coordinator."""
        write(self._out_fd, packed(value))

    def record(self, at_ns: int, host_id: str | None, kind_tag: str, event: dict[str, Any]) -> None:
        """Record an event, unless it happens after the end of the run."""
        if not self.ended(at_ns):
            self.tell(Event(at_ns, host_id, kind_tag, event))

    def notices(self, notices: Iterable[Notice]) -> None:
        """Record events of the links. Events in the future are recorded at their time."""
        for notice in notices:
            operands = (notice.at_ns, notice.host_id, notice.kind_tag, notice.event)
            if notice.at_ns <= self._now_ns:
                self.record(*operands)
            else:
                self.at(notice.at_ns, self.record, *operands)

    def lost(self, at_ns: int, source: str, target: str, reason: str, sent_ns: int) -> None:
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
        datagram = sealed(envelope.before(frame), self._key)
        if len(datagram) > MAX_DATAGRAM:
            raise EngineAbort(rule="live-message-too-large", detail=f"{len(frame)} bytes", host_id=self.id)
        self._endpoint.send(datagram, self._addresses[hop])
        if hop in self._dead:
            self.at(envelope.due_ns, self._unheard, envelope, hop)

    def _unheard(self, envelope: Envelope, target: str) -> None:
        """Record a message that arrives at a dead peer."""
        self.advance(self.moment(envelope.due_ns))
        if target in self._dead:
            self.lost(envelope.due_ns, self._peer_ids[envelope.source], target, "host_killed", envelope.sent_ns)

    def _on_datagram(self, datagram: bytes) -> None:
        """Hold a message until it is due. Drop datagrams that do not belong to this run, and messages for an earlier instance."""
        message = unsealed(datagram, self._key)
        if message is None:
            self._foreign_datagrams += 1
            return
        envelope, frame = opened(message)
        if envelope.sent_ns >= self._go.deaf_until_ns and envelope.due_ns >= self._go.born_ns:
            if envelope.due_ns <= self.now():
                self._arrived(envelope, frame)
            else:
                self.at(envelope.due_ns, self._arrived, envelope, frame)

    # --- the end ---------------------------------------------------------------------------------------------------

    def _finish(self) -> None:
        if self._end_ns == self._scenario.duration_ns:
            self.advance(self._end_ns)
        if not self._is_killed_at_end():
            self._conclude()
            self.tell(Done(self.late_ns, self._foreign_datagrams))
            self.over.set()

    def _is_killed_at_end(self) -> bool:
        return _killed_ns(self._timeline, self.id, self._go.born_ns) <= self._end_ns

    def _on_exception(self, _: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Report an unexpected error in the event loop, and end the process."""
        self.tell(failure(context.get("exception"), context["message"], self._now_ns))
        self.over.set()


def failure(error: BaseException | None, message: str, at_ns: int) -> Failed:
    """Return the report of an error. For an abort, it contains the rule; for others, the name and the line that raised it."""
    if isinstance(error, EngineAbort):
        return Failed(error.rule, error.detail, at_ns)
    if error is None:
        return Failed("host-raised", message[:_LONGEST_DETAIL], at_ns)
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    where = "" if trace is None else f" ({trace.tb_frame.f_code.co_name}, line {trace.tb_lineno})"
    return Failed("host-raised", f"{type(error).__name__}: {error}{where}"[:_LONGEST_DETAIL], at_ns)


def _killed_ns(timeline: Iterable[Mutation], subject: str, born_ns: int) -> int:
    """Return when the timeline kills the instance that started at `born_ns`. An instance that starts at 0 may be killed at 0."""
    for item in timeline:
        aimed = item.peer if isinstance(item, PeerKill) else item.relay if isinstance(item, RelayKill) else None
        if aimed == subject and (item.at_ns > born_ns or not born_ns):
            return item.at_ns
    return 1 << 64
