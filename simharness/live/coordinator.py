"""The parent process of a live run, which executes a scenario in real time.

Each node (a peer or a relay) runs in a child process. The nodes exchange UDP datagrams directly, and
apply network faults themselves (`node_process.py`). The coordinator starts them, applies the mutations
(scheduled faults) that kill, pause or restart a process, and collects their reports (`channel.py`).
Every restart of a node uses a new process, called an instance.

Times are nanoseconds since the common start, unless stated otherwise.
"""

import asyncio
import secrets
import socket
import time
from collections.abc import Callable, Iterator
from itertools import count
from tempfile import TemporaryDirectory
from typing import Any, Final

from simharness.live.channel import (
    ActivityReport,
    EventReport,
    FailureReport,
    FinalReport,
    HaltReport,
    NodeReport,
    SetupCommand,
    SnapshotReport,
    TickReport,
)
from simharness.live.datagrams import KEY_BYTES
from simharness.live.node_handle import NodeHandle
from simharness.live.node_instances import NodeInstances
from simharness.live.tick_delays import TickDelays
from simharness.live.traffic import Traffic
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.engine.execution import Termination
from simharness.simulator.engine.records import EventRecord, MutationRecord, Record, SnapshotRecord
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.run import kinds_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.emit import emit
from simharness.support.errors import EngineAbort
from simharness.support.units import NS_PER_MS, NS_PER_S

_LEAD_NS: Final = 100 * NS_PER_MS
"""Time from sending `StartCommand` to the common start."""

_POLL_INTERVAL_S: Final = 0.05
_BOOT_TIMEOUT_S: Final = 120
_END_TIMEOUT_S: Final = 60


