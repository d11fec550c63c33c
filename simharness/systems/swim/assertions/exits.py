"""The assertion `no_member_exits`.

A member whose process has ended has no view, so the assertions about views are only Inconclusive.
Without this assertion, a cluster whose members all exit with status 0 would not fail.
"""

from simharness import Scenario
from simharness.extension import Checker, EvidenceRef, Payload, SafetyAssertion, Subscription, recorded_mutation
from simharness.systems.swim.assertions.cluster import EXIT_EVENTS


class NoMemberExits(SafetyAssertion, frozen=True, kw_only=True, tag="no_member_exits"):
    """Until `window_end_ns`, no process ends and no host halts, unless a fault has stopped it."""

    window_end_ns: int

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        del scenario
        return _NoMemberExitsChecker(self)


class _NoMemberExitsChecker(Checker):
    def __init__(self, assertion: NoMemberExits) -> None:
        super().__init__()
        self._end_ns = assertion.window_end_ns
        self._killed: set[str] = set()
        """The peers that a fault has killed, until their restart."""
        self._signalled: set[str] = set()
        """The peers that were told to stop, until their exit. Their restart may be recorded earlier, and then waits."""
        self.wake(self._end_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        exits = (Subscription(kind, "", "", self._on_exit) for kind in EXIT_EVENTS)
        return (Subscription("Mutation", "", "", self._on_fault), *exits)

    def _on_fault(self, _at_ns: int, _host: str | None, event: Payload, _key: int) -> None:
        mutation = recorded_mutation(event)
        match mutation.get("kind"):
            case "peer_kill" | "process_exit" | "worker_exit" if not mutation.get("only_child"):
                self._killed.add(mutation["peer"])
                self._signalled.discard(mutation["peer"])
            case "process_signal" if mutation["peer"] not in self._killed:
                self._signalled.add(mutation["peer"])
            case "peer_resurrect":
                self._killed.discard(mutation["peer"])

    def _on_exit(self, at_ns: int, host: str | None, _event: Payload, key: int) -> None:
        if host in self._signalled:
            self._signalled.remove(host)
        elif host not in self._killed and at_ns <= self._end_ns:
            self.violated(EvidenceRef(at_ns, "", key))

    def on_passed(self, _at_ns: int) -> None:
        self.conclude("Pass")
