"""Offer the shrinker only scenarios that the failing test could have generated itself.

Correct code may fail in any other scenario, for example with fewer peers than the test ever
draws. `DrawnOrigin` implements the `Origin` interface of `shrink/origin.py` for generated examples,
which consist of two parts:

- The *base* is the scenario that the test's strategy drew: peers, links, and perhaps some faults.
  To simplify it, we rerun the strategy with simpler *choices* (Hypothesis' random decisions), so
  the result is valid for any strategy.
- The *rule faults* were injected during the run by the built-in fault rules. We edit these
  directly. Hypothesis' shrinker would need many more runs, because it cannot keep a fault in
  place while removing an earlier fault.

The *quiet phase* is the fault-free end of a run, in which the system must recover.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from itertools import islice, starmap
from operator import attrgetter
from typing import Any, Final

from hypothesis import strategies as st
from msgspec import structs

from simharness.search.declared_assertions import Declared, bind_assertions, deadline_ns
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

_STRATEGY_BY_FIELD: Final = {
    "duration_ns": "duration_ms",
    "delay_ns": "duration_ms",
    "down_ns": "down_ms",
    "gap_ns": "down_ms",
    "floor_ns": "floor_ms",
    "factor_x100": "factor_x100",
    "prob_ppm": "loss_ppm",
    "drift_ppm": "drift_ppm",
}
"""Maps each shrinkable field of a fault to the attribute of `Faults` that holds its strategy."""
_STRATEGY_EXCEPTIONS: Final[dict[tuple[type, str], str]] = {
    (DuplicateBurst, "prob_ppm"): "duplicate_ppm",
    (Stall, "prob_ppm"): "stall_ppm",
    (Stall, "delay_ns"): "stall_ms",
}
"""Overrides `_STRATEGY_BY_FIELD` for particular fault types."""


@dataclass(frozen=True, kw_only=True)
class DrawnOrigin(Origin):
    """How an example was generated. `MachineOrigin` adds the steps of user-defined rules.

    Rule faults and the quiet phase keep their times. The faults of the base may depend on each
    other, so they change only when the base is redrawn.
    """

    scenarios: st.SearchStrategy[Scenario]
    declared: tuple[Declared, ...]
    choices: Choices
    """The choices from which `scenarios` drew `base`."""
    base: Scenario
    faults: Faults
    """The test's fault settings. `kinds` lists the kinds that only built-in rules injected, so they are optional."""
    is_whole: bool
    """Whether an example runs for the full duration of its base."""
    quiet_from_ns: int | None = None
    injected: tuple[Mutation, ...] = ()
    """The mutations that user-defined rules have injected."""

    def start(self, scenario: Scenario) -> Scenario:
        """Mark the rule faults as removable, and restore any part of the base that the failure cut off."""
        whole = self._on_base(scenario, self.base, self._rule_faults(scenario))
        return structs.replace(whole, shrink=ShrinkLimits(faults=self.faults.kinds))

    def _rule_faults(self, scenario: Scenario) -> list[Mutation | Triggered]:
        """Return the rule faults: those that come neither from the base nor from a user's step."""
        injected = list(faults_of(scenario))
        for fault in (*faults_of(self.base), *self.injected):
            if fault in injected:
                injected.remove(fault)
        return injected

    def _on_base(self, scenario: Scenario, base: Scenario, injected: Sequence[Mutation | Triggered]) -> Scenario:
        """Combine `base`, the rule faults `injected`, and the snapshots and assertions of `scenario`."""
        mutations = sorted(
            [fault for fault in (*base.mutations, *injected) if not isinstance(fault, Triggered)],
            key=attrgetter("at_ns"),
        )
        triggered = [fault for fault in (*base.triggered, *injected) if isinstance(fault, Triggered)]
        end_ns = timeout_ns(base, triggered) if self.is_whole and self.quiet_from_ns is None else scenario.duration_ns
        end_ns = max([end_ns, *[mutation.at_ns for mutation in mutations]])
        facts = Facts(scenario=base, end_ns=end_ns, quiet_from_ns=self.quiet_from_ns, mutations=tuple(mutations))
        end_ns = max([end_ns, *map(deadline_ns, bind_assertions(self.declared, facts))])
        added_snapshots = [snapshot for snapshot in scenario.snapshots if snapshot not in self.base.snapshots]
        return structs.replace(
            base,
            name=scenario.name,
            duration_ns=end_ns,
            mutations=tuple(mutations),
            triggered=tuple(triggered),
            snapshots=tuple([snapshot for snapshot in (*base.snapshots, *added_snapshots) if snapshot.at_ns <= end_ns]),
            assertions=scenario.assertions,
            shrink=scenario.shrink,
        )

    def assertions(self, scenario: Scenario) -> tuple[Assertion, ...]:
        """Return the assertions that the property has for a scenario."""
        end_ns = scenario.duration_ns
        mutations = scenario.mutations
        facts = Facts(scenario=self.base, end_ns=end_ns, quiet_from_ns=self.quiet_from_ns, mutations=mutations)
        return bind_assertions(self.declared, facts)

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
            is_original = is_first
            is_first = False
            try:
                base, used = draws.with_choices(self.scenarios) if self.choices else (self.base, ())
            except Exception:  # noqa: BLE001  # the code of a strategy may raise anything
                return False
            for moved, origin in islice(self._move_to_base(scenario, base, used), 1):
                for candidate in origin.completed(moved, draws):
                    if is_original:  # Hypothesis starts with the example that is known to fail
                        return True
                    return is_simpler() and any(map(accept, _with_earlier_faults(candidate)))
            return False

        step_choices = [choice for step in self.steps for choice in step.choices]
        shrink_choices((*self.choices, *step_choices), fails)

    def provenance(self, scenario: Scenario) -> Provenance:
        """Return what a later session needs to draw a scenario again."""
        del scenario
        return Provenance(choices=encode_choices(self.choices))

    def with_limits(self, scenario: Scenario) -> Scenario:
        """Add the `[shrink]` table, which lists the fault kinds that `simharness shrink` may remove.

        That command has only the file and cannot rebuild assertions from their templates. A kind is
        therefore removable only if no assertion depends on any fault of that kind.
        """
        faults = faults_of(scenario)
        asserted_kinds = [kind_of(assertion) for assertion in scenario.assertions]
        required = [assertion for assertion in self.assertions(scenario) if kind_of(assertion) in asserted_kinds]
        step_kinds = [kind_of(mutation) for mutation in self.injected]

        is_removable: dict[str, bool] = {}
        for indices in passes.faults_with_ends(scenario):
            kind = kind_of(mutation_of(faults[indices[0]]))
            is_removable.setdefault(kind, kind in self.faults.kinds and kind not in step_kinds)
            others = tuple(mutation for index, mutation in enumerate(scenario.mutations) if index not in indices)
            remaining = self.assertions(structs.replace(scenario, mutations=others))
            if any(assertion not in remaining for assertion in required):
                is_removable[kind] = False
        removable_kinds = tuple(kind for kind in is_removable if is_removable[kind])
        return structs.replace(scenario, shrink=ShrinkLimits(faults=removable_kinds))

    def redrawn(self, scenario: Scenario, choices: Choices) -> Iterator[Candidate]:
        """Draw a new base from `choices`, and yield candidates that add the scenario's rule faults to it."""
        for base, used in draw_from(self.scenarios, choices):
            yield from starmap(Candidate, self._move_to_base(scenario, base, used))

    def _move_to_base(
        self, scenario: Scenario, base: Scenario, choices: Choices
    ) -> Iterator[tuple[Scenario, "DrawnOrigin"]]:
        """Yield each valid way to transfer the scenario's rule faults to a new base, with its origin."""
        if self.quiet_from_ns is not None and _timing(base) != _timing(self.base):
            return  # the quiet phase would begin at another time
        injected = self._rule_faults(scenario)
        for ids in self._renamings(scenario, injected, base):
            moved = self._on_base(scenario, base, passes.rename_peers(injected, ids))
            if not injected or self._rules_could_inject(moved):
                yield _without_orphaned_ends(moved, faults_of(base)), replace(self, choices=choices, base=base)

    def _renamings(
        self, scenario: Scenario, injected: Sequence[Mutation | Triggered], base: Scenario
    ) -> list[dict[str, str | None]]:
        """Return mappings from the peers of `scenario` to the peers of `base`. None drops a peer.

        A peer maps only to a peer with the same role. If the base has fewer peers, one mapping
        keeps the first peers, and another keeps those on which the most faults depend.
        """
        old_roles = self._peers_by_role(scenario)
        new_roles = self._peers_by_role(base)
        if any(len(ids) > len(old_roles.get(role, ())) for role, ids in new_roles.items()):
            return []  # a fault on all peers, such as a partition, would miss the additional peers

        fault_counts = {}
        for peer in scenario.peers:
            faults_without_peer = passes.rename_peers(injected, {peer.id: None})
            fault_counts[peer.id] = len(injected) - len(faults_without_peer)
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

    def _peers_by_role(self, scenario: Scenario) -> dict[tuple[str, bool], list[str]]:
        """Group interchangeable peers: by host kind, and by whether `faults.peers` names them."""
        roles: dict[tuple[str, bool], list[str]] = {}
        for peer in scenario.peers:
            roles.setdefault((peer.kind, peer.id in self.faults.peers), []).append(peer.id)
        return roles

    def _rules_could_inject(self, scenario: Scenario) -> bool:
        """Tell whether the rules could inject the faults of a scenario. The loader checks that their targets exist."""
        if scenario.relays != self.base.relays and RelayCapacityChange in map(type, scenario.mutations):
            return False  # the end of such a fault restores the capacities of the old relay
        targets = self.faults.peers
        if targets and not any(peer.id in targets or peer.kind in targets for peer in scenario.peers):
            return False
        state = FaultState(scenario, kinds_of(scenario, KINDS), self.faults.peers)
        for mutation in scenario.mutations:
            if isinstance(mutation, PeerKill) and not FAULTS[kind_of(mutation)].possible(state):
                return False
            state.follow(mutation)
        return True

    def milder(self, scenario: Scenario) -> Iterator[Scenario]:
        """Yield variants in which one fault is weaker, hits a single link or peer, or is triggered earlier."""
        injected = faults_of(scenario)
        for index, entry in enumerate(injected):
            for mutation in self._milder_faults(mutation_of(entry)):
                changed = structs.replace(entry, mutation=mutation) if isinstance(entry, Triggered) else mutation
                yield passes.with_mutations(scenario, [*injected[:index], changed, *injected[index + 1 :]])
        for nth in passes.event_numbers(scenario):
            for earlier in dict.fromkeys((1, (nth + 1) // 2, max(1, nth - 1))):
                yield passes.renumber_triggers(scenario, {nth: earlier})

    def _milder_faults(self, fault: Any) -> Iterator[Mutation]:
        if kind_of(fault) not in self.faults.kinds or fault.is_end(self.base):
            return
        exposed = FaultState(self.base, kinds_of(self.base, KINDS), self.faults.peers).exposed
        for link in getattr(fault, "links", ()):
            if link.source in exposed or link.source.startswith("@"):  # a placeholder, such as `RECORDER`
                yield structs.replace(fault, links=(link,))
        if isinstance(fault, Restart):
            yield from (structs.replace(fault, peers=(peer,), gap_ns=0) for peer in fault.peers)
        for field in _STRATEGY_BY_FIELD:
            if field in fault.__struct_fields__:
                for value in self._smaller_values(fault, field):
                    yield structs.replace(fault, **{field: value})

    def _smaller_values(self, fault: Mutation, field: str) -> list[int]:
        """Return the minimum, median and maximum of the smaller values that the test can draw for a field."""
        strategy_name = _STRATEGY_EXCEPTIONS.get((type(fault), field), _STRATEGY_BY_FIELD[field])
        scale = NS_PER_MS if strategy_name.endswith("_ms") else 1
        values = [value * scale for value in _simplest_values(getattr(self.faults, strategy_name))]
        current = getattr(fault, field) or 0
        smaller = [value for value in values if abs(value) < abs(current)]
        if not smaller:
            return []
        return list(dict.fromkeys((smaller[0], smaller[len(smaller) // 2], smaller[-1])))


@cache
def _simplest_values(numbers: st.SearchStrategy[int]) -> list[int]:
    """Return the values that take the fewest choices, by magnitude. In our strategies these are round numbers."""
    choice_counts = {}
    for choice in range(POOL):
        for value, used_choices in draw_from(numbers, (choice,)):
            choice_counts[value] = len(used_choices)
    fewest = min(choice_counts.values(), default=0)
    return sorted([value for value, count in choice_counts.items() if count == fewest], key=abs)


def _with_earlier_faults(candidate: Candidate) -> Iterator[Candidate]:
    """Yield the candidate and, for a service test, a variant whose faults hit the first matching request.

    With simpler values the test may send fewer requests, so a fault on a later one would never fire.
    """
    yield candidate
    scenario = candidate.scenario
    if scenario.test is not None:
        # A stall that follows the first reply is too late for the first request.
        has_stall = any(isinstance(entry.mutation, Stall) for entry in scenario.triggered)
        earlier = next(passes.after_requests(scenario), scenario) if has_stall else scenario
        yield candidate._replace(scenario=passes.at_first_visits(earlier))


def _timing(base: Scenario) -> tuple[int, ...]:
    """Return the times of a base that determine when the quiet phase begins."""
    return base.duration_ns, *[mutation.over_ns() for mutation in base.mutations]


def _without_orphaned_ends(scenario: Scenario, base_faults: Collection[Mutation | Triggered]) -> Scenario:
    """Remove repairs, such as `heal`, whose fault was dropped together with its peer."""
    faults = faults_of(scenario)
    orphans = []
    for indices in passes.faults_with_ends(scenario):
        first = faults[indices[0]]
        if first not in base_faults and mutation_of(first).is_end(scenario):
            orphans.append(indices)
    return passes.without(scenario, orphans)
