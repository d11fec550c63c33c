"""The assertion `know_each_other`: a group of healthy SWIM peers have exchanged their state.

Besides membership, SWIM nodes gossip the service names that they register and a versioned metadata
record. This assertion checks all three in the state snapshots. It ignores peers outside the group,
so it can test progress while some other peer has a permanent fault.
"""

from simharness import Scenario, fault
from simharness.extension import Checker, EvidenceRef, SafetyAssertion, SnapshotView
from simharness.systems.swim.assertions.cluster import why_too_few
from simharness.systems.swim.assertions.events import ADD_SNAPSHOTS, DEAD, UNKNOWN


class KnowEachOther(SafetyAssertion, frozen=True, kw_only=True, tag="know_each_other"):
    """In each snapshot from `from_ns` on, each of `peers` holds the others Alive or Suspect, and has their names and metadata.

    Metadata that contains the placeholder `{instance}` changes when its peer restarts. The other peers must
    then have a newer version than any snapshot showed before the restart. The verdict is Inconclusive
    if there is no snapshot from `from_ns` on.
    """

    from_ns: int
    peers: tuple[str, ...]

    def why_it_cannot_fail(self) -> str:
        """Find too few peers."""
        return why_too_few(self.peers)

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _KnowEachOtherChecker(self, scenario)


class _KnowEachOtherChecker(Checker):
    """Learns the stale metadata versions from the snapshots before `from_ns`, and checks all later snapshots."""

    def __init__(self, assertion: KnowEachOther, scenario: Scenario) -> None:
        super().__init__()
        self._assertion = assertion
        self._configs = {peer.id: peer.kind_config for peer in scenario.peers if peer.id in assertion.peers}
        # When each peer last restarts with different metadata. Other peers have no entry.
        self._metadata_changed_ns: dict[str, int] = {}
        for mutation in scenario.mutations:
            if isinstance(mutation, fault.PeerResurrect) and not mutation.preserve_state:
                metadata = self._configs.get(mutation.peer, {}).get("metadata")
                if "{instance}" in str(metadata):
                    self._metadata_changed_ns[mutation.peer] = mutation.at_ns
        # The highest version of each peer's metadata seen before that restart. Version 0 means no metadata.
        self._stale_version = dict.fromkeys(self._configs, 0)
        self._last_checked: EvidenceRef | None = None
        self.wake(scenario.duration_ns)

    def snapshot_hosts(self) -> tuple[str, ...]:
        return self._assertion.peers

    def on_snapshot(self, at_ns: int, host: str, snapshot: SnapshotView, key: int) -> None:
        versions = {entry["peer"]: entry.get("metadata_version_seen", 0) for entry in snapshot.body.get("peers", ())}
        if at_ns < self._assertion.from_ns:
            for peer, changed_ns in self._metadata_changed_ns.items():
                if at_ns < changed_ns:
                    self._stale_version[peer] = max(self._stale_version[peer], versions.get(peer, 0))
        elif self.outcome is None:
            self._last_checked = EvidenceRef(at_ns, host, key)
            if not all(self._knows_peer(snapshot, peer, versions) for peer in self._configs if peer != host):
                self.violated(self._last_checked)

    def on_passed(self, _at_ns: int) -> None:
        """Decide the verdict at the end of the run, when no snapshot has failed."""
        if self._last_checked is None:
            self.inconclusive("no peer has a state snapshot from `from_ns` on", ADD_SNAPSHOTS)
        else:
            self.conclude("Pass", self._last_checked)

    def _knows_peer(self, snapshot: SnapshotView, peer: str, versions: dict[str, int]) -> bool:
        """Return whether the snapshot lists `peer` as a member, with all its names and its current metadata."""
        if snapshot.state(peer) in (DEAD, UNKNOWN):
            return False
        config = self._configs[peer]
        registry = snapshot.body.get("name_registry", {})
        if any(name not in registry for name in config["names"]):
            return False
        return "metadata" not in config or versions.get(peer, 0) > self._stale_version[peer]
