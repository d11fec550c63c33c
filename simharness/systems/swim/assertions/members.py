"""The facts about peers that the assertions of SWIM use.

They come from the scenario alone. No code of a host kind runs, so a bundle can be judged without it (ruling B8).
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from simharness import Scenario, SnapshotView

UNKNOWN: Final = SnapshotView.UNKNOWN
ALIVE: Final = "Alive"
SUSPECT: Final = "Suspect"
DEAD: Final = "Dead"


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about one declared peer that assertions use."""

    id: str
    kind: str
    membership: str
    """Peers with the same value share a membership: the host kind, or `swim` for a stage that embeds a SWIM node (ruling S2)."""
    tick_period_ns: int
    suspicion_timeout_ns: int | None
    """None for a peer that runs no failure detector."""
    initial_incarnation: int


class Cluster:
    """The declared peers of a scenario."""

    def __init__(self, scenario: Scenario) -> None:
        self.members = tuple(
            _member(peer.id, peer.kind, scenario.tick_period_ns(peer), peer.kind_config) for peer in scenario.peers
        )

    def member(self, peer: str) -> Member | None:
        """Return the declared peer of that id."""
        return next((member for member in self.members if member.id == peer), None)


def _member(peer: str, kind: str, tick_period_ns: int, config: Mapping[str, Any]) -> Member:
    node = config.get("node", config)
    return Member(
        id=peer,
        kind=kind,
        membership="swim" if "node" in config else kind,
        tick_period_ns=tick_period_ns,
        suspicion_timeout_ns=node.get("suspicion_timeout_ns"),
        initial_incarnation=node.get("initial_incarnation", 0),
    )


def single_peer(values: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the mistake of an assertion about several peers that names only one: it would always hold (ruling L23)."""
    if len(values.get("peers", ())) == 1:
        yield "peers", "names one peer; what peers hold of each other needs at least two"
