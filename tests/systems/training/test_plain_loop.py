"""The plain loop of the benchmarks trains as the simulated job does."""

import itertools

from simharness.simulator.plugins.registry import Kinds
from simharness.systems.training.checkers.job_facts import job_of
from simharness.systems.training.reference.ieee import decode
from simharness.systems.training.reference.update import DecodedState, Oracle
from simharness.systems.training.state import TrainState
from tests.benchmarks import training_cost

KINDS = Kinds()


def vectors(state: TrainState) -> DecodedState:
    weights, momentum = decode(state.weights.hex()), decode(state.momentum.hex())
    assert weights is not None
    assert momentum is not None
    return DecodedState(weights, momentum)


def test_the_plain_loop_trains_on_the_union() -> None:
    """Each of its updates is the reference's; it plans as the job does: the effective batches of the first epoch."""
    scenario = training_cost.job_of("ring", 4, KINDS, 100_000_000, judged=False)
    facts = job_of(scenario)
    assert facts is not None
    oracle = Oracle(facts.problem)
    states = [training_cost.plain_loop(scenario, steps) for steps in range(7)]
    used = [state.consumed.bit_count() for state in states]
    assert [after - before for before, after in itertools.pairwise(used)] == [16, 16, 13, 7, 4, 1]
    for before, after in itertools.pairwise(states):
        ids = [sample for sample in range(before.samples) if (after.consumed ^ before.consumed) >> sample & 1]
        assert oracle.judge(vectors(before), vectors(after), [ids]).worst.within
