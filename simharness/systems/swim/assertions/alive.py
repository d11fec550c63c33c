"""Assertions that a group of SWIM peers consider each other Alive, at an instant or over a window.

A peer's *view* is the state (Alive, Suspect or Dead) that it holds for each other peer. `Views`
reconstructs the views from the run's snapshots and transition events. A peer that is down has no
view. Missing information makes the verdict Inconclusive, unless the known views already
show a violation.
"""

from collections.abc import Iterator

from simharness import Scenario
from simharness.extension import (
    Assertion,
    AssertionTemplate,
    Checker,
    EvidenceRef,
    Facts,
    Payload,
    SnapshotView,
)
from simharness.systems.swim.assertions.cluster import AboutEachOther, Cluster, ViewsChecker, describe_belief
from simharness.systems.swim.assertions.events import ALIVE, CHECK_WHILE_UP, SUSPECT, UNKNOWN


class AllAliveAt(AboutEachOther, frozen=True, kw_only=True, tag="all_alive_at"):
    """At `at_ns` each of `peers` holds the others Alive.

    Example:
        >>> from simharness.systems.swim.assertions import AllAliveAt
        >>> assertions = (AllAliveAt(at_ns=5 * S, peers=("a", "b")),)
    """

    at_ns: int
    peers: tuple[str, ...]

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        return _AllAliveAtChecker(self, Cluster(scenario))


