"""Fixtures of several folders; and tests that press Ctrl-C need child processes that react to it."""

import gc
import signal
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis.internal.entropy import deterministic_PRNG

from simharness.simulator.scenario_files.requirements import unmet_requirements
from simharness.stateful.machine import SimulationMachine
from simharness.support.errors import UnavailableError
from tests.chromium import browser  # noqa: F401  # a fixture
from tests.cli.support import Terminal
from tests.documents import ROOT

# These are projects of their own, which need other packages.
collect_ignore = ["benchmarks/cluster_bugs", "benchmarks/deployments", "benchmarks/textbook/project"]

_EXTRAS = tomllib.loads(ROOT.joinpath("pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
_LACKS_EXTRA = unmet_requirements(_EXTRAS["test"])
_FINISHED = [
    ROOT / "tests" / part
    for part in (
        "simulator/bundle",
        "cli/test_patched_project.py",
        "processes/test_debugger.py",
        "search/test_known_failures.py",
        "live",
        "scenario_library",
        "simulator/network",
        "search/shrink",
        "search/determinism",
        "sweep",
        "systems/supervisor",
        "systems/swim",
        "systems/training",
        "test_benchmarks.py",
    )
]
"""The tests of parts that rarely change. Each change runs their fast tests, and the slow ones run at night."""

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A session in the background of a shell ignores SIGINT, and every process that it starts would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture
def simharness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Terminal:
    """The command line, in an empty directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])  # commands add their directory, which slows later imports
    return Terminal(tmp_path, capsys)


class _SkippedModule(pytest.File):
    """A test module that is not imported. It counts as one skipped test."""

    def collect(self) -> Iterator[pytest.Item]:
        yield pytest.Function.from_parent(self, name="all", callobj=_skip)


def _skip() -> None:
    raise pytest.skip.Exception(f"tests/ {_LACKS_EXTRA}: pip install -e '.[test]'")


def pytest_pycollect_makemodule(module_path: Path, parent: pytest.Collector) -> pytest.File | None:
    """Skip all tests without the extra `test`. Many modules cannot even be imported then."""
    return _SkippedModule.from_parent(parent, path=module_path) if _LACKS_EXTRA else None


@pytest.hookimpl(tryfirst=True)
def pytest_pycollect_makeitem(obj: object) -> list[pytest.Item] | None:
    """Leave out the properties that test modules define. Tests run them, and many fail on purpose."""
    return [] if issubclass(type(obj), type) and issubclass(obj, SimulationMachine) else None


def pytest_itemcollected(item: pytest.Item) -> None:
    """Add the marker `nightly` to the slow tests of finished parts."""
    if item.get_closest_marker("slow") and any(item.path.is_relative_to(folder) for folder in _FINISHED):
        item.add_marker("nightly")


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip a test whose marker `needs` is not met here, or fail it under `--sim-no-skip`."""
    for mark in item.iter_markers("needs"):
        # The tests of the core also run without `simharness.processes`.
        from tests.processes.executable.support import what_is_missing

        if reason := what_is_missing(*mark.args):
            raise UnavailableError(reason)


def pytest_collection_finish() -> None:
    """Exempt the collected tests from garbage collection, which would look at all of them again and again."""
    with deterministic_PRNG():  # Hypothesis makes its generator; later it would warn that no object refers to it
        gc.freeze()


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    """Give each file to one process: many files play a run once and look at it in many tests."""
    from xdist.scheduler import LoadFileScheduling

    return LoadFileScheduling(config, log)
