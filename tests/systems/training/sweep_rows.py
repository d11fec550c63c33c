"""The row that the sweep of training jobs has for a run."""

from simharness.search.faults.effects import Effects
from simharness.search.judge_run import Example, judge_example
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import Run
from simharness.sweep.target import SweepRow
from simharness.systems.training.sweep import Jobs


def row_of(run: Run) -> SweepRow:
    """Return the fields of its result."""
    return Jobs("training").result_fields(run, judge_example(Example(run, Effects()), KINDS, twice=False))
