"""`pytest --simulate`: replaces each selected test by one that runs it in a peer, under many schedules (ruling SV18)."""

import os
import sys
from collections.abc import Generator
from functools import cached_property
from pathlib import Path
from typing import Any, Final

import pytest

from simharness.pytest_plugin.collect import ScenarioItem
from simharness.pytest_plugin.inner_options import inner_arguments, run_once
from simharness.pytest_plugin.local_servers import system_of_config
from simharness.pytest_plugin.session_state import ENV, option, service_test_of
from simharness.services.existing_tests import CannotSimulate, ExistingTest, search_existing
from simharness.simulator.process_formats.service_test import DEFAULT_STALL_MS, PytestDecl
from simharness.stateful.machine import SimulationMachine
from simharness.support.errors import RefusedError, UnavailableError
from simharness.support.safe_repr import without_controls
from simharness.support.units import NS_PER_MS

NOT_SIMULATED: Final = "not simulated"
_IS_NOT_SIMULATED: Final = "_simharness_not_simulated"
"""The attribute that marks the report of such a test."""


class SimulatedItem(pytest.Item):
    """Stands for an existing test. Its parent is the session, so no fixture and no marker of that test acts here."""

    test: ExistingTest
    original: pytest.Item
    unexpected_pass: str | None = None
    """The reason of its `xfail` marker, if it has one and has passed."""
    fixturenames = ()
    """Installed plugins read this in their hooks, because each test function has it."""

    @property
    def ihook(self) -> Any:
        """The hooks without those of any conftest.py. They run in the peer, and expect the original test."""
        return self.session.gethookproxy(Path(self.path.anchor))

    def runtest(self) -> None:
        """Search for a schedule in which the test fails."""
        __tracebackhide__ = True
        search_existing(self.test, lambda reason: setattr(self, "unexpected_pass", reason))

    def reportinfo(self) -> tuple[Any, int | None, str]:
        """Return the location of the original test."""
        return self.original.reportinfo()


class Simulate:
    """The hooks of `--simulate`."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._system = system_of_config(config, _variables(config))
        self._directory = config.invocation_params.dir
        # Collection adds more folders, which the inner session adds too.
        self._imports_from_directory = any(Path(entry).resolve() == self._directory for entry in sys.path)

    @cached_property
    def _arguments(self) -> tuple[str, ...]:
        config = self._config
        # The paths on the command line decide these two, and the inner session has only one of them.
        root = [f"--rootdir={os.path.relpath(config.rootpath, self._directory)}"]
        file = [f"--config-file={os.path.relpath(config.inipath, self._directory)}"] if config.inipath else []
        return (*[word for word in inner_arguments(config) if word not in (*root, *file)], *root, *file)

    @pytest.hookimpl(tryfirst=True)  # after all plugins have selected tests, and before pytest-xdist lists them
    def pytest_collection_finish(self, session: pytest.Session) -> None:
        """Replace the existing tests."""
        if not (self._config.option.collectonly or self._config.option.setuponly):
            session.items[:] = [item if _is_simulated(item) else self._replace(item) for item in session.items]

    def _replace(self, original: pytest.Item) -> SimulatedItem:
        item = SimulatedItem.from_parent(
            original.session, name=original.name, nodeid=original.nodeid, path=original.path
        )
        item.original = original
        item.test = ExistingTest(
            name=original.nodeid.partition("::")[2],
            session=PytestDecl(
                file=os.path.relpath(original.path, self._directory),
                arguments=self._arguments,
                directory=os.path.relpath(self._directory),
                imports_from_directory=self._imports_from_directory,
            ),
            system=self._system,
            root=str(self._config.rootpath),
            max_stall_ns=(option(self._config, "--sim-stall-ms") or DEFAULT_STALL_MS) * NS_PER_MS,
        )
        # The settings of the project hold for its test, which has them in the peer. They are not meant for the search.
        item.add_marker(pytest.mark.filterwarnings("default"))
        if self._config.pluginmanager.has_plugin("timeout"):
            item.add_marker(pytest.mark.timeout(0))
        return item

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        """Search once, also under `--reruns`."""
        return bool(run_once(item, nextitem)) if isinstance(item, SimulatedItem) else None

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Give the report the outcome that the test has had in its peer."""
        report = yield
        if not isinstance(item, SimulatedItem) or call.when != "call":
            return report
        if call.excinfo is not None and isinstance(
            call.excinfo.value, CannotSimulate | UnavailableError | RefusedError
        ):
            report.outcome, report.longrepr = "failed", without_controls(f"{NOT_SIMULATED}: {call.excinfo.value}")
            setattr(report, _IS_NOT_SIMULATED, True)
        elif report.passed and item.unexpected_pass is not None:
            report.wasxfail = item.unexpected_pass
        elif isinstance(report.longrepr, tuple):  # a skip would name a line of the search
            report.longrepr = (str(item.path), (item.location[1] or 0) + 1, report.longrepr[2])
        return report

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self, report: pytest.TestReport) -> tuple[str, str, str] | None:
        """Count the tests that were not simulated apart. For the exit status and for JUnit they have failed."""
        return (NOT_SIMULATED, "N", NOT_SIMULATED.upper()) if getattr(report, _IS_NOT_SIMULATED, False) else None

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        """List the tests that were not simulated. Those with one reason share it."""
        by_reason: dict[str, list[str]] = {}
        for report in terminalreporter.stats.get(NOT_SIMULATED, ()):
            # `longreprtext` would begin with the name of a worker of pytest-xdist.
            by_reason.setdefault(str(report.longrepr).removeprefix(f"{NOT_SIMULATED}: "), []).append(report.nodeid)
        if by_reason:
            terminalreporter.write_sep("=", NOT_SIMULATED, yellow=True)
        for reason, tests in by_reason.items():
            for line in (*tests, *(f"  {line}" for line in reason.splitlines())):
                terminalreporter.write_line(line)


def _is_simulated(item: pytest.Item) -> bool:
    """Tell whether a test is a scenario file, a service test or a property."""
    machine = getattr(getattr(item, "cls", None), "machine", None)
    return (
        isinstance(item, ScenarioItem)
        or service_test_of(getattr(item, "function", None)) is not None
        or (isinstance(machine, type) and issubclass(machine, SimulationMachine))
    )


def _variables(config: pytest.Config) -> dict[str, str]:
    """Return the variables of the peer. A name without a value has that of the shell, if it is set there."""
    variables = {}
    for line in config.getini(ENV):
        name, equals, value = line.partition("=")
        if not name.strip().isidentifier():
            raise pytest.UsageError(f"{ENV}: {line!r} is neither NAME nor NAME=value. Write one on each line")
        if equals or name in os.environ:
            variables[name.strip()] = value.strip() if equals else os.environ[name]
    return variables
