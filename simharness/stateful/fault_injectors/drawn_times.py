"""Faults at drawn times: Hypothesis chooses between the rules that inject a fault and the rule that lets time pass."""

from collections.abc import Sequence
from typing import Final

from simharness.search.example.fault_injector import FaultInjector
from simharness.search.example.simulation import Simulation

_MAX_AT_ONCE: Final = 2
"""Faults between two steps of time: enough to make them overlap, and few enough that time advances."""

_MAX_AFTER_EVENTS: Final = 2
"""Rules that add faults after events, in one example. With more of them, a system never gets far enough to show a rare bug."""


class Pace:
    """Limits how often rules inject faults. Most rules are faults, so without a limit the system would never get to work.

    Args:
        run: The run.
        kinds: The fault kinds of this example.
        first_ns: The earliest time of a fault.
        spacing_ns: The shortest time between two instants with faults.
        last_ns: No fault begins at this time or later.
    """

    def __init__(self, run: Simulation, kinds: Sequence[str], *, first_ns: int, spacing_ns: int, last_ns: int) -> None:
        self._run, self.kinds, self.last_ns = run, kinds, last_ns
        self._next_ns, self._spacing_ns = first_ns, spacing_ns
        self._latest_ns = self._at_latest = self._after_events = 0

    @property
    def _faults_now(self) -> int:
        return self._at_latest if self._latest_ns == self._run.now_ns else 0

    def allows(self, kind: str) -> bool:
        """Tell whether a fault of this kind may come now."""
        now_ns = self._run.now_ns
        if kind not in self.kinds or now_ns >= self.last_ns:
            return False
        return self._faults_now < _MAX_AT_ONCE if self._faults_now else now_ns >= self._next_ns

    @property
    def allows_after_event(self) -> bool:
        """Whether one more rule may add faults after events."""
        return self._after_events < _MAX_AFTER_EVENTS

    def count(self, *, after_event: bool = False) -> None:
        """Count a fault that a rule injects now."""
        self._latest_ns, self._at_latest = self._run.now_ns, self._faults_now + 1
        self._next_ns = self._run.now_ns + self._spacing_ns
        self._after_events += after_event


class DrawnTimesInjector(FaultInjector):
    """Lets the rules inject faults between two steps. Some may follow an event instead, as far as `after_events` allows."""

    has_fault_rules = True

    def __init__(self, run: Simulation, after_events: FaultInjector) -> None:
        super().__init__(run)
        self._after_events = after_events

    def kinds_after_event(self) -> tuple[str, ...]:
        """Return the fault kinds that a rule may now tie to an event."""
        return self._after_events.kinds_after_event()
