"""`all_alive_at` and `all_alive_throughout`: the states that the named peers hold for each other.

Both read membership views that are exact at the end of each instant (`cluster.py`). A named peer that is dead or halted has no
view. A rebuilt peer has none until its first snapshot. If a view is missing and nothing else fails, the outcome is Inconclusive.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from simharness import Scenario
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
from simharness.systems.swim.assertions.cluster import ALIVE, Cluster, Views, single_peer


class AllAliveAt(SafetyAssertion, frozen=True, kw_only=True, tag="all_alive_at"):
    """At `at_ns` each of `peers` holds the others Alive."""

    at_ns: int
    peers: tuple[str, ...]

    @classmethod
    def parameter_errors(cls, values: Mapping[str, Any], *, complete: bool) -> Iterator[tuple[str, str]]:
        """Refuse a single peer."""
        del complete
        return single_peer(values)

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _AllAliveAtChecker(self, Cluster(scenario))


class AllAliveThroughout(SafetyAssertion, frozen=True, kw_only=True, tag="all_alive_throughout"):
    """In the whole window each of `peers` holds the others Alive."""

    window_start_ns: int
    window_end_ns: int
    peers: tuple[str, ...]

    @staticmethod
    def all_peers(*, kind: str | None = None, from_ms: int = 0, until_ms: int | None = None) -> AssertionTemplate:
        """One over all peers, over a window of the run."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            start, end = facts.window(from_ms, until_ms)
            yield AllAliveThroughout(peers=facts.peers(kind), window_start_ns=start, window_end_ns=end)

        return AssertionTemplate(bind)

    @classmethod
    def parameter_errors(cls, values: Mapping[str, Any], *, complete: bool) -> Iterator[tuple[str, str]]:
        """Refuse a single peer."""
        del complete
        return single_peer(values)

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _AllAliveThroughoutChecker(self, Cluster(scenario))


class _MutualViews(Checker):
    """Tracks the states that `peers` hold for each other."""

    def __init__(self, peers: tuple[str, ...], cluster: Cluster) -> None:
        super().__init__()
        self.peers = peers
        self.views = Views(peers, cluster)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to transitions recorded by the named observers, kills and resurrections."""
        transitions = (Subscription("SwimTransition", "host_id", peer, self.on_transition) for peer in self.peers)
        return (*transitions, *self.views.lives.subscriptions(self.on_life))

    def snapshot_hosts(self) -> tuple[str, ...]:
        """Subscribe to the snapshots of the named peers."""
        return self.peers

    def on_life(self, _at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Follow a kill or a resurrection."""
        self.views.on_life(host, event)

    def on_transition(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Follow a transition."""
        if host is not None and event.get("peer") in self.peers:
            self.views.on_transition(at_ns, host, event, key)

    def on_snapshot(self, at_ns: int, host: str, shown: SnapshotView, key: int) -> None:
        """Follow a snapshot."""
        self.views.on_snapshot(at_ns, host, shown, key)

    def others(self, observer: str) -> Iterator[str]:
        """Yield the other named peers."""
        return (peer for peer in self.peers if peer != observer)

    def not_alive(self) -> list[EvidenceRef]:
        """Return the records that currently show a named peer in a state other than Alive."""
        held = (self.views.of(observer, subject) for observer in self.peers for subject in self.others(observer))
        return [view.shown for view in held if view is not None and view.state != ALIVE]


class _AllAliveAtChecker(_MutualViews):
    """Decided at the end of `at_ns`. Fail: a state is not Alive, or an entry is missing. Pass: every view is known."""

    def __init__(self, assertion: AllAliveAt, cluster: Cluster) -> None:
        super().__init__(assertion.peers, cluster)
        self.wake(assertion.at_ns)

    def on_passed(self, _at_ns: int) -> None:
        """Judge the views at the end of the instant."""
        bad = self.not_alive()
        if bad:
            self.conclude("Fail", min(bad))
        else:
            known = all(self.views.complete(peer) for peer in self.peers)
            self.conclude("Pass" if known else "Inconclusive")


class _AllAliveThroughoutChecker(_MutualViews):
    """Fails at the first state other than Alive: at the start of the window, or in a snapshot or transition inside it.

    A transition *from* another state shows that the peer was not Alive before it. A Pass needs a snapshot from every named peer in
    the window, and every named peer must be up in the whole window.
    """

    def __init__(self, assertion: AllAliveThroughout, cluster: Cluster) -> None:
        super().__init__(assertion.peers, cluster)
        self._start_ns, self._end_ns = assertion.window_start_ns, assertion.window_end_ns
        self._seen: dict[str, bool] = {}
        self._gap = False
        self.wake(self._start_ns)

    def on_life(self, at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Note a named peer that goes down in the window."""
        change = self.views.on_life(host, event)
        if change is None or change[0] not in self.peers or not self._within(at_ns):
            return
        if change[1] in ("killed", "halted"):
            self._gap = True

    def on_transition(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Fail on a transition to a state other than Alive, or, inside the window, from one."""
        super().on_transition(at_ns, host, event, key)
        if event.get("peer") not in self.peers or not self._within(at_ns):
            return
        left_other = at_ns > self._start_ns and event.get("from") != ALIVE
        if left_other or event.get("to") != ALIVE:
            self.violated(EvidenceRef(at_ns, "", key))

    def on_snapshot(self, at_ns: int, host: str, shown: SnapshotView, key: int) -> None:
        """Fail on a snapshot in the window that lacks a named peer or shows it in a state other than Alive."""
        super().on_snapshot(at_ns, host, shown, key)
        if not self._within(at_ns):
            return
        self._seen[host] = True
        if any(shown.state(peer) != ALIVE for peer in self.others(host)):
            self.violated(EvidenceRef(at_ns, host, key))

    def on_passed(self, at_ns: int) -> None:
        """Check the states at the start of the window; decide the outcome at its end."""
        if at_ns == self._start_ns:
            self._gap |= not all(self.views.alive(peer) for peer in self.peers)
            bad = self.not_alive()
            if bad:
                self.conclude("Fail", min(bad))
            elif self._start_ns < self._end_ns:
                self.wake(self._end_ns)
                return
        if self.outcome is None:
            shown = all(peer in self._seen for peer in self.peers)
            self.conclude("Pass" if shown and not self._gap else "Inconclusive")

    def _within(self, at_ns: int) -> bool:
        return self._start_ns <= at_ns <= self._end_ns
