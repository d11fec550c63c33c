"""Match lasting faults with the mutations that end them (§5.5).

A *lasting* fault has no duration. It stays active until another mutation repairs it: `Heal` ends a
`Partition`, for example, and `PeerResurrect` ends a `PeerKill`.
"""

from collections.abc import Iterable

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


def repair_ns(fault: Mutation, mutations: Iterable[Mutation], scenario: Scenario, *, default: int) -> int:
    """Return the time of the first of `mutations` that ends a fault, or `default` if none does."""
    repairs = [other for other in mutations if other is not fault and ends(other, fault, scenario)]
    return min([repair.at_ns for repair in repairs], default=default)


def active_after(active: tuple[Mutation, ...], mutation: Mutation, scenario: Scenario) -> tuple[Mutation, ...]:
    """Return the lasting faults that are active after `mutation`, given those that were `active` before."""
    still_active = tuple(fault for fault in active if not ends(mutation, fault, scenario))
    if mutation.is_lasting():
        return (*still_active, mutation)
    return still_active


def leaves_fault_active(mutations: Iterable[Mutation], scenario: Scenario) -> bool:
    """Tell whether these mutations, applied in order, include a fault that never ends."""
    active: tuple[Mutation, ...] = ()
    is_faulty: dict[tuple[str, ...], bool] = {}
    for mutation in mutations:
        if settings := mutation.faulty_settings(scenario):
            is_faulty |= settings
        else:
            active = active_after(active, mutation, scenario)
    return bool(active) or any(is_faulty.values())


def target_of(mutation: Mutation) -> str | None:
    """Return the target of a mutation if it is a single peer or relay."""
    return getattr(mutation, "peer", None) or getattr(mutation, "relay", None)
