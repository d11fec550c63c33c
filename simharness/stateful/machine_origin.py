"""Shrinks the steps of a property together with its scenario (ruling K11)."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from msgspec import structs

from simharness.search.drawn_origin import DrawnOrigin
from simharness.search.draws._hypothesis import Draws, encode_choices
from simharness.search.example.step import CHECK, TEARDOWN, Replayed, Step, without_steps
from simharness.search.shrink import passes
from simharness.search.shrink.origin import Candidate, Choices, Provenance, fingerprint
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import (
    kind_of,
)
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario_files.emit import emit
from simharness.stateful.steps.replay import replay
from simharness.stateful.steps.rules_hold import RulesHold, reference_to
from simharness.support.errors import RefusedError
from simharness.support.units import NS_PER_MS


@dataclass(frozen=True, kw_only=True)
class MachineOrigin(DrawnOrigin):
    """An example with the steps of a user's rules. They run again in each candidate, and give its commands."""

    durations_ms: tuple[int | None, ...] = ()
    """`max_duration_ms` and `quiet_ms` of the property."""
    fixed_choices: Choices = ()
    """The choices of a base that must not shrink, and so has no `choices`."""
    factory: partial[Any]
    """Builds the machine, to run `steps` again."""
    steps: tuple[Step, ...] = ()
    initial: tuple[str, ...] = ()
    """The names of the rules with `@initialize`. Every example has them."""
    dispatches: int = 0
    replayed: Replayed | None = None
    """The run of the steps, once they have run again."""

    @property
    def rule_steps(self) -> int:
        """How many of the steps call a rule."""
        return sum(step.rule != CHECK for step in self.steps)

    def assertions(self, scenario: Scenario) -> tuple[Assertion, ...]:
        """Return the assertions that the property has for a scenario."""
        result = self.replayed
        if result is not None and result.error is not None:
            # The run is cut short there, so other assertions say nothing.
            return (RulesHold.of(reference_to(self.factory), result.steps, result.injected, result.error),)
        return super().assertions(scenario)

    def completed(self, scenario: Scenario, draws: Draws | None = None) -> Iterator[Candidate]:
        """Yield a scenario with the commands and faults that the steps give in it now. Answers and bundles may have changed."""
        if not (self.steps or self.injected):
            yield Candidate(scenario, replace(self, replayed=None, dispatches=0))
            return
        try:
            result = replay(
                self.factory, self._on_base(scenario, self.base, self._of_rules(scenario)), self.steps, draws
            )
        except RefusedError:  # a rule names a peer that is gone, for example
            return
        quiet_ns = self.quiet_from_ns
        is_late = quiet_ns is not None and any(step.at_ns < quiet_ns < step.end_ns for step in result.steps)
        if result.is_valid and not is_late:
            origin = replace(
                self, steps=result.steps, injected=result.injected, dispatches=result.dispatches, replayed=result
            )
            claims = scenario.assertions if result.error is None else origin.assertions(scenario)
            yield Candidate(structs.replace(result.scenario, assertions=claims), origin)

    def replayed_in(self, scenario: Scenario) -> Replayed | None:
        """Run the steps in a scenario, for a report. None if there are none, or if they cannot run there."""
        origins: list[Any] = [origin for _, origin in self.completed(scenario)]
        return origins[0].replayed if origins else None

    def with_fewer_steps(self, scenario: Scenario) -> Iterator[Candidate]:
        """Yield the scenario without some successive steps."""
        optional = tuple([index for index, step in enumerate(self.steps) if step.rule not in self.initial])
        for kept in passes.sublists(optional):
            for steps in without_steps(self.steps, set(optional).difference(kept)):
                yield Candidate(scenario, replace(self, steps=steps))
        # The last step may only let time pass until an invariant sees the failure.
        if optional and optional[-1] == len(self.steps) - 1 and self.steps[-1].rule not in (CHECK, TEARDOWN):
            check = Step(self.steps[-1].end_ns, CHECK)
            yield Candidate(scenario, replace(self, steps=(*self.steps[:-1], check)))

    def with_earlier_steps(self, scenario: Scenario) -> Iterator[Candidate]:
        """Yield the scenario with all steps without pauses, or with one step earlier."""
        # `teardown` follows the quiet phase, so it stays.
        movable = [index for index, step in enumerate(self.steps) if step.rule != TEARDOWN]
        moves = [dict.fromkeys(movable, 0)]
        for index in movable:
            free_ns = self.steps[index - 1].end_ns if index else 0
            halfway_ns = (free_ns + self.steps[index].at_ns) // 2 // NS_PER_MS * NS_PER_MS
            times = {free_ns, halfway_ns, *[mutation.over_ns() + NS_PER_MS for mutation in scenario.mutations]}
            moves += [{index: at_ns} for at_ns in sorted(times) if free_ns <= at_ns < self.steps[index].at_ns]
        for move in moves if len(moves) > 1 else ():
            steps = [step._replace(at_ns=move.get(index, step.at_ns)) for index, step in enumerate(self.steps)]
            yield Candidate(scenario, replace(self, steps=tuple(steps)))

    def provenance(self, scenario: Scenario) -> Provenance:
        """Return what a later session needs to draw a scenario again."""
        choices = encode_choices(self.choices or self.fixed_choices)
        return Provenance(
            choices=choices,
            base=fingerprint(emit(self.base)),
            scripted=fingerprint(faults_of(self.base)),
            assertions=tuple(map(fingerprint, replace(self, replayed=None).assertions(scenario))),
            fault_kinds=tuple([kind for kind in self.faults.kinds if kind not in map(kind_of, self.injected)]),
            fault_peers=self.faults.peers,
            durations=(self.base.duration_ns, *self.durations_ms),
            quiet_from_ns=self.quiet_from_ns,
        )
