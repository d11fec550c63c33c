"""Decide whether an error that was caught and logged fails the run.

Servers and job queues typically catch whatever a handler raises, log the traceback and carry on.
Such a library has not handled the error, because it cannot know what the error means to the program.
So we hook the ways of writing a traceback, and treat the error as unhandled.

An error is only listed in the report, without failing the run, if:

- the program's own code has caught it, or logs it, unless a catch-all handler has swallowed a
  programming error. That includes the installed package that the command starts,
  unless the error comes from an application that this package runs;
- it is logged below the level `ERROR`, or only formatted, for example to be stored with a job;
- it is an outage error inside the library, as when a client of a server disconnects;
- a library has raised it, and has caught it by name, and it is not a programming error.

`except KeyError` shows that the author expects a `KeyError`. A *catch-all*, such as `except Exception`
or `gather(return_exceptions=True)`, shows nothing of the kind: it is meant for outages, and takes a
`NameError` along with them. An error is *caught by name* if its `except` clause is not a catch-all.
"""

import ast
import logging
import sys
import traceback
from collections.abc import Callable, Sequence
from types import FunctionType, ModuleType
from typing import Any, Final

from simharness.processes.guest.failures import Failures
from simharness.processes.guest.hooks import after_import, before, replace
from simharness.processes.guest.outage_errors import is_outage_error, mistakes_in, reraises
from simharness.processes.guest.output import running_log_call
from simharness.processes.shared import frames
from simharness.processes.shared.frames import SCRIPTS_DIRECTORY, CodeOrigin, SourceLine
from simharness.processes.shared.program_events import Excuse
from simharness.support.project import installed_module
from simharness.support.syntax import spans, statements_in

_TRACEBACK_HEADER: Final = "Traceback (most recent call last)"
_WRITERS: Final = ("logging", "traceback", "twisted.python.log", "twisted.python.threadable", "twisted.logger")
"""Modules that write a traceback for their caller."""
_CATCH_ALL_CLASSES: Final = ("BaseException", "Exception", "BaseExceptionGroup", "ExceptionGroup")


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
        return _is_swallowed_mistake(error)
    if _enters_callback(stack):
        return not is_outage_error(error)
    if handler_origin is CodeOrigin.ENTRY_PACKAGE or _is_in_console_script_package(stack[0]):
        return _is_swallowed_mistake(error)
    is_expected = _is_caught_by_name(error) and not mistakes_in(error)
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
    return error if is_caught_by_program and _is_swallowed_mistake(error) else None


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


def _is_swallowed_mistake(error: BaseException) -> bool:
    """Return whether a caught error is or hides a programming error that no code has caught by name."""
    if sys.is_finalizing():
        return False  # reading the source needs imports, which no longer work
    mistakes = mistakes_in(error)
    if not mistakes:
        return False
    if any(map(reraises, _running_handlers(error))):
        return False  # a caller may still catch it by name
    if isinstance(error, BaseExceptionGroup) and _is_caught_by_name(error):
        return False  # `except*` names the members
    return not all(map(_is_caught_by_name, mistakes))


def _is_caught_by_name(error: BaseException) -> bool:
    """Tell whether the `except` clause that has caught an error is not a catch-all.

    A traceback begins at the frame that caught its error, so we look for the clause in the source of
    that frame. If there is no such clause, or no source, the error is not caught by name.
    """
    if sys.is_finalizing():
        return False
    # The running handler may take its classes from a variable, as in `except PARSE_ERRORS`.
    if any(not _is_catch_all(handler) for handler in _running_handlers(error)):
        return True
    # The frame may have left the handler, for example to log the last error after a retry loop.
    class_names = [kind.__name__ for kind in type(error).__mro__]
    specific_names = [name for name in class_names if name not in _CATCH_ALL_CLASSES]
    return any(name in specific_names for handler in _enclosing_handlers(error) for name in _names_in(handler))


def _enclosing_handlers(error: BaseException) -> list[ast.ExceptHandler]:
    """Return the handlers of the `try` statements around the line at which an error was caught."""
    caught_at = error.__traceback__
    if caught_at is None:
        return []
    handlers = []
    for block in statements_in(caught_at.tb_frame.f_code.co_filename, ast.Try, ast.TryStar):
        if any(spans(statement, caught_at.tb_lineno) for statement in block.body):
            handlers += block.handlers
    return handlers


def _running_handlers(error: BaseException) -> list[ast.ExceptHandler]:
    """Return the enclosing handlers that the catching frame is running, or in which it has ended."""
    if error.__traceback__ is None:
        return []
    current_line = error.__traceback__.tb_frame.f_lineno or 0
    return [handler for handler in _enclosing_handlers(error) if spans(handler, current_line)]


def _is_catch_all(handler: ast.ExceptHandler) -> bool:
    return any(name in _CATCH_ALL_CLASSES for name in _names_in(handler))


def _names_in(handler: ast.ExceptHandler) -> list[str]:
    """Return the names in an `except` clause. A bare `except` stands for `BaseException`."""
    if handler.type is None:
        return ["BaseException"]
    return [node.id for node in ast.walk(handler.type) if isinstance(node, ast.Name)]


def _is_in_console_script_package(line: SourceLine) -> bool:
    """Tell whether the process runs a console script, and the line belongs to the package of its main function."""
    main = sys.modules.get("__main__")
    if main is None or not str(vars(main).get("__file__")).startswith(SCRIPTS_DIRECTORY):
        return False
    functions = [value for value in vars(main).values() if callable(value)]
    return _package_of(line) in [str(getattr(function, "__module__", None)).partition(".")[0] for function in functions]


def _enters_callback(stack: Sequence[SourceLine]) -> bool:
    """Tell whether a traceback enters an installed package that none of the packages before it imports.

    Patroni and uvicorn are both installed packages that a command starts, and both catch and log errors.
    Patroni's errors come from clients that it imports, so its author has expected them. uvicorn's come from
    an application that it was handed, which we call a *callback*. Its author knows nothing about those.
    """
    first, *others = dict.fromkeys(
        [_package_of(line) for line in stack if line.origin < CodeOrigin.STANDARD_LIBRARY] or [""]
    )
    known = _imported_by(first) if others else set()
    for package in filter(None, others):
        if package not in known:
            return True
        known |= _imported_by(package)
    return False


def _package_of(line: SourceLine) -> str:
    """Return the installed package of a line, or an empty string."""
    return (installed_module(line.file) or "").partition(".")[0]


def _imported_by(package: str) -> set[str]:
    """Return the packages whose modules, classes or functions are globals of a package's loaded modules."""
    names = set()
    for module_name, module in list(sys.modules.items()):
        if module_name.partition(".")[0] != package or type(module) is not ModuleType:
            continue
        for value in list(vars(module).values()):
            # `isinstance` would wake a lazy proxy.
            if type(value) is ModuleType:
                names.add(value.__name__)
            elif type(value) is FunctionType or issubclass(type(value), type):
                names.add(str(value.__module__))
    return {name.partition(".")[0] for name in names}
