"""Assertions that SWIM does not flap on a peer, or declare it Dead, while probes show it to be healthy.

Each assertion is about one *peer*, and is checked separately for every other node (an *observer*).
A probe completes when it is acknowledged, or fails when its indirect phase times out. A timeout of
the direct phase decides nothing, because the indirect phase follows.

The probes between an observer and the peer are *ok* over an interval if:

1. at least one probe was acknowledged in each direction,
2. no probe failed in either direction, and
3. at the end, the observer's last ack is younger than its suspicion timeout minus one tick.

The tick is subtracted only for the bundled SWIM, which measures time in ticks.
"""

from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Final, NamedTuple

from msgspec import Meta

from simharness import NS_PER_MS, Scenario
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
from simharness.systems.swim.assertions.cluster import Cluster, ClusterStatus
from simharness.systems.swim.assertions.events import (
    ALIVE,
    DEAD,
    PROBE_ACKED,
    PROBE_TIMED_OUT,
    SUSPECT,
    TRANSITION,
    UNKNOWN,
    MissingInput,
    ReportedEvents,
)

# Earlier than every real time or position.
_NEVER: Final = -1
_FLAP: Final = (SUSPECT, ALIVE, SUSPECT)
_FLAP_WITHOUT_SUSPECT: Final = (DEAD, ALIVE, DEAD)


class _WhileProbesOk(SafetyAssertion, frozen=True, kw_only=True):
    """The parameters of both assertions."""

    peer: str
    window_start_ns: int
    window_end_ns: int
    suspicion_timeout_ns: int | None = None
    """How long a suspicion lasts before the peer is Dead. The default is each observer's setting of this name."""

    @classmethod
    def parameter_errors(cls, values: Mapping[str, Any], *, complete: bool) -> Iterator[tuple[str, str]]:
        """Refuse a timeout of zero, with which the assertion could never fail."""
        del complete
        if values.get("suspicion_timeout_ns") == 0:
            yield "suspicion_timeout_ns", "must be greater than 0"

    @classmethod
    def each_peer(
        cls,
        *,
        kind: str | None = None,
        from_ms: int = 0,
        until_ms: int | None = None,
        suspicion_timeout_ms: Annotated[int, Meta(ge=1)] | None = None,
    ) -> AssertionTemplate:
        """Return a template that asserts this for each peer of `kind`, by default over the whole run."""
        timeout_ns = None if suspicion_timeout_ms is None else suspicion_timeout_ms * NS_PER_MS

        def bind(facts: Facts) -> Iterator[Assertion]:
            start_ns, end_ns = facts.window(from_ms, until_ms)
            for peer in facts.peers(kind):
                yield cls(peer=peer, window_start_ns=start_ns, window_end_ns=end_ns, suspicion_timeout_ns=timeout_ns)

        return AssertionTemplate(bind)


class NoFlapWhileProbesOk(_WhileProbesOk, frozen=True, kw_only=True, tag="no_flap_while_probes_ok"):
    """No observer moves `peer` from Suspect to Alive and back to Suspect while probes succeed both ways.
    This assumes that members distrust rumours.

    In a textbook SWIM, an adopted rumour is a legitimate cause, which this assertion still fails.
    Only the probes between the two suspicions count. Inconclusive if no probe to or from `peer` completes in the window.
    In a protocol without a Suspect state, Dead takes its place.

    Example:
        >>> from simharness.systems.swim.assertions import NoFlapWhileProbesOk
        >>> assertions = (NoFlapWhileProbesOk.each_peer(suspicion_timeout_ms=5_000),)
    """  # noqa: D205  # a report quotes only the first paragraph

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        return _NoFlapWhileProbesOkChecker(self, Cluster(scenario))


