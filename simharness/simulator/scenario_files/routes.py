"""Find contradictions among a scenario's links, meshes and relays (§5A, §8.2).

A *link* is directed, and a *mesh* is shorthand for the direct links among a set of peers. A *leg* is
a link to or from a relay. Two peers have a relayed route if both legs are declared, or if a link
between them says `via = RELAY`, which implies the legs.

The main rule is that each ordered pair of peers has at most one route: either a direct link, or a
path through one relay. This module only reports violations; `Topology` resolves the routes.
"""

from functools import cached_property
from typing import Any, NamedTuple

from simharness.simulator.scenario.links import LinkPolicy, LinkRef, RelayDecl
from simharness.simulator.scenario.scenario import LinkDecl, MeshDecl, PeerDecl, Scenario
from simharness.simulator.scenario.topology import Topology
from simharness.simulator.scenario_files.error_text import quote_text
from simharness.simulator.scenario_files.host_ids import DeclaredIds
from simharness.simulator.scenario_files.merged_tables import Document
from simharness.simulator.scenario_files.schema import Complain

Pair = tuple[str, str]
"""The source and the target of a link."""


class _SharedTarget(NamedTuple):
    """A peer that two relays both have a leg to."""

    target: str
    relay: str
    other_relay: str


def mesh_size(shape: object, members: int) -> int:
    """Return the number of links in a mesh of `members` peers."""
    if shape == "full":
        return members * (members - 1)
    pairs = members if shape == "ring" and members > 2 else members - 1  # noqa: PLR2004  # two peers form one pair, not two
    return 2 * max(pairs, 0)


