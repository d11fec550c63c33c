"""Resolves the declared meshes, links and relays into legs and routes (§5.1, §5A).

The network asks `Topology` how one peer reaches another, and the scenario loader uses it for
validation. A *mesh* declares direct links among a group of peers, in a shape such as a ring. Meshes
are never expanded in memory, so a full mesh of a thousand peers does not need a million links.
"""

from collections.abc import Iterable, Iterator

import msgspec

from simharness.simulator.scenario.links import LinkPolicy, LinkRef
from simharness.simulator.scenario.scenario import MeshDecl, Scenario


class DirectRoute(msgspec.Struct, gc=False):
    """A route of one leg."""

    policy: LinkPolicy


class RelayedRoute(msgspec.Struct, gc=False):
    """A route of two legs, `source -> relay` and `relay -> target`."""

    relay: str
    inbound: LinkPolicy
    outbound: LinkPolicy


Route = DirectRoute | RelayedRoute


class _Mesh:
    """One declared mesh. Its links follow from the positions of its members; position 0 is a star's hub."""

    def __init__(self, mesh: MeshDecl, peers: tuple[str, ...], default: LinkPolicy) -> None:
        members = peers if mesh.peers is None else mesh.peers
        self._index = {peer: index for index, peer in enumerate(members)}
        self._size = len(members)
        self._shape = mesh.shape
        self.policy = mesh.overrides.over(default)

    def has_link(self, source: str, target: str) -> bool:
        """Tell whether the mesh has a link from `source` to `target`."""
        source_index = self._index.get(source)
        target_index = self._index.get(target)
        if source_index is None or target_index is None or source_index == target_index:
            return False
        match self._shape:
            case "full":
                return True
            case "star":
                return source_index == 0 or target_index == 0
            case "chain":
                return abs(source_index - target_index) == 1
            case "ring":
                return abs(source_index - target_index) in (1, self._size - 1)

    def members(self) -> Iterable[str]:
        """Return the peers of the mesh, in order."""
        return self._index

    def pairs(self) -> Iterator[tuple[str, str]]:
        """Yield every ordered pair of the mesh, in member order."""
        members = tuple(self._index)
        for source_index, source in enumerate(members):
            for target_index in self._neighbour_candidates(source_index):
                if 0 <= target_index < self._size and target_index != source_index:
                    yield source, members[target_index]

    def _neighbour_candidates(self, index: int) -> Iterable[int]:
        """Return the positions next to `index`, in order. They may be out of range, or `index` itself."""
        match self._shape:
            case "full":
                return range(self._size)
            case "star":
                return range(self._size) if index == 0 else [0]
            case "chain":
                return [index - 1, index + 1]
            case "ring":
                return sorted({(index - 1) % self._size, (index + 1) % self._size})


