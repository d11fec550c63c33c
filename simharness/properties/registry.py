"""The names of library properties. Their modules are imported on first use."""

from collections.abc import Iterable, Mapping
from typing import Final

from simharness.core.code_reference import load_reference
from simharness.core.errors import InputError
from simharness.properties.machine import SimulationMachine
from simharness.properties.spaces import Space

_SWIM: Final = "simharness.systems.swim.properties"

PROPERTIES: Final[Mapping[str, str]] = {
    "asymmetric_loss": f"{_SWIM}.relayed:AsymmetricLoss",
    "convergence": f"{_SWIM}.clusters:Convergence",
    "death_during_pauses": f"{_SWIM}.operations:DeathDuringPauses",
    "death_during_restarts": f"{_SWIM}.operations:DeathDuringRestarts",
    "demand_served": f"{_SWIM}.probes:DemandServed",
    "detection_time": f"{_SWIM}.failure_detection:DetectionTime",
    "gossip_flap": f"{_SWIM}.flap:GossipFlap",
    "gossip_flap_healthy": f"{_SWIM}.flap:GossipFlapHealthy",
    "gossip_ends": f"{_SWIM}.operations:GossipEnds",
    "healthy_cluster": f"{_SWIM}.probes:HealthyCluster",
    "kill_detect": f"{_SWIM}.failure_detection:KillDetect",
    "mesh_under_faults": f"{_SWIM}.clusters:MeshUnderFaults",
    "mesh_under_short_faults": f"{_SWIM}.clusters:MeshUnderShortFaults",
    "message_size": f"{_SWIM}.clusters:MessageSize",
    "names_in_operation": f"{_SWIM}.operations:NamesInOperation",
    "names_survive": f"{_SWIM}.recovery:NamesSurvive",
    "outage_after_loss": f"{_SWIM}.operations:OutageAfterLoss",
    "outage_of_one": f"{_SWIM}.operations:OutageOfOne",
    "outage_settles": f"{_SWIM}.operations:OutageSettles",
    "short_faults": f"{_SWIM}.operations:ShortFaults",
    "partition_heal": f"{_SWIM}.recovery:PartitionHeal",
    "pause_excused": f"{_SWIM}.recovery:PauseExcused",
    "probes_join": f"{_SWIM}.probes:ProbesJoin",
    "raft_under_faults": "simharness.systems.raft.properties:RaftUnderFaults",
    "relay_conn_drop": f"{_SWIM}.relayed:RelayConnDrop",
    "relay_hol": f"{_SWIM}.relayed:RelayHol",
    "restart_rejoin": f"{_SWIM}.recovery:RestartRejoin",
    "ring_under_faults": "simharness.systems.training.properties:RingUnderFaults",
    "rolling_upgrade": f"{_SWIM}.operations:RollingUpgrade",
    "rumours_settled": f"{_SWIM}.recovery:RumoursSettled",
    "server_under_faults": "simharness.systems.training.properties:ServerUnderFaults",
    "stage_death": "simharness.systems.swim.stage.properties:StageDeath",
    "suspicion_timers": f"{_SWIM}.probes:SuspicionTimers",
}
"""Library property to its machine."""

SPACES: Final = tuple(name for name in PROPERTIES if "_under_" not in name)
"""The properties whose scenarios follow from a seed; the others are driven by rules."""


def choose(name: str, choices: Iterable[str], *, what: str, field: str = "(arguments)") -> str:
    """Return `name`.

    Raises:
        InputError: If it is not one of the choices. The error lists them.
    """
    known = tuple(choices)
    if name not in known:
        rule = f"unknown {what} {name!r}; choose from {', '.join(known)}"
        raise InputError(file="(command line)", field=field, rule=rule)
    return name


def choose_defects(names: Iterable[str], known: Iterable[str]) -> tuple[str, ...]:
    """Return the defects of the command line, without duplicates. Upper and lower case are equal.

    Raises:
        InputError: If one is unknown.
    """
    return tuple(dict.fromkeys([choose(name.upper(), known, what="defect", field="--defect") for name in names]))


def property_named(name: str) -> type[SimulationMachine]:
    """Return a library property.

    Raises:
        InputError: If there is none of that name.
    """
    found: type[SimulationMachine] = load_reference(PROPERTIES[choose(name, PROPERTIES, what="property")])
    return found


def space_named(name: str) -> Space:
    """Return the space of a library property.

    Raises:
        InputError: If there is none of that name.
    """
    machine = load_reference(PROPERTIES[choose(name, SPACES, what="space", field="SPACE")])
    space: Space = machine.space
    return space
