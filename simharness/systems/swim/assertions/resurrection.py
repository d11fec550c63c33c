"""The assertion `dead_peer_resurrects_within`: a SWIM cluster takes back a peer that it had declared Dead.

Use it after a partition heals or a peer restarts. Every other peer is an *observer*, whose belief
about the peer is reconstructed from snapshots and transition events by `Views`.
"""

from collections.abc import Iterator

from simharness import NS_PER_MS, Scenario
from simharness.extension import (
    Assertion,
    AssertionTemplate,
    Checker,
    Facts,
    Payload,
    SafetyAssertion,
    SnapshotView,
    Subscription,
)
from simharness.systems.swim.assertions.cluster import Cluster, Views, describe_belief
from simharness.systems.swim.assertions.events import ALIVE, CHECK_WHILE_UP, DEAD, TRANSITION, UNKNOWN


class DeadPeerResurrectsWithin(SafetyAssertion, frozen=True, kw_only=True, tag="dead_peer_resurrects_within"):
    """Every observer that held `peer` Dead at any time before after + within holds it Alive at that time.

    Observers that a partition separates from `peer` at that time do not count.

    Example:
        >>> from simharness.systems.swim.assertions import DeadPeerResurrectsWithin
        >>> assertions = (DeadPeerResurrectsWithin.in_quiet_phase(within_ms=30_000),)
    """

    peer: str
    after_ns: int
    within_ns: int

    @staticmethod
    def in_quiet_phase(*, within_ms: int, kind: str | None = None) -> AssertionTemplate:
        """Return a template that asserts this for each peer, counting from the start of the quiet phase.

        The quiet phase is the fault-free end of a run. Nothing is asserted if the run has none.
        """

        def bind(facts: Facts) -> Iterator[Assertion]:
            after_ns = facts.quiet_from_ns
            if after_ns is not None:
                for peer in facts.peers(kind):
                    yield DeadPeerResurrectsWithin(peer=peer, after_ns=after_ns, within_ns=within_ms * NS_PER_MS)

        return AssertionTemplate(bind)

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        return _DeadPeerResurrectsWithinChecker(self, Cluster(scenario))


class _DeadPeerResurrectsWithinChecker(Checker):
    """Collects the observers that ever hold the peer Dead, and checks their beliefs at the deadline.

    Observers that are down or cut off from the peer at the deadline are skipped. The verdict is
    Inconclusive if that leaves no observer, or if the peer itself is down, because the protocol
    then had no chance to recover.
    """

    def __init__(self, assertion: DeadPeerResurrectsWithin, cluster: Cluster) -> None:
        super().__init__()
        self._peer = assertion.peer
        self._observers = tuple(member.id for member in cluster.members if member.id != assertion.peer)
        self._views = Views((assertion.peer,), cluster)
        # The observers that have held the peer Dead since they last lost their state.
        self._held_dead: set[str] = set()
        self.wake(assertion.after_ns + assertion.within_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to transitions of the peer, kills and resurrections."""
        return (
            *self._views.reported.subscriptions(),
            Subscription(TRANSITION, "peer", self._peer, self.on_transition),
            *self._views.status.subscriptions(self.on_status_event),
        )

    def snapshot_hosts(self) -> tuple[str, ...]:
        """Subscribe to the snapshots of all other peers."""
        return self._views.snapshot_hosts(self._observers)

    def on_status_event(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Track faults, and forget an observer that has restarted without its state."""
        change = self._views.on_status_event(at_ns, host, event, key)
        if change is not None and change.kind == "rebuilt":
            self._held_dead.discard(change.peer)

    def on_transition(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Update the belief of `host`, and note whether it was or is now Dead."""
        if host is not None and host != self._peer:
            old_belief = self._views.belief(host, self._peer)
            had_entry = old_belief is not None and old_belief.state != UNKNOWN
            # Many protocols remove a member instead of declaring it Dead.
            is_removal = host in self._views.reporters and had_entry and event.get("to") == UNKNOWN
            self._views.on_transition(at_ns, host, event, key)
            if is_removal or DEAD in (event.get("from"), event.get("to")):
                self._held_dead.add(host)

    def on_snapshot(self, at_ns: int, host: str, snapshot: SnapshotView, key: int) -> None:
        """Update the belief of `host`, and note whether it is Dead."""
        self._views.on_snapshot(at_ns, host, snapshot, key)
        if snapshot.state(self._peer) == DEAD:
            self._held_dead.add(host)

    def on_passed(self, at_ns: int) -> None:
        """Decide the verdict at the deadline."""
        if not self._views.status.is_up(self._peer):
            self.inconclusive(f"{self._peer} is down at the deadline", CHECK_WHILE_UP)
            return
        reported = self._views.reported
        connected = self._views.status.connected_to(self._peer, reported.members)
        observers = [observer for observer in self._observers if observer in connected]
        held_dead = [observer for observer in observers if observer in self._held_dead]
        violations = []
        for observer in held_dead:
            belief = self._views.belief(observer, self._peer)
            if belief is not None and belief.state != ALIVE:
                violations.append((belief.evidence, describe_belief(observer, self._peer, belief.state), observer))

        members = [observer for observer in observers if observer in reported.members]
        if violations:
            evidence, self.note, observer = min(violations)
            self.missed_update = self._views.missed_update(observer, self._peer)
            self.conclude("Fail", *self._views.failure_evidence(at_ns, held_dead, evidence))
        elif missing_input := reported.describe_missing(TRANSITION, members):
            self.inconclusive(*missing_input)
        elif not held_dead:
            self.inconclusive(
                f"no observer that can reach {self._peer} recorded a `{TRANSITION}` of it to Dead",
                "Keep the peer down for longer",
            )
        else:
            self.conclude("Pass")
