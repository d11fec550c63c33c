"""Replace a random fault with the single strikes that the failing run has recorded.

A *random* fault strikes at many points, and a failure usually needs only one of them. Only the fault's class knows how to
repeat a strike, so it names its own pass in `Mutation.single_faults`.
"""

from collections.abc import Callable, Iterable, Iterator

from simharness.search.shrink.signature import Reproduction
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import mutation_of
from simharness.support.code_reference import load_reference

_SingleFaults = Callable[[Scenario, Reproduction], Iterable[Scenario]]


def count_random_faults(scenario: Scenario) -> int:
    """Count the random faults with a fixed time, and in a scenario with a driver the triggered ones too."""
    # Without a driver, a fault that follows an event gets a fixed time before it becomes single faults.
    after_events = [entry.mutation for entry in scenario.triggered] if scenario.test else []
    return sum(fault.is_random for fault in (*scenario.mutations, *after_events))


def with_single_faults(scenario: Scenario, failure: Reproduction) -> Iterator[Scenario]:
    """Yield the candidates of each fault class in the scenario."""
    references = dict.fromkeys(mutation_of(entry).single_faults for entry in faults_of(scenario))
    for reference in filter(None, references):
        propose: _SingleFaults = load_reference(reference, installed_only=True)
        yield from propose(scenario, failure)
