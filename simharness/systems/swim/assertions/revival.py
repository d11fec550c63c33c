"""The assertion `peer_stays_dead`, which detects that stale gossip revives a crashed member."""

from simharness import Scenario
from simharness.extension import Checker, EvidenceRef, Payload, SafetyAssertion
from simharness.systems.swim.assertions.cluster import Cluster, ViewsChecker, describe_belief
from simharness.systems.swim.assertions.events import ALIVE, SUSPECT


class PeerStaysDead(SafetyAssertion, frozen=True, kw_only=True, tag="peer_stays_dead"):
    """In the whole window, none of `observers` holds `peer` Alive or Suspect.

    The verdict is Inconclusive if a view is unknown at the end of the window.
    """

    peer: str
    observers: tuple[str, ...]
    window_start_ns: int
    window_end_ns: int
    no_revival_from_ns: int | None = None
    """From this earlier time on, an observer that has accused the peer must not hold it Alive again.

    Only the peer itself can refute an accusation (SWIM paper, section 4.2), so this is the time of its crash.
    """

    def presumed_peer(self) -> str:
        """Return the peer whose crash the shrinker must keep."""
        return self.peer

    def why_it_cannot_fail(self) -> str:
        """Find a lack of observers."""
        if all(observer == self.peer for observer in self.observers):
            return "no other peer observes `peer`"
        return super().why_it_cannot_fail()

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _PeerStaysDeadChecker(self, Cluster(scenario))


class _PeerStaysDeadChecker(ViewsChecker):
    """Checks the views at both ends of the window, and each transition in between."""

    def __init__(self, assertion: PeerStaysDead, cluster: Cluster) -> None:
        super().__init__(assertion.observers, (assertion.peer,), cluster)
        self._peer = assertion.peer
        self._start_ns = assertion.window_start_ns
        self._end_ns = assertion.window_end_ns
        self._no_revival_from_ns = assertion.no_revival_from_ns
        self._accusers: set[str] = set()
        """The observers that have moved the peer out of Alive since `no_revival_from_ns`."""
        self.wake(self._start_ns)

    def on_transition(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        assert host is not None
        self.views.on_transition(at_ns, host, event, key)
        if event.get("peer") != self._peer or at_ns > self._end_ns or self.outcome is not None:
            return
        state = event["to"]
        if state == ALIVE and host in self._accusers:
            self.note = f"{host} holds {self._peer} Alive again, although {self._peer} is down and cannot have refuted"
            self.conclude("Fail", EvidenceRef(at_ns, "", key))
        elif state in (ALIVE, SUSPECT) and at_ns > self._start_ns:
            self.note = describe_belief(host, self._peer, state)
            self.conclude("Fail", EvidenceRef(at_ns, "", key))
        elif state != ALIVE and self._no_revival_from_ns is not None and at_ns >= self._no_revival_from_ns:
            self._accusers.add(host)

    def on_passed(self, at_ns: int) -> None:
        for observer in self.observers:
            belief = self.views.belief(observer, self._peer)
            if belief is not None and belief.state in (ALIVE, SUSPECT):
                self.note = describe_belief(observer, self._peer, belief.state)
                self.missed_update = self.views.missed_update(observer, self._peer)
                self.conclude("Fail", *self.views.failure_evidence(at_ns, [observer], belief.evidence))
                return
        if at_ns < self._end_ns:
            self.wake(self._end_ns)
        elif without_view := [peer for peer in self.observers if not self.views.is_complete(peer)]:
            self.inconclusive(*self.views.describe_missing(without_view[0]))
        else:
            self.conclude("Pass")
