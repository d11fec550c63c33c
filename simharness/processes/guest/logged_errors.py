"""Decide whether an error that was caught and logged fails the run.

Servers and job queues typically catch whatever a handler raises, log the traceback and carry on.
Such a library has not handled the error, because it cannot know what the error means to the program.
So we hook the ways of writing a traceback, and treat the error as unhandled.

An error is only listed in the report, without failing the run, if:

- the program's own code has caught it, or logs it, unless a catch-all handler has swallowed a
  programming error (`catch_all.py`). That includes the installed package that the command starts,
  unless the error comes from an application that this package runs (`callbacks.py`);
- it is logged below the level `ERROR`, or only formatted, for example to be stored with a job;
- it is an outage error inside the library, as when a client of a server disconnects;
- a library has raised it, and has caught it by name, and it is not a programming error.
"""

import logging
import sys
import traceback
from collections.abc import Callable, Sequence
from typing import Any, Final

from simharness.processes.guest.callbacks import enters_callback, is_in_console_script_package
from simharness.processes.guest.catch_all import is_caught_by_name, is_swallowed_mistake
from simharness.processes.guest.failures import Failures
from simharness.processes.guest.hooks import after_import, before, replace
from simharness.processes.guest.outage_errors import is_outage_error, mistakes_in
from simharness.processes.guest.output import running_log_call
from simharness.processes.shared import frames
from simharness.processes.shared.frames import CodeOrigin, SourceLine
from simharness.processes.shared.program_events import Excuse

_TRACEBACK_HEADER: Final = "Traceback (most recent call last)"
_WRITERS: Final = ("logging", "traceback", "twisted.python.log", "twisted.python.threadable", "twisted.logger")
"""Modules that write a traceback for their caller."""


def install(failures: Failures) -> None:
    """Record each error whose traceback is logged, printed or formatted from now on."""

    def report_error(error: object, *, is_severe: bool, at: Sequence[SourceLine] = ()) -> None:
        """Record an error whose traceback is being output. `at` substitutes for a missing traceback."""
        if not (isinstance(error, BaseException) and (stack := frames.lines_of(error) or at)):
            return
        writer = frames.caller(*_WRITERS)
        if is_severe and _is_unhandled(error, stack, writer):
            failures.add_background_error(error, f"{writer.function} caught this error and only logged it:", at=at)
        else:
            failures.add_handled_error(error, Excuse.LOGGED, at)

    _watch_logging(report_error)
    _watch_printing(report_error)
    _watch_twisted(report_error)


def _is_unhandled(error: BaseException, stack: Sequence[SourceLine], writer: SourceLine) -> bool:
    """Return whether the code that logs an error cannot have expected it. `writer` is the line that logs it."""
    # A traceback begins where its error was caught. A lower origin is closer to the user's code.
    handler_origin = min(stack[0].origin, writer.origin)
    if frames.nearest(stack).origin < handler_origin:
        return True  # the error escaped from code that the library had called
    if handler_origin is CodeOrigin.PROJECT:
        return is_swallowed_mistake(error)
    if enters_callback(stack):
        return not is_outage_error(error)
    if handler_origin is CodeOrigin.ENTRY_PACKAGE or is_in_console_script_package(stack[0]):
        return is_swallowed_mistake(error)
    is_expected = is_caught_by_name(error) and not mistakes_in(error)
    return not (is_expected or is_outage_error(error))


def _watch_logging(report_error: Callable[..., None]) -> None:
    is_enabled_for = logging.Logger.isEnabledFor

    def watched_is_enabled_for(logger: logging.Logger, level: int) -> bool:
        # This is the only method that every call of a logger reaches, also if the program has switched the logger off.
        is_enabled = is_enabled_for(logger, level)
        if is_enabled or level >= logging.ERROR:
            is_severe = level >= logging.ERROR
            error = _logged_error()
            if error is None and is_severe:
                error = _mistake_logged_as_text()
            report_error(error, is_severe=is_severe)
        return is_enabled

    replace(logging.Logger, "isEnabledFor", watched_is_enabled_for)


def _logged_error() -> object:
    """Return the error whose traceback the current logging call includes, or None."""
    call = running_log_call()
    exc_info = call.get("kwargs", {}).get("exc_info")
    if isinstance(exc_info, tuple):
        return exc_info[1]
    if isinstance(exc_info, BaseException):
        return exc_info
    strings = [text for text in (call.get("msg"), *call.get("args", ())) if isinstance(text, str)]
    if exc_info or any(_TRACEBACK_HEADER in text for text in strings):
        return sys.exception()
    return None


def _mistake_logged_as_text() -> BaseException | None:
    """Return the programming error that the program's catch-all handler logs without a traceback, or None.

    The usual form is `except Exception as error: log.error(f"failed: {error}")`.
    """
    error = sys.exception()
    if error is None or not running_log_call():
        return None
    stack = frames.lines_of(error)
    is_caught_by_program = bool(stack) and stack[0].is_own
    return error if is_caught_by_program and is_swallowed_mistake(error) else None


def _watch_printing(report_error: Callable[..., None]) -> None:
    # The functions of `traceback` accept either an error, or its type, value and traceback.
    def printed(error: object = None, value: object = None, *_: object, **__: object) -> None:
        report_error(value if isinstance(error, type) else error, is_severe=not _is_in_log_handler())

    def formatted(error: object = None, value: object = None, *_: object, **__: object) -> None:
        report_error(value if isinstance(error, type) else error, is_severe=False)

    def on_stream_write(text: object) -> None:
        if isinstance(text, str) and _TRACEBACK_HEADER in text:
            printed(sys.exception())

    before(traceback, "print_exception", printed)
    before(traceback, "format_exception", formatted)
    for stream in (sys.stdout, sys.stderr):
        before(stream, "write", on_stream_write)


def _is_in_log_handler() -> bool:
    """Return whether a log handler is running. The record's level has then already decided the severity."""
    return any(frame.f_code.co_qualname == "Logger.callHandlers" for frame in frames.frames_of(sys._getframe()))


def _watch_twisted(report_error: Callable[..., None]) -> None:
    """Watch Twisted's own log, which uses neither `logging` nor `traceback`."""

    def observe(event: dict[str, Any]) -> None:
        if (failure := event.get("log_failure")) is not None:
            is_severe = event["log_level"].name in {"error", "critical"}
            report_error(failure.value, is_severe=is_severe, at=stack_of_failure(failure))

    after_import("twisted.logger", lambda module: module.globalLogPublisher.addObserver(observe))


def stack_of_failure(failure: Any) -> list[SourceLine]:
    """Return the stack of a Twisted `Failure`. Twisted strips the traceback from the error itself."""
    return [SourceLine(file, number, function) for function, file, number, *_ in failure.frames]
