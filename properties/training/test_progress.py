"""Training jobs make progress despite permanent faults, and lose no steps in an orderly stop.

A job has several workers and a coordinator, the hub. The generated scenarios already contain their
faults, so these tests declare none. `simharness.systems.training.assertions` describes the invariants.
"""

from collections.abc import Iterator

import simharness as sim
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.systems.training.assertions import TrainProgress
from simharness.systems.training.strategies import (
    SIX_INVARIANTS,
    jobs_with_faulty_minority,
    progress_bound_ns,
    stopped_jobs,
)


def _a_step_in_each_window(facts: Facts) -> Iterator[sim.extension.Assertion]:
    """Require a commit in each of three overlapping windows, which together span the run."""
    bound_ns = progress_bound_ns(facts.scenario)
    for after_ns in (0, bound_ns // 2, bound_ns):
        yield TrainProgress(after_ns=after_ns, within_ns=bound_ns, min_steps=1)


class RingWithFaultyMinority(sim.SimulationMachine):
    """A ring commits steps within a bound while a minority of its workers crashes in a loop, hangs or is cut off.

    The bound is `progress_bound_ns`. The six invariants hold too.
    """

    scenarios = jobs_with_faulty_minority(strategy="ring")
    assertions = (*SIX_INVARIANTS, AssertionTemplate(_a_step_in_each_window))
    # Not `peer_slow`: its effect shows only in computing times. Nor cuts: with a server, workers send each other nothing.
    requires = (sim.fault.Restart.kind, sim.fault.PeerPause.kind)
    max_examples = 6


class ServerWithFaultyMinority(RingWithFaultyMinority):
    """A parameter server commits steps within a bound while a minority of its workers crashes in a loop, hangs or is cut off.

    Every second job has a backup worker. Exists for a step without a deadline, and for a crash loop that aborts every step.
    """

    scenarios = jobs_with_faulty_minority(strategy="ps")
    max_examples = 4


class RingStops(sim.SimulationMachine):
    """A ring that finishes, or is stopped in good order, loses no step when all its machines restart.

    The workers get SIGTERM at different times, with or without the hub. Exists for checkpoints that are missing at the end.
    """

    scenarios = stopped_jobs(strategy="ring")
    assertions = (*SIX_INVARIANTS, sim.EventCount(event_kind="TrainRollback", max=0))
    max_examples = 3


class ServerStops(RingStops):
    """A parameter server that finishes, or is stopped in good order, loses no step when all machines restart.

    If only the workers get SIGTERM, the server must save when it pauses.
    """

    scenarios = stopped_jobs(strategy="ps")