class AllAliveThroughout(AboutEachOther, frozen=True, kw_only=True, tag="all_alive_throughout"):
    """In the whole window each of `peers` holds the others Alive.

    Example:
        >>> from simharness.systems.swim.assertions import AllAliveThroughout
        >>> assertions = (AllAliveThroughout.all_peers(from_ms=5_000),)
    """

    window_start_ns: int
    window_end_ns: int
    peers: tuple[str, ...]

    @classmethod
    def all_peers(cls, *, kind: str | None = None, from_ms: int = 0, until_ms: int | None = None) -> AssertionTemplate:
        """Return a template that asserts this for all peers of `kind` as one group."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            start_ns, end_ns = facts.window(from_ms, until_ms)
            yield cls(peers=facts.peers(kind), window_start_ns=start_ns, window_end_ns=end_ns)

        return AssertionTemplate(bind)

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        return _AllAliveThroughoutChecker(self, Cluster(scenario), accepted=(ALIVE,))


class NoneDeadThroughout(AllAliveThroughout, frozen=True, kw_only=True, tag="none_dead_throughout"):
    """In the whole window each of `peers` holds the others Alive or Suspect: none is declared Dead or removed."""

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _AllAliveThroughoutChecker(self, Cluster(scenario), accepted=(ALIVE, SUSPECT))


class _AllAliveChecker(ViewsChecker):
    """The base of both checkers: follows the states that `peers` hold for each other."""

    def __init__(self, peers: tuple[str, ...], cluster: Cluster, accepted: tuple[str, ...]) -> None:
        super().__init__(peers, peers, cluster)
        self.peers = peers
        self.accepted = accepted
        """The states that are not a violation."""

    def other_peers(self, observer: str) -> Iterator[str]:
        """Yield the other named peers."""
        return (peer for peer in self.peers if peer != observer)

    def check_views(self, at_ns: int) -> None:
        """Fail if a named peer is currently held in a state that is not accepted, and cite the oldest such record."""
        violations = []
        for observer in self.peers:
            for subject in self.other_peers(observer):
                belief = self.views.belief(observer, subject)
                if belief is not None and belief.state not in self.accepted:
                    note = describe_belief(observer, subject, belief.state)
                    violations.append((belief.evidence, note, observer, subject))
        if violations:
            evidence, self.note, observer, subject = min(violations)
            self.missed_update = self.views.missed_update(observer, subject)
            self.conclude("Fail", *self.views.failure_evidence(at_ns, self.peers, evidence))

    def pass_unless_missing(self, peers_without_view: list[str]) -> None:
        """Decide the verdict when no known view shows a violation."""
        if peers_without_view:
            self.inconclusive(*self.views.describe_missing(peers_without_view[0]))
        else:
            self.conclude("Pass")


class _AllAliveAtChecker(_AllAliveChecker):
    """Checks the views once, at the end of the instant `at_ns`. A peer that is missing from a view is a violation."""

    def __init__(self, assertion: AllAliveAt, cluster: Cluster) -> None:
        super().__init__(assertion.peers, cluster, accepted=(ALIVE,))
        self.wake(assertion.at_ns)

    def on_passed(self, at_ns: int) -> None:
        """Judge the views at the end of the instant."""
        self.check_views(at_ns)
        if self.outcome is None:
            self.pass_unless_missing([peer for peer in self.peers if not self.views.is_complete(peer)])


class _AllAliveThroughoutChecker(_AllAliveChecker):
    """Checks the views at the start of the window, then each snapshot and transition inside it.

    To pass, every named peer must stay up for the whole window. Its view must be known at the
    start of the window, as for `AllAliveAt`, or else from a snapshot in the window.
    """

    def __init__(self, assertion: AllAliveThroughout, cluster: Cluster, accepted: tuple[str, ...]) -> None:
        super().__init__(assertion.peers, cluster, accepted)
        self._start_ns = assertion.window_start_ns
        self._end_ns = assertion.window_end_ns
        # Both fields describe only what has happened inside the window.
        self._peers_with_view: set[str] = set()
        self._peer_was_down = False
        self.wake(self._start_ns)

    def on_status_event(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Note a named peer that goes down in the window."""
        change = self.views.on_status_event(at_ns, host, event, key)
        if change is None or change.peer not in self.peers or not self._in_window(at_ns):
            return
        if change.kind in ("killed", "halted"):
            self._peer_was_down = True

    def on_transition(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Fail on a transition to a state that is not accepted, or, inside the window, from one."""
        assert host is not None
        subject = str(event.get("peer"))
        old_state = event.get("from")
        if host in self.views.reporters:  # A reporter may omit `from`.
            old_belief = self.views.belief(host, subject)
            old_state = UNKNOWN if old_belief is None else old_belief.state
        super().on_transition(at_ns, host, event, key)
        if subject not in self.other_peers(host) or not self._in_window(at_ns):
            return
        # The old state of a transition at the very start of the window lies outside the window.
        was_wrong = at_ns > self._start_ns and old_state not in self.accepted
        if was_wrong or event.get("to") not in self.accepted:
            self.violated(EvidenceRef(at_ns, "", key))

    def on_snapshot(self, at_ns: int, host: str, snapshot: SnapshotView, key: int) -> None:
        """Fail on a snapshot in the window that lacks a named peer or shows it in a state that is not accepted."""
        super().on_snapshot(at_ns, host, snapshot, key)
        if not self._in_window(at_ns):
            return
        self._peers_with_view.add(host)
        if any(snapshot.state(peer) not in self.accepted for peer in self.other_peers(host)):
            self.violated(EvidenceRef(at_ns, host, key))

    def on_passed(self, at_ns: int) -> None:
        """Check the states at the start of the window; decide the outcome at its end."""
        if at_ns == self._start_ns:
            self._open_window()
        if at_ns == self._end_ns and self.outcome is None:
            if self._peer_was_down:
                self.inconclusive("one of the peers was down during the window, so it had no view", CHECK_WHILE_UP)
            else:
                self.pass_unless_missing([peer for peer in self.peers if peer not in self._peers_with_view])

    def _open_window(self) -> None:
        if not all(self.views.status.is_up(peer) for peer in self.peers):
            self._peer_was_down = True
        self._peers_with_view.update(filter(self.views.is_complete, self.peers))
        self.check_views(self._start_ns)
        if self.outcome is None and self._start_ns < self._end_ns:
            self.wake(self._end_ns)

    def _in_window(self, at_ns: int) -> bool:
        return self._start_ns <= at_ns <= self._end_ns
