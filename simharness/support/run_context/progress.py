"""Three hooks through which callers can follow a run while it is in progress.

- Progress messages: code calls `announce` before a slow step. The pytest plugin and the command line
  display the message by `listening`. This never affects the run.
- Checkpoints: `checkpoint` is called each time a peer's process has run and handed back control.
  A callback from `at_checkpoints` may raise an interrupt there to abandon the run.
- Failures: `notify_failure` is called as soon as a run has a failure, long before its verdict. A
  callback from `on_failure` can then keep a time limit from abandoning the run.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from simharness.support.child_process import real_seconds

_LONG_STEP_INTERVAL_S: Final = 10

ProgressListener = Callable[[str, bool], None]
"""Takes the text of a step, and whether each run repeats that step."""
_LISTENER: Final[ContextVar[ProgressListener | None]] = ContextVar("simharness_progress", default=None)
_CHECKPOINT: Final[ContextVar[Callable[[str], None] | None]] = ContextVar("simharness_checkpoint", default=None)
_ON_FAILURE: Final[ContextVar[Callable[[], None] | None]] = ContextVar("simharness_on_failure", default=None)


@contextmanager
def listening(listener: ProgressListener) -> Iterator[None]:
    """Send the progress messages of a block to `listener`, instead of any outer listener."""
    token = _LISTENER.set(listener)
    try:
        yield
    finally:
        _LISTENER.reset(token)


def announce(text: str, *, in_each_run: bool = False) -> None:
    """Announce a slow step, replacing the previous message. An empty string clears the message."""
    if (listener := _LISTENER.get()) is not None:
        listener(text, in_each_run)


class LongStep:
    """Announces a step that may take minutes, and then keeps announcing how long it has taken."""

    def __init__(self, title: str, detail: str = "") -> None:
        self._title = title
        self._detail = detail
        self._began_s = int(real_seconds())
        self._announced_s = self._began_s
        self._announce(title)

    def still_running(self, latest_output: str = "") -> None:
        """Announce the step again, if that is due. Any output replaces the detail."""
        self._detail = latest_output or self._detail
        now_s = int(real_seconds())
        if now_s - self._announced_s < _LONG_STEP_INTERVAL_S:
            return
        self._announced_s = now_s
        self._announce(f"{self._title}, {now_s - self._began_s} s so far")

    def _announce(self, text: str) -> None:
        announce(f"{text}: {self._detail}" if self._detail else text)


@contextmanager
def at_checkpoints(function: Callable[[str], None] | None) -> Iterator[None]:
    """Call `function` with the peer's id at each checkpoint in a block. None disables an outer callback."""
    token = _CHECKPOINT.set(function)
    try:
        yield
    finally:
        _CHECKPOINT.reset(token)


@contextmanager
def also_at_checkpoints(function: Callable[[str], None]) -> Iterator[None]:
    """Like `at_checkpoints`, but the function of an outer block is still called."""
    outer = _CHECKPOINT.get()

    def both(peer: str) -> None:
        if outer is not None:
            outer(peer)
        function(peer)

    with at_checkpoints(both):
        yield


def checkpoint(peer: str) -> None:
    """Report that a peer's process has just run. The callback may raise an interrupt."""
    if (function := _CHECKPOINT.get()) is not None:
        function(peer)


@contextmanager
def on_failure(function: Callable[[], None]) -> Iterator[None]:
    """Call `function` at each `notify_failure` in a block, instead of any outer callback."""
    token = _ON_FAILURE.set(function)
    try:
        yield
    finally:
        _ON_FAILURE.reset(token)


def notify_failure() -> None:
    """Report that the current run has a failure. This never affects the run."""
    if (function := _ON_FAILURE.get()) is not None:
        function()
