"""Shows the progress of long commands on stderr.

On a terminal, progress is a bar or a single line that is overwritten. In a log, `bar` and `show_status`
print nothing, `step` prints a line each time, and `ThrottledStatus` prints at most a line every 30 seconds.
"""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import Final

from simharness.simulator.engine.engine import Engine
from simharness.simulator.engine.execution import Termination
from simharness.support.run_context.debugging import current_debugging
from simharness.support.safe_repr import without_controls
from simharness.support.units import NS_PER_S

_SLICES: Final = 200
"""A run is divided into this many slices of virtual time, and the bar is updated after each."""
_BAR_DELAY_NS: Final = NS_PER_S // 2
_LOG_INTERVAL_NS: Final = 30 * NS_PER_S


def finish(engine: Engine, end_ns: int) -> Termination:
    """Like `engine.finish`, but show a progress bar if the run takes more than half a second."""
    if not sys.stderr.isatty():
        return engine.finish(end_ns)
    started_ns = time.monotonic_ns()
    slice_ns = max(1, end_ns // _SLICES)
    until_ns = slice_ns
    while engine.termination is None and until_ns < end_ns:
        engine.run_until(until_ns)
        if time.monotonic_ns() - started_ns > _BAR_DELAY_NS:
            return _finish_with_bar(engine, until_ns, slice_ns, end_ns)
        until_ns += slice_ns
    return engine.finish(end_ns)


def _finish_with_bar(engine: Engine, until_ns: int, slice_ns: int, end_ns: int) -> Termination:
    with bar("running", end_ns) as show:
        while engine.termination is None and until_ns < end_ns:
            engine.run_until(until_ns)
            show(until_ns, f"{until_ns // NS_PER_S} of {end_ns // NS_PER_S} virtual seconds")
            until_ns += slice_ns
        return engine.finish(end_ns)


@contextmanager
def bar(label: str, total: int | None = None, *, hidden: bool = False) -> Iterator[Callable[[int, str], None]]:
    """Show a progress bar on a terminal. Yields `show(amount_done, text)`, which updates the bar."""
    if hidden or not sys.stderr.isatty():
        yield lambda _done, _text: None
        return
    from rich.console import Console  # noqa: PLC0415  # slow to import, and short runs do not need it
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn  # noqa: PLC0415  # as above

    text_column = TextColumn("{task.fields[text]}", markup=False)
    columns = (TextColumn("{task.description}"), BarColumn(), text_column, TimeRemainingColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True) as progress:
        task = progress.add_task(label, total=total, text="")

        def stop() -> nullcontext[None]:
            """Remove the bar when a debugger opens, or its drawing thread would overwrite the prompt."""
            progress.stop()
            return nullcontext()

        around_terminal = current_debugging().around_terminal
        around_terminal.append(stop)
        try:
            yield lambda done, text: progress.update(task, completed=done, text=without_controls(text))
        finally:
            around_terminal.pop()


def show_status(text: str) -> None:
    """Replace the status line on a terminal. An empty string clears it."""
    if sys.stderr.isatty():
        print(f"\r\x1b[K{without_controls(text)}", end="", file=sys.stderr, flush=True)


def step(text: str) -> None:
    """Show which long step of a command comes next: like `show_status` on a terminal, else as a separate line."""
    if sys.stderr.isatty():
        show_status(text)
    elif text:
        with suppress(OSError):  # the reader has closed the stream
            print(f"simharness: {without_controls(text)}", file=sys.stderr, flush=True)


def step_of_run(text: str, in_each_run: bool) -> None:  # noqa: FBT001  # a `Listener`
    """Show a slow one-off step that a run announces, such as a server's setup."""
    if not in_each_run:
        step(text)


class ThrottledStatus:
    """Shows the progress of many short steps: like `show_status` on a terminal, else as one line every 30 seconds."""

    def __init__(self) -> None:
        self._last_shown_ns = time.monotonic_ns()

    def show_status(self, text: str) -> None:
        """Show the text. In a log, skip it unless the interval has passed."""
        if sys.stderr.isatty():
            show_status(text)
        elif time.monotonic_ns() - self._last_shown_ns >= _LOG_INTERVAL_NS:
            self._last_shown_ns = time.monotonic_ns()
            step(text)
