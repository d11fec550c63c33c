"""Assertions that SWIM does not flap on a peer, or declare it Dead, while probes show it to be healthy.

Each assertion is about one *peer*, and is checked separately for every other node (an *observer*).
A probe completes when it is acknowledged, or fails when its indirect phase times out. A timeout of
the direct phase decides nothing, because the indirect phase follows.

The probes between an observer and the peer are *ok* over an interval if:

1. at least one probe was acknowledged in each direction,
2. no probe failed in either direction, and
3. at the end, the observer's last ack is younger than its suspicion timeout minus one tick.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from simharness import Scenario
from simharness.extension import (
    Assertion,
    AssertionTemplate,
    Checker,
    EvidenceRef,
    Facts,
    Payload,
    SafetyAssertion,
    Subscription,
)
from simharness.systems.swim.assertions.cluster import ALIVE, DEAD, SUSPECT, Cluster, ClusterStatus

# Earlier than every real time or position.
_NEVER: Final = -1
_FLAP: Final = (SUSPECT, ALIVE, SUSPECT)


class _WhileProbesOk(SafetyAssertion, frozen=True, kw_only=True):
    """The parameters of both assertions."""

    peer: str
    window_start_ns: int
    window_end_ns: int

    @classmethod
    def each_peer(cls, *, kind: str | None = None, from_ms: int = 0, until_ms: int | None = None) -> AssertionTemplate:
        """Return a template that asserts this for each peer of `kind`, by default over the whole run."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            start_ns, end_ns = facts.window(from_ms, until_ms)
            for peer in facts.peers(kind):
                yield cls(peer=peer, window_start_ns=start_ns, window_end_ns=end_ns)

        return AssertionTemplate(bind)


class NoFlapWhileProbesOk(_WhileProbesOk, frozen=True, kw_only=True, tag="no_flap_while_probes_ok"):
    """No observer moves `peer` from Suspect to Alive and back to Suspect while probes succeed both ways.

    Only the probes between the two suspicions count. Inconclusive if no probe to or from `peer` completes in the window.
    """

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _NoFlapWhileProbesOkChecker(self, Cluster(scenario))


class NoDeadWhenProbesOk(_WhileProbesOk, frozen=True, kw_only=True, tag="no_dead_when_probes_ok"):
    """No observer declares `peer` Dead while probes succeed both ways.

    Only the probes within one suspicion timeout before the declaration count. Inconclusive if no
    probe to or from `peer` completes in the window.
    """

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _NoDeadWhenProbesOkChecker(self, Cluster(scenario))


class _Transition(NamedTuple):
    """An observer moved the peer to `state`."""

    state: str
    position: int
    evidence: EvidenceRef


class _PairHistory:
    """The latest probe results and transitions between one observer and the peer.

    Each result has a time and a *position*, the checker's running count of records. Positions
    order the records that share a time. Both are `_NEVER` until there is such a result.
    """

    def __init__(self, suspicion_timeout_ns: int, tick_period_ns: int) -> None:
        self._suspicion_timeout_ns = suspicion_timeout_ns
        self._ack_age_limit_ns = suspicion_timeout_ns - tick_period_ns
        self.reset()

    def reset(self) -> None:
        """Forget all probes and transitions."""
        # The last acknowledged probe from the observer to the peer.
        self.to_peer_position = _NEVER
        self.to_peer_ns = _NEVER
        # The last acknowledged probe from the peer to the observer.
        self.from_peer_position = _NEVER
        self.from_peer_ns = _NEVER
        # The last failed probe in either direction.
        self.failure_position = _NEVER
        self.failure_ns = _NEVER
        # The last three changes of state, oldest first. Only the flap checker uses them.
        self.transitions: list[_Transition] = []

    def probes_ok_since(self, position: int, now_ns: int) -> bool:
        """Return whether the probes have been ok since the record at `position`."""
        acked_both_ways = self.to_peer_position > position and self.from_peer_position > position
        return acked_both_ways and self.failure_position <= position and self._has_recent_ack(now_ns)

    def probes_ok_for_suspicion_timeout(self, now_ns: int) -> bool:
        """Return whether the probes were ok in (now - suspicion timeout, now]."""
        # Early in a run the difference is negative, and `_NEVER` must not fall inside the interval.
        since_ns = max(now_ns - self._suspicion_timeout_ns, _NEVER)
        acked_both_ways = self.to_peer_ns > since_ns and self.from_peer_ns > since_ns
        return acked_both_ways and self.failure_ns <= since_ns and self._has_recent_ack(now_ns)

    def _has_recent_ack(self, now_ns: int) -> bool:
        return now_ns - self.to_peer_ns < self._ack_age_limit_ns


