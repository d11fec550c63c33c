"""The inner pytest session of `--simulate`, which runs one ordinary test inside the simulation.

`services/guest/runner.py` calls `run_session` in the simulated machine named `test`. The session
starts the services and collects the test file, and only then asks which test to run. All tests of a
file can therefore start from the same process snapshot. While the test runs, the simulator may
inject stalls: short delays at a line of code, which change the schedule.

The outcome reaches the outer session as a recorded event, in one of three ways:

- A failure is recorded at once, by `_fail`.
- A skip, an xfail or a test that cannot run is "rejected", which means that it has no verdict.
- A pass is recorded at interpreter exit, after Python has waited for the test's threads.
"""

import ast
import atexit
import gc
import io
import os
import sys
import traceback
from collections.abc import Callable, Generator, Iterator
from importlib.util import find_spec
from pathlib import Path
from time import monotonic_ns, sleep
from typing import Any, Final, NoReturn

import hypothesis
import pytest
from hypothesis.configuration import set_hypothesis_home_dir

from simharness.processes.faults.delays import Stall
from simharness.processes.guest import stall_points
from simharness.processes.guest.failures import Failures
from simharness.processes.guest.stall_gate import STALL_GATE
from simharness.processes.shared.frames import CodeOrigin, SourceLine
from simharness.processes.shared.service_events import TEST_BEGAN, TEST_PEER, TEST_REJECTED, Rejection
from simharness.pytest_plugin import plugin
from simharness.services.guest.peer_channel import call, record, record_return
from simharness.services.guest.world import World
from simharness.services.pytest_plugin.inner_options import reset_outer_options, run_once
from simharness.services.pytest_plugin.local_servers import system_of_config
from simharness.services.shared.service_table import TEST_ARGUMENT, PytestDecl
from simharness.services.shared.world_requests import BeginExample, ExampleInputs
from simharness.support import own_package
from simharness.support.units import NS_PER_S

_RUNNERS: Final = ("pytest", "_pytest", "pluggy", "hypothesis")


def run_session(declared: PytestDecl, begin_example: Callable[[], None]) -> None:
    """Run pytest and record the outcome. `begin_example` is called between collection and the test."""
    peer_directory = Path.cwd()
    set_hypothesis_home_dir(peer_directory / ".hypothesis")
    sys.dont_write_bytecode = True  # else pytest writes each module that it rewrites into the project
    os.chdir(declared.directory)
    if not declared.imports_from_directory:
        sys.path[:] = [entry for entry in sys.path if entry not in ("", str(peer_directory), declared.directory)]
    arguments = [
        *declared.arguments,
        *("-o", f"cache_dir={peer_directory / '.pytest_cache'}"),
        # This peer has imported some plugins before pytest could rewrite them.
        *("-W", "ignore:Module already imported:pytest.PytestAssertRewriteWarning"),
        declared.file,
    ]
    sys.argv[:] = ["pytest", *arguments]
    stall_points.preempt_loops()
    _hide_harness_frames()
    session = _Session(begin_example)
    try:
        status = pytest.main(arguments, plugins=[session])
    except Exception as error:  # pytest collects garbage and the errors of threads once more, after its session
        if session.pass_fields is None:
            raise
        text = "".join(traceback.format_exception(error))
        _fail(f"{type(error).__name__}: {error}", f"error at the end of the session:\n{text}", error)
    if session.pass_fields is None:
        reason = f"pytest has ended with status {int(status)} before the test has. {session.error}"
        session.reject(Rejection.NOT_RUN, reason)
    if status != pytest.ExitCode.OK:
        reason = f"the test has passed, but its session has ended with status {int(status)}"
        _fail(reason, reason, None)
    # Python joins all threads before `atexit`, so a test that leaves a thread hanging does not pass.
    atexit.register(record_return, **session.pass_fields)


