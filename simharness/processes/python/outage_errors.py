"""Tells the errors that an outage causes, such as a lost connection, from those that show a bug (ruling SV4).

It imports no client. It reads what clients have in common: error codes, and the words in the names of their classes.
"""

import errno
import re
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress
from dis import opmap
from http import HTTPStatus
from types import TracebackType
from typing import Final

from simharness.model.service_test import MISTAKES
from simharness.processes.python.frames import CodeOrigin, SourceLine, lines_of

_DISK_ERRNOS: Final = (errno.ENOSPC, errno.EIO)
_ERRNOS: Final = (
    *(errno.ENETDOWN, errno.ENETUNREACH, errno.ENETRESET, errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ENOTCONN),
    errno.EADDRINUSE,  # the port of the last process
    *_DISK_ERRNOS,
)
_CLASS_NAME: Final = re.compile(
    r"Connect(?!or)|Disconnect|Timeout|TimedOut|Deadline|Unavailable|Unreachable|Network|Transport|Incomplete|SSLEOF|ClusterDown"
)
"""Such as `redis.ConnectionError`, `httpx.TransportError` or `psycopg_pool.PoolTimeout`. A `Connector` wraps any error."""
_HTTP_STATUSES: Final = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)
"""The two errors of a client after which the same request may succeed."""
_GRPC_STATUSES: Final = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED")
_DB_API_BASES: Final = ("DatabaseError", "InterfaceError")
_DB_API_OUTAGES: Final = ("OperationalError", *_DB_API_BASES)
"""The classes of PEP 249 that drivers raise for a lost connection."""
_SQLSTATES: Final = ("08", "53", "57", "58", "25P03", "25006", "55P03")
"""Connection, resources, shutdown or cancellation, I/O; an idle transaction's timeout, a read-only standby, a lock's timeout."""
_DISK_SQLSTATES: Final = ("53100", "58030")
"""A full disk, and an I/O error."""
_DISK_SQLITE_CODES: Final = ("SQLITE_IOERR", "SQLITE_FULL")
_SQLITE_CODES: Final = ("SQLITE_BUSY", "SQLITE_LOCKED", *_DISK_SQLITE_CODES)
_MYSQL_CODES: Final = (1040, 1053, 1205, 2002, 2003, 2006, 2013)
"""Too many connections, shutdown, a lock's timeout; a connection that is refused or lost."""
_RAISE: Final = opmap["RAISE_VARARGS"]


def is_outage_error(error: BaseException) -> bool:
    """Tell whether an error, or one that it was raised from, says that a peer, the network or the disk was not available."""
    chain = _chain_of(error)
    if type(error) in MISTAKES or any(map(_is_own_mistake, chain)):
        return False
    try:
        return _says_outage(chain)
    except Exception:  # noqa: BLE001  # the attributes of an error may be properties that fail
        return False


def is_disk_error(error: BaseException) -> bool:
    """Tell whether an outage error, or one that it was raised from, says that a disk is full or fails."""
    with suppress(Exception):  # the attributes of an error may be properties that fail
        return any(
            (isinstance(link, OSError) and link.errno in _DISK_ERRNOS)
            or _sqlstate(link) in _DISK_SQLSTATES
            or getattr(link, "sqlite_errorname", "").startswith(_DISK_SQLITE_CODES)
            for link in _chain_of(error)
        )
    return False


def _chain_of(error: BaseException) -> list[BaseException]:
    """Return an error and those that it was raised from, the innermost last."""
    chain = [error]
    while (source := _source_of(chain[-1])) is not None and all(source is not known for known in chain):
        chain.append(source)
    return chain


def _library_class_names(error: BaseException) -> list[str]:
    """Return the names of an error's class and bases, without the program's own. `IncompleteOrderError` is no outage."""
    return [kind.__name__ for kind in type(error).__mro__ if _is_from_library(kind)]


def _is_from_library(kind: type) -> bool:
    package = kind.__module__.partition(".")[0]
    if package == "__main__":  # the entry of the program, even if the simulator has loaded it
        return False
    # A class of C code may name a module that does not exist, or one without a file.
    for name in (kind.__module__, package):
        if file := getattr(sys.modules.get(name), "__file__", None):
            return not SourceLine(file, 0, "").is_own
    return package in sys.stdlib_module_names


