"""Starts the processes of a live run, applies the mutations of the timeline to them, and collects their reports."""

import asyncio
import secrets
import signal
import time
from collections.abc import Callable, Iterator
from itertools import count
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

from simharness.live.channel import Done, Event, Failed, Go, Halted, Report, Seen, Setup, Snapshot
from simharness.live.datagrams import KEY_BYTES
from simharness.live.processes import Child, bound_sockets
from simharness.live.traffic import Traffic
from simharness.model.call_trace import Message
from simharness.model.errors import EngineAbort
from simharness.model.execution import Termination
from simharness.model.host import KindRegistry
from simharness.model.mutations import Mutation, PeerKill, PeerPause, PeerResurrect, RelayBoot, RelayKill
from simharness.model.records import EventRecord, MutationRecord, Record, SnapshotRecord
from simharness.model.scenario import Scenario
from simharness.model.units import NS_PER_MS, NS_PER_S
from simharness.run import kinds_of
from simharness.scenario.emit import emit

_LEAD_NS: Final = 100 * NS_PER_MS
"""Time from sending `Go` to the common start."""

_STEP_S: Final = 0.05
_BOOT_PATIENCE_S: Final = 120
_END_PATIENCE_S: Final = 60


class _Life(NamedTuple):
    """A later instance of a peer or a relay: the mutation that starts it, and its number."""

    begins_with: int
    vertex: str
    instance: int


