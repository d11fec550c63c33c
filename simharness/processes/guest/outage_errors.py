"""Tells the errors that an outage causes, such as a lost connection, from those that show a bug (ruling SV4).

An error often arrives in wrappers, so it is judged together with its sources: the errors that it was raised from. It is an
outage error if `outage_table.py` lists one of them as an outage, and none is a bad request or a programming error.
A class that the table lacks excuses nothing. Its name or message would only be a guess: `httpx.TransportError` covers a bad URL.
"""

import ast
import sys
from collections.abc import Iterator, Mapping, Sequence
from dis import opmap
from traceback import walk_tb
from types import TracebackType
from typing import Final, TypeVar

from simharness.processes.guest.outage_table import (
    OUTAGE_TABLE,
    SOURCE_ATTRIBUTES,
    Meaning,
    declared_by_user,
    is_transient_status,
)
from simharness.processes.guest.outage_table import grpc_status as grpc_status  # noqa: PLC0414  # exported
from simharness.processes.guest.outage_table import http_status as http_status  # noqa: PLC0414  # exported
from simharness.processes.shared.frames import CodeOrigin, SourceLine, lines_of, spans, statements_in
from simharness.simulator.process_formats.program_events import Symptom
from simharness.simulator.process_formats.service_test import MISTAKES

_Row = TypeVar("_Row")
_RAISE: Final = opmap["RAISE_VARARGS"]
_PARSE_ERRORS: Final = (ValueError, LookupError)
"""A client may get these from a reply that is cut off."""
_MISSES: Final = (*_PARSE_ERRORS, AttributeError, ImportError, NotImplementedError)
"""Correct code catches these and does something else, such as a query after a cache miss."""
_SYMPTOMS: Final = {
    Meaning.LOST_CHILD: Symptom.LOST_CHILD,
    Meaning.DISK: Symptom.DISK_ERROR,
    Meaning.OUTAGE: Symptom.OUTAGE_ERROR,
}
"""If an error has several meanings, the first wins: fewer faults excuse it."""
_declared: list[str] = []


def declare_outage_errors(names: Sequence[str]) -> None:
    """Apply the setting `outage_errors` to this process."""
    _declared[:] = names


def is_outage_error(error: BaseException) -> bool:
    """Tell whether an error, or one that it was raised from, says that a peer, the network or the disk was not available."""
    return _judge(error) in _SYMPTOMS


def symptom_of(error: BaseException) -> Symptom | None:
    """Return which kind of outage error this is; None for other errors."""
    return _SYMPTOMS.get(_judge(error))


def unknown_class(error: BaseException) -> str:
    """Return the entry of `outage_errors` that would make this an outage error; an empty string if there is none to suggest."""
    if _judge(error) is not Meaning.UNKNOWN:
        return ""
    # The innermost class is the narrowest. One of the standard library, such as `RuntimeError`, would excuse too much.
    names = [qualified_names(type(link))[0] for link in reversed(_chain_of(error))]
    return next((name for name in names if name.partition(".")[0] not in sys.stdlib_module_names), "")


def is_exit_after_bug(error: BaseException | None) -> bool:
    """Tell whether a process exits for a bug. `error` is the one that it is handling.

    Many a `main` catches every error, logs it and exits with 1. That must not excuse what would fail without the handler.
    In libraries only programming errors count: gunicorn raises an error of its own when a worker cannot reach the database.
    """
    while isinstance(error, SystemExit):
        error = error.__context__
    if not isinstance(error, Exception):
        return False
    if _has_mistake(error):
        return True
    return any(line.origin is CodeOrigin.PROJECT for line in lines_of(error)) and not is_outage_error(error)


def asks_for_retry(value: object) -> bool:
    """Tell whether a response, or an error of an HTTP client, has a status after which a client tries again."""
    return is_transient_status(http_status(value))


def qualified_names(kind: type) -> list[str]:
    """Return the name of a class in its module, and then in each parent package that exports it."""
    module = str(kind.__module__)
    names = [f"{module}.{kind.__qualname__}"]
    while module := module.rpartition(".")[0]:
        # `getattr` of the name could make a lazy package import something.
        if getattr(sys.modules.get(module), "__dict__", {}).get(kind.__name__) is kind:
            names.append(f"{module}.{kind.__name__}")
    return names


def _find_row(error: BaseException, *tables: Mapping[str, _Row]) -> _Row | None:
    """Return the row of the nearest class of an error. For one class, the first table wins."""
    classes = map(qualified_names, type(error).__mro__)
    return next((table[name] for names in classes for table in tables for name in names if name in table), None)


def _judge(error: BaseException, groups: Sequence[BaseException] = ()) -> Meaning:
    """Return what an error and its sources say together. A member of one of the enclosing `groups` may be raised from it."""
    if _has_mistake(error):
        return Meaning.BAD_REQUEST
    meanings = [_meaning_of(link, groups) for link in _chain_of(error) if not _is_among(link, groups)]
    for meaning in (Meaning.BAD_REQUEST, *_SYMPTOMS):
        if meaning in meanings:
            return meaning
    return Meaning.OUTAGE if meanings[-1:] == [Meaning.WRAPPER] else Meaning.UNKNOWN


