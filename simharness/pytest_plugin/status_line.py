"""Shows progress alongside pytest's output: a live line on a terminal, or in a log a line for each minute of a long search.

The live line overwrites pytest's unfinished line (such as `test_bank.py ..`), which is restored
when the search ends. A pytest-xdist worker cannot restore that line, since only the controller
knows it. Workers therefore draw below the cursor, and the controller erases that area before it
prints (see `plugin.py`). They share one rate limit through a file, so that more workers do not
mean more output.

    output              `show`                          `clear`
    log                 a new line, once a minute       writes nothing
    terminal            overwrites the current line     restores pytest's line
    terminal with xdist the row below, once a second    erases below the cursor
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any, Final, TextIO

import pytest
from rich.console import Console

from simharness.pytest_plugin.session_state import ERASE_BELOW
from simharness.support.child_process import real_seconds
from simharness.support.safe_repr import without_controls

_SECONDS_PER_LINE: Final = 60
_CLEAR_LINE: Final = "\r\x1b[K"
_DRAW_BELOW: Final = "\x1bD\x1b[A\x1b7\x1b[B{}\x1b8"
"""Scrolls if the cursor is in the last row, saves the cursor, writes in the next row, and restores the cursor."""


class StatusLine:
    """Writes progress to stderr. Call `show` and `announce` during a search, and `clear` after it."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._console = Console()
        self._is_xdist_worker = hasattr(config, "workerinput")
        self._timestamp_file: Path | None = None
        """The file through which xdist workers share `_last_shown_s`."""
        if self._is_xdist_worker and config.option.basetemp:
            # The temporary directories of all workers are siblings.
            self._timestamp_file = Path(config.option.basetemp).with_name("simharness-status")
        self._last_shown_s = int(real_seconds())
        """When the current rate limit interval began, in wall-clock seconds."""
        self._is_drawn = False
        """Whether we have written to a terminal since the last `clear`."""
        self._at_line_start = False
        """Whether we know that the last line is complete. pytest leaves its own lines unfinished."""
        with self._uncaptured_stderr() as file:
            self._is_terminal = file.isatty()

    def show(self, status: str) -> None:
        """Replace the live line, or add a line to the log if one is due."""
        if not self._is_terminal:
            if self._pass_rate_limit(_SECONDS_PER_LINE):
                self.announce(status)
            return
        if self._is_xdist_worker and not self._pass_rate_limit(interval_s=1):
            return  # the line would flicker between the tests of different workers

        with self._uncaptured_stderr():  # pytest's capture hides the size of the terminal
            width = self._console.width
        first_line, _, _ = without_controls(status).partition("\n")
        line = _CLEAR_LINE + first_line[: width - 1]
        self._write(_DRAW_BELOW.format(line) if self._is_xdist_worker else line)

    def announce(self, text: str) -> None:
        """Print a permanent message, regardless of the rate limit."""
        start = "" if self._at_line_start else "\n"
        if self._is_terminal:
            start = ERASE_BELOW + start if self._is_xdist_worker else _CLEAR_LINE
        self._write(f"{start}simharness: {without_controls(text)}\n")
        self._at_line_start = not self._is_xdist_worker  # the controller may print at any time

    def clear(self) -> None:
        """Remove the live line, so that pytest can go on with the outcome of the test."""
        if self._is_drawn and self._is_xdist_worker:
            self._write(ERASE_BELOW)
        elif self._is_drawn:
            self._write(_CLEAR_LINE + self._unfinished_pytest_line())
        if not self._is_terminal:  # pytest's own output shows that tests end
            self._last_shown_s = int(real_seconds())
        self._is_drawn = False
        self._at_line_start = False

    def _unfinished_pytest_line(self) -> str:
        if self._config.pluginmanager.getplugin("terminalreporter") is None:
            return ""
        # The attribute is private. If pytest removes it, the line is merely not restored.
        return getattr(self._config.get_terminal_writer(), "_current_line", "")

    def _pass_rate_limit(self, interval_s: int) -> bool:
        """Return whether `interval_s` has passed since any worker's last status, and if so restart it."""
        now_s = int(real_seconds())
        if self._timestamp_file and now_s - self._last_shown_s >= interval_s:
            # The file may be missing or half written. At worst, that costs one extra line.
            with suppress(OSError, ValueError):
                self._last_shown_s = max(self._last_shown_s, int(self._timestamp_file.read_bytes()))
        if now_s - self._last_shown_s < interval_s:
            return False
        self._last_shown_s = now_s
        if self._timestamp_file:
            with suppress(OSError):
                self._timestamp_file.write_bytes(b"%d" % now_s)
        return True

    def _write(self, text: str) -> None:
        self._is_drawn = self._is_terminal
        with self._uncaptured_stderr() as file:
            file.write(text)
            file.flush()

    @contextmanager
    def _uncaptured_stderr(self) -> Iterator[TextIO]:
        """Return the standard error stream of the session, without pytest's capture."""
        capture: Any = self._config.pluginmanager.getplugin("capturemanager")
        with capture.global_and_fixture_disabled() if capture else nullcontext():
            yield sys.stderr
