"""Writes progress beside pytest's own output: one live line in a terminal, and one line a minute in a log.

The live line replaces the line that pytest has begun, which comes back when the search ends. A worker of pytest-xdist cannot do
that, because only the controller knows that line. So it draws below the cursor, and the controller erases there before it prints.
The workers share the time of the last status in a file, so more workers do not print more lines.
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
_CLEAR: Final = "\r\x1b[K"
_BELOW: Final = "\x1bD\x1b[A\x1b7\x1b[B{}\x1b8"
"""Scrolls if the cursor is in the last row, saves the cursor, writes in the next row, and restores the cursor."""


class StatusLine:
    """The progress of a session on its standard error stream."""

    def __init__(self, config: pytest.Config) -> None:
        self._config, self._console = config, Console()
        self._is_worker = hasattr(config, "workerinput")
        own_folder = config.option.basetemp if self._is_worker else None
        self._shared = Path(own_folder).with_name("simharness-status") if own_folder else None
        self._shown_s = int(real_seconds())
        self._is_drawn = False
        self._at_line_start = False
        """Whether the last line is ours, and complete. pytest leaves its own lines open."""
        with self._stream() as file:
            self._is_terminal = file.isatty()

    def show(self, status: str) -> None:
        """Replace the live line, or add a line to the log if one is due."""
        if not self._is_terminal:
            if self._take_turn(_SECONDS_PER_LINE):
                self.announce(status)
        elif not self._is_worker or self._take_turn(1):  # else the line would flicker between tests
            with self._stream():  # pytest's capture hides the size of the terminal
                width = self._console.width
            line = _CLEAR + without_controls(status).partition("\n")[0][: width - 1]
            self._write(_BELOW.format(line) if self._is_worker else line)

    def announce(self, text: str) -> None:
        """Print lines that stay."""
        start = "" if self._at_line_start else "\n"
        if self._is_terminal:
            start = ERASE_BELOW + start if self._is_worker else _CLEAR
        self._write(f"{start}simharness: {without_controls(text)}\n")
        self._at_line_start = not self._is_worker  # the controller may print at any time

    def clear(self) -> None:
        """Remove the live line, so that pytest can go on with the outcome of the test."""
        if self._is_drawn and self._is_worker:
            self._write(ERASE_BELOW)
        elif self._is_drawn:
            reporter = self._config.pluginmanager.getplugin("terminalreporter")
            # pytest has no public name for the line that it has begun. Without it, the line is only cleared.
            self._write(_CLEAR + getattr(reporter and self._config.get_terminal_writer(), "_current_line", ""))
        self._is_drawn = self._at_line_start = False

    def _take_turn(self, interval_s: int) -> bool:
        """Tell whether the last status of any worker is this old. If so, the next interval starts now."""
        now_s = int(real_seconds())
        if self._shared and now_s - self._shown_s >= interval_s:
            with suppress(OSError, ValueError):  # it is not written yet; a race costs one extra line
                self._shown_s = int(self._shared.read_bytes())
        if now_s - self._shown_s < interval_s:
            return False
        self._shown_s = now_s
        if self._shared:
            with suppress(OSError):
                self._shared.write_bytes(b"%d" % now_s)
        return True

    def _write(self, text: str) -> None:
        self._is_drawn = self._is_terminal
        with self._stream() as file:
            file.write(text)
            file.flush()

    @contextmanager
    def _stream(self) -> Iterator[TextIO]:
        """Return the standard error stream of the session, without pytest's capture."""
        capture: Any = self._config.pluginmanager.getplugin("capturemanager")
        with capture.global_and_fixture_disabled() if capture else nullcontext():
            yield sys.stderr
