"""When the ticks of a live (real-time) run are due, and how late they are.

The coordinator measures the delays, because a process that is stalled until its kill cannot report anything.
A tick that never comes is late until its peer is killed or halts, or the run ends.

Times are nanoseconds since the common start. Those of faults come from the scenario, and the others from the peer's clock.
"""

from collections.abc import Iterable, Mapping

from simharness.simulator.hosts.kind import Kind
from simharness.simulator.rng.streams import Root
from simharness.simulator.scenario.scenario import PeerDecl, Scenario


def first_tick_ns(scenario: Scenario, peer: PeerDecl, instance_start_ns: int) -> int:
    """Return when the first tick is due: at the peer's seeded offset, or one period after a restart.

    `PeerProcess` sets its first timer to this time.
    """
    period_ns = scenario.tick_period_ns(peer)
    if instance_start_ns > 0:
        return instance_start_ns + period_ns
    return Root(scenario.seed).host(peer.id, "tick_offset").u64() % period_ns


def lateness_ns(due_ns: int, now_ns: int, pauses: Iterable[tuple[int, int]]) -> int:
    """Return the time from `due_ns` to `now_ns` that lies outside the `(start, end)` pauses, which may overlap."""
    late_ns = 0
    reached_ns = due_ns
    for start_ns, end_ns in sorted(pauses):
        late_ns += max(0, min(start_ns, now_ns) - reached_ns)
        reached_ns = max(reached_ns, end_ns)
    return late_ns + max(0, now_ns - reached_ns)


class TickDelays:
    """The next tick of each running peer, and the longest delay so far. Nodes without ticks are ignored.

    Each life of a node is one `note_start`, then its ticks and pauses, then `note_stop`, which may be repeated.

    Args:
        scenario: The scenario of the run.
        kinds: Its host kinds, by name.
    """

    def __init__(self, scenario: Scenario, kinds: Mapping[str, Kind]) -> None:
        self._scenario = scenario
        self._peers = {peer.id: peer for peer in scenario.peers if kinds[peer.kind].ticks}
        self._due_ns: dict[str, int] = {}
        """The next tick of each peer that is expected to have one."""
        self._pauses: dict[str, list[tuple[int, int]]] = {}
        """The pauses of each node since its latest start."""
        self.longest_ns = 0
        """The longest delay. It is final once every peer has stopped."""

    def note_start(self, node: str, at_ns: int) -> None:
        """Record the start or restart of a node."""
        self._pauses[node] = []
        if node in self._peers:
            self._due_ns[node] = first_tick_ns(self._scenario, self._peers[node], at_ns)

    def note_pause(self, node: str, at_ns: int, until_ns: int) -> None:
        """Record that the scenario pauses a node, which is no delay."""
        self._pauses[node].append((at_ns, until_ns))

    def note_tick(self, node: str, at_ns: int, next_ns: int) -> None:
        """Record a tick, and when the next one is due."""
        self._measure(node, at_ns)
        self._due_ns[node] = next_ns

    def note_stop(self, node: str, at_ns: int) -> None:
        """Record that a node has no further ticks: it was killed, it has halted, or the run has ended."""
        if node in self._due_ns:
            self._measure(node, at_ns)
            del self._due_ns[node]

    def _measure(self, node: str, now_ns: int) -> None:
        self.longest_ns = max(self.longest_ns, lateness_ns(self._due_ns[node], now_ns, self._pauses[node]))
