"""The job supervisor keeps its invariants for any seed, on both batch schedulers (*shapes*).

A seed determines a whole simulated run. A smaller seed does not give a simpler run, so Hypothesis
cannot usefully shrink a failure. We minimise the run's list of steps instead.
"""

from pathlib import Path

from hypothesis import given, settings
from hypothesis import strategies as st

from simharness.search import session_options
from simharness.simulator.bundle.files import write_file
from simharness.systems.supervisor.world.minimise import minimise, regression
from simharness.systems.supervisor.world.params import SHAPES, Shape
from simharness.systems.supervisor.world.runner import run

BUDGET = 30


def test_any_seed_is_clean() -> None:
    """No invariant breaks, and the job ends. A failing seed is minimised and written to a file with its replay command."""

    @settings(**session_options.current().options.profile.options(BUDGET))
    @given(seed=st.integers(0, 2**32 - 1), shape=st.sampled_from(SHAPES))
    def holds(seed: int, shape: Shape) -> None:
        result = run(seed, shape)
        if result.violated is not None:
            raise AssertionError(_report(seed, shape))

    holds()


def _report(seed: int, shape: Shape) -> str:
    """Write the regression file of a failing seed; return the text of the failure."""
    options = session_options.current().options
    result = run(seed, shape, keep=True)
    minimised = minimise(result)
    name, text = regression(minimised)
    path = Path(options.directory, options.artefacts, "supervisor", name)
    path.parent.mkdir(parents=True, exist_ok=True)
    write_file(path, text.encode())
    violation = f"invariant {result.violated}: {result.message}"
    shrinking = f"{minimised.before} entries, minimised to {minimised.size}: {path}"
    trace_command = f"simharness sweep supervisor --seed {seed} --option supervisor.shape={shape} --trace"
    return f"{violation}\n{shrinking}\n{trace_command}"
