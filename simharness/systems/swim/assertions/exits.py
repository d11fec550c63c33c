"""The assertion `no_member_exits`.

A member whose process has ended has no view, so the assertions about views are only Inconclusive.
Without this assertion, a cluster whose members all exit with status 0 would not fail.
"""

from simharness import Scenario
from simharness.extension import Checker, EvidenceRef, Payload, SafetyAssertion, Subscription, recorded_mutation


class NoMemberExits(SafetyAssertion, frozen=True, kw_only=True, tag="no_member_exits"):
    """Until `window_end_ns`, no program or executable ends unless a fault has stopped it."""

    window_end_ns: int

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        del scenario
        return _NoMemberExitsChecker(self)


class _NoMemberExitsChecker(Checker):
    def __init__(self, assertion: NoMemberExits) -> None:
        super().__init__()
        self._end_ns = assertion.window_end_ns
        self._stopped_by_fault: set[str] = set()
        self.wake(self._end_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        return Subscription("Mutation", "", "", self._on_fault), Subscription("ProgramEnded", "", "", self._on_exit)

    def _on_fault(self, _at_ns: int, _host: str | None, event: Payload, _key: int) -> None:
        mutation = recorded_mutation(event)
        if mutation.get("kind") in ("peer_kill", "process_exit", "process_signal"):
            self._stopped_by_fault.add(mutation["peer"])
        elif mutation.get("kind") == "peer_resurrect":
            self._stopped_by_fault.discard(mutation["peer"])

    def _on_exit(self, at_ns: int, host: str | None, _event: Payload, key: int) -> None:
        if host not in self._stopped_by_fault and at_ns <= self._end_ns:
            self.violated(EvidenceRef(at_ns, "", key))

    def on_passed(self, _at_ns: int) -> None:
        self.conclude("Pass")
