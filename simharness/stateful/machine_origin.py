"""Let the shrinker simplify the steps of a failing example together with its scenario.

A *step* is a recorded call of the user's code. The commands in a scenario come from such steps, and
may depend on earlier answers, so the shrinker cannot edit them directly. Instead it edits the steps
or the faults, and `completed` replays the steps to get the new commands.

An *origin* describes how a scenario was drawn, and a `Candidate` pairs a simpler scenario with its
origin. For example, to drop the first of the steps `put(1)`, `put(2)` and `get()`:

1. `with_fewer_steps` yields the unchanged scenario, with an origin that has only two steps.
2. The shrinker calls that origin's `completed`, which removes the three old commands and replays
   the two steps.
3. The shrinker runs the resulting scenario, and keeps the candidate if it still fails.

Besides rules, a step can be `CHECK`, which runs only the invariants, or the final `TEARDOWN`.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

from msgspec import structs

from simharness.search.drawn_origin import DrawnOrigin
from simharness.search.draws._hypothesis import Draws, encode_choices
from simharness.search.example.step import CHECK, TEARDOWN, Replayed, Step, without_steps
from simharness.search.shrink import passes
from simharness.search.shrink.origin import Candidate, Choices, Provenance, fingerprint
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario_files.emit import emit
from simharness.stateful.steps.replay import replay
from simharness.stateful.steps.rules_hold import RulesHold, reference_to
from simharness.support.errors import RefusedError
from simharness.support.units import NS_PER_MS


@dataclass(frozen=True, kw_only=True)
class MachineOrigin(DrawnOrigin):
    """The origin of a state machine's example. It is immutable, and each candidate has its own copy.

    These fields come from `DrawnOrigin`, which shrinks everything apart from the steps:

    - `base` is the scenario that the strategy drew, and `choices` are Hypothesis' choices for it.
    - `faults` says what the built-in rules could inject.
    - `injected` lists the commands and faults that the steps added.
    - `quiet_from_ns` is the start of the *quiet phase*, the final period without faults or rules.
    """

    durations_ms: tuple[int | None, ...] = ()
    """`max_duration_ms` and `quiet_ms` of the property."""
    fixed_choices: Choices = ()
    """The choices that drew the base. Unlike `choices`, they are set even if the base must not shrink."""
    factory: type[Any]
    """Builds the machine, to run `steps` again."""
    steps: tuple[Step, ...] = ()
    initial: tuple[str, ...] = ()
    """The names of the `@initialize` rules, whose steps must not be removed."""
    dispatches: int = 0
    """The engine's work in the latest replay, which counts against the shrinker's budget."""
    replayed: Replayed | None = None
    """The result of the latest replay by `completed`, if any."""

    @property
    def rule_steps(self) -> int:
        """How many of the steps call a rule."""
        return sum(step.rule != CHECK for step in self.steps)

    def assertions(self, scenario: Scenario) -> tuple[Assertion, ...]:
        """Return the assertions that the property has for a scenario."""
        result = self.replayed
        if result is not None and result.error is not None:
            # The error cut the run short, so correct code could fail the other assertions.
            # `RulesHold` asserts only that these steps raise no exception.
            return (RulesHold.of(reference_to(self.factory), result.steps, result.injected, result.error),)
        return super().assertions(scenario)

    def completed(self, scenario: Scenario, draws: Draws | None = None) -> Iterator[Candidate]:
        """Replay the steps in `scenario` and yield the result, or nothing if they are not valid there."""
        rule_faults = self._rule_faults(scenario)
        # Other steps give a property's own `may` another state, so it must agree to each fault again.
        guarded = [
            fault
            for fault in rule_faults
            if self.has_own_may and isinstance(fault, Mutation) and not fault.is_end(scenario)
        ]
        if not (self.steps or self.injected or guarded):
            yield Candidate(scenario, replace(self, replayed=None, dispatches=0))
            return
        # Keep only the base and the built-in rules' faults. The replay adds the rest again.
        without_step_mutations = self._on_base(scenario, self.base, rule_faults)
        try:
            result = replay(self.factory, without_step_mutations, self.steps, draws, guarded)
        except RefusedError:  # a rule names a peer that is gone, for example
            return
        if not result.is_valid or any(map(self._runs_into_quiet_phase, result.steps)):
            return  # a search could not produce this example
        origin = replace(
            self, steps=result.steps, injected=result.injected, dispatches=result.dispatches, replayed=result
        )
        assertions = scenario.assertions if result.error is None else origin.assertions(scenario)
        yield Candidate(structs.replace(result.scenario, assertions=assertions), origin)

    def _runs_into_quiet_phase(self, step: Step) -> bool:
        return self.quiet_from_ns is not None and step.at_ns < self.quiet_from_ns < step.end_ns

    def replayed_in(self, scenario: Scenario) -> Replayed | None:
        """Run the steps in a scenario, for a report. None if there are none, or if they cannot run there."""
        origins: list[Any] = [origin for _, origin in self.completed(scenario)]
        return origins[0].replayed if origins else None

    def with_fewer_steps(self, scenario: Scenario) -> Iterator[Candidate]:
        """Yield the scenario without some successive steps."""
        removable = tuple([index for index, step in enumerate(self.steps) if step.rule not in self.initial])
        for kept in passes.sublists(removable):
            for steps in without_steps(self.steps, set(removable).difference(kept)):
                yield Candidate(scenario, replace(self, steps=steps))
        # The last step may only let time pass until an invariant sees the failure.
        is_last_removable = len(self.steps) - 1 in removable
        if is_last_removable and self.steps[-1].rule not in (CHECK, TEARDOWN):
            check = Step(self.steps[-1].end_ns, CHECK)
            yield Candidate(scenario, replace(self, steps=(*self.steps[:-1], check)))

    def with_earlier_steps(self, scenario: Scenario) -> Iterator[Candidate]:
        """Yield a candidate with no pauses between steps, then candidates with one step moved earlier."""
        # `teardown` follows the quiet phase, so it stays.
        movable = [index for index, step in enumerate(self.steps) if step.rule != TEARDOWN]
        # Each move maps the indices of some steps to their new times.
        single_moves: list[dict[int, int]] = []
        for index in movable:
            single_moves += [{index: at_ns} for at_ns in self._earlier_times(index, scenario)]
        if not single_moves:
            return
        # A step at time 0 runs as soon as the previous step has ended.
        without_pauses = dict.fromkeys(movable, 0)
        for move in (without_pauses, *single_moves):
            steps = list(self.steps)
            for index, at_ns in move.items():
                steps[index] = steps[index]._replace(at_ns=at_ns)
            yield Candidate(scenario, replace(self, steps=tuple(steps)))

    def _earlier_times(self, index: int, scenario: Scenario) -> list[int]:
        """Return the times worth trying in the pause before a step, earliest first."""
        earliest_ns = self.steps[index - 1].end_ns if index else 0
        current_ns = self.steps[index].at_ns
        halfway_ms = (earliest_ns + current_ns) // 2 // NS_PER_MS
        just_after_mutations = [mutation.over_ns() + NS_PER_MS for mutation in scenario.mutations]
        times = sorted({earliest_ns, halfway_ms * NS_PER_MS, *just_after_mutations})
        return [at_ns for at_ns in times if earliest_ns <= at_ns < current_ns]

    def provenance(self, scenario: Scenario) -> Provenance:
        """Return what `known_failure_update.py` needs to detect later edits of the property."""
        choices = encode_choices(self.choices or self.fixed_choices)
        declared_assertions = super().assertions(scenario)
        step_kinds = [kind_of(mutation) for mutation in self.injected]
        return Provenance(
            choices=choices,
            base=fingerprint(emit(self.base)),
            scripted=fingerprint(faults_of(self.base)),
            assertions=tuple(map(fingerprint, declared_assertions)),
            fault_kinds=tuple([kind for kind in self.faults.kinds if kind not in step_kinds]),
            fault_peers=self.faults.peers,
            durations=(self.base.duration_ns, *self.durations_ms),
            quiet_from_ns=self.quiet_from_ns,
        )
