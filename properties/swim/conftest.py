"""The order of SWIM's properties: the broadest runs first, then the cheap ones. So `-x` stops early."""

from pathlib import Path
from typing import Final

import pytest

_ORDER: Final = (
    *("ClusterOperation", "LargeClusterOperation"),
    *("JoinCost", "SlowNetwork", "ReturningPeer", "SlowHost", "MessageSize", "SmallRelayQueue"),
    *(
        "HealthyCluster",
        "RelayHol",
        "ConfirmedDeath",
        "MeshUnderShortFaults",
        "NamesByGossip",
        "OutageAfterLoss",
        "StageDeath",
    ),
    *("GossipEnds", "GossipFlap", "GossipFlapHealthy", "DemandServed", "OutageSettles", "PauseExcused"),
    *("DeathDuringPauses", "AsymmetricLoss", "NamesInOperation", "RelayConnDrop", "RestartRejoin", "OutageOfOne"),
    *("PartitionHeal", "ShortFaults", "KillDetect", "LastingFault", "MeshUnderFaults", "RollingUpgrade"),
    *("DeathDuringRestarts", "DetectionTime", "Joins"),
)
"""The state machine finds most bugs within its first examples. The others are sorted by processor time. Unlisted tests are last."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Sort the tests of this folder, and leave all others in their places."""
    places = [place for place, item in enumerate(items) if item.path.parent == Path(__file__).parent]
    for place, item in zip(places, sorted([items[place] for place in places], key=_rank), strict=True):
        items[place] = item


def _rank(item: pytest.Item) -> int:
    name = item.nodeid.split("::")[1]
    return _ORDER.index(name) if name in _ORDER else len(_ORDER)
