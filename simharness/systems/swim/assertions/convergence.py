"""Assertions that the membership views of a SWIM cluster reach some condition before a deadline.

An *observer* is a peer whose view is checked. Both assertions read only the state snapshots in the
window (after, after + within], so the scenario must schedule some there. They pass as soon as the
observers' latest snapshots meet the condition together. Observers that are down are left out.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from simharness import NS_PER_MS, Scenario, fault
from simharness.extension import (
    Assertion,
    AssertionTemplate,
    Checker,
    EvidenceRef,
    Facts,
    Payload,
    SafetyAssertion,
    SnapshotView,
    Subscription,
)
from simharness.systems.swim.assertions.cluster import ALIVE, DEAD, UNKNOWN, Cluster, ClusterStatus, single_peer_errors


class ConvergenceAfter(SafetyAssertion, frozen=True, kw_only=True, tag="convergence_after"):
    """Within `within_ns` after `after_ns` the peers `peers` agree on the state of every peer.

    Only those of `peers` that are up must agree, but they must agree about every member of their
    cluster, including members that `peers` does not list.
    """

    after_ns: int
    within_ns: int
    peers: tuple[str, ...]

    @staticmethod
    def in_quiet_phase(*, within_ms: int, kind: str | None = None) -> AssertionTemplate:
        """Return a template that requires agreement within `within_ms` of the start of the quiet phase.

        The quiet phase is the fault-free end of a run. Nothing is asserted if the run has none.
        """

        def bind(facts: Facts) -> Iterator[Assertion]:
            after_ns = facts.quiet_from_ns
            if after_ns is not None:
                within_ns = within_ms * NS_PER_MS
                yield ConvergenceAfter(after_ns=after_ns, within_ns=within_ns, peers=facts.peers(kind))

        return AssertionTemplate(bind)

    @classmethod
    def parameter_errors(cls, values: Mapping[str, Any], *, complete: bool) -> Iterator[tuple[str, str]]:
        """Refuse a single peer."""
        del complete
        return single_peer_errors(values)

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _ConvergenceAfterChecker(self, Cluster(scenario))


class PeerDetectedDeadWithin(SafetyAssertion, frozen=True, kw_only=True, tag="peer_detected_dead_within"):
    """At some snapshot instant of (after, after + within] every other live host shows `peer` Dead."""

    peer: str
    after_ns: int
    within_ns: int

    @staticmethod
    def each_kill(*, within_ms: int) -> AssertionTemplate:
        """Return a template that asserts this after each kill of a peer that is never resurrected."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            kills = [mutation for mutation in facts.mutations if isinstance(mutation, fault.PeerKill)]
            restarted = [mutation.peer for mutation in facts.mutations if isinstance(mutation, fault.PeerResurrect)]
            for kill in kills:
                if kill.peer not in restarted:
                    within_ns = within_ms * NS_PER_MS
                    yield PeerDetectedDeadWithin(peer=kill.peer, after_ns=kill.at_ns, within_ns=within_ns)

        return AssertionTemplate(bind)

    def presumed_peer(self) -> str:
        """Return the peer that this assertion presumes to be killed: a running peer cannot be detected as dead."""
        return self.peer

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _PeerDetectedDeadWithinChecker(self, Cluster(scenario))


class _View(NamedTuple):
    """The state of each peer according to one observer's snapshot."""

    states: dict[str, str]
    evidence: EvidenceRef


