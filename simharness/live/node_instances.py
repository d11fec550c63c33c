"""Kills, pauses and restarts the processes of a live (real-time) run, on behalf of its coordinator.

A node is a peer or a relay, and each life of a node is a separate process, called an instance. The
instances for all restarts are spawned up front and wait on standby, so that a restart is not delayed
by Python's start-up. The effect of a mutation (a scheduled fault) depends on the node's state:

    mutation   running                       halted by itself   down
    kill       SIGKILL                       SIGKILL            ignored
    pause      SIGSTOP, later SIGCONT        as when running    ignored
    restart    the standby process is ended  next instance      next instance

Times are nanoseconds since the common start, unless stated otherwise.
"""

import signal
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from simharness.live.channel import StartCommand
from simharness.live.node_handle import NodeHandle
from simharness.live.tick_delays import TickDelays
from simharness.simulator.scenario.faults.peers import PeerKill, PeerPause, PeerResurrect
from simharness.simulator.scenario.faults.relays import RelayBoot, RelayKill
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario


class _Restart(NamedTuple):
    """A later instance of a peer or a relay: the mutation that starts it, and its number."""

    mutation_index: int
    node: str
    instance: int


def _restarts(scenario: Scenario) -> Iterator[_Restart]:
    """Yield every restart that may happen. Even one without an earlier kill counts, since the host may halt."""
    instances: dict[str, int] = {}
    for index, mutation in sorted(enumerate(scenario.mutations), key=lambda item: item[1].at_ns):
        match mutation:
            case PeerResurrect(peer=node) | RelayBoot(relay=node):
                instances[node] = instances.get(node, 0) + 1
                if mutation.at_ns <= scenario.duration_ns:
                    yield _Restart(index, node, instances[node])


class NodeInstances:
    """The processes of all nodes. Call `spawn_all`, then `start_all` once they are ready, then the rest.

    Args:
        call_at: `call_at(at_ns, function, *arguments)` schedules a call on the event loop.
        ticks: Is told when a node starts, is paused, halts or is killed.
    """

    def __init__(self, call_at: Callable[..., None], ticks: TickDelays) -> None:
        self._call_at = call_at
        self._ticks = ticks
        self._start_ns = 0
        """The common start on the monotonic clock. Set by `start_all`."""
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

    def spawn_all(self, nodes: Iterable[str], scenario: Scenario, spawn: Callable[[str, int], NodeHandle]) -> None:
        """Call `spawn(node, instance)` for each process that the run may need. The caller must close them."""
        self._current = {node: spawn(node, 0) for node in nodes}
        self._standby = {
            restart.mutation_index: spawn(restart.node, restart.instance) for restart in _restarts(scenario)
        }

    def start_all(self, start_ns: int) -> None:
        """Start the first instance of each node, at a time on the monotonic clock."""
        self._start_ns = start_ns
        for node, child in self._current.items():
            self._ticks.note_start(node, 0)
            child.start(StartCommand(start_ns=start_ns))

    def note_halt(self, node: str, at_ns: int) -> None:
        """Record that a node has stopped itself, which allows a later restart."""
        self._halted.add(node)
        self._ticks.note_stop(node, at_ns)

    def is_down(self, node: str) -> bool:
        """Return whether a node was killed and has not been restarted since."""
        return node in self._killed_ns

    def have_all_ended(self) -> bool:
        """Return whether every live process has sent its last report."""
        return all(child.done or child.expected_to_die for child in self._current.values())

    def apply_mutation(self, index: int, mutation: Mutation) -> None:
        """Apply a mutation that needs the coordinator. The processes apply all others themselves."""
        match mutation:
            case PeerKill(peer=node) | RelayKill(relay=node):
                self._kill(node, mutation.at_ns)
            case PeerResurrect(peer=node) | RelayBoot(relay=node) if index in self._standby:
                self._restart(node, mutation.at_ns, self._standby.pop(index))
            case PeerPause(peer=node, duration_ns=duration_ns):
                self._pause(node, mutation.at_ns, mutation.at_ns + duration_ns)

    def _kill(self, node: str, at_ns: int) -> None:
        if node not in self._killed_ns:
            self._killed_ns[node] = at_ns
            self._paused_until_ns.pop(node, None)
            self._current[node].kill()
            self._ticks.note_stop(node, at_ns)  # after `kill`, which reads the last reports

    def _restart(self, node: str, at_ns: int, successor: NodeHandle) -> None:
        """Replace a process that is dead or has halted by its successor. A peer that still runs is not restarted."""
        if node not in self._killed_ns and node not in self._halted:
            successor.kill()
            return
        self._current[node].kill()
        self._current[node] = successor
        self._halted.discard(node)
        down_since_ns = self._killed_ns.pop(node, at_ns)
        self._ticks.note_start(node, at_ns)
        successor.start(
            StartCommand(start_ns=self._start_ns, instance_start_ns=at_ns, drop_sent_before_ns=down_since_ns)
        )

    def _pause(self, node: str, at_ns: int, until_ns: int) -> None:
        if node not in self._killed_ns and until_ns > self._paused_until_ns.get(node, 0):
            self._paused_until_ns[node] = until_ns
            self._ticks.note_pause(node, at_ns, until_ns)
            self._current[node].signal(signal.SIGSTOP)
            self._call_at(until_ns, self._resume, node, until_ns)

    def _resume(self, node: str, until_ns: int) -> None:
        """End a pause, unless a longer pause or a death has replaced it."""
        if self._paused_until_ns.get(node) == until_ns:
            del self._paused_until_ns[node]
            self._current[node].signal(signal.SIGCONT)

    def resume_all(self) -> None:
        """Resume all paused processes, so that they notice the end of the run."""
        for node, until_ns in [*self._paused_until_ns.items()]:
            self._resume(node, until_ns)