class Routes:
    """Collects links and meshes one by one, then checks them together.

    `build.py` calls `add_mesh` for each mesh, and appends each valid link to `links` after
    `check_ends` has accepted it. Then it calls `check_together`, and finally `check_named` and
    `check_through` for the faults. Nothing may be added by then, because `topology` is cached.
    """

    def __init__(self, document: Document, names: DeclaredIds, default_link: LinkPolicy | None) -> None:
        self._document = document
        self._ids = names
        self._default_link = default_link
        self.links: list[LinkDecl] = []
        self.meshes: list[MeshDecl] = []
        self._link_index: dict[Pair, int] = {}
        """The index of the first `[[links]]` entry for each pair."""
        self._reported: set[int] = set()
        """The indices of the entries at which a conflict has been reported."""

    # --- one entry at a time -----------------------------------------------------------------------------------------

    def check_ends(self, values: dict[str, Any], index: int) -> bool:
        """Check both ends and the relay of one `[[links]]` entry, and that its pair is new."""
        source = values.get("source")
        target = values.get("target")
        via = values.get("via")
        if not isinstance(source, str) or not isinstance(target, str):
            return False
        complain = self._document.entry_complaints("links", index)
        if source == target:
            complain("to", f"a link joins two different ids; both are {quote_text(source)}")
            return False
        names = self._ids
        source_exists = names.check_vertex(source, "from", complain)
        target_exists = names.check_vertex(target, "to", complain)
        if isinstance(via, str) and not self._check_via(source, target, via, complain):
            return False
        if source in names.relays and target in names.relays:
            complain("to", "joins relay to relay; a route passes exactly one relay")
            return False
        return source_exists and target_exists and self._register_pair(source, target, index)

    def _check_via(self, source: str, target: str, via: str, complain: Complain) -> bool:
        for end in (source, target):
            if end in self._ids.relays:
                complain("via", f"a link with via joins two peers; {quote_text(end)} is a relay")
                return False
        return self._ids.check(via, "via", complain, "relay")

    def _register_pair(self, source: str, target: str, index: int) -> bool:
        """Record the entry that declares a pair. If the pair is taken, report that and return False."""
        first = self._link_index.setdefault((source, target), index)
        if first == index:
            return True
        entries = self._document.entries("links")
        first_via = entries[first].get("via")
        via = entries[index].get("via")
        where = self._document.describe_entry("links", first, reported_at=("links", index))
        if first_via == via:
            rule = f"duplicate link; {source} -> {target} is declared at {where}"
        elif first_via is None or via is None:
            rule = f"{source} -> {target} has both a direct link and a relayed route, see {where}"
        else:
            rule = f"{source} -> {target} is routed through two relays, see {where}"
        self._document.report_entry("links", index, "from", rule)
        return False

    def add_mesh(self, mesh: MeshDecl, index: int) -> None:
        """Add a mesh whose peers are declared."""
        complain = self._document.entry_complaints("meshes", index)
        members = mesh.peers
        if members is not None:
            if len(members) == 1:
                complain("peers", "a mesh joins at least two peers")
                return
            seen: dict[str, int] = {}
            for position, name in enumerate(members):
                if seen.setdefault(name, position) != position:
                    complain(f"peers[{position}]", f"duplicate peer {quote_text(name)}; see peers[{seen[name]}]")
        self.meshes.append(mesh)

    # --- all together ------------------------------------------------------------------------------------------------

    def _all_entries_valid(self) -> bool:
        """Tell whether every entry was valid. If not, an invalid entry may contain a leg that seems to be missing."""
        document = self._document
        if not self._ids.complete or "links" in document.rejected_keys or "meshes" in document.rejected_keys:
            return False
        has_all_links = len(self.links) == len(document.entries("links"))
        has_all_meshes = len(self.meshes) == len(document.entries("meshes"))
        return has_all_links and has_all_meshes

    @cached_property
    def topology(self) -> Topology:
        """The topology of the valid links and meshes. Read it after all of them were added."""
        # `Topology` takes a whole scenario, so the fields that do not affect routes get dummy values.
        peers = tuple(PeerDecl(id=name, kind="", initial_state="", kind_config={}) for name in self._ids.peers)
        relays = tuple(
            RelayDecl(id=name, ingress_capacity_bps=1, egress_capacity_bps_per_link=1, queue_depth_bytes=0)
            for name in self._ids.relays
        )
        return Topology(
            Scenario(
                name="",
                seed=0,
                duration_ns=0,
                default_link=self._default_link or LinkPolicy(),
                peers=peers,
                relays=relays,
                meshes=tuple(self.meshes),
                links=tuple(self.links),
            )
        )

    def check_together(self) -> None:
        """Report host pairs with two routes, and leg policies that differ."""
        if not self._ids.relays:
            return
        relays_by_source = self._relays_by_source()
        for link in self.links:
            joins_peers = link.source in self._ids.peers and link.target in self._ids.peers
            if link.via is not None or (relays_by_source and joins_peers):
                self._check_pair(link)
        if relays_by_source:
            for index in range(len(self.meshes)):
                self._check_mesh(index)
        self._check_two_relays(relays_by_source)
        if self._default_link is not None:
            self._check_leg_policies(self._default_link)

    def _relays_by_source(self) -> dict[str, list[str]]:
        """Return the relays that each host has a declared leg to."""
        relays_of: dict[str, list[str]] = {}
        for link in self.links:
            if link.target in self._ids.relays:
                relays_of.setdefault(link.source, []).append(link.target)
        return relays_of

    def _report_conflict(self, rule: str, *legs: Pair) -> None:
        """Report a contradiction at the link that was declared last, and only once for each link."""
        index = max(self._link_index[leg] for leg in legs if leg in self._link_index)
        if index not in self._reported:
            self._reported.add(index)
            self._document.report_entry("links", index, "from", rule)

    def _check_pair(self, link: LinkDecl) -> None:
        """Report a link between two peers that also have another route."""
        source = link.source
        target = link.target
        pair = (source, target)
        topology = self.topology
        if link.via is not None and topology.direct(source, target) is not None:
            self._report_conflict(_direct_and_relayed(source, target, link.via), pair)
            return
        others = [relay for relay in topology.relays_joining(source, target) if relay != link.via]
        if others:
            relay = others[0]
            rule = (
                _direct_and_relayed(source, target, relay)
                if link.via is None
                else _two_relays(source, target, link.via, relay)
            )
            self._report_conflict(rule, pair, (source, relay), (relay, target))

    def _check_mesh(self, index: int) -> None:
        """Report the first pair of a mesh that declared legs also connect. Pairs with `via` were already checked link by link."""
        topology = self.topology
        for source, target in topology.mesh_pairs(index):
            for relay in topology.relays_joining(source, target):
                legs = (source, relay), (relay, target)
                if all(leg in self._link_index for leg in legs):
                    self._report_conflict(f"{_direct_and_relayed(source, target, relay)} (meshes[{index}])", *legs)
                    return

    def _check_two_relays(self, relays_of: dict[str, list[str]]) -> None:
        """Report host pairs that declared legs connect through two relays.

        Sources with the same relays share one search. It reports one pair for each source and for each shared target,
        instead of all pairs.
        """
        targets_by_relay: dict[str, list[str]] = {}
        for link in self.links:
            if link.source in self._ids.relays:
                targets_by_relay.setdefault(link.source, []).append(link.target)
        sources_by_relays: dict[tuple[str, ...], list[str]] = {}
        for source, relays in relays_of.items():
            if len(relays) > 1:
                sources_by_relays.setdefault(tuple(sorted(relays)), []).append(source)
        for relay_set, sources in sources_by_relays.items():
            shared_targets = _find_shared_targets(relay_set, targets_by_relay)
            for source in sources:
                self._report_first_double_route([source], shared_targets)
            for shared in shared_targets:
                self._report_first_double_route(sources, [shared])

    def _report_first_double_route(self, sources: list[str], targets: list[_SharedTarget]) -> None:
        for source in sources:
            for target, relay, other in targets:
                if source != target:
                    legs = (source, relay), (relay, target), (source, other), (other, target)
                    self._report_conflict(_two_relays(source, target, relay, other), *legs)
                    return

    def _check_leg_policies(self, default: LinkPolicy) -> None:
        """Require that `via` links through one relay agree with each other and with their declared legs.

        Such links can share a leg, and a leg has only one policy (latency, loss and so on).
        """
        declared: dict[Pair, LinkPolicy] = {}
        for link in self.links:
            if link.via is None and (link.source in self._ids.relays or link.target in self._ids.relays):
                declared[link.source, link.target] = link.overrides.over(default)
        first_by_relay: dict[str, tuple[int, LinkPolicy]] = {}
        for link in self.links:
            if link.via is None:
                continue
            index = self._link_index[link.source, link.target]
            policy = link.overrides.over(default)
            first_index, first_policy = first_by_relay.setdefault(link.via, (index, policy))
            if first_policy != policy:
                self._complain_policy(index, first_index, link.via, _differing_field(first_policy, policy))
            for leg in (link.source, link.via), (link.via, link.target):
                if leg in declared and declared[leg] != policy:
                    earlier, later = sorted((index, self._link_index[leg]))
                    self._complain_policy(later, earlier, link.via, _differing_field(declared[leg], policy))

    def _complain_policy(self, index: int, other: int, relay: str, field: str) -> None:
        where = self._document.describe_entry("links", other, reported_at=("links", index))
        self._document.report_entry("links", index, field, f"legs made by via through {relay} must agree with {where}")

    # --- mutations ---------------------------------------------------------------------------------------------------

    def check_named(self, refs: tuple[LinkRef, ...], complain: Complain) -> None:
        """Report a reference to a leg or relayed pair that does not exist.

        A reference with a placeholder such as `@others` is not checked: it matches whichever links exist.
        """
        if not self._all_entries_valid():
            return
        for index, ref in enumerate(refs):
            is_named = not ref.source.startswith("@") and not ref.target.startswith("@")
            if is_named and not self.topology.legs_named(ref):
                complain(f"links[{index}]", f"no link or relayed route {ref.source} -> {ref.target}")

    def check_through(self, relay: str, source: str, target: str, complain: Complain) -> None:
        """Report a host pair that is not routed through the relay."""
        if self._all_entries_valid() and relay not in self.topology.relays_joining(source, target):
            complain("relay", f"{source} -> {target} is not routed through {relay}")


def _direct_and_relayed(source: str, target: str, relay: str) -> str:
    return f"{source} -> {target} has both a direct link and a relayed route through {relay}"


def _two_relays(source: str, target: str, relay: str, other: str) -> str:
    return f"{source} -> {target} is routed through two relays, {relay} and {other}"


def _differing_field(policy: LinkPolicy, other: LinkPolicy) -> str:
    return next(name for name in policy.__struct_fields__ if getattr(policy, name) != getattr(other, name))


def _find_shared_targets(relays: tuple[str, ...], targets_by_relay: dict[str, list[str]]) -> list[_SharedTarget]:
    first_relay_by_target: dict[str, str] = {}
    shared = []
    for relay in relays:
        for target in targets_by_relay.get(relay, ()):
            first_relay = first_relay_by_target.setdefault(target, relay)
            if first_relay != relay:
                shared.append(_SharedTarget(target, first_relay, relay))
    return shared
