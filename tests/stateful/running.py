"""Runs machines and pytest sessions for the tests of this room."""

import os
import subprocess
import sys
from importlib.metadata import entry_points
from pathlib import Path

import simharness as sim
from simharness.report.failure_text import InconclusiveSearchError, PropertyFailedError
from simharness.report.record_builder import record_of
from simharness.search import session_options
from simharness.search.options import DEV, Options
from simharness.search.result import ResultRecord, SearchResult
from simharness.search.settings import SearchSettings, choose_settings
from simharness.stateful.machine_search import searchable_machine

REPO = Path(__file__).parents[2]
ANY_SHRINK_TIME = "--sim-shrink-seconds=86400"
"""With this option of pytest, a shrunk file is the same on a slow machine."""


def explore(machine, *, profile=DEV, **options) -> tuple[SearchResult, PropertyFailedError | None]:
    """Run a machine with all its examples under a session of its own."""
    chosen = Options(profile=profile, **{"seed": 0, **options})
    with session_options.using(chosen) as own:
        try:
            machine.TestCase("runTest").runTest()
        except PropertyFailedError as error:
            return own.stats(machine.name), error
        except InconclusiveSearchError:
            assert own.stats(machine.name).is_vacuous
        return own.stats(machine.name), None


def record(result: SearchResult) -> ResultRecord:
    """Return a result as the terminal and the JSON file get it."""
    return record_of(result, session_options.Session(Options()))


def settings_of(machine) -> SearchSettings:
    """Return the settings of a machine's search in the current session."""
    return choose_settings(searchable_machine(machine).settings, session_options.current().options)


def pytest_command(*args: str) -> list[str]:
    """Return the command line of a pytest session with the plugin, which an installed package brings by itself."""
    installed = bool(entry_points(group="pytest11", name="simharness"))
    named = () if installed else ("-p", "simharness.pytest_plugin.plugin")
    return [sys.executable, "-m", "pytest", *named, "-p", "no:cacheprovider", *args]


def run_pytest(project: Path, *args: str, env: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Run pytest in a project that knows the package and nothing of this repository's conftest."""
    clean = {key: value for key, value in os.environ.items() if not key.startswith(("PYTEST", "HYPOTHESIS", "CI"))}
    return subprocess.run(
        pytest_command(*args),
        cwd=project,
        env={**clean, "PYTHONPATH": str(REPO), "PYTEST_ADDOPTS": ANY_SHRINK_TIME, **(env or {})},
        capture_output=True,
        text=True,
        check=False,
    )


def project(path: Path, **files: str) -> Path:
    """Write a user's project: an empty configuration and the given modules."""
    path.mkdir(parents=True, exist_ok=True)
    path.joinpath("pytest.ini").write_text("[pytest]\n")
    for name, text in files.items():
        path.joinpath(f"{name}.py").write_text(text)
    return path


STREAM_PROPERTY = """
from simharness.simulator.checks.counts import EventCount
from simharness import SimulationMachine, ints, meshes, faults, fault
from tests.stateful.toy import StreamKind


class NoGap(SimulationMachine):
    scenarios = meshes(kind=StreamKind(), peers=ints(2, 3))
    faults = faults(fault.LossBurst)
    assertions = (EventCount(event_kind="Gap", max=0),)
    max_duration_ms = 1_000
    max_steps = 6
    max_examples = 500


TestNoGap = NoGap.TestCase
"""


def whole_scenarios(base, **attributes):
    """Return the scenarios of a property with these attributes."""
    return sim.strategies.scenarios(type("Drawn", (sim.SimulationMachine,), {"scenarios": base, **attributes}))
