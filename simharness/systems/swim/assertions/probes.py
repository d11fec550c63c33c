"""`no_flap_while_probes_ok` and `no_dead_when_probes_ok` (rulings V4, V7).

Both are judged for each observer separately. A probe completes with `SwimProbeAcked`, or with `SwimProbeTimedOut` of the indirect
phase, which is a failure. A timeout of the direct phase does not complete a probe.

The probes of a pair are ok between two records if three things hold. At least one probe completed in each direction. None of them
failed. The observer's last completed probe is younger than its suspicion timeout minus one tick.

A rebuilt observer starts without memory, so its earlier records do not count. An observer that resumes with its state keeps them.
"""

from collections.abc import Iterator
from typing import Final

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
from simharness.systems.swim.assertions.cluster import ALIVE, DEAD, SUSPECT, Cluster, Lives

_NEVER: Final = -1


class _WhileProbesOk(SafetyAssertion, frozen=True, kw_only=True):
    """The parameters of both assertions."""

    peer: str
    window_start_ns: int
    window_end_ns: int

    @classmethod
    def each_peer(cls, *, kind: str | None = None, from_ms: int = 0, until_ms: int | None = None) -> AssertionTemplate:
        """One for each peer, over a window of the run."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            start, end = facts.window(from_ms, until_ms)
            for peer in facts.peers(kind):
                yield cls(peer=peer, window_start_ns=start, window_end_ns=end)

        return AssertionTemplate(bind)


class NoFlapWhileProbesOk(_WhileProbesOk, frozen=True, kw_only=True, tag="no_flap_while_probes_ok"):
    """No observer moves `peer` from Suspect to Alive and back to Suspect while probes succeed both ways.

    Ruling V4 has the details.
    """

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _NoFlapWhileProbesOkChecker(self, Cluster(scenario))


class NoDeadWhenProbesOk(_WhileProbesOk, frozen=True, kw_only=True, tag="no_dead_when_probes_ok"):
    """No observer declares `peer` Dead while probes succeed both ways.

    Ruling V4 has the details.
    """

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _NoDeadWhenProbesOkChecker(self, Cluster(scenario))


class _Pair:
    """The last completed probes between one observer and the peer. `order` numbers count the records of this checker."""

    def __init__(self, timeout_ns: int, tick_period_ns: int) -> None:
        self.timeout_ns = timeout_ns
        self.fresh_ns = timeout_ns - tick_period_ns
        self.reset()

    def reset(self) -> None:
        """Forget everything."""
        self.acked_out = self.acked_back = self.failed = _NEVER
        self.acked_out_ns = self.acked_back_ns = self.failed_ns = _NEVER
        self.states: list[tuple[str, int, EvidenceRef]] = []

    def ok_since(self, order: int, now_ns: int) -> bool:
        """Tell whether the probes of the pair were ok after record number `order` until now."""
        both_ways = self.acked_out > order and self.acked_back > order
        return both_ways and self.failed <= order and now_ns - self.acked_out_ns < self.fresh_ns


class _Probes(Checker):
    """Tracks transitions and probes between one peer and each of its observers."""

    def __init__(self, assertion: NoFlapWhileProbesOk | NoDeadWhenProbesOk, cluster: Cluster) -> None:
        super().__init__()
        self._peer = assertion.peer
        self._start_ns, self._end_ns = assertion.window_start_ns, assertion.window_end_ns
        self._lives = Lives(cluster)
        self._pairs = {
            member.id: _Pair(member.suspicion_timeout_ns, member.tick_period_ns)
            for member in cluster.members
            if member.suspicion_timeout_ns is not None and member.id != assertion.peer
        }
        self._order = 0
        self._probed = False
        self.wake(self._end_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to transitions of the peer, probes to and from it, kills and resurrections."""
        peer = self._peer
        return (
            Subscription("SwimTransition", "peer", peer, self.on_transition),
            Subscription("SwimProbeAcked", "target", peer, self.on_probe_out),
            Subscription("SwimProbeAcked", "host_id", peer, self.on_probe_back),
            Subscription("SwimProbeTimedOut", "target", peer, self.on_probe_out),
            Subscription("SwimProbeTimedOut", "host_id", peer, self.on_probe_back),
            *self._lives.subscriptions(self.on_life),
        )

    def on_life(self, _at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Reset a rebuilt observer."""
        change = self._lives.follow(host, event)
        if change is not None and change[1] == "rebuilt" and change[0] in self._pairs:
            self._pairs[change[0]].reset()

    def on_probe_out(self, at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Count a completed probe from an observer to the peer."""
        pair = self._pairs.get(host or "")
        if pair is not None and self._completed(at_ns, pair, event):
            pair.acked_out, pair.acked_out_ns = self._order, at_ns

    def on_probe_back(self, at_ns: int, _host: str | None, event: Payload, _key: int) -> None:
        """Count a completed probe from the peer to an observer."""
        pair = self._pairs.get(str(event.get("target")))
        if pair is not None and self._completed(at_ns, pair, event):
            pair.acked_back, pair.acked_back_ns = self._order, at_ns

    def on_transition(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Judge a transition of the peer in an observer's view."""
        pair = self._pairs.get(host or "")
        if pair is not None and self._start_ns <= at_ns <= self._end_ns and self.outcome is None:
            self._order += 1
            self.judge(pair, str(event.get("to")), EvidenceRef(at_ns, "", key))

    def on_passed(self, _at_ns: int) -> None:
        """Decide the outcome at the end of the window. It is Inconclusive if no probe completed in it."""
        self.conclude("Pass" if self._probed else "Inconclusive")

    def judge(self, pair: _Pair, state: str, mark: EvidenceRef) -> None:
        """Judge a transition in the window."""
        raise NotImplementedError  # each subclass defines it

    def _completed(self, at_ns: int, pair: _Pair, event: Payload) -> bool:
        """Count a completed probe; return whether it was acknowledged."""
        acked = event.get("kind") == "SwimProbeAcked"
        if not acked and event.get("probe_kind") != "indirect":
            return False
        self._order += 1
        if self._start_ns <= at_ns <= self._end_ns:
            self._probed = True
        if not acked:
            pair.failed, pair.failed_ns = self._order, at_ns
        return acked


class _NoFlapWhileProbesOkChecker(_Probes):
    """Fails at Suspect, Alive, Suspect if the probes were ok in between. Equal states in a row count once."""

    def judge(self, pair: _Pair, state: str, mark: EvidenceRef) -> None:
        """Keep the last three states."""
        states = pair.states
        if states and states[-1][0] == state:
            return
        states.append((state, self._order, mark))
        del states[:-3]
        if [name for name, _, _ in states] == [SUSPECT, ALIVE, SUSPECT] and pair.ok_since(states[0][1], mark.at_ns):
            self.conclude("Fail", *(shown for _, _, shown in states))


class _NoDeadWhenProbesOkChecker(_Probes):
    """Fails at a Dead if the probes were ok during the suspicion timeout before it, excluding its first nanosecond."""

    def judge(self, pair: _Pair, state: str, mark: EvidenceRef) -> None:
        """Look back one suspicion timeout."""
        since_ns = mark.at_ns - pair.timeout_ns
        both_ways = min(pair.acked_out_ns, pair.acked_back_ns) > max(since_ns, _NEVER)
        failed = pair.failed_ns > max(since_ns, _NEVER)
        fresh = mark.at_ns - pair.acked_out_ns < pair.fresh_ns
        if state == DEAD and both_ways and not failed and fresh:
            self.conclude("Fail", mark)
