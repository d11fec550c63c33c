"""Shows the progress of properties while pytest runs.

A terminal has a status line. A log gets a line after a fixed amount of work, so it is the same on every machine.
The time of programs is not proportional to any such amount. So their log has each step up to the first example, then a
line every ten seconds.
The whole report of a new failure is printed at once.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from textwrap import indent
from typing import TYPE_CHECKING, Any, Final, TextIO

import pytest
from rich.progress import Progress

from simharness.child_process import real_seconds
from simharness.model.debugging import current_debugging
from simharness.model.records import ENGINE_EVENTS
from simharness.model.safe_repr import without_controls
from simharness.model.scenario import Scenario, mutation_counts
from simharness.model.service_test import is_test_event
from simharness.model.units import NS_PER_S
from simharness.pytest_plugin.reports import Reports
from simharness.search.failures import Failure
from simharness.search.result import SearchResult
from simharness.search.session_options import Observer, Session

if TYPE_CHECKING:
    from simharness.search.known_failures import KnownFailures

_MAX_EVENTS: Final = 4
_RECORDS_PER_LINE: Final = 1_000_000
"""The work between two lines of a log: about a quarter of a minute."""
_RECORDS_PER_EXAMPLE: Final = 1_000
"""What it takes to draw and judge an example, in records."""
_SECONDS_PER_LINE: Final = 10
_PERCENT_PER_LINE: Final = 25
_CLEAR: Final = "\r\x1b[K"


class TerminalObserver(Observer):
    """Shows progress. Prints and saves each new failure at once, and saves the smaller one in its place."""

    def __init__(self, config: pytest.Config, session: Session) -> None:
        self._config, self._session = config, session
        self._written: Scenario | None = None
        self.reports = Reports(session)
        """Those of the running test."""
        self.known: KnownFailures | None = None
        """Where the running test remembers its failure, also if it is interrupted."""
        self._has_terminal = True
        """Whether standard error is a terminal. While pytest captures it, the last known answer holds."""
        self._searched: tuple[SearchResult | None, int] = None, 0
        """The running property, and the number of its lines in a log."""
        self._shrink_lines = 0
        self._shrink_began_s: int | None = None
        self._clock = Progress(auto_refresh=False, get_time=real_seconds)
        self._shrink = self._clock.add_task("", total=100)
        self._name = ""
        """The running property."""
        self._shows_steps = True
        self._steps: set[str] = set()
        """The steps of its programs that were shown. Empty if it has no programs."""
        self._is_first_example = True
        self._is_line_due: Callable[[], bool] = lambda: True
        self._has_erased_line = False
        """Whether a line of ours has replaced the one that pytest has begun on the terminal."""
        self._at_line_start = False
        """Whether the last line of a log is ours, and complete. pytest leaves its own lines open."""

    def begin(self, name: str, *, shows_steps: bool = True) -> None:
        """Prepare for the search of a property. Hundreds of short searches would fill a log with their steps."""
        self._shows_steps = shows_steps
        self._name, self._steps, self._is_first_example, self._at_line_start = name, set(), True, False

    def end(self) -> None:
        """Replace the status with the line that pytest had begun. It goes on there with the outcome of the test."""
        if self._has_erased_line:
            self._has_erased_line = False
            reporter = self._config.pluginmanager.getplugin("terminalreporter")
            # pytest has no public name for that text. Without it, the line is only cleared.
            begun = getattr(reporter and self._config.get_terminal_writer(), "_current_line", "")
            with self._terminal() as file:
                print(_CLEAR + begun, end="", file=file, flush=True)

    def step(self, text: str, in_each_run: bool) -> None:  # noqa: FBT001  # a `Listener`
        """Show a slow step of programs, such as a set-up. Those of each run are shown in the first example only."""
        if text and self._shows_steps and text not in self._steps and (self._is_first_example or not in_each_run):
            self._steps.add(text)
            self._show(f"{self._name}: {text}", is_due=True)

    def stopwatch(self, seconds: int) -> Callable[[], bool]:
        """Return a function that tells whether this time has passed, on the clock of the status line. A debugger stops it."""
        setting = current_debugging()
        end = self._clock.get_time() - setting.waited_ms // 1000 + seconds
        return lambda: self._clock.get_time() - setting.waited_ms // 1000 >= end

    def searching(self, name: str, max_examples: int, stats: SearchResult) -> None:
        """Show how many examples ran, and the rarest events that they reached."""
        seen = {
            name.removeprefix("event:"): count for name, count in stats.counters.items() if name.startswith("event:")
        }
        events = sorted(
            (count, kind) for kind, count in seen.items() if kind not in ENGINE_EVENTS and not is_test_event(kind)
        )
        rare = ", ".join(f"{kind} {count}" for count, kind in events[:_MAX_EVENTS])
        options = self._session.options
        total = "" if options.seconds or options.all_faults else f" of {max_examples}"
        text = f"{name}: {stats.examples}{total} examples, {stats.virtual_ns // NS_PER_S} s of virtual time"
        if stats.sites:
            text += f", {sum(bool(entry.tried_in) for entry in stats.sites)} of {len(stats.sites)} single faults"
        self._show(f"{text}; {rare}", line=text, is_due=self._is_first_example)
        self._is_first_example = False
        lines = (stats.records + stats.examples * _RECORDS_PER_EXAMPLE) // _RECORDS_PER_LINE
        if lines and self._searched != (stats, lines) and not (self._has_terminal or self._steps):
            self._searched = stats, lines
            self.announce(text)

    def found(self, failure: Failure) -> None:
        """Save the scenario file of a failure. If the process is killed from now on, the failure is not lost."""
        self._shrink_lines, self._shrink_began_s, self._is_first_example = 0, None, False
        self._remember(failure)
        self.reports.save(failure, may_run=False)
        self._show(f"{failure.property_name}: an example has failed; writing its report", is_due=True)

    def failed(self, failure: Failure) -> None:
        """Save and print the whole report of a failure."""
        report = self.reports.save(failure)
        headline, _, rest = report.text(self._session).partition("\n")
        body = indent(f"{rest}\n{report.files}", "  ", lambda _: True)  # also empty lines, so that it is one block
        self.announce(f"failed (before shrinking): {headline}\n{body}")

    def shrinking(self, failure: Failure, percent: int) -> None:
        """Save the smallest scenario so far, and show its size and the time that is left."""
        if failure.scenario != self._written:
            self._remember(failure)
            self.reports.save_smaller(failure)
        if self._shrink_began_s is None:
            self._shrink_began_s = round(self._clock.get_time())
            self._clock.reset(self._shrink)
        self._clock.update(self._shrink, completed=percent)
        left, limit = self._clock.tasks[0].time_remaining, self._session.options.shrink_seconds
        if limit:
            left = max(0, min(left or limit, limit - (self._clock.get_time() - self._shrink_began_s)))
        seconds = "" if left is None else f", at most {left:.0f} s left"
        text = f"shrinking {failure.property_name}: {_size(failure.scenario)}, {percent}% of the limit used"
        self._show(f"shrinking: {_size(failure.scenario)}{seconds}", line=text)
        if percent // _PERCENT_PER_LINE > self._shrink_lines and not (self._has_terminal or self._steps):
            self._shrink_lines = percent // _PERCENT_PER_LINE
            self.announce(text)

    def comparing(self, name: str) -> None:
        """Show that an example runs in new processes. With real servers that takes a while."""
        self._show(f"{name}: repeating an example in new processes")

    def interrupted(self) -> None:
        """Say why pytest does not stop at once."""
        self.announce("interrupted; writing the report of the smallest example so far. Ctrl-C again skips that")

    def shrunk(self, failure: Failure) -> None:
        """Replace the saved report. pytest prints this one at the end of the session."""
        self._remember(failure)
        self._show(f"{failure.property_name}: writing the report of the smaller example")
        self.announce(f"shrunk to {_size(failure.scenario)}\n  {self.reports.save(failure).files}")

    def withdrawn(self, failure: Failure, earlier: Failure) -> None:
        """Remove the files of a failure that repeats an earlier one."""
        self.reports.remove(failure)
        if self.known is not None:
            self.known.withdraw(failure)
        self.announce(f"that is failure {earlier.number} of {failure.property_name} again, so its files are removed")

    def _remember(self, failure: Failure) -> None:
        self._written = failure.scenario
        if self.known is not None:
            self.known.remember(failure)

    def announce(self, text: str) -> None:
        """Print a line at once, on a terminal and in a log."""
        with self._terminal() as file:
            self._has_erased_line = file.isatty()
            start = _CLEAR if file.isatty() else "" if self._at_line_start else "\n"
            print(f"{start}simharness: {without_controls(text)}", file=file, flush=True)
        self._at_line_start, self._is_line_due = bool(self._steps), self.stopwatch(_SECONDS_PER_LINE)

    def _show(self, status: str, *, line: str = "", is_due: bool = False) -> None:
        """Show a status on a terminal. The log of a property with programs gets it as a line, if one is due."""
        self._status(status)
        if self._steps and not self._has_terminal and (is_due or self._is_line_due()):
            self.announce(line or status)

    def _status(self, text: str) -> None:
        if not self._has_terminal:
            return
        with self._terminal() as file:
            self._has_terminal = self._has_erased_line = file.isatty()
            if self._has_terminal:
                file.write(_CLEAR + without_controls(text)[: self._clock.console.width - 1])
                file.flush()

    @contextmanager
    def _terminal(self) -> Iterator[TextIO]:
        """Return the standard error stream of the session, without pytest's capture."""
        capture: Any = self._config.pluginmanager.getplugin("capturemanager")
        with capture.global_and_fixture_disabled() if capture else nullcontext():
            yield sys.stderr


def _size(scenario: Scenario) -> str:
    counts = mutation_counts(scenario)
    numbers = {"peer": len(scenario.peers), "fault": counts["mutations"]}
    if "commands" in counts:
        numbers["command"] = counts["commands"]
    return ", ".join(f"{number} {noun}{'' if number == 1 else 's'}" for noun, number in numbers.items())
