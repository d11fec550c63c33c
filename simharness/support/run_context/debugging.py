"""Says where a debugger opens in the Python code of peers. The pytest plugin and `simharness run` set it around their runs.

Everywhere else no debugger opens. So a repeated run, as for shrinking or for a page, passes each `breakpoint()`.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Final, NamedTuple


class DebuggerQuit(KeyboardInterrupt):
    """The user has left a debugger with `quit`. Like Ctrl-C it passes all code that judges errors, so it is never a failure."""


class NoTerminal(KeyboardInterrupt):
    """A debugger should open, and standard input is no terminal. It is no failure of the system either."""


class LineStop(NamedTuple):
    """The first line of project code that a peer runs at a virtual time, or later."""

    peer: str
    at_ns: int


@dataclass
class ErrorStop:
    """An error of a peer."""

    peer: str
    signature: str
    earlier: int
    """How many errors with this signature the peer still records before it."""


@dataclass
class Debugging:
    """Where debuggers open. `line` and `error` become None when their debugger has opened."""

    at_breakpoints: bool = False
    line: LineStop | None = None
    error: ErrorStop | None = None
    around_terminal: list[Callable[[], AbstractContextManager[object]]] = field(default_factory=list)
    """Each frees the terminal while a debugger uses it, from the capture of pytest or from a progress bar."""
    has_opened: bool = False
    """Whether a debugger has opened in a run that was not repeated without one since."""
    is_at_error: bool = False
    """Whether the debugger of `error` is still open. The failure must not end the run then: a command may wait for a service."""
    waited_ms: int = 0
    """The real time that prompts have taken. It does not count for `--sim-seconds`."""


_CURRENT: Final[ContextVar[Debugging | None]] = ContextVar("simharness_debugging", default=None)


def current_debugging() -> Debugging:
    """Return the setting of the running block."""
    return _CURRENT.get() or Debugging()


@contextmanager
def debugging(setting: Debugging | None) -> Iterator[None]:
    """Open debuggers in a block as a setting says. With None, open none. This also works as a decorator."""
    token = _CURRENT.set(setting)
    try:
        yield
    finally:
        _CURRENT.reset(token)
