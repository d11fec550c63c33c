"""Add up what the faults of a search have hit, by fault kind and target.

A *hit* is a fault that was applied and had an effect. Repairs are not hits. The totals come from
finished runs, so it makes no difference whether a list, a plan, a rule or the test chose a fault.
A fault may have several *targets*, and then counts once for each. `report/coverage_text.py` words the totals.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from itertools import zip_longest
from typing import Final

import msgspec

from simharness.search.faults.effects import Effects, LeaderChange
from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.simulator.scenario.fault_ends import target_of
from simharness.simulator.scenario.faults.network import Cut
from simharness.simulator.scenario.mutations import LinkMutation, Mutation
from simharness.simulator.scenario.scenario import Scenario

NETWORK: Final = "network"
"""The target of a fault that names no peer or relay."""


class KindHits(msgspec.Struct, kw_only=True):
    """The hits of one fault kind."""

    total: int = 0
    by_target: dict[str, int] = {}
    on_leader: int = 0
    """How many of them had the leader of that moment among their targets."""


class Leadership(msgspec.Struct, kw_only=True):
    """The leaders that a test or a preset has named. A guess only aims faults: the protocol may have no leader at all."""

    examples: int = 0
    """How many examples had a leader. The others add no hit on it, and no change."""
    changes: int = 0
    is_guess: bool = False
    """Always false. It is part of the format of `--sim-json`."""


class Hits(msgspec.Struct, kw_only=True):
    """The totals of one search, as plain data that a pytest worker can send to the controller."""

    kinds: dict[str, KindHits] = {}
    """Each fault kind that was applied, even if it never had an effect."""
    leader: Leadership | None = None
    """None if no example had a named leader."""
    by_block: list[int] = []
    """The hits during each `world.faults` block, in the order in which a test enters its blocks."""

    def add(self, effects: Effects, scenario: Scenario) -> None:
        """Add a run whose `effects` have been counted."""
        for fault in effects.mutations:
            if not fault.is_end(scenario):
                self.kinds.setdefault(fault.kind, KindHits())
        faults = [fault for fault in effects.effective if not fault.is_end(scenario)]
        leaders = [change for change in effects.leaders if not change.is_guess]
        for fault in faults:
            self._add_hit(fault, _targets_of(fault, scenario), _leaders_at(fault.at_ns, leaders))
        counts = [sum(fault.at_ns in block for fault in faults) for block in effects.blocks]
        self.by_block = [total + count for total, count in zip_longest(self.by_block, counts, fillvalue=0)]
        if leaders:
            self.leader = self.leader or Leadership()
            self.leader.examples += 1
            self.leader.changes += len(leaders) - len({change.group for change in leaders})

    def _add_hit(self, fault: Mutation, targets: Collection[str], leaders: Collection[str]) -> None:
        hits = self.kinds[fault.kind]
        hits.total += 1
        hits.on_leader += any(leader in targets for leader in leaders)
        for target in targets:
            hits.by_target[target] = hits.by_target.get(target, 0) + 1

    @property
    def by_kind(self) -> dict[str, int]:
        """The number of hits of each kind that has any."""
        return {kind: hits.total for kind, hits in self.kinds.items() if hits.total}

    @property
    def by_target(self) -> Counter[str]:
        """The number of hits on each target."""
        return sum((Counter(hits.by_target) for hits in self.kinds.values()), Counter[str]())

    @property
    def on_leader(self) -> int:
        """The number of hits on the leader."""
        return sum(hits.on_leader for hits in self.kinds.values())


def _targets_of(fault: Mutation, scenario: Scenario) -> list[str]:
    """Return what a fault was aimed at. The test peer counts only if the fault names nothing else."""
    test_peer = None if scenario.test is None else driver_kind().peer
    for names in (_aim_of(fault), fault.peers_hit()):
        if targets := [name for name in dict.fromkeys(names) if name != test_peer]:
            return targets
    return list(fault.peers_hit()) or [NETWORK]


def _aim_of(fault: Mutation) -> Sequence[str]:
    """Return the first side of a cut, the ends that the links of a link fault share, or the single peer or relay."""
    if isinstance(fault, Cut):
        return fault.peers_a
    if isinstance(fault, LinkMutation):
        first, *others = [(link.source, link.target) for link in fault.links]
        return [end for end in first if all(end in ends for ends in others)]
    target = target_of(fault)
    return () if target is None else (target,)


def _leaders_at(at_ns: int, leaders: Sequence[LeaderChange]) -> Collection[str]:
    return {change.group: change.peer for change in leaders if change.at_ns <= at_ns}.values()