def is_exit_after_bug(error: BaseException | None) -> bool:
    """Tell whether a process exits for an error of the project that no outage causes. `error` is the one that it is handling.

    Many a `main` catches every error, logs it and exits with 1. That must not excuse what would fail without the handler.
    The errors of libraries do not count: gunicorn raises one of its own when a worker cannot reach the database.
    """
    while isinstance(error, SystemExit):
        error = error.__context__
    if not isinstance(error, Exception):
        return False
    return any(line.origin is CodeOrigin.PROJECT for line in lines_of(error)) and not is_outage_error(error)


def _is_own_mistake(error: BaseException) -> bool:
    """Tell whether an error is a bug, whatever wraps it. A library may get a `ValueError` from a reply that is cut off."""
    is_own = any(line.is_own for line in lines_of(error)[-1:])
    return isinstance(error, ImportError) or (type(error) in MISTAKES and is_own)


def _says_outage(chain: Sequence[BaseException]) -> bool:
    # The driver's error is the innermost. SQLAlchemy and Django wrap it in a class of the same name, but without its code.
    for link in reversed(chain):
        if _has_code(link) or any(name in _DB_API_BASES for name in _library_class_names(link)):
            return _is_database_outage(link)
    return any(map(_is_outage, chain))


def _source_of(error: BaseException) -> BaseException | None:
    """Return the error that this one stands for: that of `raise ... from`, or of the `except` block with its `raise`.

    Other errors in such a block have a context too. But they are bugs of the recovery code, such as a failed import.
    """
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


def _is_outage(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_outage_error, error.exceptions))
    if http_status(error) >= HTTPStatus.BAD_REQUEST and not _has_fixed_status(error):
        return asks_for_retry(error)
    if name := grpc_status(error):
        return name in _GRPC_STATUSES
    raised_at = _raise_statement(error)
    if type(error) is EOFError:  # protocols raise it for a closed connection; the C code of `pickle` for a torn file
        return raised_at is not None
    if type(error) is OSError and error.errno is None:  # asyncio and anyio, if all addresses of a name have failed
        return raised_at is not None and not SourceLine.of(raised_at.tb_frame).is_own
    if isinstance(error, socket.gaierror) or (isinstance(error, OSError) and error.errno in _ERRNOS):
        return True
    return any(map(_CLASS_NAME.search, _library_class_names(error)))


def _has_fixed_status(error: BaseException) -> bool:
    """Tell whether a class of the project sets a status. Its server answers with that status; no other server has sent it."""
    own = [vars(kind) for kind in type(error).__mro__ if not _is_from_library(kind)]
    return any(isinstance(fields.get("status_code", fields.get("status")), int) for fields in own)


def _has_code(error: BaseException) -> bool:
    return bool(_sqlstate(error)) or hasattr(error, "sqlite_errorname")


def _sqlstate(error: BaseException) -> str:
    """Return the SQLSTATE of psycopg, asyncpg or pg8000; an empty text if the error does not come from a server."""
    fields = error.args[0] if error.args and isinstance(error.args[0], dict) else {}
    code = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or fields.get("C")
    return code if isinstance(code, str) else ""


def _is_database_outage(error: BaseException) -> bool:
    """Judge by the code if there is one. In SQLite and MySQL, an unknown column is an `OperationalError` too."""
    if name := getattr(error, "sqlite_errorname", ""):
        return name.startswith(_SQLITE_CODES)
    if error.args and isinstance(error.args[0], int):
        return error.args[0] in _MYSQL_CODES
    if code := _sqlstate(error):
        return code.startswith(_SQLSTATES)
    return type(error).__name__ in _DB_API_OUTAGES or "OperationalError" in _library_class_names(error)


def http_status(value: object) -> int:
    """Return the status of a response, or of an error of an HTTP client; 0 if it has none."""
    response = getattr(value, "response", value)
    status = getattr(response, "status_code", getattr(response, "status", None))
    return status if isinstance(status, int) else 0


def asks_for_retry(value: object) -> bool:
    """Tell whether a response, or an error of an HTTP client, has a status after which a client tries again."""
    status = http_status(value)
    return status >= HTTPStatus.INTERNAL_SERVER_ERROR or status in _HTTP_STATUSES


def grpc_status(error: BaseException) -> str:
    """Return the name of the status of an error of gRPC; an empty text for other errors."""
    code = getattr(error, "code", None)
    return getattr(code(), "name", "") if callable(code) else ""
