"""Tell whether a catch-all handler has swallowed a programming error.

`except KeyError` shows that the author expects a `KeyError`. A *catch-all*, such as `except Exception`
or `gather(return_exceptions=True)`, shows nothing of the kind: it is meant for outages, and takes a
`NameError` along with them. An error is *caught by name* if its `except` clause is not a catch-all.

A traceback begins at the frame that caught its error, so we look for the clause in the source of
that frame. If there is no such clause, or no source, the error is not caught by name.
"""

import ast
import sys
from typing import Final

from simharness.processes.guest.outage_errors import mistakes_in, reraises
from simharness.support.syntax import spans, statements_in

_CATCH_ALL_CLASSES: Final = ("BaseException", "Exception", "BaseExceptionGroup", "ExceptionGroup")


def is_swallowed_mistake(error: BaseException) -> bool:
    """Return whether a caught error is or hides a programming error that no code has caught by name."""
    if sys.is_finalizing():
        return False  # reading the source needs imports, which no longer work
    mistakes = mistakes_in(error)
    if not mistakes:
        return False
    if any(map(reraises, _running_handlers(error))):
        return False  # a caller may still catch it by name
    if isinstance(error, BaseExceptionGroup) and is_caught_by_name(error):
        return False  # `except*` names the members
    return not all(map(is_caught_by_name, mistakes))


def is_caught_by_name(error: BaseException) -> bool:
    """Tell whether the `except` clause that has caught an error is not a catch-all."""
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
