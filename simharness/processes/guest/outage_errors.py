"""Distinguish errors that an outage causes, such as a lost connection, from errors that show a bug.

An injected fault can excuse only an outage error, so a wrong "yes" here hides a bug. Terms:

- An error's *source* is the error that it wraps, as in `raise ... from source`.
- A *mistake* is a programming error, such as a `NameError`.
- A *miss* is an error that correct code catches in order to try something else, such as the
  `KeyError` of a cache lookup. It is ignored if the code was recovering from it.

An error is an outage error if `outage_table.py` lists it or one of its sources as such, and none of
them is a bad request or a mistake. We never guess from the name of an unlisted class:
`httpx.TransportError`, for example, also covers a malformed URL. A message counts only if the table has it.

Some examples, with a `query()` that raises `ConnectionError`:

    except ConnectionError as e: raise AppError from e   outage: the source is listed
    except KeyError: query()                             outage: recovery from a cache miss
    finally: query(), while a NameError propagates       bug: the outage has hidden a mistake

Two searches implement this. `_source_chain` looks for an outage, and follows only deliberate
wrapping. `_has_mistake` looks for a bug, and also follows errors that were replaced by accident.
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
    classify_unlisted,
    declared_by_user,
    is_transient_status,
)
from simharness.processes.guest.outage_table import grpc_status as grpc_status  # noqa: PLC0414  # exported
from simharness.processes.guest.outage_table import http_status as http_status  # noqa: PLC0414  # exported
from simharness.processes.shared.frames import SourceLine, lines_of
from simharness.processes.shared.program_events import Symptom
from simharness.processes.shared.service_events import MISTAKES
from simharness.support.syntax import spans, statements_in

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
declared_outage_errors: Final[list[str]] = []
"""The setting `outage_errors`: names of classes, and declarations of exits."""


def declare_outage_errors(names: Sequence[str]) -> None:
    """Apply the setting `outage_errors` to this process."""
    declared_outage_errors[:] = names


def is_outage_error(error: BaseException) -> bool:
    """Tell whether an error or one of its sources shows an unavailable peer, network or disk, or a killed child process."""
    return _classify_chain(error) in _SYMPTOMS


def symptom_of(error: BaseException) -> Symptom | None:
    """Return which kind of outage error this is; None for other errors."""
    return _SYMPTOMS.get(_classify_chain(error))


def unknown_class(error: BaseException) -> str:
    """Return the entry of `outage_errors` that would make this an outage error; an empty string if there is none to suggest."""
    if _classify_chain(error) is not Meaning.UNKNOWN:
        return ""
    # Prefer the innermost class, which is the most specific. A standard class such as `RuntimeError` would excuse too much.
    for link in reversed(_source_chain(error)):
        name = qualified_names(type(link))[0]
        if name.partition(".")[0] not in sys.stdlib_module_names:
            return name
    return ""


def is_refusal(error: BaseException, *, ends_process: bool) -> bool:
    """Tell whether an error can be the right reaction to a corrupted file, and is not a crash.

    That is an error that the program raises itself. A request may also fail with a library's error.
    """
    if isinstance(error, AssertionError):
        return False
    raised_at = _raise_statement(error)
    if raised_at is not None and SourceLine.of(raised_at.tb_frame).is_own:
        return True
    return not ends_process and not _has_mistake(error)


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
    """Return the table entry for the first listed class in an error's MRO. Earlier tables take precedence."""
    for kind in type(error).__mro__:
        names = qualified_names(kind)
        for table in tables:
            for name in names:
                if name in table:
                    return table[name]
    return None


def _classify_chain(error: BaseException, groups: Sequence[BaseException] = ()) -> Meaning:
    """Classify an error together with its sources.

    `groups` are the exception groups that contain the error. They are skipped as sources, because a
    member that was raised from its own group would cause endless recursion.
    """
    if _has_mistake(error):
        return Meaning.BAD_REQUEST
    meanings = [_classify_error(link, groups) for link in _source_chain(error) if not _is_among(link, groups)]
    for meaning in (Meaning.BAD_REQUEST, *_SYMPTOMS):
        if meaning in meanings:
            return meaning
    if meanings and meanings[-1] is Meaning.WRAPPER:  # a wrapper without a source
        return Meaning.OUTAGE
    return Meaning.UNKNOWN


def _classify_error(error: BaseException, groups: Sequence[BaseException]) -> Meaning:
    """Classify a single error, ignoring its sources."""
    if isinstance(error, BaseExceptionGroup):  # each member must be an outage error
        members = [_classify_chain(member, [*groups, error]) for member in error.exceptions]
        least_excusable_first = (Meaning.BAD_REQUEST, Meaning.UNKNOWN, *_SYMPTOMS)
        return min(members, key=least_excusable_first.index)
    rule = _find_row(error, dict.fromkeys(declared_outage_errors, declared_by_user), OUTAGE_TABLE) or classify_unlisted
    try:
        return rule if isinstance(rule, Meaning) else rule(error)
    except Exception:  # noqa: BLE001  # the attributes of an error may be missing, or properties that fail
        return Meaning.UNKNOWN


