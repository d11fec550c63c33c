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

A scenario does not record where each fault came from, so `_rule_faults` finds out by subtraction.
This only works if a scenario is always passed to its own origin. Origins are immutable, and a method
that changes the base yields a new origin along with the new scenario. Nothing here decides whether
a candidate still fails: the shrinker validates and runs each one.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import starmap
from operator import attrgetter

from hypothesis import strategies as st
from msgspec import structs

from simharness.search.declared_assertions import Declared, bind_assertions, deadline_ns
from simharness.search.draws._hypothesis import Draws, draw_from, encode_choices, shrink_choices
from simharness.search.example.step import Replayed
from simharness.search.faults.allowed import Faults
from simharness.search.faults.milder_faults import milder_faults, narrower_faults, smaller_values
from simharness.search.faults.state import FaultState
from simharness.search.shrink import passes, plan_steps
from simharness.search.shrink.origin import Candidate, Choices, Origin, Provenance
from simharness.search.shrink.peer_renamings import peer_renamings
from simharness.search.shrink.plan_steps import PlanStep
from simharness.simulator.checks.templates import Facts
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.rng.streams import Stream
from simharness.simulator.run import kinds_of
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.peers import PeerKill
from simharness.simulator.scenario.faults.relays import RelayCapacityChange
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.simulator.scenario.scenario import Scenario, ShrinkLimits, faults_of
from simharness.simulator.scenario.triggers import Triggered, mutation_of
from simharness.support.units import U63_MAX


