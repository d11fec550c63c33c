"""The `stalls_occur` assertion, which keeps an outdated scenario from passing without testing its race.

A stall is a fault that delays a program at a line of its source, to provoke a race. If that line is
edited later, the saved stall no longer happens. `with_default_assertions` therefore adds this
assertion to each scenario that stalls at a named line.
"""

from collections import Counter

from simharness.processes.faults.delays import PROGRAM_STALLED, Stall
from simharness.simulator.checks.checker import Checker, Payload, Subscription
from simharness.simulator.scenario.assertions import SafetyAssertion
from simharness.simulator.scenario.scenario import Scenario


class StallsOccur(SafetyAssertion, frozen=True, kw_only=True, tag="stalls_occur"):
    """Each stall that the scenario names by its line occurs.

    It never fails. It is Inconclusive if the code has changed so that a stall is missed, because the run then tests no race.
    """

    is_guard = True

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _StallsOccurChecker(scenario)


class _StallsOccurChecker(Checker):
    def __init__(self, scenario: Scenario) -> None:
        super().__init__()
        stalls = [fault for fault in scenario.mutations if isinstance(fault, Stall) and fault.line is not None]
        self._missing = Counter([(stall.peer, stall.line) for stall in stalls])
        """How many stalls are still expected for each peer and line. Extra stalls make a count negative."""

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the stalls."""
        return (Subscription(PROGRAM_STALLED, "", "", self.on_event),)

    def on_event(self, _at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Count one stall."""
        self._missing[host or "", event.get("line")] -= 1

    def on_end(self, _end_ns: int, *, cut: bool) -> None:
        """Name the first stall that did not occur."""
        del cut
        missing = [place for place, count in self._missing.items() if count > 0]
        if missing:
            peer, line = missing[0]
            self.inconclusive(f"{peer} did not stall at `{line}`", "If that code has changed, run the property again")
        else:
            self.conclude("Pass")
