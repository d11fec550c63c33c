"""Inject faults at random times, through the built-in rules of a `SimulationMachine`.

Hypothesis chooses between the rules that inject a fault and the rule that advances time. Most rules
are faults, so without a limit the system would never get any work done. `Pace` is that limit: the
machine asks `allows` before it offers a fault rule, and calls `count` when one runs.
"""

from collections.abc import Sequence
from typing import Final

from simharness.search.example.fault_injector import FaultInjector
from simharness.search.example.simulation import Simulation

_MAX_AT_ONCE: Final = 2
"""Faults per instant: enough to make them overlap, and few enough that time still advances."""

_MAX_AFTER_EVENTS: Final = 2
"""Calls of the rule `after_event` per example. With more, a system never gets far enough to show a rare bug."""


class Pace:
    """Rate-limits the fault rules of one example.

    Args:
        run: The run.
        kinds: The fault kinds of this example.
        first_ns: The earliest time of a fault.
        spacing_ns: The shortest time between two instants with faults.
        last_ns: No fault begins at this time or later.
    """

    def __init__(self, run: Simulation, kinds: Sequence[str], *, first_ns: int, spacing_ns: int, last_ns: int) -> None:
        self._run = run
        self.kinds = kinds
        self.last_ns = last_ns
        self._next_allowed_ns = first_ns
        self._spacing_ns = spacing_ns
        # The latest instant with a fault, and the number of faults at that instant.
        self._latest_ns = 0
        self._faults_at_latest = 0
        self._after_event_rules = 0

    @property
    def _faults_now(self) -> int:
        return self._faults_at_latest if self._latest_ns == self._run.now_ns else 0

    def allows(self, kind: str) -> bool:
        """Tell whether a fault of this kind may come now."""
        now_ns = self._run.now_ns
        if kind not in self.kinds or now_ns >= self.last_ns:
            return False
        if self._faults_now:
            return self._faults_now < _MAX_AT_ONCE
        return now_ns >= self._next_allowed_ns

    @property
    def allows_after_event(self) -> bool:
        """Whether one more rule may add faults after events."""
        return self._after_event_rules < _MAX_AFTER_EVENTS

    def count(self, *, after_event: bool = False) -> None:
        """Count a fault that a rule injects now."""
        self._faults_at_latest = self._faults_now + 1
        self._latest_ns = self._run.now_ns
        self._next_allowed_ns = self._run.now_ns + self._spacing_ns
        if after_event:
            self._after_event_rules += 1


class DrawnTimesInjector(FaultInjector):
    """Enables the fault rules, and leaves event-triggered faults to the injector `after_events`."""

    has_fault_rules = True

    def __init__(self, run: Simulation, after_events: FaultInjector) -> None:
        super().__init__(run)
        self._after_events = after_events

    def kinds_after_event(self) -> tuple[str, ...]:
        """Return the fault kinds that a rule may now tie to an event."""
        return self._after_events.kinds_after_event()
