"""Decide which peers inherit a scenario's faults when the shrinker draws a new base scenario.

Suppose that the failing scenario has the servers a, b and c, and restarts c. If the new base has
only a and b, keeping the names would lose the restart. So `peer_renamings` offers two mappings:

    {"a": "a", "b": "b", "c": None}
    {"a": "a", "b": None, "c": "b"}

`passes.rename_peers` applies such a mapping, and drops the faults that are left without a peer.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from simharness.search.shrink import passes
from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.triggers import Triggered


class _Role(NamedTuple):
    """Peers with the same role are interchangeable."""

    host_kind: str
    is_named_target: bool
    """Whether the test lists the peer's id in `sim.faults(peers=...)`."""
    service: str | None
    """In a service test, the service of which the peer is a replica."""


def peer_renamings(
    scenario: Scenario, faults: Sequence[Mutation | Triggered], base: Scenario, fault_targets: Collection[str]
) -> list[dict[str, str | None]]:
    """Return mappings from the peers of `scenario` to the peers of `base`. None drops a peer.

    A peer maps only to a peer with the same role. If the base has fewer peers, one mapping
    keeps the first peers, and another keeps those on which the most faults depend.
    """
    old_roles = _peers_by_role(scenario, fault_targets)
    new_roles = _peers_by_role(base, fault_targets)
    if any(len(ids) > len(old_roles.get(role, ())) for role, ids in new_roles.items()):
        return []  # a fault on all peers, such as a partition, would miss the additional peers

    fault_counts = {}
    for peer in scenario.peers:
        faults_without_peer = passes.rename_peers(faults, {peer.id: None})
        fault_counts[peer.id] = len(faults) - len(faults_without_peer)
    declared_order = list(fault_counts)
    most_faults_first = sorted(declared_order, key=lambda peer_id: -fault_counts[peer_id])

    renamings = []
    for preference in (declared_order, most_faults_first):
        renaming: dict[str, str | None] = dict.fromkeys(declared_order)
        for role, new_ids in new_roles.items():
            kept_ids = sorted(old_roles[role], key=preference.index)[: len(new_ids)]
            kept_ids.sort(key=declared_order.index)
            renaming.update(zip(kept_ids, new_ids, strict=True))
        if renaming not in renamings:
            renamings.append(renaming)
    return renamings


def have_same_role(scenario: Scenario, peer: str, other: str, fault_targets: Collection[str]) -> bool:
    """Tell whether a fault that may hit one peer may hit the other too."""
    return any(peer in ids and other in ids for ids in _peers_by_role(scenario, fault_targets).values())


def _peers_by_role(scenario: Scenario, fault_targets: Collection[str]) -> dict[_Role, list[str]]:
    roles: dict[_Role, list[str]] = {}
    services = driver_kind().groups(scenario) if scenario.test else {}
    for peer in scenario.peers:
        role = _Role(peer.kind, is_named_target=peer.id in fault_targets, service=services.get(peer.id))
        roles.setdefault(role, []).append(peer.id)
    return roles