class Coordinator:
    """One live run.

    The processes of later instances are started with the others and wait, so that a restart takes no time.

    Args:
        scenario: The scenario to run. It has passed `check`.
        address: The loopback address of every socket.
        tap: Receives every input and every frame of the hosts. Optional.
        watch: Called several times per second with the time since the start.
    """

    def __init__(
        self,
        scenario: Scenario,
        address: str,
        tap: Callable[[Seen], object] | None,
        watch: Callable[[int], object],
    ) -> None:
        self._scenario, self._address, self._tap, self._watch = scenario, address, tap, watch
        self._events: list[Event] = []
        self._snapshots: list[tuple[str, Snapshot]] = []
        self._traffic = Traffic()
        self._children: list[Child] = []
        self._current: dict[str, Child] = {}
        self._standby: dict[int, Child] = {}
        self._killed_ns: dict[str, int] = {}
        self._halted: dict[str, None] = {}
        self._paused_until_ns: dict[str, int] = {}
        self._start_ns = 0
        self._timers: list[asyncio.TimerHandle] = []
        self._failure: Exception | None = None
        self.late_ns = 0
        """How late the latest tick of all peers was."""
        self.foreign_datagrams = 0
        """Number of datagrams that did not belong to this run, over all processes that lived to the end."""

    # --- the run ---------------------------------------------------------------------------------------------------

    async def play(self) -> Termination:
        """Run to the end of the scenario. All processes are ended, also after an error.

        Raises:
            EngineAbort: If a process fails.
            OSError: If the address is not available, or a process cannot be started.
        """
        asyncio.get_running_loop().set_exception_handler(self._on_exception)
        vertices = [peer.id for peer in self._scenario.peers] + [relay.id for relay in self._scenario.relays]
        sockets = bound_sockets(self._address, vertices)
        key = secrets.token_bytes(KEY_BYTES)
        disks = TemporaryDirectory(prefix="simharness-live-", ignore_cleanup_errors=True)
        ports = {vertex: bound.getsockname()[1] for vertex, bound in sockets.items()}

        def start(vertex: str, instance: int) -> Child:
            setup = Setup(
                scenario_toml=emit(self._scenario),
                subject=vertex,
                instance=instance,
                address=self._address,
                ports=ports,
                socket_fd=sockets[vertex].fileno(),
                key=key,
                disks=disks.name,
                tap=self._tap is not None,
            )
            child = Child(asyncio.get_running_loop(), setup, sockets[vertex], self._heard)
            self._children.append(child)
            return child

        try:
            self._current = {vertex: start(vertex, 0) for vertex in vertices}
            self._standby = {life.begins_with: start(life.vertex, life.instance) for life in _rebirths(self._scenario)}
            await self._until(lambda: all(child.ready for child in self._children), _BOOT_PATIENCE_S)
            await self._run()
        finally:
            for timer in self._timers:
                timer.cancel()
            for child in self._children:
                child.close()
            for bound in sockets.values():
                bound.close()
            disks.cleanup()
        return Termination(reason="duration", at_ns=self._scenario.duration_ns)

    async def _run(self) -> None:
        duration_ns = self._scenario.duration_ns
        self._start_ns = time.monotonic_ns() + _LEAD_NS
        for child in self._current.values():
            child.go(Go(start_ns=self._start_ns))
        for index, mutation in sorted(enumerate(self._scenario.mutations), key=lambda item: item[1].at_ns):
            if mutation.at_ns <= duration_ns:
                self._at(mutation.at_ns, self._do, index, mutation)
        self._at(duration_ns, self._wake_all)
        await self._until(lambda: self._now() >= duration_ns, duration_ns / NS_PER_S + _END_PATIENCE_S)
        await self._until(self._is_over, _END_PATIENCE_S)

    def _is_over(self) -> bool:
        """Return whether every live process has sent its last report."""
        return all(child.done or child.expected_to_die for child in self._current.values())

    async def _until(self, reached: Callable[[], bool], patience_s: float) -> None:
        give_up_ns = time.monotonic_ns() + int(patience_s * NS_PER_S)
        while not reached():
            if time.monotonic_ns() > give_up_ns:
                silent = ", ".join(
                    child.subject for child in self._children if not (child.done or child.expected_to_die)
                )
                raise EngineAbort(rule="live-process-silent", detail=f"nothing came from {silent}")
            if self._start_ns:
                self._watch(min(max(0, self._now()), self._scenario.duration_ns))
            await asyncio.sleep(_STEP_S)
            if self._failure is not None:
                raise self._failure

    def _now(self) -> int:
        return time.monotonic_ns() - self._start_ns

    def _at(self, at_ns: int, call: Callable[..., object], *operands: object) -> None:
        when_s = (self._start_ns + at_ns) / NS_PER_S
        self._timers.append(asyncio.get_running_loop().call_at(when_s, call, *operands))

    # --- the timeline ----------------------------------------------------------------------------------------------

    def _do(self, index: int, mutation: Mutation) -> None:
        """Apply a mutation that needs the coordinator. The processes apply all others themselves."""
        match mutation:
            case PeerKill(peer=vertex) | RelayKill(relay=vertex):
                self._kill(vertex, mutation.at_ns)
            case PeerResurrect(peer=vertex) | RelayBoot(relay=vertex) if index in self._standby:
                self._revive(vertex, mutation.at_ns, self._standby.pop(index))
            case PeerPause(peer=vertex, duration_ns=duration_ns):
                self._pause(vertex, mutation.at_ns + duration_ns)

    def _kill(self, vertex: str, at_ns: int) -> None:
        if vertex not in self._killed_ns:
            self._killed_ns[vertex] = at_ns
            self._paused_until_ns.pop(vertex, None)
            self._current[vertex].kill()

    def _revive(self, vertex: str, at_ns: int, successor: Child) -> None:
        """Replace a process that is dead or has halted by its successor (ruling E8)."""
        if vertex not in self._killed_ns and vertex not in self._halted:
            successor.kill()
            return
        self._current[vertex].kill()
        self._current[vertex] = successor
        self._halted.pop(vertex, None)
        successor.go(
            Go(start_ns=self._start_ns, born_ns=at_ns, deaf_until_ns=self._killed_ns.pop(vertex, at_ns)),
        )

    def _pause(self, vertex: str, until_ns: int) -> None:
        if vertex not in self._killed_ns and until_ns > self._paused_until_ns.get(vertex, 0):
            self._paused_until_ns[vertex] = until_ns
            self._current[vertex].signal(signal.SIGSTOP)
            self._at(until_ns, self._wake, vertex, until_ns)

    def _wake(self, vertex: str, until_ns: int) -> None:
        """End a pause, unless a longer pause or a death has replaced it."""
        if self._paused_until_ns.get(vertex) == until_ns:
            del self._paused_until_ns[vertex]
            self._current[vertex].signal(signal.SIGCONT)

    def _wake_all(self) -> None:
        """Resume all paused processes, so that they notice the end of the run."""
        for vertex, until_ns in [*self._paused_until_ns.items()]:
            self._wake(vertex, until_ns)

    # --- reports ---------------------------------------------------------------------------------------------------

    def _heard(self, child: Child, report: Report | None) -> None:
        match report:
            case Event():
                self._events.append(report)
            case Snapshot():
                self._snapshots.append((child.subject, report))
            case Seen():
                self._traffic.add(report)
                if self._tap is not None:
                    self._tap(report)
            case Halted():
                self._halted[child.subject] = None
            case Done():
                self.late_ns = max(self.late_ns, report.late_ns)
                self.foreign_datagrams += report.foreign_datagrams
            case Failed(rule=rule, detail=detail, at_ns=at_ns):
                self._fail(EngineAbort(rule=rule, detail=detail, host_id=child.subject, at_ns=at_ns))
            case None if not (child.done or child.expected_to_die):
                self._fail(EngineAbort(rule="live-process-died", detail=child.last_words(), host_id=child.subject))

    def _on_exception(self, _: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """End the run after an unexpected error in the event loop."""
        self._fail(context.get("exception") or RuntimeError(context["message"]))

    def _fail(self, failure: Exception) -> None:
        self._failure = self._failure or failure

    # --- afterwards ------------------------------------------------------------------------------------------------

    @property
    def everybody_lives(self) -> bool:
        """Whether no peer is dead at the end."""
        return not any(peer.id in self._killed_ns for peer in self._scenario.peers)

    @property
    def reached_ns(self) -> int:
        """The time of the latest event."""
        return max((event.at_ns for event in self._events), default=0)

    def messages(self, kinds: KindRegistry, end_ns: int) -> Iterator[Message] | None:
        """Return the messages of a run that ended at `end_ns`, or None if there are too many for a bundle."""
        by_peer = kinds_of(self._scenario, kinds)
        kind_of_peer = {peer.id: by_peer[peer.kind] for peer in self._scenario.peers}
        return None if self._traffic.is_too_long else self._traffic.messages(self._events, kind_of_peer, end_ns)

    def records(self, end_ns: int) -> Iterator[Record]:
        """Yield the records of a run that ended at `end_ns`. A mutation comes before other events of the same time."""
        sequence = count()
        for index, mutation in enumerate(self._scenario.mutations):
            if mutation.at_ns <= end_ns:
                yield MutationRecord(mutation.at_ns, next(sequence), index, mutation)
        for event in sorted(self._events, key=lambda event: event.at_ns):
            yield EventRecord(event.at_ns, next(sequence), event.host_id, event.kind_tag, event.event)
        for host_id, snapshot in sorted(self._snapshots, key=lambda item: (item[1].at_ns, item[0])):
            yield SnapshotRecord(snapshot.at_ns, next(sequence), host_id, snapshot.kind_tag, snapshot.snapshot)


def _rebirths(scenario: Scenario) -> Iterator[_Life]:
    """Yield every instance that may start during the run. A peer that nothing has killed may have halted by itself."""
    lives: dict[str, int] = {}
    for index, mutation in sorted(enumerate(scenario.mutations), key=lambda item: item[1].at_ns):
        match mutation:
            case PeerResurrect(peer=vertex) | RelayBoot(relay=vertex):
                lives[vertex] = lives.get(vertex, 0) + 1
                if mutation.at_ns <= scenario.duration_ns:
                    yield _Life(index, vertex, lives[vertex])