class Topology:
    """The links and routes of a scenario. A leg is one link; a route has one leg, or two through a relay.

    The policy of a direct link is `[default_link]`, changed by the last mesh that holds the pair, and
    then by its `[[links]]` entry. Legs made by `via` serve only the pairs that name them. Legs that
    are declared to and from a relay join every pair of peers for which both exist.

    Example:
        >>> topology = sim.extension.Topology(scenario)
        >>> sum(leg.latency_ns for leg in topology.legs("c", "a")) // MS  # through the relay
        2
        >>> topology.route("b", "c") is None
        True
    """

    def __init__(self, scenario: Scenario) -> None:
        peers = tuple(peer.id for peer in scenario.peers)
        relays = frozenset(relay.id for relay in scenario.relays)
        self._meshes = tuple(_Mesh(mesh, peers, scenario.default_link) for mesh in scenario.meshes)
        self._meshes_by_peer: dict[str, list[_Mesh]] = {}
        for mesh in self._meshes:
            for peer in mesh.members():
                self._meshes_by_peer.setdefault(peer, []).append(mesh)

        # The `[[links]]` entries, by (source, target).
        self._direct: dict[tuple[str, str], LinkPolicy] = {}  # between two peers
        self._relay_legs: dict[tuple[str, str], LinkPolicy] = {}  # to or from a relay
        self._via: dict[tuple[str, str], str] = {}  # the relay that a pair of peers names
        self._via_legs: dict[tuple[str, str], LinkPolicy] = {}  # the two legs that each `via` implies
        # Indexes of `_relay_legs`, by peer.
        self._relays_from_peer: dict[str, list[str]] = {}
        self._relays_to_peer: dict[str, list[str]] = {}
        for link in scenario.links:
            pair = (link.source, link.target)
            if link.via is not None:
                policy = link.overrides.over(scenario.default_link)
                self._via[pair] = link.via
                self._via_legs[link.source, link.via] = policy
                self._via_legs[link.via, link.target] = policy
            elif link.source in relays or link.target in relays:
                self._relay_legs[pair] = link.overrides.over(scenario.default_link)
                if link.target in relays:
                    self._relays_from_peer.setdefault(link.source, []).append(link.target)
                if link.source in relays:
                    self._relays_to_peer.setdefault(link.target, []).append(link.source)
            else:
                self._direct[pair] = link.overrides.over(self._mesh_policy(*pair) or scenario.default_link)

    def _mesh_policy(self, source: str, target: str) -> LinkPolicy | None:
        """Return the policy of the last declared mesh that links the pair, if any."""
        source_meshes = self._meshes_by_peer.get(source, [])
        target_meshes = self._meshes_by_peer.get(target, [])
        # Such a mesh is in both lists, so it is enough to search the shorter list.
        candidates = source_meshes if len(source_meshes) < len(target_meshes) else target_meshes
        for mesh in reversed(candidates):
            if mesh.has_link(source, target):
                return mesh.policy
        return None

    def direct(self, source: str, target: str) -> LinkPolicy | None:
        """Return the policy of the direct edge between two hosts, or None."""
        return self._direct.get((source, target)) or self._mesh_policy(source, target)

    def relays_joining(self, source: str, target: str) -> list[str]:
        """Return every relay that gives this host pair a route, sorted; the loader refuses more than one."""
        via = self._via.get((source, target))
        candidates = min(self._relays_from_peer.get(source, ()), self._relays_to_peer.get(target, ()), key=len)
        relays = {
            relay for relay in candidates if (source, relay) in self._relay_legs and (relay, target) in self._relay_legs
        }
        if via is not None:
            relays.add(via)
        return sorted(relays)

    def leg(self, source: str, target: str) -> LinkPolicy | None:
        """Return the policy of a leg (host to host, host to relay or relay to host), or None if there is none."""
        pair = (source, target)
        return self._relay_legs.get(pair) or self._via_legs.get(pair) or self.direct(source, target)

    def legs(self, source: str, target: str) -> tuple[LinkPolicy, ...]:
        """Return the policies of the links on a route: one if it is direct, two through a relay, and none without a route."""
        route = self.route(source, target)
        if route is None:
            return ()
        return (route.policy,) if isinstance(route, DirectRoute) else (route.inbound, route.outbound)

    def route(self, source: str, target: str) -> Route | None:
        """Return the one route of an ordered host pair, or None. The loader refuses ambiguous routes."""
        policy = self.direct(source, target)
        if policy is not None:
            return DirectRoute(policy)
        relays = self.relays_joining(source, target)
        if not relays or source == target:
            return None
        relay = relays[0]
        inbound = self.leg(source, relay)
        outbound = self.leg(relay, target)
        assert inbound is not None
        assert outbound is not None
        return RelayedRoute(relay, inbound, outbound)

    def legs_named(self, ref: LinkRef) -> tuple[tuple[str, str], ...]:
        """Return the legs that a mutation's link reference means: the leg itself, or both legs of a relayed pair."""
        if self.leg(ref.source, ref.target) is not None:
            return ((ref.source, ref.target),)
        route = self.route(ref.source, ref.target)
        if isinstance(route, RelayedRoute):
            return ((ref.source, route.relay), (route.relay, ref.target))
        return ()

    def mesh_pairs(self, index: int) -> Iterator[tuple[str, str]]:
        """Yield every ordered pair of one mesh."""
        return self._meshes[index].pairs()
