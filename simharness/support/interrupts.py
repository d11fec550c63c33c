"""Distinguish interrupts from errors in the code under test.

An *interrupt* is an exception caused by the user, the test runner or the machine, such as Ctrl-C or a
timeout. It must never be reported as a bug, so every `except` that turns an exception into a verdict
or an input error has to ask `is_interrupt` first.

A signal handler can raise any exception in the middle of the code under test. `handlers_interrupting`
therefore wraps the installed handlers, and marks the exceptions that they raise.
"""

import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from types import TracebackType
from typing import Any, Final

from simharness.support.errors import OutsideError

_EXTERNAL_SIGNALS: Final = (
    *(signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2),
    *(signal.SIGALRM, signal.SIGVTALRM, signal.SIGPROF, signal.SIGXCPU),
)
"""The signals with which a user, a CI system or a timer of real time ends a test."""
_FROM_SIGNAL_ATTRIBUTE: Final = "_simharness_is_from_signal"
_RUNNER_EXCEPTIONS: Final[ContextVar[tuple[type[BaseException], ...]]] = ContextVar("simharness_runner", default=())
_IS_GUARDED: Final = ContextVar("simharness_is_guarded", default=False)
"""Whether an enclosing `handlers_interrupting` block has already wrapped the handlers."""


class _HandlerRaised(KeyboardInterrupt):
    """Carries the exception of a signal handler. As with Ctrl-C, neither Hypothesis nor an `except Exception` catches it."""

    def __init__(self, error: BaseException) -> None:
        super().__init__()
        self.error = error


def add_missing_line_numbers(error: BaseException) -> None:
    """Mend the traceback of an interrupt, because pytest crashes on an entry without a line.

    A signal can raise at an instruction that belongs to no line, such as the jump at the end of a loop.
    """
    entry = error.__traceback__
    while entry is not None:
        if (inner := entry.tb_next) is not None and not inner.tb_lineno:
            frame = inner.tb_frame
            entry.tb_next = TracebackType(inner.tb_next, frame, inner.tb_lasti, frame.f_code.co_firstlineno)
        entry = entry.tb_next


def is_interrupt(error: BaseException) -> bool:
    """Tell whether an exception says nothing about the code under test, and must reach the caller unchanged.

    The type alone does not tell: `pytest.fail` is an error in a host, and an interrupt in the alarm of pytest-timeout.
    """
    return (
        isinstance(error, (KeyboardInterrupt, OutsideError, *_RUNNER_EXCEPTIONS.get()))
        or _FROM_SIGNAL_ATTRIBUTE in error.__dict__
        or is_quit(error)
    )


def notes_of(error: BaseException) -> list[str]:
    """Return the notes of an exception. Hosts add them to an interrupt or an abort, to say what they did last."""
    return list(getattr(error, "__notes__", ()))


def take_notes(error: BaseException) -> list[str]:
    """Remove the notes from an exception, and return them."""
    notes = notes_of(error)
    error.__notes__ = []
    return notes


def is_quit(error: BaseException) -> bool:
    """Tell whether an exception comes from `quit` in a debugger of this process, as after a `breakpoint()` in a host."""
    bdb = sys.modules.get("bdb")  # slow to import, and already loaded if a debugger has run
    if bdb is None:
        return False
    if isinstance(error, SystemExit):  # from Python 3.14 on, pdb calls `sys.exit` itself
        innermost = error.__traceback__
        while innermost and innermost.tb_next:
            innermost = innermost.tb_next
        return innermost is not None and innermost.tb_frame.f_globals.get("__name__") == "pdb"
    return isinstance(error, bdb.BdbQuit)


@contextmanager
def runner_exceptions(*types: type[BaseException]) -> Iterator[None]:
    """Treat a test runner's exceptions, such as the one from `pytest.skip`, as interrupts within a block."""
    token = _RUNNER_EXCEPTIONS.set(types)
    try:
        yield
    finally:
        _RUNNER_EXCEPTIONS.reset(token)


@contextmanager
def handlers_interrupting() -> Iterator[None]:
    """Let the exception of a signal handler end the block as Ctrl-C would. The outermost block then raises that exception."""
    __tracebackhide__ = True
    # Python runs signal handlers only in the main thread.
    if _IS_GUARDED.get() or threading.current_thread() is not threading.main_thread():
        yield
        return
    handlers = {number: handler for number in _EXTERNAL_SIGNALS if callable(handler := signal.getsignal(number))}
    # Leave the default SIGINT handler alone: asyncio checks for it, and it raises KeyboardInterrupt anyway.
    guards = {
        number: partial(_call_handler, handler)
        for number, handler in handlers.items()
        if handler is not signal.default_int_handler
    }
    token = _IS_GUARDED.set(True)
    try:
        try:
            for number, guard in guards.items():
                signal.signal(number, guard)
            yield
        finally:
            _IS_GUARDED.reset(token)
            for number, guard in guards.items():
                if signal.getsignal(number) is guard:  # else the block or the handler has installed another
                    signal.signal(number, handlers[number])
    except _HandlerRaised as raised:
        for note in notes_of(raised):
            raised.error.add_note(note)
        raise raised.error.with_traceback(raised.__traceback__) from None


def _call_handler(handler: Callable[[int, Any], object], number: int, frame: object) -> None:
    __tracebackhide__ = True
    try:
        handler(number, frame)
    except KeyboardInterrupt:
        raise
    except BaseException as error:  # noqa: BLE001  # the end of the block raises it again
        setattr(error, _FROM_SIGNAL_ATTRIBUTE, True)
        raise _HandlerRaised(error) from None
