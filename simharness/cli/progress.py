"""Shows the progress of long commands on a terminal."""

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

_STEPS: Final = 200
_BAR_DELAY_NS: Final = NS_PER_S // 2
_PULSE_NS: Final = 30 * NS_PER_S


def finish(engine: Engine, end_ns: int) -> Termination:
    """Run to the end; on a terminal, show a progress bar after half a second. The bar does not change the records."""
    if not sys.stderr.isatty():
        return engine.finish(end_ns)
    started, step = time.monotonic_ns(), max(1, end_ns // _STEPS)
    reached = step
    while engine.termination is None and reached < end_ns:
        engine.run_until(reached)
        if time.monotonic_ns() - started > _BAR_DELAY_NS:
            return _finish_with_bar(engine, reached, step, end_ns)
        reached += step
    return engine.finish(end_ns)


def _finish_with_bar(engine: Engine, reached: int, step: int, end_ns: int) -> Termination:
    with bar("running", end_ns) as show:
        while engine.termination is None and reached < end_ns:
            engine.run_until(reached)
            show(reached, f"{reached // NS_PER_S} of {end_ns // NS_PER_S} virtual seconds")
            reached += step
        return engine.finish(end_ns)


@contextmanager
def bar(what: str, total: int | None = None, *, hidden: bool = False) -> Iterator[Callable[[int, str], None]]:
    """Show a progress bar on a terminal. Call the result with the amount that is done, and a text."""
    if hidden or not sys.stderr.isatty():
        yield lambda _done, _text: None
        return
    from rich.console import Console  # noqa: PLC0415  # slow to import, and short runs do not need it
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn  # noqa: PLC0415  # as above

    text_column = TextColumn("{task.fields[text]}", markup=False)
    columns = (TextColumn("{task.description}"), BarColumn(), text_column, TimeRemainingColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True) as progress:
        task = progress.add_task(what, total=total, text="")

        def stop() -> nullcontext[None]:
            """End the bar for good. A thread draws it, and would overwrite the prompt of a debugger."""
            progress.stop()
            return nullcontext()

        around_terminal = current_debugging().around_terminal
        around_terminal.append(stop)
        try:
            yield lambda done, text: progress.update(task, completed=done, text=without_controls(text))
        finally:
            around_terminal.pop()


def tell(text: str) -> None:
    """Show the current step on a terminal, in one line that the next message replaces."""
    if sys.stderr.isatty():
        print(f"\r\x1b[K{without_controls(text)}", end="", file=sys.stderr, flush=True)


def step(text: str) -> None:
    """Show which long step of a command comes next: like `tell` on a terminal, else as a separate line."""
    if sys.stderr.isatty():
        tell(text)
    elif text:
        with suppress(OSError):  # the reader has closed the stream
            print(f"simharness: {without_controls(text)}", file=sys.stderr, flush=True)


def step_of_run(text: str, in_each_run: bool) -> None:  # noqa: FBT001  # a `Listener`
    """Show a slow step that a run announces, such as a set-up."""
    if not in_each_run:
        step(text)


class Pulse:
    """Shows the progress of many short steps: like `tell` on a terminal, else as one line every 30 seconds."""

    def __init__(self) -> None:
        self._last_shown_ns = time.monotonic_ns()

    def tell(self, text: str) -> None:
        """Show the text, if the interval has passed."""
        if sys.stderr.isatty():
            tell(text)
        elif time.monotonic_ns() - self._last_shown_ns >= _PULSE_NS:
            self._last_shown_ns = time.monotonic_ns()
            step(text)