def bound_sockets(address: str, nodes: list[str]) -> dict[str, socket.socket]:
    """Bind a UDP socket for every peer and relay, at ports that the system chooses.

    Raises:
        OSError: If this machine does not have the address.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    sockets: dict[str, socket.socket] = {}
    for node in nodes:
        sockets[node] = socket.socket(family, socket.SOCK_DGRAM)
        sockets[node].bind((address, 0))
    return sockets


class Coordinator:
    """One live run. Await `run` once, then read `records` and `messages`, which also work after an error.

    `NodeInstances` tracks which nodes are running, paused or down. The coordinator owns the clock, the
    collected reports and the sockets, so a node keeps its port across restarts.

    Args:
        scenario: The scenario to run. It has passed `check_scenario`.
        kinds: The host kinds with which it was loaded.
        address: The loopback address of every socket.
        tap: Receives every input and every frame of the hosts. Optional.
        watch: Called several times per second with the time since the start.
    """

    def __init__(
        self,
        scenario: Scenario,
        kinds: KindRegistry,
        address: str,
        tap: Callable[[ActivityReport], object] | None,
        watch: Callable[[int], object],
    ) -> None:
        self._scenario = scenario
        self._kinds = kinds_of(scenario, kinds)
        self._address = address
        self._tap = tap
        self._watch = watch

        self._children: list[NodeHandle] = []
        """Every process that was spawned, for the final cleanup."""
        self._ticks = TickDelays(scenario, self._kinds)
        self._nodes = NodeInstances(call_at=self._at, ticks=self._ticks)
        self._start_ns = 0
        """The common start on the monotonic clock, or 0 while the processes boot."""
        self._timers: list[asyncio.TimerHandle] = []
        self._failure: Exception | None = None
        """The first error from a callback. `_wait_until` raises it."""

        self._events: list[EventReport] = []
        self._snapshots: list[tuple[str, SnapshotReport]] = []
        self._traffic = Traffic()
        self.foreign_datagrams = 0
        """Number of datagrams that did not belong to this run, over all processes that lived to the end."""

    # --- the run ---------------------------------------------------------------------------------------------------

    async def run(self) -> Termination:
        """Run to the end of the scenario. All processes are ended, also after an error.

        Raises:
            EngineAbort: If a process fails.
            OSError: If the address is not available, or a process cannot be started.
        """
        asyncio.get_running_loop().set_exception_handler(self._on_exception)
        nodes = [peer.id for peer in self._scenario.peers] + [relay.id for relay in self._scenario.relays]
        sockets = bound_sockets(self._address, nodes)
        key = secrets.token_bytes(KEY_BYTES)
        disks = TemporaryDirectory(prefix="simharness-live-", ignore_cleanup_errors=True)
        ports = {node: bound.getsockname()[1] for node, bound in sockets.items()}

        def spawn(node: str, instance: int) -> NodeHandle:
            setup = SetupCommand(
                scenario_toml=emit(self._scenario),
                subject=node,
                instance=instance,
                address=self._address,
                ports=ports,
                socket_fd=sockets[node].fileno(),
                key=key,
                disks=disks.name,
                tap=self._tap is not None,
            )
            child = NodeHandle(asyncio.get_running_loop(), setup, sockets[node], self._on_report)
            self._children.append(child)
            return child

        try:
            self._nodes.spawn_all(nodes, self._scenario, spawn)
            await self._wait_until(lambda: all(child.ready for child in self._children), _BOOT_TIMEOUT_S)
            await self._follow_timeline()
        finally:
            for timer in self._timers:
                timer.cancel()
            for child in self._children:
                child.close()
            for bound in sockets.values():
                bound.close()
            disks.cleanup()
        return Termination(reason="duration", at_ns=self._scenario.duration_ns)

    async def _follow_timeline(self) -> None:
        duration_ns = self._scenario.duration_ns
        self._start_ns = time.monotonic_ns() + _LEAD_NS
        self._nodes.start_all(self._start_ns)
        for index, mutation in sorted(enumerate(self._scenario.mutations), key=lambda item: item[1].at_ns):
            if mutation.at_ns <= duration_ns:
                self._at(mutation.at_ns, self._nodes.apply_mutation, index, mutation)
        self._at(duration_ns, self._nodes.resume_all)
        await self._wait_until(lambda: self._now() >= duration_ns, duration_ns / NS_PER_S + _END_TIMEOUT_S)
        await self._wait_until(self._nodes.have_all_ended, _END_TIMEOUT_S)
        for peer in self._scenario.peers:
            self._ticks.note_stop(peer.id, duration_ns)

    async def _wait_until(self, reached: Callable[[], bool], timeout_s: float) -> None:
        deadline_ns = time.monotonic_ns() + int(timeout_s * NS_PER_S)
        while not reached():
            if time.monotonic_ns() > deadline_ns:
                silent = ", ".join(
                    child.subject for child in self._children if not (child.done or child.expected_to_die)
                )
                raise EngineAbort(rule="live-process-silent", detail=f"nothing came from {silent}")
            if self._start_ns:
                self._watch(min(max(0, self._now()), self._scenario.duration_ns))
            await asyncio.sleep(_POLL_INTERVAL_S)
            if self._failure is not None:
                raise self._failure

    def _now(self) -> int:
        return time.monotonic_ns() - self._start_ns

    def _at(self, at_ns: int, call: Callable[..., object], *operands: object) -> None:
        when_s = (self._start_ns + at_ns) / NS_PER_S
        self._timers.append(asyncio.get_running_loop().call_at(when_s, call, *operands))

    # --- reports ---------------------------------------------------------------------------------------------------

    def _on_report(self, child: NodeHandle, report: NodeReport | None) -> None:
        match report:
            case EventReport():
                self._events.append(report)
            case SnapshotReport():
                self._snapshots.append((child.subject, report))
            case ActivityReport():
                self._traffic.add(report)
                if self._tap is not None:
                    self._tap(report)
            case TickReport():
                self._ticks.note_tick(child.subject, report.at_ns, report.next_ns)
            case HaltReport():
                self._nodes.note_halt(child.subject, report.at_ns)
            case FinalReport():
                self.foreign_datagrams += report.foreign_datagrams
            case FailureReport(rule=rule, detail=detail, at_ns=at_ns):
                self._fail(EngineAbort(rule=rule, detail=detail, host_id=child.subject, at_ns=at_ns))
            case None if not (child.done or child.expected_to_die):
                self._fail(EngineAbort(rule="live-process-died", detail=child.describe_exit(), host_id=child.subject))

    def _on_exception(self, _: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """End the run after an unexpected error in the event loop."""
        self._fail(context.get("exception") or RuntimeError(context["message"]))

    def _fail(self, failure: Exception) -> None:
        if self._failure is None:
            self._failure = failure

    # --- afterwards ------------------------------------------------------------------------------------------------

    @property
    def all_peers_alive(self) -> bool:
        """Whether no peer is dead at the end."""
        return not any(self._nodes.is_down(peer.id) for peer in self._scenario.peers)

    @property
    def late_ns(self) -> int:
        """The longest delay of a tick."""
        return self._ticks.longest_ns

    @property
    def reached_ns(self) -> int:
        """The time of the latest event."""
        return max((event.at_ns for event in self._events), default=0)

    def messages(self, end_ns: int) -> Iterator[Message] | None:
        """Return the messages of a run that ended at `end_ns`, or None if there are too many for a bundle."""
        kind_of_peer = {peer.id: self._kinds[peer.kind] for peer in self._scenario.peers}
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
