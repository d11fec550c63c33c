"""Training jobs stay correct under random faults, and make progress again afterwards.

A job has several workers and a coordinator, the hub. Each example injects faults and then runs a quiet
phase without any. `simharness.systems.training.assertions` describes the six invariants.
"""

from collections.abc import Iterator
from typing import Final

from hypothesis import strategies as st

import simharness as sim
from simharness.search.faults.allowed import Faults
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.support.units import NS_PER_MS
from simharness.systems.training.assertions import TrainProgress
from simharness.systems.training.strategies import HUB, SIX_INVARIANTS, training_jobs

STEP_MS: Final = st.sampled_from((1, 5, 20, 60, 150, 400))
"""The time between the test's actions. Short waits put faults inside an all-reduce; long waits let leases expire."""

FAULTS: Final[Faults] = sim.faults(
    sim.fault.Partition,
    sim.fault.Heal,
    sim.fault.LossBurst,
    sim.fault.DuplicateBurst,
    sim.fault.LatencySpike,
    sim.fault.PeerKill,
    sim.fault.PeerResurrect,
    sim.fault.Restart,
    sim.fault.PeerPause,
    sim.fault.PeerSlow,
    sim.fault.ClockOffset,
    sim.fault.ClockDrift,
    leader=lambda _: HUB,
    duration_ms=sim.ints(10, 500),
    down_ms=st.sampled_from((100, 10, 10, 300)),
    factor_x100=st.sampled_from((300, 1_000, 3_000, 10_000)),
    offset_ms=st.sampled_from((100, -100, 400, -400)),
    drift_ppm=st.sampled_from((1_000, -1_000, 50_000, -50_000)),
    from_ms=1,  # gives every fault a fixed time, so that the sweep can replay it in another job
)
_REQUIRED: Final = tuple([kind for kind in FAULTS.kinds if kind != sim.fault.PeerSlow.kind])
"""`peer_slow` is not required here, since its effect shows only in computing times. The sweep counts it (`computation slowed`)."""

_RECOVERY_MS: Final = 800
"""Time for leases to expire, states to be transferred, workers to rejoin and clock offsets to wear off."""
_PROGRESS_WINDOW_MS: Final = 500
QUIET_MS: Final = _RECOVERY_MS + _PROGRESS_WINDOW_MS
PACED: Final = {"pace_ns": 40 * NS_PER_MS}


def _progress_after_faults(facts: Facts) -> Iterator[Assertion]:
    """Require commits in the quiet phase, once the job has had time to recover."""
    if facts.quiet_from_ns is not None:
        after_ns = facts.quiet_from_ns + _RECOVERY_MS * NS_PER_MS
        yield TrainProgress(after_ns=after_ns, within_ns=_PROGRESS_WINDOW_MS * NS_PER_MS, min_steps=8)


class RingUnderFaults(sim.SimulationMachine):
    """Ring training keeps the six invariants under faults of workers, hub, links and clocks, and commits steps again after them.

    Faults may start before any worker has a checkpoint. Exists for the bugs of the ring, which commit, apply or roll
    back steps wrongly under certain fault sequences.
    """

    scenarios = training_jobs(strategy="ring", workers=sim.ints(1, 6), config=PACED)
    faults = FAULTS
    requires = _REQUIRED
    assertions = (*SIX_INVARIANTS, AssertionTemplate(_progress_after_faults))
    quiet_ms = QUIET_MS
    max_duration_ms = 1_500
    step_ms = STEP_MS
    max_steps = 25
    max_examples = 10


class ServerUnderFaults(RingUnderFaults):
    """Server training keeps the six invariants under faults of workers, hub, links and clocks, and commits steps again after them.

    Every second job has a backup worker. Checkpoints are written after every step, every second step or every fifth step.
    """

    scenarios = training_jobs(strategy="ps", workers=sim.ints(1, 6), config=PACED)
