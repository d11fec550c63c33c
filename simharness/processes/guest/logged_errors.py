"""Judges the errors that code catches and logs, by one rule for all libraries (ruling PG1).

A library that only logs an error has not handled it: it cannot know what the error means to the program. So the error fails the
run, as one that no code catches. In these cases it is only listed:

- the program's own code has caught it, or logs it;
- it is logged below the level `ERROR`, or only formatted, for example to be stored with a job;
- it is an outage error inside the library, as when a client of a server disconnects.
"""

import logging
import sys
import traceback
from collections.abc import Callable, Sequence
from typing import Any, Final

from simharness.processes.guest.failures import Failures
from simharness.processes.guest.hooks import after_import, before, replace
from simharness.processes.guest.outage_errors import is_outage_error
from simharness.processes.guest.output import running_log_call
from simharness.processes.shared import frames
from simharness.processes.shared.frames import CodeOrigin, SourceLine
from simharness.simulator.process_formats.program_events import Excuse

_TRACEBACK_HEADER: Final = "Traceback (most recent call last)"
_WRITERS: Final = ("logging", "traceback", "twisted.python.log", "twisted.python.threadable", "twisted.logger")
"""Modules that write a traceback for their caller."""


def install(failures: Failures) -> None:
    """Record each error whose traceback is logged, printed or formatted from now on."""

    def written(error: object, *, is_severe: bool, at: Sequence[SourceLine] = ()) -> None:
        if not (isinstance(error, BaseException) and (stack := frames.lines_of(error) or at)):
            return
        writer = frames.caller(*_WRITERS)
        if is_severe and _is_unhandled(error, stack, writer):
            failures.add_background_error(error, f"{writer.function} caught this error and only logged it:", at=at)
        else:
            failures.add_handled_error(error, Excuse.LOGGED, at)

    _watch_logging(written)
    _watch_printing(written)
    _watch_twisted(written)


def _is_unhandled(error: BaseException, stack: Sequence[SourceLine], writer: SourceLine) -> bool:
    handler = min(stack[0].origin, writer.origin)  # a traceback begins where its error was caught
    has_left_the_program = frames.nearest(stack).origin < handler
    return has_left_the_program or (handler > CodeOrigin.ENTRY_PACKAGE and not is_outage_error(error))


def _watch_logging(written: Callable[..., None]) -> None:
    is_enabled_for = logging.Logger.isEnabledFor

    def watched_is_enabled_for(logger: logging.Logger, level: int) -> bool:
        # This is the only method that every call of a logger reaches, also if the program has switched the logger off.
        is_enabled = is_enabled_for(logger, level)
        if is_enabled or level >= logging.ERROR:
            written(_logged_error(), is_severe=level >= logging.ERROR)
        return is_enabled

    replace(logging.Logger, "isEnabledFor", watched_is_enabled_for)


def _logged_error() -> object:
    """Return the error whose traceback the running call of a logger has, or None."""
    call = running_log_call()
    info = call.get("kwargs", {}).get("exc_info")
    if isinstance(info, tuple | BaseException):
        return info[1] if isinstance(info, tuple) else info
    texts = [text for text in (call.get("msg"), *call.get("args", ())) if isinstance(text, str)]
    return sys.exception() if info or any(_TRACEBACK_HEADER in text for text in texts) else None


def _watch_printing(written: Callable[..., None]) -> None:
    def printed(error: object = None, value: object = None, *_: object, **__: object) -> None:
        written(value if isinstance(error, type) else error, is_severe=not _is_in_log_handler())

    def formatted(error: object = None, value: object = None, *_: object, **__: object) -> None:
        written(value if isinstance(error, type) else error, is_severe=False)

    def streamed(text: object) -> None:
        if isinstance(text, str) and _TRACEBACK_HEADER in text:
            printed(sys.exception())

    before(traceback, "print_exception", printed)
    before(traceback, "format_exception", formatted)
    for stream in (sys.stdout, sys.stderr):
        before(stream, "write", streamed)


def _is_in_log_handler() -> bool:
    """Tell whether a log record is being written. Its level has already decided."""
    return any(frame.f_code.co_qualname == "Logger.callHandlers" for frame in frames.frames_of(sys._getframe()))


def _watch_twisted(written: Callable[..., None]) -> None:
    """Watch Twisted's own log, which uses neither `logging` nor `traceback`."""

    def observe(event: dict[str, Any]) -> None:
        if (failure := event.get("log_failure")) is not None:
            is_severe = event["log_level"].name in {"error", "critical"}
            written(failure.value, is_severe=is_severe, at=stack_of_failure(failure))

    after_import("twisted.logger", lambda module: module.globalLogPublisher.addObserver(observe))


def stack_of_failure(failure: Any) -> list[SourceLine]:
    """Return the traceback of a `Failure` of Twisted, which removes it from the error."""
    return [SourceLine(file, number, function) for function, file, number, *_ in failure.frames]
