"""The parent process of a live run, which executes a scenario in real time.

Each node (a peer or a relay) runs in a child process. The nodes exchange UDP datagrams directly, and
apply network faults themselves (`node_process.py`). The coordinator starts them, applies the mutations
(scheduled faults) that kill, pause or restart a process, and collects their reports (`channel.py`).
Every restart of a node uses a new process, called an instance.

Times are nanoseconds since the common start, unless stated otherwise.
"""

import asyncio
import os
import secrets
import signal
import socket
import subprocess
import sys
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import count
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

from simharness.live.channel import (
    ActivityReport,
    EventReport,
    FailureReport,
    FinalReport,
    HaltReport,
    NodeReport,
    ReadyReport,
    ReportReader,
    SetupCommand,
    SnapshotReport,
    StartCommand,
    encode_message,
    write_all,
)
from simharness.live.datagrams import KEY_BYTES, unframe
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.engine.execution import MAX_MESSAGES, Termination
from simharness.simulator.engine.records import EventRecord, MutationRecord, Record, SnapshotRecord
from simharness.simulator.hosts.host import Wire
from simharness.simulator.hosts.kind import Kind, KindRegistry
from simharness.simulator.run import kinds_of
from simharness.simulator.scenario.mutations import Mutation, PeerKill, PeerPause, PeerResurrect, RelayBoot, RelayKill
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.emit import emit
from simharness.support import own_package
from simharness.support.child_process import ChildProcess
from simharness.support.errors import EngineAbort
from simharness.support.units import NS_PER_MS, NS_PER_S

_BOOT: Final = "import sys; sys.path[:0] = sys.argv[1:]; from simharness.live.process_entry import main; main()"
_CLEANUP_S: Final = 5
"""How long a process may take to remove the disks of the run, after the coordinator was killed."""
_READ_BYTES: Final = 1 << 16
_MAX_ERROR_CHARS: Final = 500
_SendKey = tuple[str, str, int]
"""Sender, receiver and time of sending."""
_UNKNOWN_CALL: Final = 0
"""A placeholder for the number of a host call in a `Message`. A live run does not number its calls."""
_LEAD_NS: Final = 100 * NS_PER_MS
"""Time from sending `StartCommand` to the common start."""

_POLL_INTERVAL_S: Final = 0.05
_BOOT_TIMEOUT_S: Final = 120
_END_TIMEOUT_S: Final = 60


class NodeHandle:
    """The coordinator's side of the process of one peer or relay.

    Args:
        loop: The coordinator's event loop.
        setup: The configuration of the process.
        bound: Its socket, which it inherits.
        on_report: Receives every report, and None after the last one.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        setup: SetupCommand,
        bound: socket.socket,
        on_report: Callable[["NodeHandle", NodeReport | None], object],
    ) -> None:
        self.subject = setup.subject
        """The id of the peer or relay."""
        self.ready = False
        """Whether the process has sent `ReadyReport`."""
        self.done = False
        """Whether the process has sent `FinalReport`."""
        self.expected_to_die = False
        """Whether we have killed the process. An exit is an error unless this or `done` is true."""
        self._loop = loop
        self._on_report = on_report
        self._reports = ReportReader()
        self._process = ChildProcess(
            [sys.executable, "-c", _BOOT, own_package.IMPORT_ROOT, *sys.path],
            grace_s=_CLEANUP_S,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            pass_fds=(bound.fileno(),),
        )
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._in_fd = self._process.stdin.fileno()
        self._out_fd = self._process.stdout.fileno()
        loop.add_reader(self._out_fd, self._on_output)
        self._send(encode_message(setup))

    def start(self, start_command: StartCommand) -> None:
        """Tell the process to join the run. Call this once, when it is `ready`."""
        self._send(encode_message(start_command))

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the process, if it is still running."""
        self._process.send_signal(number)

    def kill(self) -> None:
        """End the process and all its children, and wait until it has ended."""
        self.expected_to_die = True
        self._process.kill()
        self._drain()

    def close(self) -> None:
        """Kill the process if it still runs, and close its pipes."""
        self.kill()
        self._loop.remove_reader(self._out_fd)
        self._process.stop()

    def describe_exit(self) -> str:
        """Describe an unexpected exit by its code and the last line of standard error."""
        code = self._process.wait()
        assert self._process.stderr is not None
        os.set_blocking(self._process.stderr.fileno(), False)  # a grandchild may keep the pipe open
        text = (self._process.stderr.read() or b"").decode(errors="replace").strip()
        return f"the process ended with {code}" + (f": {text.splitlines()[-1][:_MAX_ERROR_CHARS]}" if text else "")

    def _send(self, data: bytes) -> None:
        with suppress(BrokenPipeError):  # `_on_output` will notice that the process has died
            write_all(self._in_fd, data)

    def _on_output(self) -> None:
        data = os.read(self._out_fd, _READ_BYTES)
        for report in self._reports.feed(data):
            if isinstance(report, ReadyReport):
                self.ready = True
            elif isinstance(report, FinalReport):
                self.done = True
            self._on_report(self, report)
        if not data:
            self._loop.remove_reader(self._out_fd)
            self._on_report(self, None)

    def _drain(self) -> None:
        """Read the remaining reports of a killed process."""
        os.set_blocking(self._out_fd, False)
        with suppress(BlockingIOError):
            while data := os.read(self._out_fd, _READ_BYTES):
                for report in self._reports.feed(data):
                    self._on_report(self, report)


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


