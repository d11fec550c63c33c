"""The assertion `incarnation_rules_hold`, which checks how members use incarnation numbers (SWIM paper, section 4.2).

A member *refutes* an accusation by raising its own incarnation number. That makes all earlier
accusations stale. A new accusation must name the new number, so it can only be made after the refutation.
A member that refutes twice with no accusation in between has therefore answered a stale rumour. Each
such answer is new gossip, which is how a flap sustains itself.
"""

from typing import NamedTuple

from simharness import Scenario
from simharness.extension import Checker, EvidenceRef, Payload, SafetyAssertion, Subscription
from simharness.systems.swim.assertions.cluster import Cluster, ClusterStatus
from simharness.systems.swim.assertions.events import (
    ALIVE,
    DEAD,
    INCARNATION_BUMPED,
    PROBE_TIMED_OUT,
    SUSPECT,
    TRANSITION,
    UNKNOWN,
    ReportedEvents,
)


class IncarnationRulesHold(SafetyAssertion, frozen=True, kw_only=True, tag="incarnation_rules_hold"):
    """A member raises its incarnation at most once for each accusation, and no other member changes that number.

    The rules, in the window:

    - Before each refutation, and since the previous one, some peer has accused the member. An accusation is a
      transition to any state but Alive, unless its incarnation is stale, or a failed probe that was not direct.
    - No peer holds a member at a higher incarnation than the member has used.
    - No peer holds a member at a lower incarnation than it held before.

    The last two rules apply to transitions with the field `incarnation`. Once a member has restarted, neither its
    number nor its view is judged, because the numbers from before its restart are still around. The verdict is
    Inconclusive if no member refutes anything in the window, or if the peers report neither suspicions nor
    failed probes.
    """

    window_start_ns: int
    window_end_ns: int
    dead_is_final: bool = False
    """Whether Dead overrides any incarnation, as in the paper. Otherwise a Dead with an old number is a stale update."""

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _IncarnationRulesChecker(self, Cluster(scenario))


class _Refutation(NamedTuple):
    note: str
    evidence: tuple[EvidenceRef, ...]