class _Session:
    """The pytest plugin that runs a single test and records how it ended.

    After a failure or a rejection, control never returns to pytest. So `pass_fields` is set only if the
    setup, the call and the teardown all succeeded.
    """

    _world: World
    """Controls the simulated services. Set by the first hook, `pytest_load_initial_conftests`."""

    def __init__(self, begin_example: Callable[[], None]) -> None:
        self._begin_example = begin_example
        self._session_pid = os.getpid()
        self._reports: list[pytest.TestReport] = []
        self.error = ""
        """Why the session has not collected the test, or has ended early."""
        self.pass_fields: dict[str, str] | None = None
        """The fields of the event `TestReturned`, once the test has passed."""

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_load_initial_conftests(self, early_config: pytest.Config) -> Generator[None, None, None]:
        """Start the services before a conftest.py can use them."""
        # pytest-cov starts measuring in this hook, so its options must be reset already.
        reset_outer_options(early_config, early_config.known_args_namespace)
        self._world = World(system_of_config(early_config, {}))
        self._world._start_all()  # noqa: SLF001  # no API for users
        try:
            return (yield)
        except Exception as error:
            self.error = str(error)
            raise

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_cmdline_main(self, config: pytest.Config) -> Generator[None, Any, Any]:
        """Disable the options in `addopts` that are meant for the outer session."""
        reset_outer_options(config, config.option)
        config.pluginmanager.unregister(plugin)  # only its options are needed
        return (yield)

    @pytest.hookimpl(tryfirst=True)
    def pytest_sessionstart(self, session: pytest.Session) -> None:
        """Discard what pytest prints. The report of a failure would show it as output of the test."""
        if session.config.pluginmanager.has_plugin("terminalreporter"):
            session.config.get_terminal_writer()._file = io.StringIO()  # noqa: SLF001  # pytest has no public way

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self, session: pytest.Session) -> None:
        """Keep stalls out of the test runners, and stop Hypothesis from failing a stalled test as slow."""
        stall_points.exclude(_runner_paths(session.config))
        slow = (hypothesis.HealthCheck.too_slow, *hypothesis.settings().suppress_health_check)
        hypothesis.settings.register_profile(
            "simulate", hypothesis.settings(), deadline=None, suppress_health_check=slow
        )
        hypothesis.settings.load_profile("simulate")

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        """Store why a module is not collected."""
        if not report.passed:
            self.error = _skip_or_error_text(report)

    def pytest_keyboard_interrupt(self, excinfo: pytest.ExceptionInfo[BaseException]) -> None:
        """Reject the test on `pytest.exit`, before any plugin writes a report."""
        self.reject(Rejection.NOT_RUN, f"the test has ended pytest: {excinfo.exconly()}")

    def pytest_internalerror(self, excrepr: object) -> None:
        """Reject the test if pytest or a plugin crashes."""
        self.reject(Rejection.NOT_RUN, f"pytest has an internal error:\n{excrepr}")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        """Finish the startup that all examples share, then ask for this example's test and run it."""
        # pytest collects garbage when it exits. In a process forked from the snapshot, that would
        # touch every object and force a copy of its memory page, unless the objects are frozen.
        gc.collect()
        gc.freeze()
        # Stalls are scheduled by time. Starting on a whole second lets a saved stall hit the same
        # line even if startup takes a few more system calls.
        sleep((NS_PER_S - monotonic_ns() % NS_PER_S) / NS_PER_S)
        sources = call(BeginExample(), ExampleInputs).arguments
        self._begin_example()
        name = ast.literal_eval(sources[TEST_ARGUMENT])
        items = [item for item in session.items if item.nodeid.partition("::")[2] == name]
        if len(items) != 1:
            reason = self.error or "Its name may depend on the time, on random numbers or on a variable of your shell"
            self.reject(Rejection.NOT_RUN, f"pytest collects {len(items)} tests of this name in the peer. {reason}")
        record(TEST_BEGAN, function=name, arguments={}, is_existing=True)
        # From here on, stalls may be injected into this peer.
        self._world._open_block([Stall.kind], [TEST_PEER])  # noqa: SLF001  # no API for users
        session.config.hook.pytest_runtest_protocol(item=items[0], nextitem=None)
        self._note_outcome()
        return True

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> bool:
        """Run the test once, whatever a plugin for flaky tests would do."""
        self._reports = run_once(item, None)
        return True

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(
        self, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """End the run as soon as a test or subtest fails, while its fixtures still exist."""
        report = yield
        self._end_if_failed(report, None if call.excinfo is None else call.excinfo.value)
        return report

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """End the run at a failure that a plugin reports by itself, or that it is about to repeat."""
        self._end_if_failed(report, None)

    def _end_if_failed(self, report: pytest.TestReport, error: BaseException | None) -> None:
        if report.passed or report.skipped:
            return
        # This module is loaded only in peers of kind `program`.
        refusals = sys.modules.get("simharness.processes.program.guest.refusals")
        if refusals is not None and isinstance(error, refusals.NotSimulatedError):
            self.reject(Rejection.NOT_RUN, str(error))
        self._stop_stalls()
        crash = getattr(report.longrepr, "reprcrash", None)
        summary = report.longreprtext if crash is None else crash.message
        captured = [f"--- {title} ---\n{text.rstrip()}" for title, text in report.sections]
        phase = [] if report.when == "call" else [f"error at {report.when}:"]
        _fail(summary, "\n".join((*phase, report.longreprtext, *captured)), error)

    def _note_outcome(self) -> None:
        """Set `pass_fields`, or reject a test that was skipped. A failed test never gets here."""
        for report in self._reports:
            if report.skipped and hasattr(report, "wasxfail"):
                self.reject(Rejection.XFAIL, report.wasxfail)
            if report.skipped:
                self.reject(Rejection.SKIP, _skip_or_error_text(report).removeprefix("Skipped: "))
        calls = [report for report in self._reports if report.when == "call"]
        if not calls:
            self.reject(Rejection.NOT_RUN, "a plugin has kept pytest from calling the test")
        self._stop_stalls()
        self.pass_fields = {"xfail": calls[0].wasxfail} if hasattr(calls[0], "wasxfail") else {}

    def reject(self, cause: Rejection, reason: str) -> NoReturn:
        """End the run without a verdict."""
        self._stop_stalls()
        record(TEST_REJECTED, cause=cause.value, reason=reason.strip())
        _wait_for_end()

    def _stop_stalls(self) -> None:
        """Allow no more stalls. Call this before recording any outcome."""
        if os.getpid() != self._session_pid:
            # A child forked by the test has returned into pytest. It must not decide the verdict.
            os._exit(1)
        STALL_GATE.is_open = False


def _hide_harness_frames() -> None:
    """Keep our frames out of pytest's report of a failure, which becomes an event."""
    for name, module in list(sys.modules.items()):
        if name.startswith("simharness.") and own_package.is_harness_file(module.__file__ or ""):
            vars(module)["__tracebackhide__"] = True


def _is_library(module: str) -> bool:
    file = str(getattr(sys.modules.get(module), "__file__", ""))
    return SourceLine(file, 0, "").origin in (CodeOrigin.ENTRY_PACKAGE, CodeOrigin.PACKAGE)


def _fail(summary: str, text: str, error: BaseException | None) -> NoReturn:
    Failures.of_process.add_verdict(summary, text, error)
    _wait_for_end()


def _wait_for_end() -> NoReturn:
    """Block until the simulator ends the run in response to the outcome just recorded."""
    while True:
        sleep(3600)


def _skip_or_error_text(report: pytest.TestReport | pytest.CollectReport) -> str:
    return report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longreprtext


def _runner_paths(config: pytest.Config) -> Iterator[str]:
    """Yield the source paths of pytest, Hypothesis and the installed pytest plugins."""
    modules = list(_RUNNERS)
    for loaded, distribution in config.pluginmanager.list_plugin_distinfo():
        name = getattr(loaded, "__name__", type(loaded).__module__)
        # A plugin that is not a library is the project under test.
        if _is_library(name):
            # A library that merely ships a plugin, such as anyio, should still be stalled elsewhere.
            is_only_plugin = "pytest" in distribution.project_name.lower()
            package, _, _ = name.partition(".")
            modules.append(package if is_only_plugin else name)
    for spec in filter(None, map(find_spec, modules)):
        yield from spec.submodule_search_locations or [str(spec.origin)]
