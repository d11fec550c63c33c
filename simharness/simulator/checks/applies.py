"""`test_applies`: a saved failure does not pass unless its run has tested what the file describes (rulings SV8, K17)."""

from collections.abc import Mapping
from functools import partial
from typing import Final

from simharness.simulator.checks.checker import Checker, Payload, Subscription
from simharness.simulator.process_formats.interactions import interaction_of
from simharness.simulator.process_formats.service_test import TEST_PEER, TEST_REJECTED, Rejection
from simharness.simulator.scenario.assertions import SafetyAssertion
from simharness.simulator.scenario.mutations import After, Triggered
from simharness.simulator.scenario.scenario import Scenario

_NOTES: Final[Mapping[str, str]] = {
    Rejection.ASSUME: "`assume` rejects this example",
    Rejection.NOTHING_TO_JUDGE: "a checker has nothing to judge: {}",
    Rejection.SKIP: "the test function skips: {}",
    Rejection.XFAIL: "the test function expects to fail: {}",
    Rejection.EXIT: "the test function ends pytest: {}",
    Rejection.CANNOT_CHECK: "`world.check_consistency` is refused: {}",
    Rejection.NOT_IMPORTED: "the test module fails to import: {}",
    Rejection.NOT_RUN: "the test has not run: {}",
    Rejection.OTHER_PEERS: "the system of the test now has other peers than the file: {}",
    Rejection.OTHER_PARAMETERS: "the test function now has other parameters than the file: {}",
}


class Applies(SafetyAssertion, frozen=True, kw_only=True, tag="test_applies"):
    """Each event that a fault follows occurs, and a test function accepts its arguments.

    It never fails. It is Inconclusive if the code no longer records such an event, or if the function skips or fails `assume`.
    """

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _AppliesChecker(scenario)


def faults_after_events(scenario: Scenario) -> list[Triggered]:
    """Return the faults that follow an event, without their ends. A run may fail before a fault ends."""
    return [fault for fault in scenario.triggered if not fault.mutation.is_end(scenario)]


class _AppliesChecker(Checker):
    def __init__(self, scenario: Scenario) -> None:
        super().__init__()
        self._missing = {fault.after: fault.after.nth for fault in faults_after_events(scenario)}
        """How many more events each trigger needs."""
        self._advice = (
            "If that code has changed, run the test again"
            if scenario.test is not None
            else "If the event has a new name, edit the file. If a fix has removed the event, remove this assertion"
        )

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the rejection, and to the events that faults follow."""
        triggers = [Subscription(after.event, "", "", partial(self.on_trigger, after)) for after in self._missing]
        return Subscription(TEST_REJECTED, "host_id", TEST_PEER, self.on_rejected), *triggers

    def on_trigger(self, after: After, at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Count one event."""
        if after.site is not None and ((visit := interaction_of(event)) is None or visit.site != after.site):
            return
        if (after.peers is None or host in after.peers) and (after.until_ns is None or at_ns <= after.until_ns):
            self._missing[after] -= 1

    def on_rejected(self, _at_ns: int, _host: str | None, event: Payload, _key: int) -> None:
        """Give up: the function has stopped before its `assert` statements."""
        # The event may come from a bundle of another version, or from a log record of the test itself.
        note = _NOTES.get(str(event.get("cause")), "the test function has stopped: {}")
        self.note = note.format(event.get("reason"))
        self.conclude("Inconclusive")

    def on_end(self, _end_ns: int, *, cut: bool) -> None:
        """Name the first event that did not occur."""
        del cut
        missing = [after for after, count in self._missing.items() if count > 0]
        if missing:
            self.note = (
                f"the fault after `{missing[0].counted}` (number {missing[0].nth}) did not occur. {self._advice}"
            )
        self.conclude("Inconclusive" if missing else "Pass")
