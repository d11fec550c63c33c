"""Compares the snapshots of nodes with the truth: who runs, and which names and metadata these peers have published."""

from collections.abc import Mapping
from typing import Any

from simharness import Scenario
from simharness.extension import Checker, EvidenceRef, SafetyAssertion, SnapshotView
from simharness.systems.swim.assertions.cluster import ALIVE, DEAD


class ViewsAreTrue(SafetyAssertion, frozen=True, kw_only=True, tag=f"{__name__}:ViewsAreTrue"):
    """The snapshot of each of `observers` at `at_ns` shows the cluster as it is.

    Each peer of `members` is Alive, and its metadata is known. Each other peer is Dead or unknown. Exactly the names of the members
    resolve, each to a member that has registered it. Inconclusive without these snapshots.
    """

    at_ns: int
    observers: tuple[str, ...]
    members: tuple[str, ...]

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _Checker(self, {peer.id: peer.kind_config for peer in scenario.peers if peer.id in self.members})


class _Checker(Checker):
    def __init__(self, assertion: ViewsAreTrue, members: Mapping[str, Mapping[str, Any]]) -> None:
        super().__init__()
        self._assertion, self._members = assertion, members
        self._shown: dict[str, EvidenceRef] = {}
        self.wake(assertion.at_ns)

    def snapshot_hosts(self) -> tuple[str, ...]:
        return self._assertion.observers

    def on_snapshot(self, at_ns: int, host: str, shown: SnapshotView, key: int) -> None:
        if at_ns == self._assertion.at_ns and self.outcome is None:
            self._shown[host] = EvidenceRef(at_ns, host, key)
            if not (self._has_members(host, shown) and self._has_names(shown.body.get("name_registry", {}))):
                self.violated(self._shown[host])

    def on_passed(self, _at_ns: int) -> None:
        is_complete = len(self._shown) == len(self._assertion.observers)
        self.conclude("Pass" if is_complete else "Inconclusive", *self._shown.values())

    def _has_members(self, host: str, shown: SnapshotView) -> bool:
        others = [peer for peer in self._members if peer != host]
        living = {peer: state for peer, state in shown.states.items() if state not in (DEAD, shown.UNKNOWN)}
        described = [entry["peer"] for entry in shown.body.get("peers", ()) if "metadata_version_seen" in entry]
        has_metadata = all((peer in described) == ("metadata" in self._members[peer]) for peer in others)
        return living == dict.fromkeys(others, ALIVE) and has_metadata

    def _has_names(self, owners: Mapping[str, str]) -> bool:
        claims = [(name, peer) for peer, config in self._members.items() for name in config["names"]]
        return all(name in owners for name, _ in claims) and all(claim in claims for claim in owners.items())
