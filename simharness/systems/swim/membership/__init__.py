"""Ready-made properties for any membership protocol that records `SwimTransition` events.

Describe the implementation in a `Member`. `properties` then gives it every property that applies.

The claims come from the SWIM paper (Das, Gupta and Motivala, 2002), from Lifeguard (Dadgar, Phillips
and Currey, 2018) and from §10 of the specification. Start reading in `expectations.py`, which derives
them from the faults of a run. `library.py` has the properties, and `script.py` draws their faults.

Example:
    >>> from simharness.systems.swim import membership
    >>> MEMBER = membership.Member("swim", settle_ms=30_000, tolerated_outage_ms=1_000)
    >>> TestSwim = membership.properties(MEMBER)
"""

from simharness.systems.swim.membership.library import (
    DeathAfterOutage,
    DeathIsDetected,
    GossipFlap,
    Healthy,
    LastSurvivor,
    NoFlap,
    NoHeadOfLineBlocking,
    OneLinkCut,
    PartitionAfterDeath,
    PartitionHeals,
    RandomFaults,
    RestartRejoins,
    ShortOutage,
    TrafficIsBounded,
    properties,
)
from simharness.systems.swim.membership.member import Member

__all__ = [
    "DeathAfterOutage",
    "DeathIsDetected",
    "GossipFlap",
    "Healthy",
    "LastSurvivor",
    "Member",
    "NoFlap",
    "NoHeadOfLineBlocking",
    "OneLinkCut",
    "PartitionAfterDeath",
    "PartitionHeals",
    "RandomFaults",
    "RestartRejoins",
    "ShortOutage",
    "TrafficIsBounded",
    "properties",
]
