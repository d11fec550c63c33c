"""Random seeds of the job supervisor break no invariant. Seeds cannot shrink, because they are only hashed; their schedules can."""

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
        found = run(seed, shape)
        if found.violated is not None:
            raise AssertionError(_report(seed, shape))

    holds()


def _report(seed: int, shape: Shape) -> str:
    """Write the regression file of a failing seed; return the text of the failure."""
    options = session_options.current().options
    found = run(seed, shape, keep=True)
    small = minimise(found)
    name, text = regression(small)
    place = Path(options.directory, options.artefacts, "supervisor", name)
    place.parent.mkdir(parents=True, exist_ok=True)
    write_file(place, text.encode())
    return (
        f"invariant {found.violated}: {found.message}\n{small.before} entries, minimised to {small.size}: {place}\n"
        f"simharness sweep supervisor --seed {seed} --option supervisor.shape={shape} --trace"
    )
