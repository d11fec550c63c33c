"""The properties of training find what they are for, and what they find replays from its file and shrinks (design, 17)."""

from typing import Any

import msgspec
import pytest

from simharness.search.draws.numbers import ints
from simharness.search.options import FIX
from simharness.search.shrink.shrinker import Shrinker
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import simulate
from simharness.simulator.scenario_files.loader import loads
from simharness.stateful.seeded_examples import property_named
from simharness.sweep.planted_bugs import Detection, check_scenario_file
from simharness.systems.training.strategies import HUB, SIX_INVARIANTS, training_job, training_jobs, workers_named
from tests.stateful.running import explore


@pytest.mark.parametrize(
    ("base", "strategy", "bug", "caught_by"),
    [
        (property_named("ring_under_faults"), "ring", "RECIPROCAL", "train_replicas_identical"),
        (property_named("server_under_faults"), "ps", "PAD_SHORT_BATCH", "train_weights"),
    ],
)
@pytest.mark.slow
def test_a_bug_is_found_and_its_file_replays(base: Any, strategy: str, bug: str, caught_by: str) -> None:
    """A machine whose jobs have the bug fails; its file gives the same digest and failure; shrunk, it needs no fault."""
    config = {"bugs": [bug], "guards": False, "model": "linear"}
    broken = type(
        "Broken",
        (base,),
        {"__doc__": base.__doc__, "scenarios": training_jobs(strategy=strategy, workers=ints(2, 3), config=config)},
    )
    _, error = explore(broken, profile=FIX)
    assert error is not None
    failure = error.failure
    assert failure.kind == caught_by
    found = check_scenario_file(Detection(runs=1, by=caught_by, scenario=failure.toml()))
    assert simulate(loads(failure.toml(), KINDS), KINDS).digest == failure.digest
    assert found.problems == ()
    kept = tuple([one for one in failure.scenario.assertions if one.__struct_config__.tag == caught_by])
    small = Shrinker(msgspec.structs.replace(failure.scenario, assertions=kept), KINDS, max_runs=40).run()
    assert small.scenario.mutations == ()
    assert small.failure.signature.kind == caught_by


def test_the_job_that_strategies_build() -> None:
    """One hub and workers with ids in the order of their indices, beyond ten too, under one resolved table."""
    job = training_job({"strategy": "ring"}, workers=12, seed=3)
    assert workers_named(2) == ("w0", "w1")
    assert [peer.id for peer in job.peers] == [HUB, *sorted(workers_named(12))]
    assert len({str(peer.kind_config) for peer in job.peers}) == 1
    assert len(SIX_INVARIANTS) == 6
