"""Let a plugin adapt the plan of a property's example to its hosts.

Faults at drawn times, after events or after messages miss a host that does all its work as it starts,
or that is idle most of the time. Only the host's plugin knows when it works.
"""

from typing import Final

from simharness.search.draws._hypothesis import Draws
from simharness.search.example.simulation import Simulation
from simharness.search.nemesis.plans import Plan, Window
from simharness.simulator.plugins.hooks import Hook
from simharness.simulator.scenario.scenario import Scenario


class FaultTiming:
    """The timing of one example, given its scenario without faults. This base class changes nothing."""

    restart_events: tuple[str, ...] = ()
    """The events that hosts record again after each restart, so that a restart after such an event causes the next one."""
    can_wait_for_end = False
    """Whether `wait_for_end` can tell that the hosts have finished their work."""

    def __init__(self, scenario: Scenario) -> None:
        del scenario

    def adapt(self, plan: Plan, draws: Draws, window: Window) -> Plan:
        """Add to the example's plan. That is empty if the example leaves its faults to Hypothesis' choice of rules."""
        del draws, window
        return plan

    def has_worked(self, run: Simulation) -> bool:
        """Tell whether the only peer has run since the last call. That gives `Cue.WORK`."""
        del run
        return False

    def wait_for_end(self, run: Simulation) -> None:
        """Extend a run until its hosts have finished. This is called only if no check depends on the duration."""


FAULT_TIMING: Final[Hook[type[FaultTiming]]] = Hook("fault_timing")
"""Replaces `FaultTiming` for the scenarios of a plugin. Only the first plugin of the scenario is asked."""
