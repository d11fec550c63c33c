"""The `test_applies` assertion, which keeps an outdated scenario from passing without testing anything.

A saved scenario can inject a fault after a trigger (`After`), such as the third request from some
line of code. Once that code changes, the trigger may never fire. The test function may also reject
the example, for instance by skipping. In both cases this assertion makes the run Inconclusive.
"""

from functools import partial

from simharness.simulator.checks.checker import Checker, Payload, Subscription
from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.simulator.scenario.assertions import SafetyAssertion
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.triggers import After, Triggered


class Applies(SafetyAssertion, frozen=True, kw_only=True, tag="test_applies"):
    """Each event that a fault follows occurs, and a test function accepts its arguments.

    It never fails. It is Inconclusive if the code no longer records such an event, or if the function skips or fails `assume`.
    """

    is_guard = True

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _AppliesChecker(scenario)


def faults_after_events(scenario: Scenario) -> list[Triggered]:
    """Return the triggered mutations that start a fault.

    Mutations that end a fault are left out, because a run may fail before it gets that far.
    """
    return [fault for fault in scenario.triggered if not fault.mutation.is_end(scenario)]


class _AppliesChecker(Checker):
    def __init__(self, scenario: Scenario) -> None:
        super().__init__()
        self._events_needed = {fault.after: fault.after.nth for fault in faults_after_events(scenario)}
        """How many more events each trigger needs."""
        self._driver = None if scenario.test is None else driver_kind()
        self._advice = (
            "If that code has changed, run the test again"
            if scenario.test is not None
            else "If the event has a new name, edit the file. If a fix has removed the event, remove this assertion"
        )

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the rejection, and to the events that faults follow."""
        triggers = [Subscription(after.event, "", "", partial(self.on_trigger, after)) for after in self._events_needed]
        if self._driver is None:
            return tuple(triggers)
        return Subscription(self._driver.rejection_event, "host_id", self._driver.peer, self.on_rejected), *triggers

    def on_trigger(self, after: After, at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Count an event if it matches the trigger's site, peers and deadline."""
        if after.site is not None and after.site.of_event(event) != after.site:
            return
        matches_peer = after.peers is None or host in after.peers
        is_in_time = after.until_ns is None or at_ns <= after.until_ns
        if matches_peer and is_in_time:
            self._events_needed[after] -= 1

    def on_rejected(self, _at_ns: int, _host: str | None, event: Payload, _key: int) -> None:
        """Give up: the function has stopped before its `assert` statements."""
        # The event may come from a bundle of another version, or from a log record of the test itself.
        note = driver_kind().rejection_notes.get(str(event.get("cause")), "the test function has stopped: {}")
        self.inconclusive(note.format(event.get("reason")), "Run the test again, so that it draws new examples")

    def on_end(self, _end_ns: int, *, cut: bool) -> None:
        """Pass if every trigger fired. Otherwise name the first trigger that did not."""
        del cut
        for after, count in self._events_needed.items():
            if count > 0:
                self.inconclusive(f"the fault after `{after.counted}` (number {after.nth}) did not occur", self._advice)
                return
        self.conclude("Pass")
