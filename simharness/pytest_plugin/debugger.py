"""Makes `breakpoint()` and `--pdb` work for code that runs in a simulated machine (a peer).

A peer's program runs in another process, so its debugger needs pytest to release the terminal.
`--pdb` needs more: by the time a test fails, the peer is gone, and pytest's own post-mortem would
open in the frames of the search. So we unregister that plugin and replay the failing scenario,
telling the peer to stop at its error. Errors raised in pytest's process go to the original plugin.
"""

import pdb  # noqa: T100  # for the hook `pytest_enter_pdb`
from collections import Counter
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import Any, Final

import pytest

from simharness.pytest_plugin.collect import ScenarioFailed
from simharness.report.failure_text import PropertyFailedError
from simharness.search import session_options
from simharness.search.failures import Failure
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.hosts.external import PROGRAM_ERROR_TOLERATED, PROGRAM_FAILED
from simharness.simulator.run import Run, simulate
from simharness.stateful.steps.rules_hold import RulesHold
from simharness.support.run_context.debugging import DebuggerQuit, Debugging, ErrorStop, NoTerminal, debugging

_POST_MORTEM: Final = "pdbinvoke"
"""The name of pytest's plugin for `--pdb`."""
_QUIT: Final = "Quitting debugger"
"""pytest ends a session with these words after `quit`."""
_NO_FRAME: Final = "simharness: no Python code raised this failure, so no debugger opens. Use breakpoint()"
_CUT_OFF: Final = (
    "simharness: the debugger is closed, because the run or its peer has ended while a command was waiting"
)


class Debuggers:
    """Gives the terminal to the debuggers of peers."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._post_mortem: Any = None
        """pytest's `--pdb` plugin, once we have unregistered it. Stays None without `--pdb`."""

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self) -> Generator[None, None, None]:
        """Stop at each `breakpoint()` of a peer during a test."""
        if self._config.pluginmanager.has_plugin(_POST_MORTEM):
            self._post_mortem = self._config.pluginmanager.unregister(name=_POST_MORTEM)
        try:
            with debugging(Debugging(at_breakpoints=True, around_terminal=[self._release_terminal])):
                return (yield)
        except DebuggerQuit:
            pytest.exit(_QUIT)
        except NoTerminal as error:
            reason = str(error)
        pytest.fail(reason, pytrace=False)  # outside the handler, so that the report has no second error

    def _stop_timers(self) -> None:
        """Announce the debugger, so that pytest-timeout and faulthandler do not end the test."""
        self._config.hook.pytest_enter_pdb(config=self._config, pdb=pdb.Pdb(readrc=False))

    @contextmanager
    def _release_terminal(self) -> Iterator[None]:
        """Suspend pytest's capture of input and output while a peer's debugger uses the terminal."""
        self._stop_timers()
        capture: Any = self._config.pluginmanager.getplugin("capturemanager")
        if capture is None:
            yield
            return
        capture.suspend(in_=True)
        try:
            yield
        finally:
            capture.resume()

    def pytest_exception_interact(self, node: pytest.Item, call: pytest.CallInfo[Any], report: Any) -> None:
        """With `--pdb`, open a debugger where the error behind the failure was raised."""
        if self._post_mortem is None or call.excinfo is None:
            return
        if not isinstance(call.excinfo.value, PropertyFailedError | ScenarioFailed):
            self._post_mortem.pytest_exception_interact(node, call, report)
            return

        failure = call.excinfo.value.failure
        cause = _find_cause(failure)
        if isinstance(cause, BaseException):
            call.excinfo = pytest.ExceptionInfo.from_exception(cause)
            self._post_mortem.pytest_exception_interact(node, call, report)
        else:
            self._open_in_peer(failure, cause, report)

    def pytest_internalerror(self, excinfo: pytest.ExceptionInfo[BaseException]) -> None:
        """Forward the hook to the `--pdb` plugin that we unregistered."""
        if self._post_mortem is not None:
            self._post_mortem.pytest_internalerror(excinfo)

    def _open_in_peer(self, failure: Failure | None, stop: ErrorStop | None, report: pytest.TestReport) -> None:
        """Print the report of a failure, then run its scenario with a debugger at its error."""
        writer = self._config.get_terminal_writer()
        debug_state = Debugging(error=stop)
        capture: Any = self._config.pluginmanager.getplugin("capturemanager")
        if capture is not None:  # as pytest does; the next phase of the test resumes it
            capture.suspend_global_capture(in_=True)
        writer.line()
        report.toterminal(writer)
        if failure is not None and stop is not None:
            writer.sep(">", "entering PDB")
            writer.flush()
            self._stop_timers()
            try:
                with debugging(debug_state):
                    _replay(failure)
            except DebuggerQuit:
                pytest.exit(_QUIT)
            except NoTerminal as error:
                writer.line(f"simharness: {error}")
                return
        if not debug_state.has_opened:
            writer.line(_NO_FRAME)
        elif debug_state.is_at_error:
            writer.line(_CUT_OFF)


def _replay(failure: Failure) -> Run:
    return simulate(failure.scenario, session_options.current().kinds, catch_abort=True, limits=failure.limits)


def _find_cause(failure: Failure | None) -> BaseException | ErrorStop | None:
    """Replay a failure to find the error behind it.

    Returns:
        The exception, if a rule, an invariant or a host raised it in this process. An `ErrorStop`,
        if a peer's program raised it. None if there is no such error, or no replay can show it.
    """
    if failure is None or not failure.shown_by_file:
        return None
    for claim in failure.scenario.assertions:
        if isinstance(claim, RulesHold):
            step_error = claim.replayed(failure.scenario).error
            if step_error is not None:
                return step_error.error
    run = _replay(failure)
    if run.abort is not None:
        return run.abort.__cause__
    return _locate_program_error(run)


def _locate_program_error(run: Run) -> ErrorStop | None:
    """Identify the first error that failed a program, so that its peer can stop there in a replay.

    A peer cannot tell which errors are tolerated because of an injected outage. So we count how
    many errors with the same signature it must skip.
    """
    tolerated: Counter[tuple[str, str]] = Counter()
    for record in run.records:
        if isinstance(record, EventRecord) and record.event["kind"] in {PROGRAM_FAILED, PROGRAM_ERROR_TOLERATED}:
            peer = str(record.host_id)
            signature = str(record.event.get("signature"))
            if record.event["kind"] == PROGRAM_FAILED:
                return ErrorStop(peer, signature, earlier=tolerated[peer, signature])
            tolerated[peer, signature] += 1
    return None