class _ProbeChecker(Checker):
    """Keeps a `_PairHistory` for each observer, and calls `check_transition` for each transition in the window.

    Probes are tracked from the start of the run, because a check may look back beyond the window.
    """

    def __init__(self, assertion: NoFlapWhileProbesOk | NoDeadWhenProbesOk, cluster: Cluster) -> None:
        super().__init__()
        self._peer = assertion.peer
        self._start_ns = assertion.window_start_ns
        self._end_ns = assertion.window_end_ns
        self._status = ClusterStatus(cluster)
        self._pairs = {
            member.id: _PairHistory(member.suspicion_timeout_ns, member.tick_period_ns)
            for member in cluster.members
            if member.suspicion_timeout_ns is not None and member.id != assertion.peer
        }
        self._position = 0
        self._probe_completed_in_window = False
        self.wake(self._end_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to transitions of the peer, probes to and from it, kills and resurrections."""
        peer = self._peer
        return (
            Subscription("SwimTransition", "peer", peer, self.on_transition),
            Subscription("SwimProbeAcked", "target", peer, self.on_probe_to_peer),
            Subscription("SwimProbeAcked", "host_id", peer, self.on_probe_from_peer),
            Subscription("SwimProbeTimedOut", "target", peer, self.on_probe_to_peer),
            Subscription("SwimProbeTimedOut", "host_id", peer, self.on_probe_from_peer),
            *self._status.subscriptions(self.on_status_event),
        )

    def on_status_event(self, _at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Forget the history of an observer that has restarted without its state."""
        change = self._status.apply(host, event)
        if change is not None and change.kind == "rebuilt" and change.peer in self._pairs:
            self._pairs[change.peer].reset()

    def on_probe_to_peer(self, at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Count a completed probe from an observer to the peer."""
        pair = self._pairs.get(host or "")
        if pair is not None and self._count_probe(at_ns, pair, event):
            pair.to_peer_position = self._position
            pair.to_peer_ns = at_ns

    def on_probe_from_peer(self, at_ns: int, _host: str | None, event: Payload, _key: int) -> None:
        """Count a completed probe from the peer to an observer."""
        pair = self._pairs.get(str(event.get("target")))
        if pair is not None and self._count_probe(at_ns, pair, event):
            pair.from_peer_position = self._position
            pair.from_peer_ns = at_ns

    def on_transition(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Judge a transition of the peer in an observer's view."""
        pair = self._pairs.get(host or "")
        if pair is not None and self._start_ns <= at_ns <= self._end_ns and self.outcome is None:
            self._position += 1
            self.check_transition(pair, str(event.get("to")), EvidenceRef(at_ns, "", key))

    def on_passed(self, _at_ns: int) -> None:
        """Decide the outcome at the end of the window. It is Inconclusive if no probe completed in it."""
        self.conclude("Pass" if self._probe_completed_in_window else "Inconclusive")

    def check_transition(self, pair: _PairHistory, state: str, ref: EvidenceRef) -> None:
        """Fail if the observer was wrong to move the peer to `state`."""
        raise NotImplementedError  # each subclass defines it

    def _count_probe(self, at_ns: int, pair: _PairHistory, event: Payload) -> bool:
        """Record a probe result, and return whether it is an ack. The caller stores an ack under its direction."""
        acked = event.get("kind") == "SwimProbeAcked"
        if not acked and event.get("probe_kind") != "indirect":
            return False
        self._position += 1
        if self._start_ns <= at_ns <= self._end_ns:
            self._probe_completed_in_window = True
        if not acked:
            pair.failure_position = self._position
            pair.failure_ns = at_ns
        return acked


class _NoFlapWhileProbesOkChecker(_ProbeChecker):
    """Fails at Suspect, Alive, Suspect if the probes were ok in between. Equal states in a row count once."""

    def check_transition(self, pair: _PairHistory, state: str, ref: EvidenceRef) -> None:
        """Remember the transition, and fail if it completes a flap."""
        recent = pair.transitions
        if recent and recent[-1].state == state:
            return
        recent.append(_Transition(state, self._position, ref))
        del recent[: -len(_FLAP)]
        is_flap = tuple(transition.state for transition in recent) == _FLAP
        if is_flap and pair.probes_ok_since(recent[0].position, ref.at_ns):
            self.conclude("Fail", *(transition.evidence for transition in recent))


class _NoDeadWhenProbesOkChecker(_ProbeChecker):
    def check_transition(self, pair: _PairHistory, state: str, ref: EvidenceRef) -> None:
        """Fail if the peer is declared Dead although the probes were ok for the last suspicion timeout."""
        if state == DEAD and pair.probes_ok_for_suspicion_timeout(ref.at_ns):
            self.conclude("Fail", ref)