class Traffic:
    """Matches the frames that hosts have sent with their arrivals and losses.

    Frames have no ids, so they are matched by `_SendKey`, first in first out. Call `add` during the run,
    and `messages` once afterwards: it consumes the arrivals.
    """

    def __init__(self) -> None:
        self._sent: list[ActivityReport] = []
        self._received: defaultdict[_SendKey, deque[int]] = defaultdict(deque)
        """The arrival times."""

    def add(self, activity: ActivityReport) -> None:
        """Note a frame. Other inputs of hosts are ignored."""
        if activity.kind == "sent":
            self._sent.append(activity)
        elif activity.kind == "received":
            self._received[activity.other, activity.host_id, activity.sent_at_ns].append(activity.at_ns)

    @property
    def is_too_long(self) -> bool:
        """Whether there are more messages than a bundle takes."""
        return len(self._sent) > MAX_MESSAGES

    def messages(self, events: Iterable[EventReport], kinds: Mapping[str, Kind], end_ns: int) -> Iterator[Message]:
        """Yield the messages in the order of sending. `events` tell which were lost; `kinds` are the kinds of the peers."""
        lost: defaultdict[_SendKey, deque[tuple[str, int]]] = defaultdict(deque)
        for report in events:
            event = report.event
            if event["kind"] in ("DropOnSend", "DropOnDelivery"):
                send_key = event["from"], event["to"], event.get("sent_at_ns", report.at_ns)
                lost[send_key].append((event["reason"], report.at_ns))
        for activity in sorted(self._sent, key=lambda activity: activity.at_ns):
            send_key = activity.host_id, activity.other, activity.at_ns
            # A message that neither arrived nor was lost is still in flight at the end.
            reason = ""
            ended_at_ns = end_ns
            received_by = None
            if arrivals := self._received.get(send_key):
                ended_at_ns = arrivals.popleft()
                received_by = _UNKNOWN_CALL
            elif losses := lost.get(send_key):
                reason, ended_at_ns = losses.popleft()
            yield Message(
                source=activity.host_id,
                target=activity.other,
                wire=Wire(*unframe(activity.frame)),
                kind=kinds[activity.other],
                sent_at_ns=activity.at_ns,
                sent_by=_UNKNOWN_CALL,
                ended_at_ns=ended_at_ns,
                lost=reason,
                received_by=received_by,
            )


class _Restart(NamedTuple):
    """A later instance of a peer or a relay: the mutation that starts it, and its number."""

    mutation_index: int
    node: str
    instance: int


