"""The assertion `no_new_accusation`, which detects a flap from transitions alone.

An observer *accuses* a peer when it moves the peer from Alive to any other state, or from any other
state to Suspect. Use this assertion for a window without faults or loss. Every probe must succeed
there, so probe events are not needed.
"""

from simharness import Scenario
from simharness.extension import Checker, EvidenceRef, Payload, SafetyAssertion
from simharness.systems.swim.assertions.cluster import Cluster, ViewsChecker, why_too_few
from simharness.systems.swim.assertions.events import ALIVE, SUSPECT, UNKNOWN


class NoNewAccusation(SafetyAssertion, frozen=True, kw_only=True, tag="no_new_accusation"):
    """The cluster does not flap: in the window, none of `peers` moves another out of Alive or into Suspect.

    Unlike `AllAliveThroughout`, this accepts a peer that stays Dead. The verdict is Inconclusive if
    a view is unknown at the end of the window, or if no peer holds another Alive.
    """

    window_start_ns: int
    window_end_ns: int
    peers: tuple[str, ...]
    allows_suspect: bool = False
    """Whether only a move from Alive or Suspect to Dead or Unknown counts, as is right on links that lose messages."""

    def why_it_cannot_fail(self) -> str:
        """Find too few peers."""
        return why_too_few(self.peers) or super().why_it_cannot_fail()

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _NoNewAccusationChecker(self, Cluster(scenario))


class _NoNewAccusationChecker(ViewsChecker):
    """Follows the views from the start of the run, and compares each transition in the window with the view before it."""

    def __init__(self, assertion: NoNewAccusation, cluster: Cluster) -> None:
        super().__init__(assertion.peers, assertion.peers, cluster)
        self._allows_suspect = assertion.allows_suspect
        self._start_ns = assertion.window_start_ns
        self._end_ns = assertion.window_end_ns
        self.wake(self._end_ns)

    def on_transition(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        assert host is not None
        subject = str(event.get("peer"))
        # A reporter may omit `from`. For a bundled peer, a snapshot of this instant may already show the new state.
        old_state = self._state(host, subject) if host in self.views.reporters else event.get("from")
        new_state = event.get("to")
        self.views.on_transition(at_ns, host, event, key)
        if subject == host or subject not in self.observers or new_state == old_state:
            return
        if self._allows_suspect:
            is_accusation = old_state in (ALIVE, SUSPECT) and new_state not in (ALIVE, SUSPECT)
        else:
            is_accusation = old_state == ALIVE or new_state == SUSPECT
        if is_accusation and self._start_ns <= at_ns <= self._end_ns and self.outcome is None:
            self.note = f"{host} moves {subject} from {old_state} to {new_state}"
            self.conclude("Fail", EvidenceRef(at_ns, "", key))

    def on_passed(self, _at_ns: int) -> None:
        without_view = [peer for peer in self.observers if not self.views.is_complete(peer)]
        if without_view:
            self.inconclusive(*self.views.describe_missing(without_view[0]))
        elif any(self._holds_alive(observer, subject) for observer in self.observers for subject in self.observers):
            self.conclude("Pass")
        else:
            self.inconclusive(
                "no peer holds another Alive, so no flap was possible", "Begin the window after the peers have joined"
            )

    def _holds_alive(self, observer: str, subject: str) -> bool:
        return observer != subject and self._state(observer, subject) == ALIVE

    def _state(self, observer: str, subject: str) -> str:
        belief = self.views.belief(observer, subject)
        return UNKNOWN if belief is None else belief.state
