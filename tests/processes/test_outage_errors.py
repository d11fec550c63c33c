"""Which errors an outage can cause (ruling SV4)."""

import errno
import json
import pickle
import socket
import sqlite3
from contextlib import closing
from urllib.error import HTTPError

import pytest

from simharness.model.mutations import ClockOffset, DiskFull, GiveCommand, PeerPause
from simharness.model.program_events import Symptom
from simharness.processes.host.outages import Outages
from simharness.processes.python.outage_errors import is_disk_error, is_outage_error
from tests.services.apps import cases
from tests.services.test_runs import scenario_of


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


for _kind in (DatabaseError, OperationalError, IntegrityError, ConnectorError, PoolTimeoutError):
    _kind.__module__ = "pytest"  # any installed package


class IncompleteOrderError(Exception):
    """The program's own class."""


class PaymentsDownError(ConnectionError):
    pass


class LedgerError(Exception):
    status_code = 500


class UpstreamError(Exception):
    def __init__(self, status):
        self.status = status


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
    with closing(sqlite3.connect(":memory:")) as database, pytest.raises(sqlite3.OperationalError) as raised:
        database.execute("select missing")
    return raised.value


OUTAGES = {
    "refused": ConnectionRefusedError,
    "unreachable": lambda: OSError(errno.EHOSTUNREACH, ""),
    "full disk": lambda: OSError(errno.ENOSPC, ""),
    "full disk of PostgreSQL": lambda: caused(ConnectorError(), with_state(OperationalError, "53100")),
    "lookup": socket.gaierror,
    "class of a client": PoolTimeoutError,
    "own class with a real base": PaymentsDownError,
    "503": lambda: HTTPError("", 503, "", None, None),
    "closed by the peer": lambda: caught(throw, EOFError()),
    "lost by a driver": OperationalError,
    "shutdown of PostgreSQL": lambda: with_state(OperationalError, "57P01"),
    "lost by MySQL": lambda: OperationalError(2013, ""),
    "wrapped": lambda: caused(ConnectorError(), OperationalError()),
    "503 of an own client": lambda: UpstreamError(503),
    "from a group": lambda: caused(RuntimeError(), ExceptionGroup("", [TimeoutError()])),
    "translated": lambda: caught(translates),
}
BUGS = {
    "plain": RuntimeError,
    "own status": LedgerError,
    "from a group with a bug": lambda: caused(RuntimeError(), ExceptionGroup("", [TimeoutError(), KeyError()])),
    "missing file": lambda: OSError(errno.ENOENT, ""),
    "own class": IncompleteOrderError,
    "own class of a script": type("InvalidTransportMode", (Exception,), {"__module__": "__main__"}),
    "own class like a driver's": type("DatabaseError", (Exception,), {"__module__": __name__}),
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


def test_the_errors_of_a_disk_are_told_from_other_outages() -> None:
    assert [name for name, make in OUTAGES.items() if is_disk_error(make())] == ["full disk", "full disk of PostgreSQL"]


@pytest.mark.parametrize(
    ("fault", "excused"),
    [
        (ClockOffset(at_ns=0, peer="api", offset_ns=1), [Symptom.OUTAGE_ERROR]),
        (PeerPause(at_ns=0, peer="api", duration_ns=1), [Symptom.OUTAGE_ERROR, Symptom.EXIT_STATUS]),
        (DiskFull(at_ns=0, peer="api", duration_ns=1), list(Symptom)),
        (GiveCommand(at_ns=0, peer="api", call="put"), []),
    ],
)
def test_a_fault_excuses_only_what_it_can_cause(fault, excused: list[Symptom]) -> None:
    outages = Outages(scenario_of(cases.sends_one_request))
    events = {symptom: outages.judge("api", {"symptom": symptom.value}, [fault], 1) for symptom in Symptom}
    assert [symptom for symptom, event in events.items() if "excuse" in event] == excused
