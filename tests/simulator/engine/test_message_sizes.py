"""`message_size_bounded` judges what every kind of host sends (§10.1)."""

import pytest

from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import simulate
from simharness.simulator.scenario_files.loader import loads

TEXT = """
name = "sizes"
seed = 1
duration_ns = 3_000_000_000
meshes = [{ shape = "full" }]

[default_tick]
period_ns = 1_000_000_000

[default_link]
latency_ns = 5_000_000
jitter_stddev_ns = 0
loss_prob_ppm = 0
reorder_prob_ppm = 0
bandwidth_bps = 10_000_000
cold_dial_penalty_ns = 0
cache_warm_after_ns = 0
cache_invalidate_after_idle_ns = 10_000_000_000

[[peers]]
id = "x"
kind = "echo"
initial_state = "ready"
kind_config = { targets = ["y"], payload_bytes = 1_200 }

[[peers]]
id = "y"
kind = "echo"
initial_state = "ready"

[[assertions]]
kind = "message_size_bounded"
message_kind = "echo::Ping"
max_bytes = %d
"""


@pytest.mark.parametrize(("bound", "outcome"), [(1_199, "Fail"), (1_200, "Pass")])
def test_a_kind_that_records_no_sends_is_judged_too(bound: int, outcome: str) -> None:
    """The engine records the sends if the scenario asks for their sizes."""
    kinds = Kinds()
    run = simulate(loads(TEXT % bound, kinds, name="sizes"), kinds)
    assert [verdict.outcome for verdict in run.verdicts] == [outcome]
