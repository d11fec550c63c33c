"""Assertions that the membership views of a SWIM cluster reach some condition before a deadline.

An *observer* is a peer whose view is checked. Both assertions pass at the first instant of the window
(after, after + within] at which the views of all live observers meet the condition. A reporter's view
(see `cluster.py`) is known at every instant. For the bundled kinds, only snapshots in the window count.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from simharness import NS_PER_MS, Scenario, fault
from simharness.extension import (
    Assertion,
    AssertionTemplate,
    Checker,
    EvidenceRef,
    Facts,
    MissedUpdate,
    Payload,
    SafetyAssertion,
    SnapshotView,
    Subscription,
)
from simharness.systems.swim.assertions.cluster import (
    AboutEachOther,
    Belief,
    Cluster,
    Views,
    describe_belief,
)
from simharness.systems.swim.assertions.events import (
    ADD_SNAPSHOTS,
    ALIVE,
    CHECK_WHILE_UP,
    DEAD,
    RECORD_IT,
    TRANSITION,
    UNKNOWN,
    MissingInput,
)


class ConvergenceAfter(AboutEachOther, frozen=True, kw_only=True, tag="convergence_after"):
    """Within `within_ns` after `after_ns` the peers `peers` agree on the state of every peer.

    Only those of `peers` that are up must agree, but they must agree about every member of their
    cluster, including members that `peers` does not list.

    Example:
        >>> from simharness.systems.swim.assertions import ConvergenceAfter
        >>> assertions = (ConvergenceAfter.in_quiet_phase(within_ms=30_000),)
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

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        return _ConvergenceAfterChecker(self, Cluster(scenario))


