"""Let a plugin decide when a property's faults hit its hosts.

The core injects faults at drawn times, after events, or by a plan. That misses a host which does all its work as it starts,
or which is idle most of the time. Only the host's plugin knows when it works.
"""

from typing import Final

from simharness.search.draws._hypothesis import Draws
from simharness.search.example.fault_injector import FaultInjector
from simharness.search.example.simulation import Simulation
from simharness.search.faults.allowed import Faults
from simharness.simulator.plugins.hooks import Hook
from simharness.simulator.scenario.scenario import Scenario


class FaultTiming:
    """The timing of one example. This base class leaves everything to the core.

    Args:
        draws: The source of all random choices.
        allowed: The property's faults. Its `kinds` are those of this example.
        scenario: The scenario without faults.
        may_skip_rules: Whether an injector may bypass the machine's fault rules.
    """

    restart_events: tuple[str, ...] = ()
    """The events that hosts record again after each restart, so that a restart after such an event causes the next one."""
    can_wait_for_end = False
    """Whether `wait_for_end` can tell that the hosts have finished their work."""

    def __init__(self, draws: Draws, allowed: Faults, scenario: Scenario, *, may_skip_rules: bool) -> None:
        del draws, allowed, scenario, may_skip_rules

    def start(self, draws: Draws, run: Simulation, injector: FaultInjector, last_ns: int) -> FaultInjector:
        """Inject any faults at time 0, and return the core's injector or a replacement. No fault begins from `last_ns` on."""
        del draws, run, last_ns
        return injector

    def wait_for_end(self, run: Simulation) -> None:
        """Extend a run until its hosts have finished. This is called only if no check depends on the duration."""


FAULT_TIMING: Final[Hook[type[FaultTiming]]] = Hook("fault_timing")
"""Replaces `FaultTiming` for the scenarios of a plugin. Only the first plugin of the scenario is asked."""
