"""`pytest --simulate`: run ordinary ("existing") tests in the simulator, under many schedules.

After collection, each existing test is replaced by a `SimulatedItem`, which searches for a schedule
that makes the test fail. In every run of that search, a second, "inner" pytest session executes the
original test inside a simulated machine (a peer); see `guest/inner_session.py`. The search varies
the schedule with stalls, which are short delays at a line of code.

A test that cannot run in the simulator is reported as "not simulated", and counts as failed.
"""

import os
import sys
from collections.abc import Generator
from functools import cached_property
from operator import attrgetter
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest

from simharness.pytest_plugin.collect import ScenarioItem
from simharness.pytest_plugin.session_state import IS_SEARCH, all_records, option, skip_longrepr
from simharness.search.result import ResultRecord
from simharness.services.existing_tests import CannotSimulate, ExistingTest, search_existing
from simharness.services.pytest_plugin.inner_options import inner_arguments, run_once
from simharness.services.pytest_plugin.local_servers import system_of_config
from simharness.services.pytest_plugin.settings import ENV_INI, is_service_test
from simharness.services.pytest_plugin.summary import summarise_existing_tests
from simharness.services.shared.service_table import DEFAULT_STALL_MS, PytestDecl
from simharness.stateful.machine import SimulationMachine
from simharness.support.errors import RefusedError, UnavailableError
from simharness.support.safe_repr import without_controls
from simharness.support.units import NS_PER_MS

NOT_SIMULATED: Final = "not simulated"
_IS_NOT_SIMULATED: Final = "_simharness_not_simulated"
"""The test report attribute that marks a test that could not be simulated."""


class SimulatedItem(pytest.Item):
    """The stand-in for an existing test.

    Its parent is the session, so the original's fixtures and markers apply only in the peer.
    """

    test: ExistingTest
    original: pytest.Item
    unexpected_pass: str | None = None
    """The reason in the original's `xfail` marker, if the test passed despite that marker."""
    fixturenames = ()
    """Installed plugins read this in their hooks, because each test function has it."""

    @property
    def ihook(self) -> Any:
        """The hooks, minus those from conftest.py files, which expect the original test."""
        # pytest selects conftest.py files by path, and the file system root is outside the project.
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
        self._system = system_of_config(config, _peer_environment(config))
        self._directory = config.invocation_params.dir
        # Check before collection extends `sys.path`. The inner session makes those additions itself.
        self._imports_from_directory = any(Path(entry).resolve() == self._directory for entry in sys.path)

    @cached_property
    def _arguments(self) -> tuple[str, ...]:
        """The command-line options of the inner session."""
        config = self._config
        # pytest derives these from the paths on its command line, and the inner session gets only one.
        pinned = [f"--rootdir={os.path.relpath(config.rootpath, self._directory)}"]
        if config.inipath:
            pinned.append(f"--config-file={os.path.relpath(config.inipath, self._directory)}")
        forwarded = [argument for argument in inner_arguments(config) if argument not in pinned]
        return (*forwarded, *pinned)

    @pytest.hookimpl(tryfirst=True)  # after all plugins have selected tests, and before pytest-xdist lists them
    def pytest_collection_finish(self, session: pytest.Session) -> None:
        """Replace the existing tests."""
        if not (self._config.option.collectonly or self._config.option.setuponly):
            session.items[:] = [
                item if _is_already_simulated(item) else self._make_stand_in(item) for item in session.items
            ]

    def _make_stand_in(self, original: pytest.Item) -> SimulatedItem:
        item = SimulatedItem.from_parent(
            original.session, name=original.name, nodeid=original.nodeid, path=original.path
        )
        item.original = original
        item.stash[IS_SEARCH] = True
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
        # The project's warning filters and timeout apply to the test in the peer, not to the whole search.
        item.add_marker(pytest.mark.filterwarnings("default"))
        if self._config.pluginmanager.has_plugin("timeout"):
            item.add_marker(pytest.mark.timeout(0))
        return item

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        """Search once, also under `--reruns`."""
        if not isinstance(item, SimulatedItem):
            return None
        run_once(item, nextitem)
        return True

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Translate the result of the search into the outcome of the original test."""
        report = yield
        if not isinstance(item, SimulatedItem) or call.when != "call":
            return report
        error = None if call.excinfo is None else call.excinfo.value
        if isinstance(error, CannotSimulate | UnavailableError | RefusedError):
            report.outcome = "failed"
            report.longrepr = without_controls(f"{NOT_SIMULATED}: {error}")
            setattr(report, _IS_NOT_SIMULATED, True)
        elif report.passed and item.unexpected_pass is not None:
            report.wasxfail = item.unexpected_pass
        elif isinstance(report.longrepr, tuple):
            # The test was skipped, and pytest would give a line in simharness as the location.
            _, _, reason = report.longrepr
            report.longrepr = skip_longrepr(item, reason)
        return report

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self, report: pytest.TestReport) -> tuple[str, str, str] | None:
        """Give unsimulated tests their own category. The exit status and JUnit count them as failed."""
        return (NOT_SIMULATED, "N", NOT_SIMULATED.upper()) if getattr(report, _IS_NOT_SIMULATED, False) else None

    @pytest.hookimpl(wrapper=True, tryfirst=True, specname="pytest_terminal_summary")
    def pytest_terminal_summary_details(self, terminalreporter: Any) -> Generator[None, None, None]:
        """Sum up the simulated tests above pytest's failures."""
        records = msgspec.convert(all_records(terminalreporter), list[ResultRecord])
        existing_tests = sorted([record for record in records if record.existing_test], key=attrgetter("name", "test"))
        for line in summarise_existing_tests(existing_tests):
            terminalreporter.write_line(f"simharness: {without_controls(line)}")
        return (yield)

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        """List the tests that were not simulated, grouped by reason."""
        by_reason: dict[str, list[str]] = {}
        for report in terminalreporter.stats.get(NOT_SIMULATED, ()):
            # `longreprtext` would begin with the name of a worker of pytest-xdist.
            reason = str(report.longrepr).removeprefix(f"{NOT_SIMULATED}: ")
            by_reason.setdefault(reason, []).append(report.nodeid)
        if by_reason:
            terminalreporter.write_sep("=", NOT_SIMULATED, yellow=True)
        for reason, tests in by_reason.items():
            for test_id in tests:
                terminalreporter.write_line(test_id)
            for line in reason.splitlines():
                terminalreporter.write_line(f"  {line}")


def _is_already_simulated(item: pytest.Item) -> bool:
    """Tell whether a test is a scenario file, a service test or a property."""
    machine = getattr(getattr(item, "cls", None), "machine", None)
    return (
        isinstance(item, ScenarioItem)
        or is_service_test(item)
        or (isinstance(machine, type) and issubclass(machine, SimulationMachine))
    )


def _peer_environment(config: pytest.Config) -> dict[str, str]:
    """Return the peer's environment variables. A bare `NAME` is inherited from our environment."""
    variables = {}
    for line in config.getini(ENV_INI):
        name, equals, value = line.partition("=")
        if not name.strip().isidentifier():
            raise pytest.UsageError(f"{ENV_INI}: {line!r} is neither NAME nor NAME=value. Write one on each line")
        if equals:
            variables[name.strip()] = value.strip()
        elif name in os.environ:
            variables[name.strip()] = os.environ[name]
    return variables
