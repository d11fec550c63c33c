"""Minimised failures are short, and say what happens."""

import pytest

from simharness.systems.supervisor.config import SupervisorBug
from simharness.systems.supervisor.world.minimise import Minimised, minimise
from simharness.systems.supervisor.world.params import Shape
from simharness.systems.supervisor.world.runner import run
from simharness.systems.supervisor.world.schedule import written


def small(seed: int, shape: Shape, bug: SupervisorBug) -> Minimised:
    """Minimise a seed that finds a planted bug."""
    bugs = frozenset({bug})
    return minimise(run(seed, shape, bugs=bugs, keep=True), bugs=bugs)


@pytest.mark.slow
def test_the_schedule_names_what_the_environment_does() -> None:
    """The node of the object is lost, and nothing else is needed; no process of the environment runs."""
    found = small(0, "kubeflow", SupervisorBug.STOP_BEFORE_FENCE)
    lines = written(found.run.schedule)
    assert found.before > 100
    assert len(lines) <= 10
    assert any(line.endswith(" env 1/1/1 lose") for line in lines)
    assert {entry.target for entry in found.run.schedule if entry.verb == "run"} == {"sup0"}


@pytest.mark.slow
def test_the_world_becomes_simple() -> None:
    """A reply is lost in a world with many fault kinds; the schedule then says which, and needs none of them."""
    found = small(53, "slurm", SupervisorBug.UNKNOWN_MEANS_REFUSED).run
    assert (found.profile.kinds, found.profile.store) == ((), "memory")
    assert any(entry.arg in ("late", "reply_lost") for entry in found.schedule)
