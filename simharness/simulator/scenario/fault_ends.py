"""When faults end: by themselves, or by another mutation (§5.5)."""

from typing import Final

from simharness.simulator.scenario.mutations import (
    ClockDrift,
    ClockOffset,
    ConnectionReset,
    GiveCommand,
    Heal,
    Mutation,
    OneWayCut,
    Partition,
    PeerKill,
    PeerResurrect,
    ProcessExit,
    ProcessSignal,
    RelayBoot,
    RelayCapacityChange,
    RelayKill,
    Restart,
    WorkerExit,
)
from simharness.simulator.scenario.scenario import Scenario

LASTING: Final = (
    *(Partition, OneWayCut, PeerKill, WorkerExit, ProcessExit, ProcessSignal, RelayKill),
    *(RelayCapacityChange, ClockOffset, ClockDrift),
)
"""The kinds whose faults last until another mutation ends them. `is_lasting` has the exception."""


def kills_child(fault: Mutation) -> bool:
    """Tell whether a fault kills one child process, and leaves its peer running."""
    return isinstance(fault, ProcessExit) and bool(fault.only_child)


def is_lasting(fault: Mutation) -> bool:
    """Tell whether a fault lasts until another mutation ends it."""
    return isinstance(fault, LASTING) and not kills_child(fault)


def over_ns(fault: Mutation) -> int:
    """Return when a fault is over that ends by itself. For a lasting one it is the time at which it begins."""
    if isinstance(fault, ConnectionReset):
        return fault.at_ns + (fault.late_ns or 0)
    lasts_ns = fault.total_ns if isinstance(fault, Restart) else getattr(fault, "duration_ns", 0)
    return fault.at_ns + lasts_ns + getattr(fault, "delay_ns", 0)


def is_fault(mutation: Mutation) -> bool:
    """Tell whether a mutation lasts, has a duration or resets a connection. The others only end faults, or are commands."""
    return isinstance(mutation, (*LASTING, Restart, ConnectionReset)) or hasattr(mutation, "duration_ns")


def is_end(mutation: Mutation, scenario: Scenario) -> bool:
    """Tell whether a mutation only ends faults, as a heal does, or an offset of 0."""
    if isinstance(mutation, RelayCapacityChange):
        (end,) = end_of(mutation, mutation.at_ns, scenario)
        return all(getattr(mutation, field) in (None, getattr(end, field)) for field in mutation.__struct_fields__)
    if isinstance(mutation, GiveCommand):
        return False
    return not is_fault(mutation) or mutation in end_of(mutation, mutation.at_ns, scenario)


def end_of(fault: Mutation, at_ns: int, scenario: Scenario) -> tuple[Mutation, ...]:
    """Return the mutations that end a fault at `at_ns`; none if it ends by itself, or has no duration."""
    match fault:
        case ProcessExit(only_child=True):
            return ()
        case Partition() | OneWayCut():
            return (Heal(at_ns=at_ns),)
        case PeerKill(peer=peer) | WorkerExit(peer=peer) | ProcessExit(peer=peer) | ProcessSignal(peer=peer):
            return (PeerResurrect(at_ns=at_ns, peer=peer),)
        case RelayKill(relay=relay):
            return (RelayBoot(at_ns=at_ns, relay=relay),)
        case RelayCapacityChange():
            (declared,) = [relay for relay in scenario.relays if relay.id == fault.relay]
            return (
                RelayCapacityChange(
                    at_ns=at_ns,
                    relay=declared.id,
                    ingress_capacity_bps=declared.ingress_capacity_bps,
                    egress_capacity_bps_per_link=declared.egress_capacity_bps_per_link,
                    queue_depth_bytes=declared.queue_depth_bytes,
                ),
            )
        case ClockOffset(peer=peer) | ClockDrift(peer=peer):
            steady = ClockDrift(at_ns=at_ns, peer=peer, drift_ppm=0)
            return steady, ClockOffset(at_ns=at_ns, peer=peer, offset_ns=0)
        case _:
            return ()


def ends(later: Mutation, fault: Mutation, scenario: Scenario) -> bool:
    """Tell whether one mutation ends another: it has the matching kind, and the same peer or relay as its target."""
    if later.at_ns < fault.at_ns:
        return False
    return any(type(later) is type(end) and target_of(later) == target_of(end) for end in end_of(fault, 0, scenario))


def active_after(active: tuple[Mutation, ...], mutation: Mutation, scenario: Scenario) -> tuple[Mutation, ...]:
    """Return the active lasting faults after a mutation: without those that it ends, and with itself if it lasts."""
    kept = tuple(fault for fault in active if not ends(mutation, fault, scenario))
    return (*kept, mutation) if is_lasting(mutation) else kept


def target_of(mutation: Mutation) -> str | None:
    """Return the target of a mutation if it is a single peer or relay."""
    return getattr(mutation, "peer", None) or getattr(mutation, "relay", None)
