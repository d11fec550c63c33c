"""Run SWIM's properties in the order that finds bugs soonest, so that `pytest -x` stops early."""

from pathlib import Path
from typing import Final

import pytest

_ORDER: Final = (
    # These two state machines find most bugs within their first few examples.
    "ClusterOperation",
    "LargeClusterOperation",
    # The rest are sorted by CPU time, cheapest first. Unlisted tests run last.
    "JoinCost",
    "SlowNetwork",
    "ReturningPeer",
    "SlowHost",
    "MessageSize",
    "SmallRelayQueue",
    "HealthyCluster",
    "RelayHol",
    "ConfirmedDeath",
    "MeshUnderShortFaults",
    "NamesByGossip",
    "OutageAfterLoss",
    "StageDeath",
    "GossipEnds",
    "GossipFlap",
    "GossipFlapRules",
    "GossipFlapHealthy",
    "DemandServed",
    "OutageSettles",
    "PauseExcused",
    "DeathDuringPauses",
    "AsymmetricLoss",
    "NamesInOperation",
    "RelayConnDrop",
    "RestartRejoin",
    "OutageOfOne",
    "PartitionHeal",
    "ShortFaults",
    "KillDetect",
    "LastingFault",
    "MeshUnderFaults",
    "RollingUpgrade",
    "DeathDuringRestarts",
    "DetectionTime",
    "Joins",
)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Sort the tests of this folder, and leave all others in their places."""
    positions = [position for position, item in enumerate(items) if item.path.parent == Path(__file__).parent]
    sorted_items = sorted([items[position] for position in positions], key=_rank)
    for position, item in zip(positions, sorted_items, strict=True):
        items[position] = item


def _rank(item: pytest.Item) -> int:
    name = item.nodeid.split("::")[1]
    return _ORDER.index(name) if name in _ORDER else len(_ORDER)