def _meaning_of(error: BaseException, groups: Sequence[BaseException]) -> Meaning:
    if isinstance(error, BaseExceptionGroup):  # each member must be an outage error
        members = [_judge(member, [*groups, error]) for member in error.exceptions]
        return min(members, key=(Meaning.BAD_REQUEST, Meaning.UNKNOWN, *_SYMPTOMS).index)
    rule = _find_row(error, dict.fromkeys(_declared, declared_by_user), OUTAGE_TABLE) or Meaning.UNKNOWN
    try:
        return rule if isinstance(rule, Meaning) else rule(error)
    except Exception:  # noqa: BLE001  # the attributes of an error may be missing, or properties that fail
        return Meaning.UNKNOWN


def _has_mistake(error: BaseException) -> bool:
    """Tell whether an error is, wraps or has replaced a programming error."""
    found = [error]
    for outer in found:  # the list grows during the loop
        found += [inner for inner in _unhandled_in(outer) if not _is_among(inner, found)]
    return any(map(_is_mistake, found))


def _is_mistake(error: BaseException) -> bool:
    return type(error) in (*MISTAKES, SyntaxError) or isinstance(error, ImportError | NameError)


def _unhandled_in(error: BaseException) -> Iterator[BaseException]:
    """Yield the errors that this one wraps or has replaced, except those that correct code expects."""
    if isinstance(error, BaseExceptionGroup):
        yield from error.exceptions
    wrapped = [inner for inner in (_source_of(error), *error.args) if isinstance(inner, BaseException)]
    yield from (inner for inner in wrapped if not (isinstance(inner, _PARSE_ERRORS) and _stays_in_library(inner)))
    context = error.__context__
    if context is None or _is_among(context, wrapped):
        return
    if isinstance(context, (*_MISSES, TypeError)) and _stays_in_library(context):
        return
    # The code of an `except` or `finally` block has failed. If that is a `raise` of the program, it may be a helper that wraps.
    raised_at = _raise_statement(error)
    may_wrap = error.__traceback__ is None or (raised_at is not None and SourceLine.of(raised_at.tb_frame).is_own)
    is_miss = isinstance(context, _MISSES) and (bool(wrapped) or not may_wrap)
    if not (is_miss and _is_expected(context, error)):
        yield context


def _is_expected(miss: BaseException, error: BaseException) -> bool:
    """Tell whether code has raised a miss on purpose, or was recovering from it when `error` occurred.

    Cleanup is not recovery: the miss would have passed through `finally`, `with`, or an `except` block that raises it again.
    """
    if (entry := miss.__traceback__) is None or _raise_statement(miss) is not None:
        return True
    line = dict(walk_tb(error.__traceback__)).get(entry.tb_frame, entry.tb_frame.f_lineno) or 0
    return any(
        spans(handler, line) and ast.unparse(handler.body[-1]) not in ("raise", f"raise {handler.name}")
        for block in statements_in(entry.tb_frame.f_code.co_filename, ast.Try, ast.TryStar)
        if any(spans(statement, entry.tb_lineno) for statement in block.body)
        for handler in block.handlers
    )


def _stays_in_library(error: BaseException) -> bool:
    """Tell whether a library has both raised and caught an error."""
    lines = lines_of(error)
    return bool(lines) and not any(line.is_own for line in lines)


def _is_among(error: BaseException, errors: Sequence[BaseException]) -> bool:
    return any(error is other for other in errors)


def _chain_of(error: BaseException) -> list[BaseException]:
    """Return an error and those that it was raised from, the innermost last."""
    chain = [error]
    while (source := _source_of(chain[-1])) is not None and not _is_among(source, chain):
        chain.append(source)
    return chain


def _source_of(error: BaseException) -> BaseException | None:
    """Return the error that this one stands for: that of `raise ... from`, or of the `except` block with its `raise`.

    Other errors in such a block have a context too. But they are bugs of the recovery code, such as a failed import.
    """
    kept = vars(error).get(_find_row(error, SOURCE_ATTRIBUTES) or "")
    if error.__cause__ is None and isinstance(kept, BaseException):
        return kept
    context, raised_at = error.__context__, _raise_statement(error)
    if error.__cause__ is not None or context is None or context.__traceback__ is None or raised_at is None:
        return error.__cause__
    return context if context.__traceback__.tb_frame is raised_at.tb_frame else None


def _raise_statement(error: BaseException) -> TracebackType | None:
    """Return where a `raise` statement has raised an error; None if the interpreter or C code has."""
    entry = error.__traceback__
    while entry is not None and entry.tb_next is not None:
        entry = entry.tb_next
    return entry if entry is not None and entry.tb_frame.f_code.co_code[entry.tb_lasti] == _RAISE else None
