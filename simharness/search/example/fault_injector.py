"""`FaultInjector`: the interface of the policies that decide the faults of one example."""

from simharness.search.example.simulation import Simulation


class FaultInjector:
    """Decides the faults of one example. Each policy is a subclass.

    The owner of a run lets time pass only through `advance`. So an injector can watch the run, and inject a fault at any instant.
    An injector may also leave faults to the rules of a machine; the other members are for those.
    An injector takes all its random choices from Hypothesis, so that a seed repeats the example.
    """

    has_fault_rules = False
    """Whether the rule of each fault kind may inject a fault between two steps."""

    def __init__(self, run: Simulation) -> None:
        self._run = run

    def advance(self, to_ns: int) -> None:
        """Let time pass until `to_ns`, and inject the faults that are due on the way.

        Raises:
            EngineAbort: If the run is aborted.
        """
        self._run.advance(to_ns)

    def kinds_after_event(self) -> tuple[str, ...]:
        """Return the fault kinds that a rule may now tie to an event."""
        return ()

    def or_fallback(self) -> "FaultInjector":
        """Return this injector, or another one if this one finds no moment for its faults in this run."""
        return self


class ScriptedInjector(FaultInjector):
    """Adds no fault. Those of the scenario are all: it is a file, or a strategy has drawn it whole."""
