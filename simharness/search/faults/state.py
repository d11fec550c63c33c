"""Track the active faults of a run, to decide which faults make sense next.

For example, a heal needs a partition, and only a peer that is up can be killed. Fault classes
ask `FaultState` such questions, through the interface `Targets`. A fault *kind* is the name of a fault
class, such as `peer_kill`, whereas a *host kind* is the type of a peer.
"""

from collections.abc import Collection, Mapping
from functools import cached_property

from simharness.simulator.hosts.kind import Kind
from simharness.simulator.plugins.fault_classes import fault_class
from simharness.simulator.scenario.fault_ends import active_after
from simharness.simulator.scenario.faults.network import Cut
from simharness.simulator.scenario.faults.peers import PeerResurrect, PeerStop
from simharness.simulator.scenario.faults.relays import RelayKill
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.topology import RelayedRoute, Topology
from simharness.support.errors import ArgumentError


class FaultState:
    """A scenario's topology, and the faults that are currently active.

    The run's `Simulation` keeps it up to date, by calling `follow` and providing `message_kinds`.
    Peers, relays and routes never change: a route still counts while a fault blocks it.

    Args:
        scenario: The scenario without faults.
        kinds: Its host kinds.
        only: The ids and host kinds of the peers that faults may hit; () for all peers.

    Raises:
        InputError: If the scenario has no such peer.
    """

    def __init__(self, scenario: Scenario, kinds: Mapping[str, Kind], only: Collection[str] = ()) -> None:
        self.scenario = scenario
        self.peers = tuple(peer.id for peer in scenario.peers)
        self.exposed = tuple(peer.id for peer in scenario.peers if not only or peer.id in only or peer.kind in only)
        """The peers that faults may hit."""
        if not self.exposed:
            known = ", ".join(dict.fromkeys((*self.peers, *(peer.kind for peer in scenario.peers))))
            rule = f"the scenario has no peer {' or '.join(only)}; choose from {known}"
            raise ArgumentError("sim.faults(peers)", rule)
        self.relays = tuple(relay.id for relay in scenario.relays)
        self._topology = Topology(scenario)
        self._host_kinds = {peer.id: kinds[peer.kind] for peer in scenario.peers}
        self.in_force: tuple[Mutation, ...] = ()
        """The faults that stay active until another mutation ends them, such as partitions."""
        self.busy_until_ns = 0
        """The time by which all faults that end by themselves are over."""
        self.message_kinds: Mapping[str, int] = {}
        """How many messages of each kind have been delivered."""

    @property
    def recorders(self) -> tuple[str, ...] | None:
        """The peers whose events may trigger faults; None for all peers."""
        return None if self.exposed == self.peers else self.exposed

    @cached_property
    def senders(self) -> tuple[str, ...]:
        """The peers that have a route to another."""
        return tuple(peer for peer in self.peers if self.targets_of(peer))

    @cached_property
    def reaches_alike(self) -> bool:
        """Whether a peer that faults may hit has a route to another peer of its host kind."""
        kinds = {peer.id: peer.kind for peer in self.scenario.peers}
        return any(kinds[target] == kinds[source] for source in self.exposed for target in self.targets_of(source))

    def targets_of(self, source: str) -> tuple[str, ...]:
        """Return the peers that `source` has a route to."""
        return tuple(peer for peer in self.peers if peer != source and self._topology.route(source, peer) is not None)

    def sources_of(self, target: str) -> tuple[str, ...]:
        """Return the peers that have a route to `target`."""
        return tuple(peer for peer in self.peers if peer != target and self._topology.route(peer, target) is not None)

    def through(self, relay: str, source: str) -> tuple[str, ...]:
        """Return the peers that `source` reaches through `relay`."""
        routes = ((peer, self._topology.route(source, peer)) for peer in self.peers if peer != source)
        return tuple(peer for peer, route in routes if isinstance(route, RelayedRoute) and route.relay == relay)

    @property
    def is_cut(self) -> bool:
        """Whether a partition or a one-way cut is active."""
        return any(isinstance(fault, Cut) for fault in self.in_force)

    def is_up(self, peer: str) -> bool:
        """Tell whether a peer is neither killed nor exited."""
        return not any(isinstance(fault, PeerStop) and fault.peer == peer for fault in self.in_force)

    def relay_is_up(self, relay: str) -> bool:
        """Tell whether a relay is not killed."""
        return not any(isinstance(fault, RelayKill) and fault.relay == relay for fault in self.in_force)

    def all_accept(self, kind: str) -> bool:
        """Return whether every exposed peer accepts this fault kind."""
        return all(self.accepts(kind, peer) for peer in self.exposed)

    def accepts(self, kind: str, peer: str) -> bool:
        """Tell whether the host kind of a peer accepts a kind of mutation."""
        return fault_class(kind).is_accepted_by(self._host_kinds[peer])

    def takes(self, kind: str, peer: str) -> bool:
        """Return whether a fault of this kind may hit a peer right now."""
        if peer not in self.exposed or not self.accepts(kind, peer):
            return False
        if kind == PeerResurrect.kind:
            return not self.is_up(peer)
        return self.is_up(peer)

    def follow(self, mutation: Mutation) -> None:
        """Add a mutation to the active faults, and remove the faults that it ends."""
        self.in_force = active_after(self.in_force, mutation, self.scenario)
        self.busy_until_ns = max(self.busy_until_ns, mutation.over_ns())

    def ends_of_all(self, at_ns: int) -> tuple[Mutation, ...]:
        """Return the mutations that end all active faults at `at_ns`."""
        return tuple(dict.fromkeys(end for fault in self.in_force for end in fault.end(at_ns, self.scenario)))
