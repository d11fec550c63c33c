"""The row that the sweep of training jobs has for a run, and the runs of a search for a planted bug."""

from collections.abc import Iterator

from simharness.search.faults.effects import Effects
from simharness.search.judge_run import Example, judge_example
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import Run
from simharness.sweep.target import SweepRow
from simharness.systems.training.planted_bugs import PlantedTrainingBug
from simharness.systems.training.sweep import Jobs


def row_of(run: Run) -> SweepRow:
    """Return the fields of its result."""
    return Jobs("training").result_fields(run, judge_example(Example(run, Effects()), KINDS, twice=False))


def runs_of(bug: PlantedTrainingBug) -> Iterator[Run]:
    """Yield the run of each seed in the bug's budget."""
    target = bug.target()
    for seed in range(bug.budget):
        example = target.example(seed, {}).ran
        assert example is not None
        yield example.run
