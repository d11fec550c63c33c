"""What a property could have drawn in place of a failing example. The shrinker takes its candidates from here (ruling K11).

Peers, settings, links and the numbers of faults come from the property's own strategies, which are run again with other choices.
So they are valid for any strategy, however it is written.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cache
from inspect import signature
from typing import Any, Final, TypeVar

from hypothesis import strategies as st
from hypothesis.control import BuildContext
from hypothesis.errors import StopTest
from hypothesis.internal.conjecture.data import ConjectureData
from msgspec import structs

from simharness.checks.templates import Facts
from simharness.model.assertions import Assertion
from simharness.model.fault_ends import is_end
from simharness.model.mutations import (
    DuplicateBurst,
    Mutation,
    PeerKill,
    RelayCapacityChange,
    Restart,
    Triggered,
    kind_of,
    mutation_of,
)
from simharness.model.scenario import Scenario, ShrinkLimits, faults_of
from simharness.model.units import NS_PER_MS, U64_MAX
from simharness.properties.declared_assertions import Declared, bound
from simharness.properties.fault_state import FaultState
from simharness.properties.faults import FAULTS, Swarm
from simharness.properties.number_strategies import POOL
from simharness.properties.spaces import Space, template_facts
from simharness.registry import KINDS
from simharness.run import kinds_of
from simharness.shrink import passes
from simharness.shrink.origin import Candidate, Choices, Origin

_T = TypeVar("_T")

_PADDING: Final = (0,) * 256
"""Choices for a strategy that asks for more than before. Hypothesis replaces one that does not fit by the simplest."""
_CONTEXT: Final[dict[str, Any]] = {"wrapped_test": None} if "wrapped_test" in signature(BuildContext).parameters else {}
"""Only newer versions of Hypothesis have this argument."""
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
"""The fields of faults that may become smaller, each with the strategy of `Swarm` that draws it."""


def draw_from(strategy: st.SearchStrategy[_T], choices: Choices) -> Iterator[tuple[_T, Choices]]:
    """Yield what a strategy draws with some choices, and the choices that it used. Yield nothing if it rejects them."""
    data = ConjectureData.for_choices((*choices, *_PADDING))
    try:
        with BuildContext(data, **_CONTEXT):
            value = data.draw(strategy)
    except (StopTest, Exception):  # noqa: BLE001  # `assume` and filters raise, and so may the code of the strategy
        return
    yield value, tuple(data.choices)


@dataclass(frozen=True, kw_only=True)
class SpaceOrigin(Origin):
    """A strategy of whole scenarios. Its faults belong together, so none may be removed or changed by itself."""

    scenarios: st.SearchStrategy[Scenario]
    declared: tuple[Declared, ...]
    choices: Choices

    def start(self, scenario: Scenario) -> Scenario:
        """Return the whole scenario. The example may have ended at its failure."""
        return next((whole for whole, _ in self.redrawn(scenario, self.choices)), self.with_limits(scenario))

    def redrawn(self, scenario: Scenario, choices: Choices) -> Iterator[Candidate]:
        """Yield the scenario of other choices."""
        for drawn, used in draw_from(self.scenarios, choices):
            whole = structs.replace(drawn, name=scenario.name, assertions=self.assertions(drawn))
            yield Candidate(self.with_limits(whole), replace(self, choices=used))

    def assertions(self, scenario: Scenario) -> tuple[Assertion, ...]:
        """Return the assertions of the space for a scenario."""
        return bound(self.declared, template_facts(scenario))

    def with_limits(self, scenario: Scenario) -> Scenario:
        """Allow nothing."""
        return structs.replace(scenario, shrink=ShrinkLimits(faults=()))


def origin_of_seed(space: Space, seed: int) -> SpaceOrigin:
    """Return the origin of `space.scenario(seed)`. Its choices are the index of each number that can vary, and the seed."""
    numbers = space.numbers_of(seed)
    varying = {name: values for name, values in space.numbers.items() if len(values) > 1}

    @st.composite
    def scenarios(draw: st.DrawFn) -> Scenario:
        drawn = {name: values[draw(st.integers(0, len(values) - 1))] for name, values in varying.items()}
        return space.base({**numbers, **drawn}, draw(st.integers(0, U64_MAX)))

    choices = (*[values.index(numbers[name]) for name, values in varying.items()], seed)
    return SpaceOrigin(scenarios=scenarios(), declared=space.assertions, choices=choices)


@dataclass(frozen=True, kw_only=True)
class MachineOrigin(Origin):
    """A strategy of base scenarios, and rules that inject faults. Times and the quiet phase stay as they are."""

    scenarios: st.SearchStrategy[Scenario]
    declared: tuple[Declared, ...]
    choices: Choices
    base: Scenario
    faults: Swarm
    """Its `kinds` are those that only the built-in rules have injected. Each of those rules could have been left out."""
    quiet_from_ns: int | None

    def start(self, scenario: Scenario) -> Scenario:
        """Allow to remove every fault of the rules."""
        return structs.replace(scenario, shrink=ShrinkLimits(faults=self.faults.kinds))

    def assertions(self, scenario: Scenario) -> tuple[Assertion, ...]:
        """Return the assertions that the property has for a scenario."""
        end_ns, mutations = scenario.duration_ns, scenario.mutations
        facts = Facts(scenario=self.base, end_ns=end_ns, quiet_from_ns=self.quiet_from_ns, mutations=mutations)
        return bound(self.declared, facts)

    def with_limits(self, scenario: Scenario) -> Scenario:
        """Allow to remove the kinds of faults that no assertion is made from. A file cannot make its assertions again."""
        injected, claimed = faults_of(scenario), [kind_of(assertion) for assertion in scenario.assertions]
        before = [assertion for assertion in self.assertions(scenario) if kind_of(assertion) in claimed]
        allowed: dict[str, bool] = {}
        for fault in passes.faults_with_ends(scenario):
            kind = kind_of(mutation_of(injected[fault[0]]))
            left = tuple([mutation for index, mutation in enumerate(scenario.mutations) if index not in fault])
            after = self.assertions(structs.replace(scenario, mutations=left))
            allowed[kind] = allowed.get(kind, kind in self.faults.kinds) and all(claim in after for claim in before)
        return structs.replace(scenario, shrink=ShrinkLimits(faults=tuple(filter(allowed.get, allowed))))

    def redrawn(self, scenario: Scenario, choices: Choices) -> Iterator[Candidate]:
        """Yield the faults of a scenario on the base of other choices."""
        own = [snapshot for snapshot in scenario.snapshots if snapshot not in self.base.snapshots]
        for base, used in draw_from(self.scenarios, choices):
            declared = [snapshot for snapshot in base.snapshots if snapshot.at_ns <= scenario.duration_ns]
            kept = {field: getattr(scenario, field) for field in ("name", "duration_ns", "assertions", "shrink")}
            empty = structs.replace(base, snapshots=(*declared, *own), **kept)
            for ids in self._renamings(scenario, base):
                moved = passes.with_mutations(empty, passes.renamed(faults_of(scenario), ids))
                if self._is_possible(moved):
                    yield Candidate(_without_idle_ends(moved), replace(self, choices=used, base=base))

    def _renamings(self, scenario: Scenario, base: Scenario) -> list[dict[str, str | None]]:
        """Return ways to give the faults of a scenario to the peers of a base.

        A peer takes the place of one that has its kind and that faults may hit alike. Either the first peers stay, or those
        that the most faults name.
        """
        injected = faults_of(scenario)
        named = {peer.id: len(injected) - len(passes.renamed(injected, {peer.id: None})) for peer in scenario.peers}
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
        if kind_of(fault) not in self.faults.kinds or is_end(fault, self.base):
            return
        exposed = FaultState(self.base, kinds_of(self.base, KINDS), self.faults.peers).exposed
        for link in getattr(fault, "links", ()):
            if link.source in exposed or link.source.startswith("@"):
                yield structs.replace(fault, links=(link,))
        if isinstance(fault, Restart):
            yield from (structs.replace(fault, peers=(peer,), gap_ns=0) for peer in fault.peers)
        for field in filter(fault.__struct_fields__.__contains__, _NUMBERS):
            name = "duplicate_ppm" if (type(fault), field) == (DuplicateBurst, "prob_ppm") else _NUMBERS[field]
            values = [
                value * (NS_PER_MS if name.endswith("_ms") else 1) for value in _values(getattr(self.faults, name))
            ]
            smaller = [value for value in values if abs(value) < abs(getattr(fault, field))]
            for value in dict.fromkeys(smaller and (smaller[0], smaller[len(smaller) // 2], smaller[-1])):
                yield structs.replace(fault, **{field: value})


@cache
def _values(numbers: st.SearchStrategy[int]) -> list[int]:
    """Return the numbers that a strategy draws with the fewest choices, the smallest first. Ours draw round numbers so."""
    drawn = {value: len(used) for choice in range(POOL) for value, used in draw_from(numbers, (choice,))}
    return sorted([value for value in drawn if drawn[value] == min(drawn.values())], key=abs)


def _without_idle_ends(scenario: Scenario) -> Scenario:
    """Remove the ends whose fault has gone with its peer."""
    injected = faults_of(scenario)
    idle = [fault for fault in passes.faults_with_ends(scenario) if is_end(mutation_of(injected[fault[0]]), scenario)]
    return passes.without(scenario, idle)