class _IncarnationRulesChecker(Checker):
    """Follows all members from the start of the run, and judges the events in the window."""

    def __init__(self, assertion: IncarnationRulesHold, cluster: Cluster) -> None:
        super().__init__()
        self._start_ns = assertion.window_start_ns
        self._end_ns = assertion.window_end_ns
        self._dead_is_final = assertion.dead_is_final
        self._status = ClusterStatus(cluster)
        self._reported = ReportedEvents(cluster.reporters, cluster.peer_ids)
        self._restarted: set[str] = set()
        self._incarnations: dict[str, int] = {}
        """Each member's own number."""
        self._last_bumps: dict[str, EvidenceRef] = {}
        self._accused: set[str] = set()
        """The members that were accused since their last refutation."""
        self._held: dict[tuple[str, str], int] = {}
        """The latest incarnation at which an observer has held a member, by observer and member."""
        self._reports_suspicions = False
        """Whether any peer has recorded a suspicion or a failed probe. Otherwise most causes are invisible."""
        self._has_refutation = False
        self._first_without_cause: _Refutation | None = None
        self.wake(self._end_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        return (
            *self._reported.subscriptions(),
            *self._status.subscriptions(self._on_status_event),
            Subscription(TRANSITION, "", "", self._on_transition),
            Subscription(PROBE_TIMED_OUT, "", "", self._on_failed_probe),
            Subscription(INCARNATION_BUMPED, "", "", self._on_bump),
        )

    def _on_status_event(self, _at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        change = self._status.apply(host, event)
        if change is not None and change.kind == "rebuilt":
            self._restarted.add(change.peer)

    def _on_failed_probe(self, _at_ns: int, _host: str | None, event: Payload, _key: int) -> None:
        if event.get("probe_kind") != "direct":
            self._reports_suspicions = True
            self._accused.add(str(event.get("target")))

    def _on_transition(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        assert host is not None
        member = str(event.get("peer"))
        state = event.get("to")
        incarnation = event.get("incarnation")
        if member == host:
            return
        if state == SUSPECT:
            self._reports_suspicions = True
        is_ordered = state != UNKNOWN and not (state == DEAD and self._dead_is_final)
        if is_ordered and type(incarnation) is int:
            self._check_held(host, member, str(state), incarnation, EvidenceRef(at_ns, "", key))
            is_stale = incarnation < self._incarnations.get(member, 0)
        else:
            self._held.pop((host, member), None)
            is_stale = False
        if state != ALIVE and not is_stale:
            self._accused.add(member)

    def _check_held(self, host: str, member: str, state: str, incarnation: int, ref: EvidenceRef) -> None:
        previous = self._held.get((host, member))
        self._held[host, member] = incarnation
        if not self._is_judged(ref.at_ns, member) or host in self._restarted:
            return
        belief = f"{host} holds {member} {state} at incarnation {incarnation}"
        if incarnation > self._incarnations.get(member, incarnation):
            recorded = f"{member} has recorded only {self._incarnations[member]}"
            advice = "A member must record a new incarnation before it sends it"
            self._fail("invented incarnation", f"{belief}, but {recorded}. {advice}", ref)
        elif previous is not None and incarnation < previous:
            self._fail("stale update", f"{belief}, although it already knew incarnation {previous}", ref)

    def _on_bump(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        assert host is not None
        incarnation = event.get("to")
        if type(incarnation) is not int:
            return  # `ReportedEvents` refuses it
        previous = event.get("from", self._incarnations.get(host))
        self._incarnations[host] = incarnation
        if incarnation == previous:
            return

        ref = EvidenceRef(at_ns, "", key)
        # Without a previous number, this event may only give the initial one, which needs no cause.
        if previous is not None and self._is_judged(at_ns, host):
            self._has_refutation = True
            if host not in self._accused:
                note = f"{host} raises its incarnation to {incarnation}, but nothing has accused it at {previous}"
                earlier = [self._last_bumps[host]] if host in self._last_bumps else []
                self._first_without_cause = self._first_without_cause or _Refutation(note, (*earlier, ref))
                self._fail_without_cause()
        self._accused.discard(host)
        self._last_bumps[host] = ref

    def _fail_without_cause(self) -> None:
        """Fail for the first refutation without a cause, once it is clear that the peers do report causes."""
        refutation = self._first_without_cause
        if refutation is not None and self._reports_suspicions:
            self._fail("refutation without a cause", refutation.note, *refutation.evidence)

    def _is_judged(self, at_ns: int, member: str) -> bool:
        return self._start_ns <= at_ns <= self._end_ns and member not in self._restarted and self.outcome is None

    def _fail(self, rule: str, note: str, *evidence: EvidenceRef) -> None:
        self.broken_rule = rule
        self.note = note
        self.conclude("Fail", *evidence)

    def on_passed(self, _at_ns: int) -> None:
        self._fail_without_cause()
        if self.outcome is not None:
            return
        members = sorted(self._reported.members)
        if missing := self._reported.describe_missing(INCARNATION_BUMPED, members):
            next_step = (
                "Record it when a member starts and when it refutes. "
                "Without incarnations, leave this check out, as with `without=[membership.GossipFlap]`"
            )
            self.inconclusive(missing.reason, next_step)
        elif missing := self._reported.describe_missing(TRANSITION, members):
            self.inconclusive(*missing)
        elif not self._reports_suspicions:
            reason = f"no peer recorded a `{TRANSITION}` to Suspect or a `{PROBE_TIMED_OUT}`"
            self.inconclusive(reason, "Record one of them, or run more examples")
        elif self._has_refutation:
            self.conclude("Pass")
        else:
            next_step = f"Check that members record `{INCARNATION_BUMPED}` when they refute, or run more examples"
            self.inconclusive("no member raised its incarnation in the window", next_step)
