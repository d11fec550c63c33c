"""The planted bugs of training. `simharness bugs --system training` searches for all of them."""

from typing import Final

import msgspec
import pytest

from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import simulate
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.loader import loads
from simharness.systems.training.planted_bugs import DIRECTED, SWEPT_BUGS, PlantedTrainingBug
from simharness.systems.training.report.first_failure import INVARIANTS

ALONE: Final = {
    "train_update_matches_reference": ("UNWEIGHTED_MEAN", "ps"),
    "train_replicas_identical": ("RECIPROCAL", "ring"),
    "train_sample_accounting": ("MARK_ALL_CONSUMED", "ps"),
    "train_step_order": ("OLD_CHECKPOINT", "ps"),
    "train_weights": ("REPORT_PLANNED", "ps"),
    "train_provenance": ("OLD_VIEW_PUSH", "ps"),
}
"""Invariant to a bug, with its strategy, that only this invariant finds."""


def failing_in(scenario: Scenario) -> tuple[str, ...]:
    """Return the kinds of the assertions that fail in a run, or that it was aborted."""
    run = simulate(scenario, KINDS, catch_abort=True)
    return ("abort",) if run.abort else tuple([verdict.kind for verdict in run.verdicts if verdict.outcome == "Fail"])


def planted(name: str, strategy: str = "") -> PlantedTrainingBug:
    """Return a planted bug without the guards of production."""
    return next(bug for bug in SWEPT_BUGS if bug.name == name and strategy in ("", bug.strategy) and not bug.guards)


@pytest.mark.slow
@pytest.mark.parametrize("invariant", INVARIANTS)
def test_each_invariant_finds_a_bug_that_no_other_finds(invariant: str) -> None:
    """The other five invariants pass in the same run (section 18)."""
    bug = planted(*ALONE[invariant])
    failing = next(kinds for seed in range(10) if set(bug.found_by) & {*(kinds := failing_in(bug.scenario(seed)))})
    assert [kind for kind in failing if kind in INVARIANTS] == [invariant]


@pytest.mark.parametrize("name", DIRECTED)
def test_a_schedule_made_for_a_bug_finds_it(name: str) -> None:
    """With the guards of production it aborts or fails too. Without the bug it passes."""
    bug = planted(name)
    assert set(failing_in(bug.scenario(0))) & set(bug.found_by)
    assert failing_in(msgspec.structs.replace(bug, guards=True).scenario(0))
    assert failing_in(DIRECTED[name]({})) == ()


@pytest.mark.slow
def test_a_bug_that_needs_no_fault_shrinks_to_none() -> None:
    """The shrunk scenario breaks the same invariant, and no other."""
    bug = planted("PAD_SHORT_BATCH", "ps")
    small = loads(bug.search(1).scenario, KINDS)
    assert (small.mutations, failing_in(small)) == ((), ("train_weights",))
