"""Every way to run a scenario stops a runaway at the same limits; only a replay has none."""

import inspect
from pathlib import Path

import pytest

from simharness.simulator.engine.execution import DEFAULT_LIMITS, UNLIMITED, Limits
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import MemorySink, engine_for, run_to_bundle
from simharness.simulator.scenario_files.loader import load
from simharness.support.errors import EngineAbort
from tests.documents import ROOT

SCENARIO = ROOT / "scenarios" / "reproduction" / "gossip_flap_fixed.toml"


def test_the_limits_are_those_of_the_command_line() -> None:
    """Whoever says nothing gets them: sweep, shrink and properties never say anything."""
    for function in (engine_for, run_to_bundle):
        assert (
            inspect.signature(function).parameters["limits"].default == DEFAULT_LIMITS == Limits(100_000_000, 1_000_000)
        )


@pytest.mark.parametrize(
    ("limits", "rule"), [(Limits(300, None), "dispatch-budget"), (Limits(None, 3), "pending-budget")]
)
def test_either_limit_ends_a_run(limits: Limits, rule: str) -> None:
    """However it is driven; none of them ends one that has no limit."""
    scenario = load(SCENARIO, Kinds()).scenario
    with pytest.raises(EngineAbort, match=rule):
        engine_for(scenario, Kinds(), MemorySink(), limits=limits).run()
    assert engine_for(scenario, Kinds(), MemorySink(), limits=UNLIMITED).run().reason == "duration"


def test_an_aborted_run_leaves_no_bundle(tmp_path: Path) -> None:
    """Unless it is asked for."""
    with pytest.raises(EngineAbort):
        run_to_bundle(load(SCENARIO, Kinds()), tmp_path / "x", Kinds(), limits=Limits(300, None))
    assert list(tmp_path.iterdir()) == []
