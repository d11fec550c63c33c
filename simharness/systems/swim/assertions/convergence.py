"""`convergence_after` and `peer_detected_dead_within`: conditions on all snapshots of one instant.

Only snapshots in (after, after + within] count. Each instant is judged at its end, using the peers that are up then. A rebuilt peer
counts from its first snapshot after the rebuild. Dead and halted peers do not count.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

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
from simharness.systems.swim.assertions.cluster import ALIVE, DEAD, UNKNOWN, Cluster, Lives, single_peer


class ConvergenceAfter(SafetyAssertion, frozen=True, kw_only=True, tag="convergence_after"):
    """Within `within_ns` after `after_ns` the peers `peers` agree on the state of every peer.

    Ruling V5 has the details.
    """

    after_ns: int
    within_ns: int
    peers: tuple[str, ...]

    @staticmethod
    def in_quiet_phase(*, within_ms: int, kind: str | None = None) -> AssertionTemplate:
        """All peers agree within this time after the start of the quiet phase. None if there is no quiet phase."""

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
        return single_peer(values)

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
        """One for each peer that was killed once and never restarted, starting at its kill."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            kills = [mutation for mutation in facts.mutations if isinstance(mutation, fault.PeerKill)]
            back = [mutation.peer for mutation in facts.mutations if isinstance(mutation, fault.PeerResurrect)]
            for kill in kills:
                if kill.peer not in back:
                    within_ns = within_ms * NS_PER_MS
                    yield PeerDetectedDeadWithin(peer=kill.peer, after_ns=kill.at_ns, within_ns=within_ns)

        return AssertionTemplate(bind)

    def presumed_peer(self) -> str:
        """Only a peer that was killed can be detected as dead."""
        return self.peer

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _PeerDetectedDeadWithinChecker(self, Cluster(scenario))


class _Instants(Checker):
    """Passes at the first instant in the window that meets the condition. Fails at the deadline if an instant was judged."""

    def __init__(self, after_ns: int, within_ns: int, observers: Iterable[str], cluster: Cluster) -> None:
        super().__init__()
        self._after_ns, self._deadline_ns = after_ns, after_ns + within_ns
        self._observers = tuple(observers)
        self._lives = Lives(cluster)
        self._latest: dict[str, tuple[dict[str, str], EvidenceRef]] = {}
        self._pending = False
        self._disagreement: tuple[EvidenceRef, ...] = ()
        self.wake(self._deadline_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to kills and resurrections."""
        return self._lives.subscriptions(self.on_life)

    def snapshot_hosts(self) -> tuple[str, ...]:
        """Subscribe to the observers' snapshots."""
        return self._observers

    def on_life(self, _at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Discard the snapshots that a peer gave before it was rebuilt."""
        change = self._lives.follow(host, event)
        if change is not None and change[1] == "rebuilt":
            self._latest.pop(change[0], None)

    def on_snapshot(self, at_ns: int, host: str, shown: SnapshotView, key: int) -> None:
        """Store a snapshot in the window, and request a call at the end of its instant."""
        if self._after_ns < at_ns <= self._deadline_ns:
            self._latest[host] = shown.states | {host: ALIVE}, EvidenceRef(at_ns, host, key)
            if not self._pending:
                self._pending = True
                self.wake(at_ns)

    def on_passed(self, at_ns: int) -> None:
        """Judge the snapshots of an instant; decide the outcome at the deadline."""
        if self._pending:
            self._pending = False
            self._judge()
        if at_ns == self._deadline_ns and self.outcome is None:
            if self._disagreement:
                self.conclude("Fail", *self._disagreement)
            else:
                self.conclude("Inconclusive")

    def _judge(self) -> None:
        """Pass if the condition holds for the live observers; else store the contradicting snapshots, if all observers gave one."""
        live = [observer for observer in self._observers if self._lives.alive(observer)]
        if not live or not all(observer in self._latest for observer in live):
            return
        views = [self._latest[observer] for observer in live]
        against = self.against(views)
        if against:
            self._disagreement = against
        else:
            self.conclude("Pass", *(mark for _, mark in views))

    def against(self, views: list[tuple[dict[str, str], EvidenceRef]]) -> tuple[EvidenceRef, ...]:
        """Return the snapshots that contradict the condition; none if it holds."""
        raise NotImplementedError  # each subclass defines it


class _ConvergenceAfterChecker(_Instants):
    """The live named peers agree on the state of every declared peer of their membership (ruling V5).

    A live observer counts itself as Alive. A missing entry counts as the state `Unknown`.
    """

    def __init__(self, assertion: ConvergenceAfter, cluster: Cluster) -> None:
        super().__init__(assertion.after_ns, assertion.within_ns, assertion.peers, cluster)
        memberships = [member.membership for member in cluster.members if member.id in assertion.peers]
        self._subjects = [member.id for member in cluster.members if member.membership in memberships]

    def against(self, views: list[tuple[dict[str, str], EvidenceRef]]) -> tuple[EvidenceRef, ...]:
        """Return the first observer's snapshot and the first one that differs from it."""
        (first, shown), *rest = views
        for view, mark in rest:
            if any(view.get(subject, UNKNOWN) != first.get(subject, UNKNOWN) for subject in self._subjects):
                return shown, mark
        return ()


class _PeerDetectedDeadWithinChecker(_Instants):
    """Every other live peer of the same membership shows `peer` Dead."""

    def __init__(self, assertion: PeerDetectedDeadWithin, cluster: Cluster) -> None:
        self._peer = assertion.peer
        subject = cluster.member(assertion.peer)
        observers = (
            member.id
            for member in cluster.members
            if member.id != assertion.peer and subject is not None and member.membership == subject.membership
        )
        super().__init__(assertion.after_ns, assertion.within_ns, observers, cluster)

    def against(self, views: list[tuple[dict[str, str], EvidenceRef]]) -> tuple[EvidenceRef, ...]:
        """Return the first snapshot that does not show the peer Dead."""
        return next(((mark,) for view, mark in views if view.get(self._peer, UNKNOWN) != DEAD), ())
