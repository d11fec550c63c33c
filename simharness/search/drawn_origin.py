"""Shrinks the failing example of a test to one that the test could have drawn (ruling K11).

Hypothesis' shrinker cannot keep a fault in place when an earlier one is removed, so it needs many more runs than ours. Peers,
settings, links and the numbers of faults come from the property's own strategies, which run again with other choices. So they are
valid for any strategy, however it is written.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from itertools import islice, starmap
from operator import attrgetter
from typing import Any, Final

from hypothesis import strategies as st
from msgspec import structs

from simharness.search.declared_assertions import Declared, bound, deadline_ns
from simharness.search.draws._hypothesis import Draws, draw_from, encode_choices, shrink_choices
from simharness.search.draws.numbers import POOL
from simharness.search.example.step import Replayed
from simharness.search.faults.allowed import Faults
from simharness.search.faults.kinds import FAULTS
from simharness.search.faults.state import FaultState
from simharness.search.service_rules.long_faults import timeout_ns
from simharness.search.shrink import passes
from simharness.search.shrink.origin import Candidate, Choices, Origin, Provenance
from simharness.simulator.checks.templates import Facts
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import kinds_of
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import (
    DuplicateBurst,
    Mutation,
    PeerKill,
    RelayCapacityChange,
    Restart,
    Stall,
    Triggered,
    kind_of,
    mutation_of,
)
from simharness.simulator.scenario.scenario import Scenario, ShrinkLimits, faults_of
from simharness.support.units import NS_PER_MS

_NUMBERS: Final = {
    "duration_ns": "duration_ms",
    "delay_ns": "duration_ms",
    "down_ns": "down_ms",
    "gap_ns": "down_ms",
    "floor_ns": "floor_ms",
    "factor_x100": "factor_x100",
    "prob_ppm": "loss_ppm",
    "drift_ppm": "drift_ppm",
}
"""The fields of faults that may become smaller, each with the strategy of `Faults` that draws it."""
_OWN_NUMBERS: Final[dict[tuple[type, str], str]] = {
    (DuplicateBurst, "prob_ppm"): "duplicate_ppm",
    (Stall, "prob_ppm"): "stall_ppm",
    (Stall, "delay_ns"): "stall_ms",
}
"""The faults that draw such a field with another strategy."""


@dataclass(frozen=True, kw_only=True)
class DrawnOrigin(Origin):
    """A strategy of base scenarios, and rules that inject faults. The times of these faults and the quiet phase do not change.

    The faults of a base belong together. They change only when the base is drawn again.
    """

    scenarios: st.SearchStrategy[Scenario]
    declared: tuple[Declared, ...]
    choices: Choices
    base: Scenario
    faults: Faults
    """Its `kinds` are those that only the built-in rules have injected. Each of those rules could have been left out."""
    is_whole: bool
    """Whether an example lasts as long as its base says."""
    quiet_from_ns: int | None = None
    injected: tuple[Mutation, ...] = ()
    """The mutations that the steps have injected."""

    def start(self, scenario: Scenario) -> Scenario:
        """Allow to remove every fault of the rules. Add the rest of the base, if the example has ended at its failure."""
        whole = self._on_base(scenario, self.base, self._of_rules(scenario))
        return structs.replace(whole, shrink=ShrinkLimits(faults=self.faults.kinds))

    def _of_rules(self, scenario: Scenario) -> list[Mutation | Triggered]:
        """Return the faults that are not from the base or from a user's step."""
        injected = list(faults_of(scenario))
        for fault in (*faults_of(self.base), *self.injected):
            if fault in injected:
                injected.remove(fault)
        return injected

    def _on_base(self, scenario: Scenario, base: Scenario, injected: Sequence[Mutation | Triggered]) -> Scenario:
        """Return a base with the faults of rules, and with the snapshots and the assertions of a scenario."""
        mutations = sorted(
            [fault for fault in (*base.mutations, *injected) if not isinstance(fault, Triggered)],
            key=attrgetter("at_ns"),
        )
        triggered = [fault for fault in (*base.triggered, *injected) if isinstance(fault, Triggered)]
        end_ns = timeout_ns(base, triggered) if self.is_whole and self.quiet_from_ns is None else scenario.duration_ns
        end_ns = max([end_ns, *[mutation.at_ns for mutation in mutations]])
        facts = Facts(scenario=base, end_ns=end_ns, quiet_from_ns=self.quiet_from_ns, mutations=tuple(mutations))
        end_ns = max([end_ns, *map(deadline_ns, bound(self.declared, facts))])
        of_rules = [snapshot for snapshot in scenario.snapshots if snapshot not in self.base.snapshots]
        return structs.replace(
            base,
            name=scenario.name,
            duration_ns=end_ns,
            mutations=tuple(mutations),
            triggered=tuple(triggered),
            snapshots=tuple([snapshot for snapshot in (*base.snapshots, *of_rules) if snapshot.at_ns <= end_ns]),
            assertions=scenario.assertions,
            shrink=scenario.shrink,
        )

    def assertions(self, scenario: Scenario) -> tuple[Assertion, ...]:
        """Return the assertions that the property has for a scenario."""
        end_ns, mutations = scenario.duration_ns, scenario.mutations
        facts = Facts(scenario=self.base, end_ns=end_ns, quiet_from_ns=self.quiet_from_ns, mutations=mutations)
        return bound(self.declared, facts)

    def completed(self, scenario: Scenario, draws: Draws | None = None) -> Iterator[Candidate]:
        """Yield the scenario unchanged. Only the steps of a machine add commands and faults."""
        del draws
        yield Candidate(scenario, self)

    def replayed_in(self, scenario: Scenario) -> Replayed | None:
        """Return None: only a machine has steps to run for a report."""
        del scenario
        return None

    def shrink_values(self, scenario: Scenario, accept: Callable[[Candidate], bool]) -> None:
        """Let Hypothesis shrink the choices of the base and of all steps together, so that equal values stay equal."""
        is_first = True

        def fails(draws: Draws, is_simpler: Callable[[], bool]) -> bool:
            nonlocal is_first
            was_first, is_first = is_first, False
            try:
                base, used = draws.with_choices(self.scenarios) if self.choices else (self.base, ())
            except Exception:  # noqa: BLE001  # the code of a strategy may raise anything
                return False
            for moved, origin in islice(self._moved(scenario, base, used), 1):
                for candidate in origin.completed(moved, draws):
                    return was_first or (is_simpler() and any(map(accept, _with_earlier_faults(candidate))))
            return False

        shrink_choices((*self.choices, *[choice for step in self.steps for choice in step.choices]), fails)

    def provenance(self, scenario: Scenario) -> Provenance:
        """Return what a later session needs to draw a scenario again."""
        del scenario
        return Provenance(choices=encode_choices(self.choices))

    def with_limits(self, scenario: Scenario) -> Scenario:
        """Allow to remove the kinds of faults that no assertion is made from. A file cannot make its assertions again."""
        injected, claimed = faults_of(scenario), [kind_of(assertion) for assertion in scenario.assertions]
        before = [assertion for assertion in self.assertions(scenario) if kind_of(assertion) in claimed]
        allowed: dict[str, bool] = {}
        for fault in passes.faults_with_ends(scenario):
            kind = kind_of(mutation_of(injected[fault[0]]))
            left = tuple([mutation for index, mutation in enumerate(scenario.mutations) if index not in fault])
            after = self.assertions(structs.replace(scenario, mutations=left))
            allowed[kind] = allowed.get(
                kind, kind in self.faults.kinds and kind not in map(kind_of, self.injected)
            ) and all(claim in after for claim in before)
        return structs.replace(scenario, shrink=ShrinkLimits(faults=tuple(filter(allowed.get, allowed))))

    def redrawn(self, scenario: Scenario, choices: Choices) -> Iterator[Candidate]:
        """Yield the faults of a scenario on the base of other choices."""
        for base, used in draw_from(self.scenarios, choices):
            yield from starmap(Candidate, self._moved(scenario, base, used))

    def _moved(self, scenario: Scenario, base: Scenario, choices: Choices) -> Iterator[tuple[Scenario, "DrawnOrigin"]]:
        if self.quiet_from_ns is not None and _timing(base) != _timing(self.base):
            return  # the quiet phase would begin at another time
        injected = self._of_rules(scenario)
        for ids in self._renamings(scenario, injected, base):
            moved = self._on_base(scenario, base, passes.rename_peers(injected, ids))
            if not injected or self._is_possible(moved):
                yield _without_idle_ends(moved, faults_of(base)), replace(self, choices=choices, base=base)

    def _renamings(
        self, scenario: Scenario, injected: Sequence[Mutation | Triggered], base: Scenario
    ) -> list[dict[str, str | None]]:
        """Return ways to give the faults of a scenario to the peers of a base.

        A peer takes the place of one that has its kind and that faults may hit alike. Either the first peers stay, or those
        that the most faults name.
        """
        named = {
            peer.id: len(injected) - len(passes.rename_peers(injected, {peer.id: None})) for peer in scenario.peers
        }
        old, new = self._roles(scenario), self._roles(base)
        if [(role, len(ids)) for role, ids in new.items() if len(ids) > len(old.get(role, ()))]:
            return []  # a cut of all peers, say, would miss the additional ones
        ways: list[dict[str, str | None]] = []
        for rank in (lambda _: 0, lambda peer: -named[peer]):
            ids: dict[str, str | None] = dict.fromkeys(named)
            for role, peers in new.items():
                staying = sorted(old[role], key=rank)[: len(peers)]
                ids |= zip(sorted(staying, key=old[role].index), peers, strict=True)
            ways += [] if ids in ways else [ids]
        return ways

    def _roles(self, scenario: Scenario) -> dict[tuple[str, bool], list[str]]:
        roles: dict[tuple[str, bool], list[str]] = {}
        for peer in scenario.peers:
            roles.setdefault((peer.kind, peer.id in self.faults.peers), []).append(peer.id)
        return roles

    def _is_possible(self, scenario: Scenario) -> bool:
        """Tell whether the rules could inject the faults of a scenario. The loader checks that their targets exist."""
        if scenario.relays != self.base.relays and RelayCapacityChange in map(type, scenario.mutations):
            return False  # the end of such a fault restores the capacities of the old relay
        if self.faults.peers and not any({peer.id, peer.kind} & {*self.faults.peers} for peer in scenario.peers):
            return False
        state = FaultState(scenario, kinds_of(scenario, KINDS), self.faults.peers)
        for mutation in scenario.mutations:
            if isinstance(mutation, PeerKill) and not FAULTS[kind_of(mutation)].possible(state):
                return False
            state.follow(mutation)
        return True

    def milder(self, scenario: Scenario) -> Iterator[Scenario]:
        """Yield the scenario with one fault that has a smaller drawn number, or one link or peer, or an earlier event."""
        injected = faults_of(scenario)
        for index, entry in enumerate(injected):
            for mutation in self._milder(mutation_of(entry)):
                changed = structs.replace(entry, mutation=mutation) if isinstance(entry, Triggered) else mutation
                yield passes.with_mutations(scenario, [*injected[:index], changed, *injected[index + 1 :]])
        for nth in passes.event_numbers(scenario):
            for earlier in dict.fromkeys((1, (nth + 1) // 2, max(1, nth - 1))):
                yield passes.after_events(scenario, {nth: earlier})

    def _milder(self, fault: Any) -> Iterator[Mutation]:
        if kind_of(fault) not in self.faults.kinds or fault.is_end(self.base):
            return
        exposed = FaultState(self.base, kinds_of(self.base, KINDS), self.faults.peers).exposed
        for link in getattr(fault, "links", ()):
            if link.source in exposed or link.source.startswith("@"):
                yield structs.replace(fault, links=(link,))
        if isinstance(fault, Restart):
            yield from (structs.replace(fault, peers=(peer,), gap_ns=0) for peer in fault.peers)
        for field in filter(fault.__struct_fields__.__contains__, _NUMBERS):
            name = _OWN_NUMBERS.get((type(fault), field), _NUMBERS[field])
            values = [
                value * (NS_PER_MS if name.endswith("_ms") else 1) for value in _values(getattr(self.faults, name))
            ]
            smaller = [value for value in values if abs(value) < abs(getattr(fault, field) or 0)]
            for value in dict.fromkeys(smaller and (smaller[0], smaller[len(smaller) // 2], smaller[-1])):
                yield structs.replace(fault, **{field: value})


@cache
def _values(numbers: st.SearchStrategy[int]) -> list[int]:
    """Return the numbers that a strategy draws with the fewest choices, the smallest first. Ours draw round numbers so."""
    drawn = {value: len(used) for choice in range(POOL) for value, used in draw_from(numbers, (choice,))}
    return sorted([value for value in drawn if drawn[value] == min(drawn.values())], key=abs)


def _with_earlier_faults(candidate: Candidate) -> Iterator[Candidate]:
    """Yield a candidate with simpler values. A service test may then visit its sites less often, so also try the first visits."""
    yield candidate
    scenario = candidate.scenario
    if scenario.test is not None:
        # A stall that follows the first reply is too late for the first request.
        has_stall = any(isinstance(entry.mutation, Stall) for entry in scenario.triggered)
        earlier = next(passes.after_requests(scenario), scenario) if has_stall else scenario
        yield candidate._replace(scenario=passes.at_first_visits(earlier))


def _timing(base: Scenario) -> tuple[int, ...]:
    return base.duration_ns, *[mutation.over_ns() for mutation in base.mutations]


def _without_idle_ends(scenario: Scenario, kept: Collection[Mutation | Triggered]) -> Scenario:
    """Remove the ends whose fault has gone with its peer."""
    injected = faults_of(scenario)
    firsts = [(injected[fault[0]], fault) for fault in passes.faults_with_ends(scenario)]
    idle = [fault for first, fault in firsts if first not in kept and mutation_of(first).is_end(scenario)]
    return passes.without(scenario, idle)
