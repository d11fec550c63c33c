"""Rules about links, meshes and relayed routes (§5A, §8.2, rulings R12-R14, L14, L15, L18, N17).

This module only finds contradictory declarations. `model.topology` resolves links and routes.
"""

from functools import cached_property
from typing import Any

from simharness.simulator.scenario.links import LinkPolicy, LinkRef, RelayDecl
from simharness.simulator.scenario.scenario import LinkDecl, MeshDecl, PeerDecl, Scenario
from simharness.simulator.scenario.topology import Topology
from simharness.simulator.scenario_files.error_text import quote_text
from simharness.simulator.scenario_files.host_ids import DeclaredIds
from simharness.simulator.scenario_files.merged_tables import Document
from simharness.simulator.scenario_files.schema import Complain

Pair = tuple[str, str]


def mesh_size(shape: object, members: int) -> int:
    """Return the number of links in a mesh of `members` peers."""
    if shape == "full":
        return members * (members - 1)
    pairs = members if shape == "ring" and members > 2 else members - 1  # noqa: PLR2004  # two peers form one pair, not two
    return 2 * max(pairs, 0)


class Routes:
    """Collects links and meshes one by one, then checks them together."""

    def __init__(self, document: Document, names: DeclaredIds, default_link: LinkPolicy | None) -> None:
        self._document = document
        self._names = names
        self._default_link = default_link
        self.links: list[LinkDecl] = []
        self.meshes: list[MeshDecl] = []
        self._link_index: dict[Pair, int] = {}
        self._reported: dict[int, bool] = {}

    # --- one entry at a time -----------------------------------------------------------------------------------------

    def check_ends(self, values: dict[str, Any], index: int) -> bool:
        """Check both ends and the relay of one `[[links]]` entry, and that its pair is new."""
        source, target, via = values.get("source"), values.get("target"), values.get("via")
        if not isinstance(source, str) or not isinstance(target, str):
            return False
        complain = self._document.entry_complaints("links", index)
        if source == target:
            complain("to", f"a link joins two different ids; both are {quote_text(source)}")
            return False
        names = self._names
        ends = names.check_vertex(source, "from", complain) & names.check_vertex(target, "to", complain)
        if isinstance(via, str):
            return self._check_via(source, target, via, complain) and ends and self._check_new(source, target, index)
        if source in names.relays and target in names.relays:
            complain("to", "joins relay to relay; a route passes exactly one relay")
            return False
        return ends and self._check_new(source, target, index)

    def _check_via(self, source: str, target: str, via: str, complain: Complain) -> bool:
        for end in (source, target):
            if end in self._names.relays:
                complain("via", f"a link with via joins two peers; {quote_text(end)} is a relay")
                return False
        return self._names.check(via, "via", complain, "relay")

    def _check_new(self, source: str, target: str, index: int) -> bool:
        first = self._link_index.setdefault((source, target), index)
        if first == index:
            return True
        entries = self._document.entries("links")
        old, new = entries[first].get("via"), entries[index].get("via")
        where = self._document.describe_entry("links", first, reader=("links", index))
        if old == new:
            rule = f"duplicate link; {source} -> {target} is declared at {where}"
        elif old is None or new is None:
            rule = f"{source} -> {target} has both a direct link and a relayed route, see {where}"
        else:
            rule = f"{source} -> {target} is routed through two relays, see {where}"
        self._document.at_entry("links", index, "from", rule)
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

    def _complete(self) -> bool:
        """Tell whether every entry was valid. If not, an invalid entry may contain a leg that seems to be missing."""
        doubtful = not self._names.complete or not {"links", "meshes"}.isdisjoint(self._document.doubtful)
        entries = self._document.entries
        return not doubtful and (len(self.links), len(self.meshes)) == (len(entries("links")), len(entries("meshes")))

    @cached_property
    def topology(self) -> Topology:
        """The topology of the valid links and meshes. Read it after all of them were added."""
        peers = tuple(PeerDecl(id=name, kind="", initial_state="", kind_config={}) for name in self._names.peers)
        relays = tuple(
            RelayDecl(id=name, ingress_capacity_bps=1, egress_capacity_bps_per_link=1, queue_depth_bytes=0)
            for name in self._names.relays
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
        """Report every host pair with two routes, and leg policies that differ."""
        if not self._names.relays:
            return
        hosts, legs = self._names.peers, self._relay_legs()
        for link in self.links:
            if link.via is not None or (legs and link.source in hosts and link.target in hosts):
                self._check_pair(link)
        if legs:
            for index in range(len(self.meshes)):
                self._check_mesh(index)
        self._check_two_relays(legs)
        if self._default_link is not None:
            self._check_leg_policies(self._default_link)

    def _relay_legs(self) -> dict[str, list[str]]:
        """Return the relays that each host has a declared leg to."""
        relays_of: dict[str, list[str]] = {}
        for link in self.links:
            if link.target in self._names.relays:
                relays_of.setdefault(link.source, []).append(link.target)
        return relays_of

    def _report(self, rule: str, *legs: Pair) -> None:
        """Report a contradiction at the link that was declared last, and only once for each link."""
        index = max(self._link_index[leg] for leg in legs if leg in self._link_index)
        if index not in self._reported:
            self._reported[index] = True
            self._document.at_entry("links", index, "from", rule)

    def _check_pair(self, link: LinkDecl) -> None:
        source, target = pair = link.source, link.target
        topology = self.topology
        if link.via is not None and topology.direct(source, target) is not None:
            self._report(_direct_and_relayed(source, target, link.via), pair)
            return
        others = [relay for relay in topology.relays_joining(source, target) if relay != link.via]
        if others:
            relay = others[0]
            rule = (
                _direct_and_relayed(source, target, relay)
                if link.via is None
                else _two_relays(source, target, link.via, relay)
            )
            self._report(rule, pair, (source, relay), (relay, target))

    def _check_mesh(self, index: int) -> None:
        """Report the first pair of a mesh that declared legs also connect. Pairs with `via` were already checked link by link."""
        topology = self.topology
        for source, target in topology.mesh_pairs(index):
            for relay in topology.relays_joining(source, target):
                legs = (source, relay), (relay, target)
                if all(leg in self._link_index for leg in legs):
                    self._report(f"{_direct_and_relayed(source, target, relay)} (meshes[{index}])", *legs)
                    return

    def _check_two_relays(self, relays_of: dict[str, list[str]]) -> None:
        """Report host pairs that declared legs connect through two relays.

        Sources with the same relays share one search. Each source and each target is reported only once. So the cost is linear in
        the number of legs.
        """
        out: dict[str, list[str]] = {}
        for link in self.links:
            if link.source in self._names.relays:
                out.setdefault(link.source, []).append(link.target)
        groups: dict[tuple[str, ...], list[str]] = {}
        for source, relays in relays_of.items():
            if len(relays) > 1:
                groups.setdefault(tuple(sorted(relays)), []).append(source)
        for key, sources in groups.items():
            reached = _reached_twice(key, out)
            for source in sources:
                self._report_two_relays(next(((source, *route) for route in reached if route[0] != source), None))
            for route in reached:
                self._report_two_relays(next(((source, *route) for source in sources if source != route[0]), None))

    def _report_two_relays(self, route: tuple[str, str, str, str] | None) -> None:
        if route is not None:
            source, target, relay, other = route
            legs = (source, relay), (relay, target), (source, other), (other, target)
            self._report(_two_relays(source, target, relay, other), *legs)

    def _check_leg_policies(self, default: LinkPolicy) -> None:
        """Report `via` links that give one leg different policies, or another policy than the declared leg (ruling R14)."""
        first: dict[str, tuple[int, LinkPolicy]] = {}
        declared = {
            (link.source, link.target): link.overrides.over(default)
            for link in self.links
            if link.via is None and (link.source in self._names.relays or link.target in self._names.relays)
        }
        for link in self.links:
            if link.via is None:
                continue
            index, policy = self._link_index[link.source, link.target], link.overrides.over(default)
            seen_at, seen = first.setdefault(link.via, (index, policy))
            if seen != policy:
                self._complain_policy(index, seen_at, link.via, _differing_field(seen, policy))
            for leg in (link.source, link.via), (link.via, link.target):
                if leg in declared and declared[leg] != policy:
                    early, late = sorted((index, self._link_index[leg]))
                    self._complain_policy(late, early, link.via, _differing_field(declared[leg], policy))

    def _complain_policy(self, index: int, other: int, relay: str, field: str) -> None:
        where = self._document.describe_entry("links", other, reader=("links", index))
        self._document.at_entry("links", index, field, f"legs made by via through {relay} must agree with {where}")

    # --- mutations ---------------------------------------------------------------------------------------------------

    def check_named(self, refs: tuple[LinkRef, ...], complain: Complain) -> None:
        """Report a reference to a leg or relayed pair that does not exist (ruling N17).

        A fault after an event may hit the links to `@others`; it hits those that exist.
        """
        if not self._complete():
            return
        for index, ref in enumerate(refs):
            is_named = not ref.source.startswith("@") and not ref.target.startswith("@")
            if is_named and not self.topology.legs_named(ref):
                complain(f"links[{index}]", f"no link or relayed route {ref.source} -> {ref.target}")

    def check_through(self, relay: str, source: str, target: str, complain: Complain) -> None:
        """Report a host pair that is not routed through the relay (ruling L14)."""
        if self._complete() and relay not in self.topology.relays_joining(source, target):
            complain("relay", f"{source} -> {target} is not routed through {relay}")


def _direct_and_relayed(source: str, target: str, relay: str) -> str:
    return f"{source} -> {target} has both a direct link and a relayed route through {relay}"


def _two_relays(source: str, target: str, relay: str, other: str) -> str:
    return f"{source} -> {target} is routed through two relays, {relay} and {other}"


def _differing_field(policy: LinkPolicy, other: LinkPolicy) -> str:
    return next(name for name in policy.__struct_fields__ if getattr(policy, name) != getattr(other, name))


def _reached_twice(relays: tuple[str, ...], out: dict[str, list[str]]) -> list[tuple[str, str, str]]:
    """Return (target, relay, other relay) for each target that two of the relays lead to."""
    first: dict[str, str] = {}
    twice: list[tuple[str, str, str]] = []
    for relay in relays:
        for target in out.get(relay, ()):
            earlier = first.setdefault(target, relay)
            if earlier != relay:
                twice.append((target, earlier, relay))
    return twice