def _has_mistake(error: BaseException) -> bool:
    """Tell whether an error is, wraps or has replaced a programming error."""
    return bool(mistakes_in(error))


def mistakes_in(error: BaseException) -> list[BaseException]:
    """Return the programming errors among an error and the errors that it wraps or has replaced."""
    related_errors = [error]
    for outer in related_errors:  # the list grows during the loop
        related_errors += [inner for inner in _underlying_errors(outer) if not _is_among(inner, related_errors)]
    return [related for related in related_errors if _is_mistake(related)]


def _is_mistake(error: BaseException) -> bool:
    return type(error) in (*MISTAKES, SyntaxError) or isinstance(error, ImportError | NameError)


def _underlying_errors(error: BaseException) -> Iterator[BaseException]:
    """Yield the errors that this one wraps or has replaced, except those that correct code expects."""
    if isinstance(error, BaseExceptionGroup):
        yield from error.exceptions
    wrapped = [inner for inner in (_source_of(error), *error.args) if isinstance(inner, BaseException)]
    for inner in wrapped:
        may_be_truncated_reply = isinstance(inner, _PARSE_ERRORS) and _stays_in_library(inner)
        if not may_be_truncated_reply:
            yield inner
    context = error.__context__
    if context is None or _is_among(context, wrapped):
        return
    if not _is_harmless_context(context, error, wraps_another=bool(wrapped)):
        yield context


def _is_harmless_context(context: BaseException, error: BaseException, *, wraps_another: bool) -> bool:
    """Return whether `context`, which was being handled when `error` arose, is part of normal control flow.

    `wraps_another` says that `error` is known to wrap some error other than `context`.
    """
    if isinstance(context, (*_MISSES, TypeError)) and _stays_in_library(context):
        return True
    if not isinstance(context, _MISSES):
        return False
    # `error` arose in an `except` or `finally` block for `context`. If the program raised it
    # explicitly, it may come from a helper that wraps `context`, rather than from a recovery attempt.
    raised_at = _raise_statement(error)
    may_wrap = error.__traceback__ is None or (raised_at is not None and SourceLine.of(raised_at.tb_frame).is_own)
    if may_wrap and not wraps_another:
        return False
    return _is_expected(context, error)


def _is_expected(miss: BaseException, error: BaseException) -> bool:
    """Tell whether code has raised a miss on purpose, or was recovering from it when `error` occurred.

    Cleanup is not recovery: the miss would have passed through `finally`, `with`, or an `except` block that raises it again.
    """
    caught_at = miss.__traceback__
    if caught_at is None or _raise_statement(miss) is not None:
        return True
    frame = caught_at.tb_frame
    error_line = dict(walk_tb(error.__traceback__)).get(frame, frame.f_lineno) or 0
    for block in statements_in(frame.f_code.co_filename, ast.Try, ast.TryStar):
        if not any(spans(statement, caught_at.tb_lineno) for statement in block.body):
            continue
        if any(spans(handler, error_line) and not reraises(handler) for handler in block.handlers):
            return True
    return False


def reraises(handler: ast.ExceptHandler) -> bool:
    """Tell whether an `except` block ends by raising its error again."""
    return ast.unparse(handler.body[-1]) in ("raise", f"raise {handler.name}")


def _stays_in_library(error: BaseException) -> bool:
    """Tell whether a library has both raised and caught an error."""
    lines = lines_of(error)
    return bool(lines) and not any(line.is_own for line in lines)


def _is_among(error: BaseException, errors: Sequence[BaseException]) -> bool:
    return any(error is other for other in errors)


def _source_chain(error: BaseException) -> list[BaseException]:
    """Return an error followed by its sources, the innermost last."""
    chain = [error]
    while (source := _source_of(chain[-1])) is not None and not _is_among(source, chain):
        chain.append(source)
    return chain


def _source_of(error: BaseException) -> BaseException | None:
    """Return the error that `error` wraps, or None.

    `__context__` counts only if the function that caught it has raised `error` explicitly. Any other
    error in an `except` block is a failure of the recovery code, such as a failed import.
    """
    if error.__cause__ is not None:
        return error.__cause__
    if (attribute := _find_row(error, SOURCE_ATTRIBUTES)) is not None:
        stored_source = vars(error).get(attribute)
        if isinstance(stored_source, BaseException):
            return stored_source
    context = error.__context__
    raised_at = _raise_statement(error)
    if context is None or context.__traceback__ is None or raised_at is None:
        return None
    return context if context.__traceback__.tb_frame is raised_at.tb_frame else None


def _raise_statement(error: BaseException) -> TracebackType | None:
    """Return where a `raise` statement has raised an error; None if the interpreter or C code has."""
    entry = error.__traceback__
    while entry is not None and entry.tb_next is not None:
        entry = entry.tb_next
    return entry if entry is not None and entry.tb_frame.f_code.co_code[entry.tb_lasti] == _RAISE else None
