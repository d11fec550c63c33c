"""Settings for opening a debugger inside a peer, one of the simulated processes.

The pytest plugin and `simharness run` wrap their runs in `debugging(...)`, and the code that controls
the peers reads and updates `current_debugging()`. No debugger opens outside such a block. Reruns
for shrinking or for a report use `debugging(None)`, so that they ignore `breakpoint()`.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Final, NamedTuple


class DebuggerQuit(KeyboardInterrupt):
    """The user quit the debugger. As a `KeyboardInterrupt`, this is never mistaken for a test failure."""


class NoTerminal(KeyboardInterrupt):
    """A debugger should open, but standard input is not a terminal. This is not a test failure either."""


class LineStop(NamedTuple):
    """A request to stop at the first line of project code that `peer` runs at or after a virtual time."""

    peer: str
    at_ns: int


@dataclass
class ErrorStop:
    """A request to stop when `peer` records an error with the given signature."""

    peer: str
    signature: str
    earlier: int
    """How many more matching errors to skip before stopping."""


@dataclass
class Debugging:
    """Where debuggers open. `line` and `error` become None when their debugger has opened."""

    at_breakpoints: bool = False
    line: LineStop | None = None
    error: ErrorStop | None = None
    around_terminal: list[Callable[[], AbstractContextManager[object]]] = field(default_factory=list)
    """Context managers that take the terminal from pytest's capture or a progress bar while a debugger uses it."""
    has_opened: bool = False
    """Whether a debugger has opened. It is reset once the run is repeated without a debugger."""
    is_at_error: bool = False
    """Whether the debugger of `error` is still open. The failure must not end the run then: a command may wait for a service."""
    waited_ms: int = 0
    """The wall time spent at debugger prompts, which does not count towards `--sim-seconds`."""


_CURRENT: Final[ContextVar[Debugging | None]] = ContextVar("simharness_debugging", default=None)


def current_debugging() -> Debugging:
    """Return the active settings, or else settings under which no debugger opens."""
    return _CURRENT.get() or Debugging()


@contextmanager
def debugging(setting: Debugging | None) -> Iterator[None]:
    """Apply `setting` within a block, or disable debuggers if it is None. This also works as a decorator."""
    token = _CURRENT.set(setting)
    try:
        yield
    finally:
        _CURRENT.reset(token)