class Coordinator:
    """One live run. Await `run` once, then read `records` and `messages`, which also work after an error.

    The processes for all restarts are spawned up front and wait on standby, so that a restart is not
    delayed by Python's start-up. The coordinator owns the sockets, so a node keeps its port across restarts.

    Args:
        scenario: The scenario to run. It has passed `check_scenario`.
        address: The loopback address of every socket.
        tap: Receives every input and every frame of the hosts. Optional.
        watch: Called several times per second with the time since the start.
    """

    def __init__(
        self,
        scenario: Scenario,
        address: str,
        tap: Callable[[ActivityReport], object] | None,
        watch: Callable[[int], object],
    ) -> None:
        self._scenario = scenario
        self._address = address
        self._tap = tap
        self._watch = watch

        self._children: list[NodeHandle] = []
        """Every process that was spawned, for the final cleanup."""
        self._current: dict[str, NodeHandle] = {}
        """The latest started instance of each node, even if it has been killed."""
        self._standby: dict[int, NodeHandle] = {}
        """The instances that have not started yet, by the index of the mutation that starts them."""
        self._killed_ns: dict[str, int] = {}
        """The nodes that are down now, with the time of the kill."""
        self._halted: set[str] = set()
        """The nodes whose host has stopped itself. A halt does not end the process."""
        self._paused_until_ns: dict[str, int] = {}
        """The nodes that are paused now. None of them is in `_killed_ns`."""
        self._start_ns = 0
        """The common start on the monotonic clock, or 0 while the processes boot."""
        self._timers: list[asyncio.TimerHandle] = []
        self._failure: Exception | None = None
        """The first error from a callback. `_wait_until` raises it."""

        self._events: list[EventReport] = []
        self._snapshots: list[tuple[str, SnapshotReport]] = []
        self._traffic = Traffic()
        self.late_ns = 0
        """The longest delay of any peer's tick."""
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
            self._current = {node: spawn(node, 0) for node in nodes}
            self._standby = {
                restart.mutation_index: spawn(restart.node, restart.instance) for restart in _restarts(self._scenario)
            }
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
        for child in self._current.values():
            child.start(StartCommand(start_ns=self._start_ns))
        for index, mutation in sorted(enumerate(self._scenario.mutations), key=lambda item: item[1].at_ns):
            if mutation.at_ns <= duration_ns:
                self._at(mutation.at_ns, self._apply_mutation, index, mutation)
        self._at(duration_ns, self._resume_all)
        await self._wait_until(lambda: self._now() >= duration_ns, duration_ns / NS_PER_S + _END_TIMEOUT_S)
        await self._wait_until(self._is_over, _END_TIMEOUT_S)

    def _is_over(self) -> bool:
        """Return whether every live process has sent its last report."""
        return all(child.done or child.expected_to_die for child in self._current.values())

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

    # --- the timeline ----------------------------------------------------------------------------------------------

    def _apply_mutation(self, index: int, mutation: Mutation) -> None:
        """Apply a mutation that needs the coordinator. The processes apply all others themselves."""
        match mutation:
            case PeerKill(peer=node) | RelayKill(relay=node):
                self._kill(node, mutation.at_ns)
            case PeerResurrect(peer=node) | RelayBoot(relay=node) if index in self._standby:
                self._restart(node, mutation.at_ns, self._standby.pop(index))
            case PeerPause(peer=node, duration_ns=duration_ns):
                self._pause(node, mutation.at_ns + duration_ns)

    def _kill(self, node: str, at_ns: int) -> None:
        if node not in self._killed_ns:
            self._killed_ns[node] = at_ns
            self._paused_until_ns.pop(node, None)
            self._current[node].kill()

    def _restart(self, node: str, at_ns: int, successor: NodeHandle) -> None:
        """Replace a process that is dead or has halted by its successor. A peer that still runs is not restarted."""
        if node not in self._killed_ns and node not in self._halted:
            successor.kill()
            return
        self._current[node].kill()
        self._current[node] = successor
        self._halted.discard(node)
        down_since_ns = self._killed_ns.pop(node, at_ns)
        successor.start(
            StartCommand(start_ns=self._start_ns, instance_start_ns=at_ns, drop_sent_before_ns=down_since_ns)
        )

    def _pause(self, node: str, until_ns: int) -> None:
        if node not in self._killed_ns and until_ns > self._paused_until_ns.get(node, 0):
            self._paused_until_ns[node] = until_ns
            self._current[node].signal(signal.SIGSTOP)
            self._at(until_ns, self._resume, node, until_ns)

    def _resume(self, node: str, until_ns: int) -> None:
        """End a pause, unless a longer pause or a death has replaced it."""
        if self._paused_until_ns.get(node) == until_ns:
            del self._paused_until_ns[node]
            self._current[node].signal(signal.SIGCONT)

    def _resume_all(self) -> None:
        """Resume all paused processes, so that they notice the end of the run."""
        for node, until_ns in [*self._paused_until_ns.items()]:
            self._resume(node, until_ns)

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
            case HaltReport():
                self._halted.add(child.subject)
            case FinalReport():
                self.late_ns = max(self.late_ns, report.late_ns)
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
        return not any(peer.id in self._killed_ns for peer in self._scenario.peers)

    @property
    def reached_ns(self) -> int:
        """The time of the latest event."""
        return max((event.at_ns for event in self._events), default=0)

    def messages(self, kinds: KindRegistry, end_ns: int) -> Iterator[Message] | None:
        """Return the messages of a run that ended at `end_ns`, or None if there are too many for a bundle."""
        kinds_by_name = kinds_of(self._scenario, kinds)
        kind_of_peer = {peer.id: kinds_by_name[peer.kind] for peer in self._scenario.peers}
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


def _restarts(scenario: Scenario) -> Iterator[_Restart]:
    """Yield every restart that may happen. Even one without an earlier kill counts, since the host may halt."""
    instances: dict[str, int] = {}
    for index, mutation in sorted(enumerate(scenario.mutations), key=lambda item: item[1].at_ns):
        match mutation:
            case PeerResurrect(peer=node) | RelayBoot(relay=node):
                instances[node] = instances.get(node, 0) + 1
                if mutation.at_ns <= scenario.duration_ns:
                    yield _Restart(index, node, instances[node])
