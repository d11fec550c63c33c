"""How often one plan of the nemesis shows a planted bug of Raft. Run it before and after a change to the weights of plans.

`python -m tests.benchmarks.plan_hits [--examples N] [BUG...]` runs the property of Raft with the default faults, and gives
each example a plan. Without names, all bugs that need a fault are planted at once.
"""

import argparse
import sys
from collections.abc import Sequence
from typing import Any, Final
from unittest import mock

import simharness as sim
from simharness.simulator.scenario.assertions import worst_outcome
from simharness.stateful.fault_policy import FaultPolicy
from simharness.stateful.seeded_examples import SeededExamples, property_named
from simharness.systems.raft.checks import one_leader_per_term, same_commands_applied
from simharness.systems.raft.planted_bugs import BUGS
from simharness.systems.raft.strategies import LINK, clusters

_NEEDS_NO_FAULT: Final = "election_timer_not_reset"


class _AlwaysWithPlan(FaultPolicy):
    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.has_plan = True
        self.kinds = self._allowed.kinds


def count_hits(bugs: Sequence[str], example_count: int) -> int:
    """Return how many examples fail."""
    attributes = {
        "scenarios": clusters(LINK, bugs),
        "faults": sim.faults(),
        "quiet_ms": 1_000,
        "assertions": (one_leader_per_term, same_commands_applied, sim.linearizable),
    }
    examples = SeededExamples("plans", type("RaftWithPlans", (property_named("raft_under_faults"),), attributes))
    hits = 0
    with mock.patch("simharness.stateful.machine_example.FaultPolicy", _AlwaysWithPlan):
        for seed in range(example_count):
            example = examples.example(seed).ran
            assert example is not None
            hits += worst_outcome(example.run.verdicts) == "Fail"
    return hits


def main(arguments: Sequence[str]) -> None:
    """Print the share of failing examples."""
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.plan_hits", description=__doc__)
    parser.add_argument("bugs", nargs="*", default=[bug.name for bug in BUGS if bug.name != _NEEDS_NO_FAULT])
    parser.add_argument("--examples", type=int, default=800)
    options = parser.parse_args(arguments)
    sys.stdout.write(f"{count_hits(options.bugs, options.examples)} of {options.examples} plans show a bug\n")


if __name__ == "__main__":
    main(sys.argv[1:])
