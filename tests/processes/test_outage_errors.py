"""Which errors an outage can cause (ruling SV4)."""

import errno
import json
import pickle
import socket
import sqlite3
from urllib.error import HTTPError

import pytest

from simharness.processes.python.outage_errors import is_outage_error


class DatabaseError(Exception):
    """The classes of a driver, as PEP 249 names them."""

    sqlstate = None


class OperationalError(DatabaseError):
    pass


class IntegrityError(DatabaseError):
    pass


class ConnectorError(Exception):
    pass


class PoolTimeoutError(Exception):
    pass


def with_state(kind, sqlstate):
    error = kind()
    error.sqlstate = sqlstate
    return error


def caused(error, cause):
    error.__cause__ = cause
    return error


def caught(function, *args):
    with pytest.raises(Exception) as raised:  # noqa: PT011  # any error is wanted
        function(*args)
    return raised.value


def throw(error):
    raise error


def translates():
    try:
        raise ConnectionResetError  # as a client would
    except OSError:
        raise RuntimeError("the database is down")  # noqa: B904  # users omit `from`


def recovers(recovery, *args):
    try:
        throw(ConnectionResetError())
    except OSError:
        recovery(*args)


def wrong_column():
    with pytest.raises(sqlite3.OperationalError) as raised:
        sqlite3.connect(":memory:").execute("select missing")
    return raised.value


OUTAGES = {
    "refused": ConnectionRefusedError,
    "unreachable": lambda: OSError(errno.EHOSTUNREACH, ""),
    "full disk": lambda: OSError(errno.ENOSPC, ""),
    "lookup": socket.gaierror,
    "class of a client": PoolTimeoutError,
    "503": lambda: HTTPError("", 503, "", None, None),
    "closed by the peer": lambda: caught(throw, EOFError()),
    "lost by a driver": OperationalError,
    "shutdown of PostgreSQL": lambda: with_state(OperationalError, "57P01"),
    "lost by MySQL": lambda: OperationalError(2013, ""),
    "wrapped": lambda: caused(ConnectorError(), OperationalError()),
    "translated": lambda: caught(translates),
}
BUGS = {
    "plain": RuntimeError,
    "missing file": lambda: OSError(errno.ENOENT, ""),
    "404": lambda: HTTPError("", 404, "", None, None),
    "torn pickle": lambda: caught(pickle.loads, b""),
    "torn JSON": lambda: caught(json.loads, "{"),
    "duplicate key": IntegrityError,
    "serialization": lambda: with_state(OperationalError, "40001"),
    "column of SQLite": wrong_column,
    "column of MySQL": lambda: OperationalError(1054, ""),
    "wrapped column": lambda: caused(OperationalError(), wrong_column()),
    "wrapped duplicate": lambda: caused(ConnectorError(), IntegrityError()),
    "wrapped mistake": lambda: caused(ConnectionError(), caught(throw, KeyError())),
    "mistake from an outage": lambda: caused(TypeError(), ConnectionError()),
    "import in recovery code": lambda: caught(recovers, __import__, "a_module_that_does_not_exist"),
    "error in recovery code": lambda: caught(recovers, throw, RuntimeError()),
}


@pytest.mark.parametrize("name", [*OUTAGES, *BUGS])
def test_an_error_is_judged_by_its_class_its_code_and_its_source(name: str) -> None:
    assert is_outage_error((OUTAGES | BUGS)[name]()) is (name in OUTAGES)
