"""`sim.simulate` validates assertions that no loader has seen."""

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario_files.loader import loads
from simharness.systems.swim.assertions import AllAliveThroughout

SCENARIO = """
name = "pair"
seed = 1
duration_ns = 100
peers = [{ id = "a", kind = "swim" }, { id = "b", kind = "swim" }]
"""


@pytest.mark.parametrize(
    ("assertion", "field"),
    [
        (sim.EventCount(event_kind="Lost", peer="typo", max=0), "peer"),
        (sim.EventCount(event_kind="Lost"), "max"),
        (sim.EventCount(event_kind="Lost", min=2, max=1), "min"),
        (AllAliveThroughout(peers=("a",), window_start_ns=0, window_end_ns=9), "peers"),
        (AllAliveThroughout(peers=("a", "b"), window_start_ns=9, window_end_ns=0), "window_start_ns"),
    ],
)
def test_an_invalid_assertion_is_refused(assertion, field):
    valid = sim.EventCount(event_kind="Lost", peer="a", max=0)
    scenario = replace(loads(SCENARIO, KINDS), assertions=(valid, assertion))
    with pytest.raises(sim.errors.ScenarioError, match=rf"assertions\[1\]\.{field}\n"):
        sim.simulate(scenario)
