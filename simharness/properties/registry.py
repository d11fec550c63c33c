"""The names of library properties. Their modules are imported on first use."""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from simharness.core.choices import choose
from simharness.core.code_reference import load_reference
from simharness.properties.machine import SimulationMachine

_PACKAGE: Final = Path(__file__).parents[1]
LIBRARY: Final = _PACKAGE / "_library" if _PACKAGE.joinpath("_library").is_dir() else _PACKAGE.with_name("properties")
"""The folder `properties/` of the repository. A wheel has a copy, for `simharness sweep` and `simharness bugs`."""

PROPERTIES: Final[Mapping[str, str]] = {
    "asymmetric_loss": "test_battery.py:AsymmetricLoss",
    "convergence": "test_clusters.py:Convergence",
    "death_during_pauses": "test_operations.py:DeathDuringPauses",
    "death_during_restarts": "test_operations.py:DeathDuringRestarts",
    "demand_served": "test_probes.py:DemandServed",
    "detection_time": "test_failure_detection.py:DetectionTime",
    "gossip_flap": "test_flap.py:GossipFlap",
    "gossip_flap_healthy": "test_flap.py:GossipFlapHealthy",
    "gossip_ends": "test_operations.py:GossipEnds",
    "healthy_cluster": "test_probes.py:HealthyCluster",
    "kill_detect": "test_failure_detection.py:KillDetect",
    "mesh_under_faults": "test_clusters.py:MeshUnderFaults",
    "mesh_under_short_faults": "test_clusters.py:MeshUnderShortFaults",
    "message_size": "test_clusters.py:MessageSize",
    "names_in_operation": "test_operations.py:NamesInOperation",
    "names_survive": "test_recovery.py:NamesSurvive",
    "outage_after_loss": "test_operations.py:OutageAfterLoss",
    "outage_of_one": "test_operations.py:OutageOfOne",
    "outage_settles": "test_operations.py:OutageSettles",
    "short_faults": "test_operations.py:ShortFaults",
    "partition_heal": "test_recovery.py:PartitionHeal",
    "pause_excused": "test_recovery.py:PauseExcused",
    "probes_join": "test_probes.py:ProbesJoin",
    "raft_under_faults": "test_raft.py:RaftUnderFaults",
    "relay_conn_drop": "test_battery.py:RelayConnDrop",
    "relay_hol": "test_relay_hol.py:RelayHol",
    "restart_rejoin": "test_recovery.py:RestartRejoin",
    "ring_under_faults": "training/test_jobs.py:RingUnderFaults",
    "rolling_upgrade": "test_operations.py:RollingUpgrade",
    "rumours_settled": "test_recovery.py:RumoursSettled",
    "server_under_faults": "training/test_jobs.py:ServerUnderFaults",
    "stage_death": "test_stage_death.py:StageDeath",
    "suspicion_timers": "test_probes.py:SuspicionTimers",
}
"""Library property to its file and class."""


def property_named(name: str) -> type[SimulationMachine]:
    """Return a library property.

    Raises:
        InputError: If there is none of that name.
    """
    found: type[SimulationMachine] = load_reference(
        str(LIBRARY.joinpath(PROPERTIES[choose(name, PROPERTIES, what="property")]))
    )
    return found
