"""Whether healthy peers know each other's membership, names and metadata, whatever they hold of the other peers."""

from typing import Any

from simharness import Scenario, fault
from simharness.extension import Checker, EvidenceRef, SafetyAssertion, SnapshotView
from simharness.systems.swim.assertions.cluster import DEAD, UNKNOWN


class KnowEachOther(SafetyAssertion, frozen=True, kw_only=True, tag="know_each_other"):
    """In each snapshot from `from_ns` on, each of `peers` holds the others Alive or Suspect, and has their names and metadata.

    Metadata with `{instance}` changes at a restart. Its version must then be above each one that a snapshot showed before the
    restart. Inconclusive without a snapshot from `from_ns` on.
    """

    from_ns: int
    peers: tuple[str, ...]

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _Checker(self, scenario)


class _Checker(Checker):
    def __init__(self, assertion: KnowEachOther, scenario: Scenario) -> None:
        super().__init__()
        self._assertion = assertion
        self._configs = {peer.id: peer.kind_config for peer in scenario.peers if peer.id in assertion.peers}
        self._changed_ns = {
            restart.peer: restart.at_ns
            for restart in scenario.mutations
            if isinstance(restart, fault.PeerResurrect)
            and not restart.preserve_state
            and "{instance}" in str(self._configs.get(restart.peer, {}).get("metadata"))
        }
        self._outdated = dict.fromkeys(self._configs, 0)  # the highest version of an earlier process
        self._latest: EvidenceRef | None = None
        self.wake(scenario.duration_ns)

    def snapshot_hosts(self) -> tuple[str, ...]:
        return self._assertion.peers

    def on_snapshot(self, at_ns: int, host: str, shown: SnapshotView, key: int) -> None:
        versions = {entry["peer"]: entry.get("metadata_version_seen", 0) for entry in shown.body.get("peers", ())}
        if at_ns < self._assertion.from_ns:
            for peer, changed_ns in self._changed_ns.items():
                if at_ns < changed_ns:
                    self._outdated[peer] = max(self._outdated[peer], versions.get(peer, 0))
        elif self.outcome is None:
            self._latest = EvidenceRef(at_ns, host, key)
            if not all(self._knows(shown, peer, versions) for peer in self._configs if peer != host):
                self.violated(self._latest)

    def on_passed(self, _at_ns: int) -> None:
        if self._latest is None:
            self.conclude("Inconclusive")
        else:
            self.conclude("Pass", self._latest)

    def _knows(self, shown: SnapshotView, peer: str, versions: dict[str, Any]) -> bool:
        config = self._configs[peer]
        return (
            shown.state(peer) not in (DEAD, UNKNOWN)
            and all(name in shown.body.get("name_registry", {}) for name in config["names"])
            and ("metadata" not in config or versions.get(peer, 0) > self._outdated[peer])
        )
