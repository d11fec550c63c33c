"""The assertions about a job supervisor. They judge the last record of its world, which checks every invariant in every step."""

from typing import Final

from simharness import Scenario
from simharness.extension import Checker, EvidenceRef, Outcome, Payload, SafetyAssertion, Subscription, int_field

_NO_END: Final = "the run ends before its quiet phase is over"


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
    """Concludes at the last record of the world, or is Inconclusive without one."""

    def __init__(self, scenario: Scenario) -> None:
        super().__init__()
        self._world = next((peer.id for peer in scenario.peers if peer.kind == "supervisor"), None)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to both records that can end a world."""
        if self._world is None:
            return ()
        return (
            Subscription("SupervisorSettled", "host_id", self._world, self.on_settled),
            Subscription("SupervisorViolation", "host_id", self._world, self.on_violation),
        )

    def on_settled(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Judge a run without a violation."""
        raise NotImplementedError

    def on_violation(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Fail at the first violation."""
        del host
        self.note = f"invariant {event.get('invariant')}: {event.get('message')}"
        self._end("Fail", EvidenceRef(at_ns, "", key))

    def on_end(self, end_ns: int, *, cut: bool) -> None:
        """Conclude without a last record."""
        del end_ns, cut
        self.note = "no peer is a supervisor" if self._world is None else _NO_END
        self.conclude("Inconclusive")

    def _end(self, outcome: Outcome, mark: EvidenceRef) -> None:
        if self.outcome is None:
            self.conclude(outcome, mark)


class _InvariantsChecker(_WorldChecker):
    """Passes when the job has settled and the quiet phase is over."""

    def on_settled(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Pass."""
        del host
        if event.get("tampered") is True:
            self.note = "the record was tampered with, and refused"
        self._end("Pass", EvidenceRef(at_ns, "", key))


class _SettlingChecker(_WorldChecker):
    """Passes if the quiet phase took at most `steps` steps."""

    def __init__(self, assertion: SupervisorSettlesWithin, scenario: Scenario) -> None:
        super().__init__(scenario)
        self._most = assertion.steps

    def on_settled(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Compare the length of the quiet phase."""
        del host
        steps = int_field(event, "steps")
        self.note = f"{steps} quiet steps"
        self._end("Pass" if steps <= self._most else "Fail", EvidenceRef(at_ns, "", key))