class PeerDetectedDeadWithin(SafetyAssertion, frozen=True, kw_only=True, tag="peer_detected_dead_within"):
    """Within `within_ns` after `after_ns` every other live member holds `peer` Dead.

    Example:
        >>> from simharness.systems.swim.assertions import PeerDetectedDeadWithin
        >>> assertions = (PeerDetectedDeadWithin.each_kill(within_ms=30_000),)
    """

    peer: str
    after_ns: int
    within_ns: int

    @staticmethod
    def each_kill(*, within_ms: int, kind: str | None = None) -> AssertionTemplate:
        """Return a template that asserts this after each kill of a peer of `kind` that is never resurrected."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            kills = [mutation for mutation in facts.mutations if isinstance(mutation, fault.PeerKill)]
            restarted = [mutation.peer for mutation in facts.mutations if isinstance(mutation, fault.PeerResurrect)]
            for kill in kills:
                if kill.peer in facts.peers(kind) and kill.peer not in restarted:
                    within_ns = within_ms * NS_PER_MS
                    yield PeerDetectedDeadWithin(peer=kill.peer, after_ns=kill.at_ns, within_ns=within_ns)

        return AssertionTemplate(bind)

    def presumed_peer(self) -> str:
        """Return the peer that this assertion presumes to be killed: a running peer cannot be detected as dead.

        :meta private:
        """
        return self.peer

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        return _PeerDetectedDeadWithinChecker(self, Cluster(scenario))


class _Counterexample(NamedTuple):
    """The beliefs that contradict a condition, as records and in words."""

    evidence: tuple[EvidenceRef, ...]
    note: str
    missed_update: MissedUpdate | None


class _EventuallyChecker(Checker):
    """Passes at the first instant in the window for which `find_counterexample` finds nothing.

    The handlers update the views, and `on_passed` checks them once their instant is over. At the
    deadline the checker fails with the last counterexample, or is Inconclusive if it never had the
    views of all live observers. `describe_unproven` can withhold a Pass, but does not prevent a Fail.
    """

    def __init__(self, after_ns: int, within_ns: int, observers: Iterable[str], cluster: Cluster) -> None:
        super().__init__()
        self._after_ns = after_ns
        self._deadline_ns = after_ns + within_ns
        self._observers = tuple(observers)
        self._reporters = [observer for observer in self._observers if observer in cluster.reporters]
        self.views = Views(cluster.peer_ids, cluster)
        self._pending_checks_ns: set[int] = set()
        self._last_counterexample: _Counterexample | None = None
        self.wake(self._deadline_ns)
        if self._reporters:
            self._check_after(after_ns + 1)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the reporters' transitions, kills and resurrections."""
        return self.views.subscriptions(self._reporters, self.on_transition, self.on_status_event)

    def snapshot_hosts(self) -> tuple[str, ...]:
        """Subscribe to the observers' snapshots."""
        return self.views.snapshot_hosts(self._observers)

    def on_status_event(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Check again when a reporter goes down or comes back, since no transition need follow."""
        change = self.views.on_status_event(at_ns, host, event, key)
        if change is not None and change.peer in self._reporters:
            self._check_after(at_ns)

    def on_transition(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Update a reporter's view."""
        assert host is not None
        self.views.on_transition(at_ns, host, event, key)
        self._check_after(at_ns)

    def on_snapshot(self, at_ns: int, host: str, snapshot: SnapshotView, key: int) -> None:
        """Update a view from a snapshot in the window."""
        if self._after_ns < at_ns <= self._deadline_ns:
            self.views.on_snapshot(at_ns, host, snapshot, key)
            self._check_after(at_ns)

    def _check_after(self, at_ns: int) -> None:
        if self._after_ns < at_ns <= self._deadline_ns and at_ns not in self._pending_checks_ns:
            self._pending_checks_ns.add(at_ns)
            self.wake(at_ns)

    def on_passed(self, at_ns: int) -> None:
        """Judge the views of an instant; decide the outcome at the deadline."""
        live = self.live_observers()
        missing_input = self.describe_missing(live)
        if at_ns in self._pending_checks_ns and not missing_input:
            self._last_counterexample = self.find_counterexample(live)
            if self._last_counterexample is None and not self.describe_unproven(live):
                self.conclude("Pass", *(self.views.evidence_of(observer) for observer in live))
        self._pending_checks_ns.discard(at_ns)

        if at_ns == self._deadline_ns and self.outcome is None:
            if self._last_counterexample is None:
                no_instant = MissingInput("no instant in the window has the views of all live observers", ADD_SNAPSHOTS)
                self.inconclusive(*(missing_input or self.describe_unproven(live) or no_instant))
            else:
                self.note = self._last_counterexample.note
                self.missed_update = self._last_counterexample.missed_update
                self.conclude("Fail", *self._last_counterexample.evidence)

    def live_observers(self) -> list[str]:
        """Return the observers whose views count now."""
        return [observer for observer in self._observers if self.views.status.is_up(observer)]

    def describe_missing(self, observers: list[str]) -> MissingInput | None:
        """Say why the views of `observers` cannot be checked now, or return None if they can."""
        if not observers:
            no_observer = MissingInput("no observer is up", CHECK_WHILE_UP)
            return self.views.reported.describe_missing(TRANSITION, self._observers) or no_observer
        for observer in observers:
            if not self.views.is_complete(observer):
                return self.views.describe_missing(observer)
        return None

    def describe_unproven(self, observers: list[str]) -> MissingInput | None:
        """Say why views without a counterexample still do not prove the condition, or return None if they do."""
        del observers
        return None

    def belief(self, observer: str, subject: str) -> Belief:
        """Return an entry of a complete view. An observer counts itself as Alive, so that views can be equal."""
        belief = self.views.belief(observer, subject)
        assert belief is not None
        return belief._replace(state=ALIVE) if observer == subject else belief

    def comparable_state(self, observer: str, subject: str) -> str:
        """Return the state of an entry. A reporter may remove dead members, so its missing entries count as Dead."""
        state = self.belief(observer, subject).state
        return DEAD if state == UNKNOWN and observer in self._reporters else state

    def counterexample(self, subject: str, *observers: str) -> _Counterexample:
        """Cite what `observers` believe about `subject`."""
        beliefs = {observer: self.belief(observer, subject) for observer in observers}
        descriptions = [
            f"{subject} is up" if observer == subject else describe_belief(observer, subject, belief.state)
            for observer, belief in beliefs.items()
        ]
        records = (belief.evidence for belief in beliefs.values())
        evidence = self.views.failure_evidence(self._deadline_ns, observers, *records)
        true_state = ALIVE if self.views.status.is_up(subject) else DEAD
        mistaken = [observer for observer in observers if self.comparable_state(observer, subject) != true_state]
        missed_update = self.views.missed_update(mistaken[0], subject) if mistaken else None
        return _Counterexample(evidence, ", but ".join(descriptions), missed_update)

    def find_counterexample(self, observers: list[str]) -> _Counterexample | None:
        """Return beliefs that contradict the condition, or None if it holds. `observers` is never empty."""
        raise NotImplementedError  # each subclass defines it


class _ConvergenceAfterChecker(_EventuallyChecker):
    """Requires equal states for every member of the observers' cluster."""

    def __init__(self, assertion: ConvergenceAfter, cluster: Cluster) -> None:
        super().__init__(assertion.after_ns, assertion.within_ns, assertion.peers, cluster)
        bundled = [member for member in cluster.members if member.id not in cluster.reporters]
        memberships = [member.membership for member in bundled if member.id in assertion.peers]
        self._bundled_members = [member.id for member in bundled if member.membership in memberships]

    def find_counterexample(self, observers: list[str]) -> _Counterexample | None:
        """Return the first belief that differs from the first observer's."""
        first, *others = observers
        subjects = [*self._bundled_members, *sorted(self.views.reported.members)]
        for other in others:
            for subject in subjects:
                is_equal = self.belief(first, subject).state == self.belief(other, subject).state
                if not is_equal and self.comparable_state(first, subject) != self.comparable_state(other, subject):
                    return self.counterexample(subject, first, other)
        return None


class _PeerDetectedDeadWithinChecker(_EventuallyChecker):
    """Requires that every other live member of the peer's cluster holds the peer Dead."""

    def __init__(self, assertion: PeerDetectedDeadWithin, cluster: Cluster) -> None:
        self._peer = assertion.peer
        subject = cluster.member(assertion.peer)
        membership = "swim" if subject is None or subject.id in cluster.reporters else subject.membership
        observers = (
            member.id
            for member in cluster.members
            if member.id != assertion.peer and (member.membership == membership or member.id in cluster.reporters)
        )
        super().__init__(assertion.after_ns, assertion.within_ns, observers, cluster)
        self._reported_the_peer: set[str | None] = set()

    def on_transition(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Also note which reporters have ever had an entry for the peer."""
        super().on_transition(at_ns, host, event, key)
        if event.get("peer") == self._peer:
            self._reported_the_peer.add(host)

    def live_observers(self) -> list[str]:
        """Leave out the reporters that take no part in the protocol, such as clients."""
        members = self.views.reported.members
        return [peer for peer in super().live_observers() if peer in members or peer not in self._reporters]

    def describe_missing(self, observers: list[str]) -> MissingInput | None:
        """Also require that each reporter once knew the peer. Otherwise its missing entry proves nothing."""
        for observer in observers:
            if observer in self._reporters and observer not in self._reported_the_peer:
                return MissingInput(f"{observer} recorded no `{TRANSITION}` event about {self._peer}", RECORD_IT)
        return super().describe_missing(observers)

    def describe_unproven(self, observers: list[str]) -> MissingInput | None:
        """Name a reporter that lost its entry in a restart. It has forgotten the peer, not detected its death."""
        for observer in observers:
            if observer in self._reporters and not self.views.has_reported(observer, self._peer):
                reason = f"{observer} has restarted, and has recorded no `{TRANSITION}` event about {self._peer} since"
                return MissingInput(reason, "Choose observers that do not restart")
        return None

    def find_counterexample(self, observers: list[str]) -> _Counterexample | None:
        """Return the first belief that the peer is not Dead."""
        for observer in observers:
            if self.comparable_state(observer, self._peer) != DEAD:
                return self.counterexample(self._peer, observer)
        return None
