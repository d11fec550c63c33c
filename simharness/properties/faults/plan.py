"""`FaultPlan`: the interface of the policies that decide the faults of one example."""

from simharness.properties.simulation import Simulation


class FaultPlan:
    """Decides the faults of one example. Each policy is a subclass.

    The owner of a run lets time pass only through `advance`. So a plan can watch the run, and inject a fault at any instant.
    A plan takes all its random choices from Hypothesis, so that a seed repeats the example.
    """

    def __init__(self, run: Simulation) -> None:
        self._run = run

    def advance(self, to_ns: int) -> None:
        """Let time pass until `to_ns`, and inject the faults that are due on the way.

        Raises:
            EngineAbort: If the run is aborted.
        """
        self._run.advance(to_ns)
