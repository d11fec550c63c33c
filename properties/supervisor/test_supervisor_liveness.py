"""The job supervisor makes progress or asks the operator, even if one scheduler call always fails.

Each example breaks one type of call, puts the job in a state that needs this call, and adds a few
random actions of the operator and the scheduler. In some examples the supervisors also keep
crashing.
"""

from hypothesis import given, settings
from hypothesis import strategies as st

from simharness.search import session_options
from simharness.systems.supervisor.world.fault_modes import LASTING
from simharness.systems.supervisor.world.lasting_faults import NEEDS, Action, DrivenJob
from simharness.systems.supervisor.world.params import SHAPES, Shape

BUDGET = 40
ACTIONS = ("place", "requeue", "hold", "release", "preempt", "lose", "complete", "crashed_requeue", "cancel")


LASTING_FAULTS = st.sampled_from([(call, mode) for call, modes in LASTING.items() for mode in modes])
# How long each supervisor runs before it crashes. With None, it never crashes.
LIFETIMES_S = st.sampled_from((None, 20, 60, 170))
# Each action is followed by a pause, in seconds.
TIMED_ACTIONS = st.tuples(st.sampled_from(ACTIONS), st.sampled_from((0, 10, 70)))


def test_progress_or_a_question() -> None:
    """Within the bound of `lasting_faults.py` the job runs as its record wants, is settled, or has an open question."""

    @settings(**session_options.current().options.profile.options(BUDGET))
    @given(
        fault=LASTING_FAULTS,
        shape=st.sampled_from(SHAPES),
        seed=st.integers(0, 2**32 - 1),
        supervisors=st.integers(1, 3),
        lifetime_s=LIFETIMES_S,
        actions=st.lists(TIMED_ACTIONS, max_size=5),
    )
    def holds(
        *,
        fault: tuple[str, str],
        shape: Shape,
        seed: int,
        supervisors: int,
        lifetime_s: int | None,
        actions: list[Action],
    ) -> None:
        call, mode = fault
        if call not in ("Find", "Start", "Open", "Stop"):
            shape = "slurm"  # Kubeflow has no such call.
        job = DrivenJob(shape, seed, {"supervisors": supervisors, "shared": call == "Cessation"})
        if call not in ("Start", "Open"):
            # Let the job launch first, unless the fault is meant to hit the launch.
            job.wait(10)
        job.lifetime_s = lifetime_s
        job.fail(call, mode)
        job.act([*NEEDS[call], *actions])
        job.check_liveness()

    holds()
