"""The base class of the policies that decide when an example gets which faults.

Most subclasses are in `stateful/fault_injectors/`. An injector can work in two ways. It can
override `advance` and inject faults itself while time passes. Or it can enable the state machine's
built-in fault rules, which Hypothesis then picks between the user's rules.
"""

from simharness.search.example.simulation import Simulation


class FaultInjector:
    """Decides the faults of one example. This base class injects none.

    The caller must advance time only through `advance`, so that the injector can act at any instant.
    A subclass must draw all random choices from Hypothesis, so that a seed reproduces the example.
    """

    has_fault_rules = False
    """Whether the built-in fault rules may inject a fault between two steps."""

    def __init__(self, run: Simulation) -> None:
        self._run = run

    def advance(self, to_ns: int) -> None:
        """Let time pass until `to_ns`, and inject the faults that are due on the way.

        Raises:
            EngineAbort: If the run is aborted.
        """
        self._run.advance(to_ns)

    def kinds_after_event(self) -> tuple[str, ...]:
        """Return the fault kinds that a built-in rule may now schedule to follow an event."""
        return ()

    def or_fallback(self) -> "FaultInjector":
        """Return the injector to use from now on: `self`, or a fallback if this policy does not suit the run."""
        return self


class ScriptedInjector(FaultInjector):
    """Adds no faults. The run has those of its scenario, and any that the caller injects."""
