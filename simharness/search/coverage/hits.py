"""Add up what the faults of a search have hit, by fault kind and target, and put it into words.

A *hit* is a fault that was applied and had an effect. Repairs are not hits. The totals come from
finished runs, so it makes no difference whether a list, a plan, a rule or the test chose a fault.
A fault may have several *targets*, and then counts once for each.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import zip_longest
from typing import Final

import msgspec

from simharness.search.faults.effects import Effects, LeaderChange
from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.simulator.scenario.fault_ends import target_of
from simharness.simulator.scenario.faults.network import Cut
from simharness.simulator.scenario.mutations import LinkMutation, Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.safe_repr import counted

_NETWORK: Final = "network"
"""The target of a fault that names no peer or relay."""
_MAX_DETAILED_LENGTH: Final = 100
"""If the targets of each kind make the summary longer than this, it lists kinds and targets separately."""
_MAX_LISTED: Final = 5


class KindHits(msgspec.Struct, kw_only=True):
    """The hits of one fault kind."""

    total: int = 0
    by_target: dict[str, int] = {}
    on_leader: int = 0
    """How many of them had the leader of that moment among their targets."""


class Leadership(msgspec.Struct, kw_only=True):
    """The leaders of the examples."""

    examples: int = 0
    """How many examples had a known or guessed leader. The others add no hit on it, and no change."""
    changes: int = 0
    is_guess: bool = False
    """Whether any of the leaders was guessed."""

    @property
    def subject(self) -> str:
        """What a report calls the leader."""
        return "the leader (a guess)" if self.is_guess else "the leader"


class Hits(msgspec.Struct, kw_only=True):
    """The totals of one search, as plain data that a pytest worker can send to the controller."""

    kinds: dict[str, KindHits] = {}
    """Each fault kind that was applied, even if it never had an effect."""
    leader: Leadership | None = None
    """None if no example had a known or guessed leader."""
    by_block: list[int] = []
    """The hits during each `world.faults` block, in the order in which a test enters its blocks."""

    def add(self, effects: Effects, scenario: Scenario) -> None:
        """Add a run whose `effects` have been counted."""
        for fault in effects.mutations:
            if not fault.is_end(scenario):
                self.kinds.setdefault(fault.kind, KindHits())
        faults = [fault for fault in effects.effective if not fault.is_end(scenario)]
        for fault in faults:
            self._add_hit(fault, _targets_of(fault, scenario), _leaders_at(fault.at_ns, effects.leaders))
        counts = [sum(fault.at_ns in block for fault in faults) for block in effects.blocks]
        self.by_block = [total + count for total, count in zip_longest(self.by_block, counts, fillvalue=0)]
        if effects.leaders:
            self.leader = self.leader or Leadership()
            self.leader.examples += 1
            self.leader.changes += len(effects.leaders) - len({change.group for change in effects.leaders})
            self.leader.is_guess |= any(change.is_guess for change in effects.leaders)

    def _add_hit(self, fault: Mutation, targets: Collection[str], leaders: Collection[str]) -> None:
        hits = self.kinds[fault.kind]
        hits.total += 1
        hits.on_leader += any(leader in targets for leader in leaders)
        for target in targets:
            hits.by_target[target] = hits.by_target.get(target, 0) + 1

    @property
    def by_kind(self) -> dict[str, int]:
        """The number of hits of each kind that has any, the most frequent first."""
        return _most_first({kind: hits.total for kind, hits in self.kinds.items() if hits.total})

    @property
    def by_target(self) -> dict[str, int]:
        """The number of hits on each target, the most frequent first."""
        return _most_first(sum((Counter(hits.by_target) for hits in self.kinds.values()), Counter[str]()))

    @property
    def on_leader(self) -> int:
        """The number of hits on the leader."""
        return sum(hits.on_leader for hits in self.kinds.values())

    def lines(self) -> list[str]:
        """Return a line about the hits if there are any, and a line about the leader if there was one."""
        lines = []
        if self.by_kind:
            lines.append(f"Hit: {self._describe_hits()}.")
        if self.leader is not None:
            changes = counted(self.leader.changes, "change")
            examples = counted(self.leader.examples, "example")
            lines.append(
                f"Hit {self.leader.subject}: {counted(self.on_leader, 'fault')} in {examples}, with {changes} of leader."
            )
        return lines

    def _describe_hits(self) -> str:
        if len(self.by_target) > 1:
            detailed = ", ".join(
                f"{kind} {total} ({_list_counts(_most_first(self.kinds[kind].by_target))})"
                for kind, total in self.by_kind.items()
            )
            if len(detailed) <= _MAX_DETAILED_LENGTH:
                return detailed
        return f"{_list_counts(self.by_kind)}; at {_list_counts(self.by_target)}"

    def table(self) -> list[list[str]]:
        """Return a heading, and a row for each kind with a column for each target. Without any hit, return no rows."""
        targets = sorted(self.by_target)
        if not targets:
            return []
        rows = [["fault", "hits", *targets]]
        if self.leader is not None:
            rows[0].append(self.leader.subject)
        for kind, hits in sorted(self.kinds.items()):
            counts = [hits.total, *(hits.by_target.get(target, 0) for target in targets)]
            if self.leader is not None:
                counts.append(hits.on_leader)
            rows.append([kind, *map(str, counts)])
        return rows

    def not_tried(self, allowed_kinds: Collection[str], exposed_peers: Collection[str]) -> Iterator[str]:
        """Yield a phrase for the kinds, peers and blocks without a hit, and for a leader without one."""
        if never_applied := [kind for kind in allowed_kinds if kind not in self.kinds]:
            yield ", ".join(never_applied)
        if without_effect := [kind for kind, hits in sorted(self.kinds.items()) if not hits.total]:
            yield f"{', '.join(without_effect)}, which had no effect"
        hit_targets = self.by_target
        # If no peer was hit at all, the kinds above explain that, or all faults hit the whole network.
        spared_peers = [f"`{peer}`" for peer in exposed_peers if peer not in hit_targets]
        if spared_peers and hit_targets.keys() - {_NETWORK}:
            yield f"faults at {_list_some(spared_peers)}"
        if self.leader is not None and not self.on_leader:
            yield f"faults at {self.leader.subject}"
        spared_blocks = [str(number) for number, count in enumerate(self.by_block, 1) if not count]
        if spared_blocks and any(self.by_block):
            yield f"faults with an effect in `world.faults` block {_list_some(spared_blocks)} of {len(self.by_block)}"


def _targets_of(fault: Mutation, scenario: Scenario) -> list[str]:
    """Return what a fault was aimed at. The test peer counts only if the fault names nothing else."""
    test_peer = None if scenario.test is None else driver_kind().peer
    for names in (_aim_of(fault), fault.peers_hit()):
        if targets := [name for name in dict.fromkeys(names) if name != test_peer]:
            return targets
    return list(fault.peers_hit()) or [_NETWORK]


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


def _most_first(counts: Mapping[str, int]) -> dict[str, int]:
    return {name: counts[name] for name in sorted(counts, key=lambda name: (-counts[name], name))}


def _list_counts(counts: Mapping[str, int]) -> str:
    return _list_some([f"{name} {count}" for name, count in counts.items()])


def _list_some(items: Sequence[str]) -> str:
    omitted = len(items) - _MAX_LISTED
    return ", ".join(items[:_MAX_LISTED]) + (f" and {omitted} more" if omitted > 0 else "")
