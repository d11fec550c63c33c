"""The order in which the shrinker considers one candidate simpler than another.

`Shrinker` skips a pass's candidate unless its `Size` is lower than the best so far. A new pass
therefore has no effect until some field here reflects what it simplifies. A *mutation* is a fault,
a repair or a command, and a *step* is a recorded call of a state machine's rule or invariants.
"""

from typing import Final, NamedTuple

from simharness.search.shrink.origin import Candidate
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import mutation_of

SMALL_RESULT: Final = 3
"""With this few faults left, a failure is easy to read, and resampling rarely removes another."""


class Size(NamedTuple):
    """The complexity of a candidate. Sizes compare field by field, so earlier fields matter more."""

    peers: int
    random_faults: int
    """Ranks above `mutations`, so that one random fault may be replaced with many single ones."""
    mutations: int
    drawn_settings: int
    steps: int
    rule_steps: int
    mutation_magnitudes: int
    """The sum of all numbers and lengths in the mutations. It falls when a fault gets milder."""
    trigger_occurrences: int
    """The sum of n over all mutations that wait for the nth occurrence of an event."""
    site_complexity: int
    """The sum of `Site.complexity` over all mutations that wait for a site."""
    trigger_delays_ns: int
    """The sum of the delays between events and their mutations. It falls when a repair comes earlier."""
    step_times_ns: int
    snapshots: int
    duration_ns: int

    @property
    def peers_and_faults(self) -> tuple[int, int, int]:
        """The leading fields, which simpler drawn values must not make worse."""
        return self.peers, self.random_faults, self.mutations


def measure(candidate: Candidate) -> Size:
    """Return the size of a candidate. A pass must lower it, which guarantees termination."""
    scenario, origin = candidate
    mutations = faults_of(scenario)
    triggers = [entry.after for entry in scenario.triggered]
    return Size(
        peers=len(scenario.peers),
        random_faults=_count_random_faults(scenario),
        mutations=len(mutations),
        drawn_settings=origin.drawn_settings,
        steps=len(origin.steps),
        rule_steps=origin.rule_steps,
        mutation_magnitudes=sum(mutation_of(entry).magnitude() for entry in mutations),
        trigger_occurrences=sum(trigger.nth for trigger in triggers),
        site_complexity=sum(trigger.site.complexity for trigger in triggers if trigger.site),
        trigger_delays_ns=sum(trigger.delay_ns for trigger in triggers),
        step_times_ns=sum(step.at_ns for step in origin.steps),
        snapshots=len(scenario.snapshots),
        duration_ns=scenario.duration_ns,
    )


def _count_random_faults(scenario: Scenario) -> int:
    """Count the random faults with a fixed time, and in a scenario with a driver the triggered ones too."""
    # Without a driver, a fault that follows an event gets a fixed time before it becomes single faults.
    after_events = [entry.mutation for entry in scenario.triggered] if scenario.test else []
    return sum(fault.is_random for fault in (*scenario.mutations, *after_events))
