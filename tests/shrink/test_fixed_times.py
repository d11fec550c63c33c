"""Faults that only cause the events of other faults are removed (ruling K11)."""

import pytest
from msgspec.structs import replace

from simharness.model.mutations import RECORDER, After, Restart, Triggered
from simharness.registry import Kinds
from simharness.scenario.emit import emit
from simharness.scenario.loader import loads
from simharness.shrink.shrinker import Shrinker
from tests.processes.running import MS, scenario_of


@pytest.mark.slow
def test_a_chain_of_restarts_becomes_its_last_one() -> None:
    """Each restart follows the end of the process before it, so none can go while the last one waits for its event."""
    restart = Restart(at_ns=0, peers=(RECORDER,), down_ns=100 * MS)
    chain = [
        Triggered(after=After(event="ProgramEnded", nth=nth, delay_ns=40 * MS), mutation=restart)
        for nth in (1, 2, 3, 4)
    ]
    scenario = replace(
        scenario_of("tests.shrink.wrong_answer:fails_if_started_late", seconds=1), triggered=tuple(chain)
    )
    small = Shrinker(loads(emit(scenario), Kinds()), Kinds()).run().scenario
    assert (len(small.mutations), small.triggered) == (1, ())
