"""The scenario assertions for the job supervisor.

The simulated world checks its own invariants at every step. Its host (`host.py`) ends the run with
one of two events, `SupervisorViolation` or `SupervisorSettled`, and the checkers here only turn
that event into a verdict. The *quiet phase* is the final, fault-free part of a run, in which the
job must finish.
"""

from typing import Literal

from simharness import Scenario
from simharness.extension import Checker, EvidenceRef, Payload, SafetyAssertion, Subscription, int_field


class SupervisorInvariantsHold(SafetyAssertion, frozen=True, kw_only=True, tag="supervisor_invariants_hold"):
    """The invariants of the job supervisor hold after every step (supervisor design, section 12)."""

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _InvariantsChecker(scenario)


class SupervisorSettlesWithin(SafetyAssertion, frozen=True, kw_only=True, tag="supervisor_settles_within"):
    """The job ends within `steps` steps of the quiet phase (supervisor design, section 13)."""

    steps: int

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _SettlingChecker(self, scenario)


class _WorldChecker(Checker):
    """Fails on a violation, and is inconclusive if the run ends before the world does."""

    def __init__(self, scenario: Scenario) -> None:
        super().__init__()
        self._peer_id = next((peer.id for peer in scenario.peers if peer.kind == "supervisor"), None)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the two events that can end a world."""
        if self._peer_id is None:
            return ()
        return (
            Subscription("SupervisorSettled", "host_id", self._peer_id, self.on_settled),
            Subscription("SupervisorViolation", "host_id", self._peer_id, self.on_violation),
        )

    def on_settled(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Judge a run without a violation."""
        raise NotImplementedError

    def on_violation(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Fail at the first violation."""
        del host
        self.note = f"invariant {event.get('invariant')}: {event.get('message')}"
        self._conclude_once("Fail", EvidenceRef(at_ns, "", key))

    def on_end(self, end_ns: int, *, cut: bool) -> None:
        """Report that the run ended without either final event."""
        del end_ns, cut
        if self._peer_id is None:
            self.inconclusive("no peer is a supervisor", "Add one, or remove this assertion")
        else:
            self.inconclusive("the run ends before its quiet phase is over", "Raise `duration_ns`")

    def _conclude_once(self, outcome: Literal["Pass", "Fail"], evidence: EvidenceRef) -> None:
        if self.outcome is None:
            self.conclude(outcome, evidence)


class _InvariantsChecker(_WorldChecker):
    """Passes when the job has settled and the quiet phase is over."""

    def on_settled(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Pass, noting if the supervisors rightly refused a corrupt record instead of finishing."""
        del host
        if event.get("tampered") is True:
            self.note = "the record was tampered with, and refused"
        self._conclude_once("Pass", EvidenceRef(at_ns, "", key))


class _SettlingChecker(_WorldChecker):
    """Passes if the quiet phase took at most `steps` steps."""

    def __init__(self, assertion: SupervisorSettlesWithin, scenario: Scenario) -> None:
        super().__init__(scenario)
        self._max_steps = assertion.steps

    def on_settled(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Compare the length of the quiet phase."""
        del host
        steps = int_field(event, "steps")
        self.note = f"{steps} quiet steps"
        self._conclude_once("Pass" if steps <= self._max_steps else "Fail", EvidenceRef(at_ns, "", key))
