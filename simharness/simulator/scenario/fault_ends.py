"""Match lasting faults with the mutations that end them (§5.5).

A *lasting* fault has no duration. It stays active until another mutation repairs it: `Heal` ends a
`Partition`, for example, and `PeerResurrect` ends a `PeerKill`.
"""

from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario


def ends(later: Mutation, fault: Mutation, scenario: Scenario) -> bool:
    """Tell whether `later` ends `fault`.

    Only the type and target are compared with the fault's repairs, not the values. So a new clock
    offset ends the previous offset of that peer, even though it is a fault itself.
    """
    if later.at_ns < fault.at_ns:
        return False
    repairs = fault.end(0, scenario)
    return any(type(later) is type(repair) and target_of(later) == target_of(repair) for repair in repairs)


def active_after(active: tuple[Mutation, ...], mutation: Mutation, scenario: Scenario) -> tuple[Mutation, ...]:
    """Return the lasting faults that are active after `mutation`, given those that were `active` before."""
    still_active = tuple(fault for fault in active if not ends(mutation, fault, scenario))
    if mutation.is_lasting():
        return (*still_active, mutation)
    return still_active


def target_of(mutation: Mutation) -> str | None:
    """Return the target of a mutation if it is a single peer or relay."""
    return getattr(mutation, "peer", None) or getattr(mutation, "relay", None)