class NoDeadWhenProbesOk(_WhileProbesOk, frozen=True, kw_only=True, tag="no_dead_when_probes_ok"):
    """No observer declares `peer` Dead while probes succeed both ways.
    This assumes that members distrust rumours.

    In a textbook SWIM, an adopted rumour is a legitimate cause, which this assertion still fails.
    Only the probes within one suspicion timeout before the declaration count. Inconclusive if no
    probe to or from `peer` completes in the window.

    Example:
        >>> from simharness.systems.swim.assertions import NoDeadWhenProbesOk
        >>> assertions = (NoDeadWhenProbesOk.each_peer(suspicion_timeout_ms=5_000),)
    """  # noqa: D205  # a report quotes only the first paragraph

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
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

    def __init__(self, observer: str, suspicion_timeout_ns: int | None, tick_period_ns: int) -> None:
        self.observer = observer
        self.suspicion_timeout_ns = suspicion_timeout_ns
        self._tick_period_ns = tick_period_ns
        self.reset()

    def reset(self) -> None:
        """Forget all probes and transitions."""
        # The last acknowledged probe from the observer to the peer.
        self.to_peer_position = _NEVER
        self.to_peer_ns = _NEVER
        self.to_peer_key = _NEVER
        # The last acknowledged probe from the peer to the observer.
        self.from_peer_position = _NEVER
        self.from_peer_ns = _NEVER
        # The last failed probe in either direction.
        self.failure_position = _NEVER
        self.failure_ns = _NEVER
        # The last state that a reporter gave the peer, even before the window.
        self.reported_state = UNKNOWN
        # The last three changes of state, oldest first. Only the flap checker uses them.
        self.transitions: list[_Transition] = []

    def probes_ok_since(self, position: int, now_ns: int, timeout_ns: int) -> bool:
        """Return whether the probes have been ok since the record at `position`."""
        acked_both_ways = self.to_peer_position > position and self.from_peer_position > position
        return acked_both_ways and self.failure_position <= position and self._has_recent_ack(now_ns, timeout_ns)

    def probes_ok_for_suspicion_timeout(self, now_ns: int) -> bool:
        """Return whether the probes were ok in (now - suspicion timeout, now]."""
        timeout_ns = self.suspicion_timeout_ns
        if timeout_ns is None:
            return False
        # Early in a run the difference is negative, and `_NEVER` must not fall inside the interval.
        since_ns = max(now_ns - timeout_ns, _NEVER)
        acked_both_ways = self.to_peer_ns > since_ns and self.from_peer_ns > since_ns
        return acked_both_ways and self.failure_ns <= since_ns and self._has_recent_ack(now_ns, timeout_ns)

    @property
    def can_have_recent_ack(self) -> bool:
        """Whether `_has_recent_ack` can be true. If not, this observer cannot fail the assertion."""
        return self.suspicion_timeout_ns is None or self.suspicion_timeout_ns > self._tick_period_ns

    def _has_recent_ack(self, now_ns: int, timeout_ns: int) -> bool:
        return now_ns - self.to_peer_ns < timeout_ns - self._tick_period_ns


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
        self._reporters = cluster.reporters
        self._reported = ReportedEvents(cluster.reporters, cluster.peer_ids)
        self._pairs: dict[str, _PairHistory] = {}
        for member in cluster.members:
            is_reporter = member.id in cluster.reporters
            if member.id != assertion.peer and (is_reporter or member.suspicion_timeout_ns is not None):
                timeout_ns = assertion.suspicion_timeout_ns or member.suspicion_timeout_ns or None
                self._pairs[member.id] = _PairHistory(
                    member.id, timeout_ns, 0 if is_reporter else member.tick_period_ns
                )
        self._position = 0
        self._probe_completed_in_window = False
        self.wake(self._end_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to transitions of the peer, probes to and from it, kills and resurrections."""
        peer = self._peer
        return (
            *self._reported.subscriptions(),
            Subscription(TRANSITION, "peer", peer, self.on_transition),
            Subscription(PROBE_ACKED, "target", peer, self.on_probe_to_peer),
            Subscription(PROBE_ACKED, "host_id", peer, self.on_probe_from_peer),
            Subscription(PROBE_TIMED_OUT, "target", peer, self.on_probe_to_peer),
            Subscription(PROBE_TIMED_OUT, "host_id", peer, self.on_probe_from_peer),
            *self._status.subscriptions(self.on_status_event),
        )

    def on_status_event(self, _at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Forget the history of an observer that has restarted without its state."""
        change = self._status.apply(host, event)
        if change is not None and change.kind == "rebuilt" and change.peer in self._pairs:
            self._pairs[change.peer].reset()

    def on_probe_to_peer(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Count a completed probe from an observer to the peer."""
        pair = self._pairs.get(host or "")
        if pair is not None and self._count_probe(at_ns, pair, event):
            pair.to_peer_position = self._position
            pair.to_peer_ns = at_ns
            pair.to_peer_key = key

    def on_probe_from_peer(self, at_ns: int, _host: str | None, event: Payload, _key: int) -> None:
        """Count a completed probe from the peer to an observer."""
        pair = self._pairs.get(str(event.get("target")))
        if pair is not None and self._count_probe(at_ns, pair, event):
            pair.from_peer_position = self._position
            pair.from_peer_ns = at_ns

    def on_transition(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Judge a transition of the peer in an observer's view."""
        pair = self._pairs.get(host or "")
        if pair is None:
            return
        state = str(event.get("to"))
        if host in self._reporters:
            old_state = pair.reported_state
            pair.reported_state = state
            if state == old_state == DEAD:
                return
            if state == UNKNOWN:
                if old_state in (DEAD, UNKNOWN):
                    return
                state = DEAD  # Many protocols remove a member instead of declaring it Dead.
        if self._start_ns <= at_ns <= self._end_ns and self.outcome is None:
            self._position += 1
            self.check_transition(pair, state, EvidenceRef(at_ns, "", key))

    def on_passed(self, _at_ns: int) -> None:
        """Decide the outcome at the end of the window."""
        if missing_input := self._describe_missing():
            self.inconclusive(*missing_input)
        else:
            self.conclude("Pass")

    def _describe_missing(self) -> MissingInput | None:
        """Name an input without which a violation could have gone unnoticed, or return None."""
        if not self._probe_completed_in_window:
            reason = f"the window has no `{PROBE_ACKED}` or `{PROBE_TIMED_OUT}` event to or from {self._peer}"
            return MissingInput(reason, "Make the host record those events, or widen the window")
        observers = [peer for peer in self._pairs if peer in self._reported.members and peer in self._reporters]
        if any(self._pairs[observer].suspicion_timeout_ns is None for observer in observers):
            next_step = "Set `suspicion_timeout_ns` (`suspicion_timeout_ms` in a property)"
            return MissingInput("the suspicion timeout is unknown", next_step)
        if not any(pair.can_have_recent_ack for pair in self._pairs.values()):
            reason = "no observer's suspicion timeout is longer than its tick period, so no probe counts as recent"
            return MissingInput(reason, "Raise `suspicion_timeout_ns` (`suspicion_timeout_ms` in a property)")
        missing_transitions = self._reported.describe_missing(TRANSITION, observers)
        return missing_transitions or self._reported.describe_missing(PROBE_ACKED, [self._peer, *observers])

    def check_transition(self, pair: _PairHistory, state: str, ref: EvidenceRef) -> None:
        """Fail if the observer was wrong to move the peer to `state`."""
        raise NotImplementedError  # each subclass defines it

    def _count_probe(self, at_ns: int, pair: _PairHistory, event: Payload) -> bool:
        """Record a probe result, and return whether it is an ack. The caller stores an ack under its direction."""
        acked = event.get("kind") == PROBE_ACKED
        if not acked and event.get("probe_kind") == "direct":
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
        lacks_suspect_state = pair.observer in self._reporters and not self._reported.has_suspect_state
        flap = _FLAP_WITHOUT_SUSPECT if lacks_suspect_state else _FLAP
        if tuple(transition.state for transition in recent) != flap:
            return
        suspected, cleared, _ = recent
        timeout_ns = pair.suspicion_timeout_ns
        if timeout_ns is None and not lacks_suspect_state:
            # The first suspicion did not expire, so its duration is a lower bound for the timeout.
            timeout_ns = cleared.evidence.at_ns - suspected.evidence.at_ns
        if timeout_ns is not None and pair.probes_ok_since(suspected.position, ref.at_ns, timeout_ns):
            if lacks_suspect_state:
                self.note = "no peer has reported Suspect, so Dead takes its place"
            last_ack = EvidenceRef(pair.to_peer_ns, "", pair.to_peer_key)
            self.conclude("Fail", suspected.evidence, *sorted([cleared.evidence, last_ack]), ref)


class _NoDeadWhenProbesOkChecker(_ProbeChecker):
    def check_transition(self, pair: _PairHistory, state: str, ref: EvidenceRef) -> None:
        """Fail if the peer is declared Dead although the probes were ok for the last suspicion timeout."""
        if state == DEAD and pair.probes_ok_for_suspicion_timeout(ref.at_ns):
            self.conclude("Fail", ref)
