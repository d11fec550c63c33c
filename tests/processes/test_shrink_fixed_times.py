"""Faults that only cause the events of other faults are removed."""

import pytest
from msgspec.structs import replace

from simharness.search.shrink.shrinker import Shrinker
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario.faults.peers import Restart
from simharness.simulator.scenario.triggers import RECORDER, After, Triggered
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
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
        scenario_of("tests.search.shrink.wrong_answer:fails_if_started_late", seconds=1), triggered=tuple(chain)
    )
    small = Shrinker(loads(emit(scenario), Kinds()), Kinds()).run().scenario
    assert (len(small.mutations), small.triggered) == (1, ())
