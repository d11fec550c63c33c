"""The order of SWIM's properties: those that find most bugs for their cost run first."""

from pathlib import Path
from typing import Final

import pytest

_FIRST: Final = (
    "ClusterOperation",
    "ConfirmedDeath",
    "NamesByGossip",
    "Lifecycle",
    "Joins",
    "GossipBudget",
    "PauseExcused",
    "OutageAfterLoss",
)
"""Chosen with `tests/benchmarks/swim_mutants.py`, which names the property that kills each mutant."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Sort the tests of this folder, and leave all others in their places."""
    places = [place for place, item in enumerate(items) if item.path.parent == Path(__file__).parent]
    for place, item in zip(places, sorted([items[place] for place in places], key=_rank), strict=True):
        items[place] = item


def _rank(item: pytest.Item) -> int:
    name = item.nodeid.split("::")[1]
    return _FIRST.index(name) if name in _FIRST else len(_FIRST)
