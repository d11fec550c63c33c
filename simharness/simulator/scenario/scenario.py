"""The validated scenario (§8.1): the only input of a run."""

import re
from functools import lru_cache
from typing import Any, Final, Literal

import msgspec

from simharness.simulator.process_formats.consistency import ConsistencyTrial
from simharness.simulator.process_formats.service_test import ServiceTestDecl
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.links import LinkOverrides, LinkPolicy, RelayDecl
from simharness.simulator.scenario.mutations import GiveCommand, Mutation, Triggered

ID_RULE: Final = "an id is 1 to 64 characters of A-Z a-z 0-9 . _ - and does not start with a dot"
_ID: Final = re.compile(r"(?!\.)[A-Za-z0-9._-]{1,64}")


@lru_cache(maxsize=4_096)  # readers check the id of each record
def is_valid_id(text: str) -> bool:
    """Tell whether `text` may name a peer or a relay; ids become directory names (ruling L9)."""
    return _ID.fullmatch(text) is not None


MeshShape = Literal["full", "ring", "star", "chain"]
"""The shape of a mesh: `"full"`, `"ring"`, `"star"` or `"chain"`.

Example:
    >>> shapes = st.sampled_from(["ring", "star"])
    >>> scenarios = shapes.flatmap(lambda shape: sim.meshes(SERVER, peers=5, shape=shape))
"""


class PeerDecl(msgspec.Struct, frozen=True, kw_only=True):
    """One peer in a scenario. `kind_config` includes the defaults (ruling B5). `sim.declare_peers` builds and checks peers.

    Example:
        >>> [peer.id for peer in scenario.peers if peer.kind == CLIENT.kind_tag]
        ['b', 'c']
    """

    id: str
    kind: str
    initial_state: str
    kind_config: dict[str, Any] = {}
    tick_period_ns_override: int | None = None


class MeshDecl(msgspec.Struct, frozen=True, kw_only=True):
    """Direct links in both directions among a group of peers. `peers` None means all peers. In a star, the first is the hub.

    Example:
        >>> star = replace(scenario, meshes=(sim.scenario.MeshDecl(shape="star"),), links=())
        >>> [peer for peer in "ac" if sim.extension.Topology(star).route("b", peer)]
        ['a']
    """

    peers: tuple[str, ...] | None = None
    shape: MeshShape = "full"
    overrides: LinkOverrides = LinkOverrides()


class LinkDecl(msgspec.Struct, frozen=True, kw_only=True):
    """One directed link of a scenario, or a route from `source` to `target` through the relay `via`.

    Example:
        >>> one_way = replace(scenario, links=(sim.scenario.LinkDecl(source="b", target="c"),))
        >>> topology = sim.extension.Topology(one_way)
        >>> bool(topology.route("b", "c")), bool(topology.route("c", "b"))
        (True, False)
    """

    source: str
    target: str
    via: str | None = None
    overrides: LinkOverrides = LinkOverrides()


class SnapshotDecl(msgspec.Struct, frozen=True, kw_only=True):
    """A request for a state snapshot of every live host at `at_ns`. Bundles store snapshots, and checkers may read them.

    Example:
        >>> often = tuple(sim.scenario.SnapshotDecl(at_ns=at_ns) for at_ns in range(0, S, 250 * MS))
        >>> run = sim.simulate(replace(scenario, snapshots=often))
    """

    at_ns: int


class ShrinkLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a scenario that shrinking may remove (ruling K11). A run does not read it."""

    faults: tuple[str, ...] | None = None
    """The kinds of faults that may go; None for all."""
    min_peers: int | None = None
    """The fewest peers with which correct code passes; None if all peers stay."""


class Scenario(msgspec.Struct, frozen=True, kw_only=True):
    """The whole input of a run: peers, links, faults, assertions and seed. Equal scenarios give equal runs.

    `sim.load` reads one from a file, and `sim.meshes` draws one. It is immutable; `msgspec.structs.replace` returns a changed
    copy. Neither that nor the constructor validates it. Its tuples are in file order.

    Example:
        >>> scenario.name, scenario.host_ids
        ('kv', ('a', 'b', 'c', 'R'))
        >>> sim.simulate(replace(scenario, seed=2)).verdicts[0].outcome
        'Pass'
    """

    name: str
    seed: int
    duration_ns: int
    early_terminate_on_all_assertions_resolved: bool = False
    default_tick_period_ns: int = 0
    """0 if no peer needs ticks, or if each peer has its own period."""
    default_link: LinkPolicy
    peers: tuple[PeerDecl, ...]
    relays: tuple[RelayDecl, ...] = ()
    meshes: tuple[MeshDecl, ...] = ()
    links: tuple[LinkDecl, ...] = ()
    mutations: tuple[Mutation, ...] = ()
    triggered: tuple[Triggered, ...] = ()
    """Mutations that wait for an event; in TOML they are listed with the other mutations."""
    snapshots: tuple[SnapshotDecl, ...] = ()
    assertions: tuple[Assertion, ...] = ()
    shrink: ShrinkLimits = ShrinkLimits()
    test: ServiceTestDecl | None = None
    """The function that drives a service test; None for other scenarios."""

    @property
    def dials_can_fail(self) -> bool:
        """Whether the dials of any link can fail (ruling N27)."""
        overrides = [*[mesh.overrides for mesh in self.meshes], *[link.overrides for link in self.links]]
        return self.default_link.dials_can_fail or any(
            override.over(self.default_link).dials_can_fail for override in overrides
        )

    @property
    def host_ids(self) -> tuple[str, ...]:
        """The peer and relay ids."""
        return (*[peer.id for peer in self.peers], *[relay.id for relay in self.relays])

    def tick_period_ns(self, peer: PeerDecl) -> int:
        """Return the tick period of one declared peer."""
        override = peer.tick_period_ns_override
        return self.default_tick_period_ns if override is None else override


def faults_of(scenario: Scenario) -> tuple[Mutation | Triggered, ...]:
    """Return all mutations, then all that follow an event."""
    return (*scenario.mutations, *scenario.triggered)


def trial_of(scenario: Scenario) -> ConsistencyTrial | None:
    """Return the trial of a consistency check that a scenario runs, if any."""
    return None if scenario.test is None else scenario.test.consistency


def may_have_secrets(scenario: Scenario) -> bool:
    """Tell whether a failure message may quote a value of an `env_file`. It must then stay out of files that get committed."""
    return any(peer.kind_config.get("env_files") for peer in scenario.peers)


def mutation_counts(scenario: Scenario) -> dict[str, int]:
    """Return the number of `mutations` without the commands, and that of the `commands` if there are any."""
    commands = sum(isinstance(mutation, GiveCommand) for mutation in scenario.mutations)
    return {"mutations": len(faults_of(scenario)) - commands} | ({"commands": commands} if commands else {})
