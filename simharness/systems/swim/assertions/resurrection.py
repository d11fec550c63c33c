"""`dead_peer_resurrects_within`: each observer that held the peer Dead holds it Alive at the deadline (ruling V5)."""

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
from simharness.systems.swim.assertions.cluster import ALIVE, DEAD, Cluster, Views


class DeadPeerResurrectsWithin(SafetyAssertion, frozen=True, kw_only=True, tag="dead_peer_resurrects_within"):
    """Every observer that held `peer` Dead at any time before after + within holds it Alive at that time.

    Observers that a partition separates from `peer` at that time do not count.
    """

    peer: str
    after_ns: int
    within_ns: int

    @staticmethod
    def in_quiet_phase(*, within_ms: int, kind: str | None = None) -> AssertionTemplate:
        """One for each peer, starting with the quiet phase. None if there is no quiet phase."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            after_ns = facts.quiet_from_ns
            if after_ns is not None:
                for peer in facts.peers(kind):
                    yield DeadPeerResurrectsWithin(peer=peer, after_ns=after_ns, within_ns=within_ms * NS_PER_MS)

        return AssertionTemplate(bind)

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _DeadPeerResurrectsWithinChecker(self, Cluster(scenario))


class _DeadPeerResurrectsWithinChecker(Checker):
    """Decided at the end of `after + within`.

    The judged observers are those that are up then and have held the peer Dead at any time before. A rebuilt observer has no
    memory, so it counts only if it held the peer Dead after its rebuild. An observer that a partition separates from the peer does
    not count. The outcome is Inconclusive if no observer is left, or if the peer itself is dead then: it never became reachable
    again (§10.2).
    """

    def __init__(self, assertion: DeadPeerResurrectsWithin, cluster: Cluster) -> None:
        super().__init__()
        self._peer = assertion.peer
        self._observers = tuple(member.id for member in cluster.members if member.id != assertion.peer)
        self._views = Views((assertion.peer,), cluster)
        self._held_dead: dict[str, bool] = {}
        self.wake(assertion.after_ns + assertion.within_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to transitions of the peer, kills and resurrections."""
        return (
            Subscription("SwimTransition", "peer", self._peer, self.on_transition),
            *self._views.lives.subscriptions(self.on_life),
        )

    def snapshot_hosts(self) -> tuple[str, ...]:
        """Subscribe to the snapshots of all other peers."""
        return self._observers

    def on_life(self, _at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Discard the view of a rebuilt observer."""
        change = self._views.on_life(host, event)
        if change is not None and change[1] == "rebuilt":
            self._held_dead.pop(change[0], None)

    def on_transition(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Follow a transition of the peer."""
        if host is not None and host != self._peer:
            self._views.on_transition(at_ns, host, event, key)
            if DEAD in (event.get("from"), event.get("to")):
                self._held_dead[host] = True

    def on_snapshot(self, at_ns: int, host: str, shown: SnapshotView, key: int) -> None:
        """Follow a snapshot."""
        self._views.on_snapshot(at_ns, host, shown, key)
        if shown.state(self._peer) == DEAD:
            self._held_dead[host] = True

    def on_passed(self, _at_ns: int) -> None:
        """Check the observers that held the peer Dead."""
        if not self._views.lives.alive(self._peer):
            self.conclude("Inconclusive")
            return
        connected = self._views.lives.connected_to(self._peer)
        views = [self._views.of(observer, self._peer) for observer in self._held_dead if observer in connected]
        known = [view for view in views if view is not None]
        still = [view.shown for view in known if view.state != ALIVE]
        if still:
            self.conclude("Fail", min(still))
        else:
            self.conclude("Pass" if known else "Inconclusive")
