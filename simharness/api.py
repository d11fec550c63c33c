"""`sim.load` and `sim.run`: scenario files and runs from Python."""

from pathlib import Path

from simharness.contracts.scenario import Scenario
from simharness.registry import KINDS
from simharness.scenario import loader
from simharness.simulation import Run, simulate


def load(file: str | Path, *, seed: int | None = None) -> Scenario:
    """Return the scenario of a TOML file, with its own seed or the given one.

    Raises:
        ScenarioError: If the file is wrong. The error lists every mistake with file, field and rule.
    """
    return loader.load(str(file), KINDS, seed=seed).scenario


def run(scenario: Scenario | str | Path) -> Run:
    """Run a scenario, or a scenario file, in memory from beginning to end, and judge it.

    Raises:
        EngineAbort: If a host breaks a rule, which aborts the run.
        ScenarioError: If the file is wrong.
    """
    return simulate(scenario if isinstance(scenario, Scenario) else load(scenario), KINDS)