class _EventuallyChecker(Checker):
    """Passes at the first instant in the window for which `find_counterexample` finds nothing.

    `on_snapshot` collects the views, and `on_passed` checks them once their instant is over. At the
    deadline the checker fails with the last counterexample, or is Inconclusive if it never had the
    views of all live observers.
    """

    def __init__(self, after_ns: int, within_ns: int, observers: Iterable[str], cluster: Cluster) -> None:
        super().__init__()
        self._after_ns = after_ns
        self._deadline_ns = after_ns + within_ns
        self._observers = tuple(observers)
        self._status = ClusterStatus(cluster)
        # Each observer's latest snapshot in the window, unless the observer has been rebuilt since.
        self._latest_views: dict[str, _View] = {}
        # While this is true, a call to `on_passed` is scheduled for the current instant.
        self._has_unchecked_snapshots = False
        self._last_counterexample: tuple[EvidenceRef, ...] = ()
        self.wake(self._deadline_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to kills and resurrections."""
        return self._status.subscriptions(self.on_status_event)

    def snapshot_hosts(self) -> tuple[str, ...]:
        """Subscribe to the observers' snapshots."""
        return self._observers

    def on_status_event(self, _at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Discard the snapshots that a peer gave before it was rebuilt."""
        change = self._status.apply(host, event)
        if change is not None and change.kind == "rebuilt":
            self._latest_views.pop(change.peer, None)

    def on_snapshot(self, at_ns: int, host: str, snapshot: SnapshotView, key: int) -> None:
        """Store a snapshot in the window, and request a call at the end of its instant."""
        if self._after_ns < at_ns <= self._deadline_ns:
            # An observer counts itself as Alive, so that its view can equal the views of the others.
            self._latest_views[host] = _View(snapshot.states | {host: ALIVE}, EvidenceRef(at_ns, host, key))
            if not self._has_unchecked_snapshots:
                self._has_unchecked_snapshots = True
                self.wake(at_ns)

    def on_passed(self, at_ns: int) -> None:
        """Judge the snapshots of an instant; decide the outcome at the deadline."""
        if self._has_unchecked_snapshots:
            self._has_unchecked_snapshots = False
            self._check_views()
        if at_ns == self._deadline_ns and self.outcome is None:
            if self._last_counterexample:
                self.conclude("Fail", *self._last_counterexample)
            else:
                self.conclude("Inconclusive")

    def _check_views(self) -> None:
        """Check the condition, provided that every live observer has a snapshot."""
        live = [observer for observer in self._observers if self._status.is_up(observer)]
        if not live or not all(observer in self._latest_views for observer in live):
            return
        views = [self._latest_views[observer] for observer in live]
        counterexample = self.find_counterexample(views)
        if counterexample:
            self._last_counterexample = counterexample
        else:
            self.conclude("Pass", *(view.evidence for view in views))

    def find_counterexample(self, views: list[_View]) -> tuple[EvidenceRef, ...]:
        """Return snapshots that contradict the condition, or () if it holds. `views` is never empty."""
        raise NotImplementedError  # each subclass defines it


class _ConvergenceAfterChecker(_EventuallyChecker):
    """Requires equal states for every member of the observers' cluster. A missing entry counts as `Unknown`."""

    def __init__(self, assertion: ConvergenceAfter, cluster: Cluster) -> None:
        super().__init__(assertion.after_ns, assertion.within_ns, assertion.peers, cluster)
        memberships = [member.membership for member in cluster.members if member.id in assertion.peers]
        self._subjects = [member.id for member in cluster.members if member.membership in memberships]

    def find_counterexample(self, views: list[_View]) -> tuple[EvidenceRef, ...]:
        """Return the first observer's snapshot and the first snapshot that differs from it."""
        first, *others = views
        for other in others:
            for subject in self._subjects:
                if other.states.get(subject, UNKNOWN) != first.states.get(subject, UNKNOWN):
                    return first.evidence, other.evidence
        return ()


class _PeerDetectedDeadWithinChecker(_EventuallyChecker):
    """Requires that every other live member of the peer's cluster shows the peer as Dead."""

    def __init__(self, assertion: PeerDetectedDeadWithin, cluster: Cluster) -> None:
        self._peer = assertion.peer
        subject = cluster.member(assertion.peer)
        observers = (
            member.id
            for member in cluster.members
            if member.id != assertion.peer and subject is not None and member.membership == subject.membership
        )
        super().__init__(assertion.after_ns, assertion.within_ns, observers, cluster)

    def find_counterexample(self, views: list[_View]) -> tuple[EvidenceRef, ...]:
        """Return the first snapshot that does not show the peer Dead."""
        for view in views:
            if view.states.get(self._peer) != DEAD:
                return (view.evidence,)
        return ()