@dataclass(frozen=True, kw_only=True)
class DrawnOrigin(Origin):
    """How an example was generated. `MachineOrigin` adds the steps of user-defined rules.

    The quiet phase and its repairs keep their times. The faults of the base may depend on each
    other, so they change only when the base is redrawn.
    """

    scenarios: st.SearchStrategy[Scenario]
    declared: tuple[Declared, ...]
    """The test's assertions. Some are templates, which depend on the peers and faults of a scenario."""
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
    has_own_may: bool = False
    """Whether the property overrides `may`. That method can depend on the time, so no fault or repair may then move."""

    def start(self, scenario: Scenario) -> Scenario:
        """Mark the rule faults as removable, and restore any part of the base that the failure cut off."""
        whole = self._on_base(scenario, self.base, self._rule_faults(scenario))
        return structs.replace(whole, shrink=ShrinkLimits(faults=self.faults.kinds))

    def _rule_faults(self, scenario: Scenario) -> list[Mutation | Triggered]:
        """Return the rule faults: those that come neither from the base nor from a user's step."""
        rule_faults = list(faults_of(scenario))
        for fault in (*faults_of(self.base), *self.injected):
            if fault in rule_faults:
                rule_faults.remove(fault)
        return rule_faults

    def _on_base(self, scenario: Scenario, base: Scenario, rule_faults: Sequence[Mutation | Triggered]) -> Scenario:
        """Combine `base`, `rule_faults`, and the snapshots and assertions of `scenario`."""
        mutations = sorted(
            [fault for fault in (*base.mutations, *rule_faults) if not isinstance(fault, Triggered)],
            key=attrgetter("at_ns"),
        )
        triggered = [fault for fault in (*base.triggered, *rule_faults) if isinstance(fault, Triggered)]
        end_ns = self._duration_on_base(scenario, base, mutations, triggered)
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

    def duration_ns(self, base: Scenario, _triggered: Sequence[Triggered], /) -> int:
        """Return the duration that a base needs once some faults are added. A subclass may give faults extra time."""
        return base.duration_ns

    def _duration_on_base(
        self, scenario: Scenario, base: Scenario, mutations: Sequence[Mutation], triggered: Sequence[Triggered]
    ) -> int:
        """Return the duration for `_on_base`, long enough for every timed fault and assertion deadline."""
        follows_base = self.is_whole and self.quiet_from_ns is None
        end_ns = self.duration_ns(base, triggered) if follows_base else scenario.duration_ns
        end_ns = max([end_ns, *[mutation.at_ns for mutation in mutations]])
        facts = Facts(scenario=base, end_ns=end_ns, quiet_from_ns=self.quiet_from_ns, mutations=tuple(mutations))
        return max([end_ns, *map(deadline_ns, bind_assertions(self.declared, facts))])

    def assertions(self, scenario: Scenario) -> tuple[Assertion, ...]:
        """Return the assertions that the property has for a scenario."""
        end_ns = scenario.duration_ns
        mutations = scenario.mutations
        facts = Facts(scenario=self.base, end_ns=end_ns, quiet_from_ns=self.quiet_from_ns, mutations=mutations)
        return bind_assertions(self.declared, facts)

    def completed(self, scenario: Scenario, draws: Draws | None = None) -> Iterator[Candidate]:
        """Yield the scenario with the timeout that its faults need. Only the steps of a machine add commands and faults."""
        del draws
        scenario = self._on_base(scenario, self.base, self._rule_faults(scenario))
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
            candidate = self._draw_candidate(scenario, draws)
            if candidate is None:
                return False
            if is_original:  # Hypothesis starts with the example that is known to fail
                return True
            return is_simpler() and any(map(accept, self.for_simpler_values(candidate)))

        step_choices = [choice for step in self.steps for choice in step.choices]
        shrink_choices((*self.choices, *step_choices), fails)

    def for_simpler_values(self, candidate: Candidate) -> Iterator[Candidate]:
        """Yield a candidate with simpler drawn values. A subclass may add variants whose faults suit those values better."""
        yield candidate

    def _draw_candidate(self, scenario: Scenario, draws: Draws) -> Candidate | None:
        """Draw a base and then the steps' values, keeping the rule faults. Return None if that is invalid."""
        try:
            base, used_choices = draws.with_choices(self.scenarios) if self.choices else (self.base, ())
        except Exception:  # noqa: BLE001  # the code of a strategy may raise anything
            return None
        # Completing a candidate consumes `draws`, so only one transfer can be tried.
        transfer = next(self._move_to_base(scenario, base, used_choices), None)
        if transfer is None:
            return None
        moved, origin = transfer
        return next(origin.completed(moved, draws), None)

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
        rule_faults = self._rule_faults(scenario)
        for ids in peer_renamings(scenario, rule_faults, base, self.faults.peers):
            moved = self._on_base(scenario, base, passes.rename_peers(rule_faults, ids))
            if not rule_faults or self._rules_could_inject(moved):
                yield _without_orphaned_ends(moved, faults_of(base)), replace(self, choices=choices, base=base)

    def _rules_could_inject(self, scenario: Scenario) -> bool:
        """Tell whether the rules could inject the faults of a scenario. The loader checks that their targets exist."""
        if scenario.relays != self.base.relays and RelayCapacityChange in map(type, scenario.mutations):
            return False  # the end of such a fault restores the capacities of the old relay
        if any(mutation_of(fault).at_ns < self.faults.from_ns for fault in self._rule_faults(scenario)):
            return False
        targets = self.faults.peers
        if targets and not any(peer.id in targets or peer.kind in targets for peer in scenario.peers):
            return False
        state = FaultState(scenario, kinds_of(scenario, KINDS), self.faults.peers)
        for mutation in scenario.mutations:
            if isinstance(mutation, PeerKill) and not PeerKill.is_possible(state):
                return False
            state.follow(mutation)
        return True

    def with_last_steps_moved(
        self, scenario: Scenario, steps: Sequence[PlanStep], random: Stream | None = None
    ) -> Iterator[Scenario]:
        """Yield the scenario with only the last steps of its plan, at other times and peers."""
        movable = self._movable_faults(scenario)
        return self._if_drawable(plan_steps.with_last_steps_moved(scenario, steps, movable, self.faults.peers, random))

    def _movable_faults(self, scenario: Scenario) -> list[Mutation | Triggered]:
        """Return the rule faults and their repairs that may come earlier."""
        if self.has_own_may:
            return []
        quiet_from_ns = U63_MAX if self.quiet_from_ns is None else self.quiet_from_ns
        rule_faults = self._rule_faults(scenario)
        return [fault for fault in rule_faults if isinstance(fault, Triggered) or fault.at_ns < quiet_from_ns]

    def _if_drawable(self, scenarios: Iterable[Scenario]) -> Iterator[Scenario]:
        """Put the moved faults of each scenario in order of time, and yield it if the rules could inject them."""
        for scenario in scenarios:
            ordered = self._on_base(scenario, self.base, self._rule_faults(scenario))
            if self._rules_could_inject(ordered):
                yield ordered

    def narrower(self, scenario: Scenario) -> Iterator[Scenario]:
        """Yield variants in which one fault hits fewer links or peers."""
        return self._with_one_variant(scenario, narrower_faults)

    def _with_one_variant(
        self, scenario: Scenario, variants_of: Callable[[Mutation, Faults, Scenario], Iterable[Mutation]]
    ) -> Iterator[Scenario]:
        """Replace each fault with each of its variants. Repairs, and faults that no rule injects, have none."""
        faults = faults_of(scenario)
        for index, entry in enumerate(faults):
            fault = mutation_of(entry)
            if kind_of(fault) not in self.faults.kinds or fault.is_end(self.base):
                continue
            for variant in variants_of(fault, self.faults, self.base):
                changed = structs.replace(entry, mutation=variant) if isinstance(entry, Triggered) else variant
                yield passes.with_mutations(scenario, [*faults[:index], changed, *faults[index + 1 :]])

    def milder(self, scenario: Scenario) -> Iterator[Scenario]:
        """Yield variants in which one fault is weaker, is repaired earlier, or is triggered earlier."""
        yield from self._with_one_variant(scenario, lambda fault, allowed, _: milder_faults(fault, allowed))
        shorter_lengths_ns = partial(smaller_values, self.faults, "duration_ms")
        movable = self._movable_faults(scenario)
        yield from self._if_drawable(plan_steps.with_earlier_ends(scenario, movable, shorter_lengths_ns))
        for nth in passes.event_numbers(scenario):
            for earlier in dict.fromkeys((1, (nth + 1) // 2, max(1, nth - 1))):
                yield passes.renumber_triggers(scenario, {nth: earlier})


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
