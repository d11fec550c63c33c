"""Matches lasting faults with the mutations that end them (§5.5)."""

from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario


def ends(later: Mutation, fault: Mutation, scenario: Scenario) -> bool:
    """Tell whether one mutation ends another: it has the matching kind, and the same peer or relay as its target."""
    if later.at_ns < fault.at_ns:
        return False
    return any(type(later) is type(end) and target_of(later) == target_of(end) for end in fault.end(0, scenario))


def active_after(active: tuple[Mutation, ...], mutation: Mutation, scenario: Scenario) -> tuple[Mutation, ...]:
    """Return the active lasting faults after a mutation: without those that it ends, and with itself if it lasts."""
    kept = tuple(fault for fault in active if not ends(mutation, fault, scenario))
    return (*kept, mutation) if mutation.is_lasting() else kept


def target_of(mutation: Mutation) -> str | None:
    """Return the target of a mutation if it is a single peer or relay."""
    return getattr(mutation, "peer", None) or getattr(mutation, "relay", None)
