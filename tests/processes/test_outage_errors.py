"""Which errors an outage can cause."""

import errno
import gzip
import json
import multiprocessing
import pickle
import socket
import sqlite3
from contextlib import ExitStack, closing
from io import BytesIO
from urllib.error import HTTPError, URLError

import pytest

from simharness.processes.guest.outage_errors import (
    declare_outage_errors,
    is_outage_error,
    mistakes_in,
    symptom_of,
    unknown_class,
)
from simharness.processes.outages import Outages
from simharness.processes.shared.program_events import Symptom
from simharness.simulator.scenario.faults.command import GiveCommand
from simharness.simulator.scenario.faults.disks import DiskFull
from simharness.simulator.scenario.faults.peers import ClockOffset, PeerPause
from tests.services.apps import cases
from tests.services.test_runs import scenario_of


class Error(Exception):
    """Stand-ins for the classes of psycopg. `tests/processes/outages/` has the real ones."""

    sqlstate = None


class OperationalError(Error):
    pass


class IntegrityError(Error):
    pass


class ConnectorError(Exception):
    pass


class PoolTimeoutError(Exception):
    pass


for _kind in (Error, OperationalError, IntegrityError, ConnectorError, PoolTimeoutError):
    _kind.__module__ = "psycopg"
MySQLError = type("OperationalError", (Exception,), {"__module__": "pymysql"})
KombuError = type("OperationalError", (Exception,), {"__module__": "kombu.exceptions"})

LIBRARY = """
def wraps(error):
    try:
        raise error
    except Exception:
        raise ConnectionError
"""
library = {}
exec(compile(LIBRARY, pytest.__file__, "exec"), library)  # noqa: S102  # as part of an installed package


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


def handles(error, handler, *args):
    try:
        throw(error)
    except type(error):
        handler(*args)


def loses_connection():
    library["wraps"](OSError())


def falls_back(cache):
    try:
        return cache["key"]
    except KeyError:
        return loses_connection()


def releases(lookup, *args):
    try:
        lookup(*args)
    finally:
        loses_connection()


def rolls_back(row):
    try:
        return row["key"]
    except Exception:
        loses_connection()
        raise


def exits(row):
    with ExitStack() as stack:
        stack.callback(loses_connection)
        return row.key


def member_from_group():
    member = TimeoutError()
    return caused(member, ExceptionGroup("", [member]))


def reads_closed_pipe():
    reader, writer = multiprocessing.Pipe()
    writer.close()
    with reader:
        reader.recv()


def wrong_column():
    with closing(sqlite3.connect(":memory:")) as database, pytest.raises(sqlite3.OperationalError) as raised:
        database.execute("select missing")
    return raised.value


def http_error(status):
    with closing(HTTPError("", status, "", None, BytesIO())) as error:  # Python 3.14 warns if it stays open
        return error


OUTAGES = {
    "refused": ConnectionRefusedError,
    "unreachable": lambda: OSError(errno.EHOSTUNREACH, ""),
    "full disk": lambda: OSError(errno.ENOSPC, ""),
    "full disk of PostgreSQL": lambda: caused(ConnectorError(), with_state(OperationalError, "53100")),
    "lookup": socket.gaierror,
    "wrapper alone": KombuError,
    "source in an attribute": lambda: URLError(TimeoutError()),
    "reply that is cut off": lambda: caught(library["wraps"], ValueError()),
    "after a cache miss": lambda: caught(handles, KeyError(), library["wraps"], OSError()),
    "after a failed lookup": lambda: caught(falls_back, {}),
    "cleanup after a fallback": lambda: caught(releases, falls_back, {}),
    "cleanup after a validation": lambda: caught(releases, throw, ValueError()),
    "member that is raised from its group": member_from_group,
    "own class with a real base": PaymentsDownError,
    "503": lambda: http_error(503),
    "closed by the peer": lambda: caught(reads_closed_pipe),
    "lost by a driver": OperationalError,
    "shutdown of PostgreSQL": lambda: with_state(OperationalError, "57P01"),
    "lost by MySQL": lambda: MySQLError(2013, ""),
    "wrapped": lambda: caused(ConnectorError(), OperationalError()),
    "from a group": lambda: caused(RuntimeError(), ExceptionGroup("", [TimeoutError()])),
    "translated": lambda: caught(translates),
}
BUGS = {
    "plain": RuntimeError,
    "unknown class of a client": PoolTimeoutError,
    "503 of an unknown client": lambda: UpstreamError(503),
    "torn gzip": lambda: caught(gzip.decompress, gzip.compress(b"data")[:-9]),
    "wrapper of an unknown error": lambda: caused(KombuError(), RuntimeError()),
    "wrapped mistake of a library": lambda: caught(library["wraps"], UnboundLocalError()),
    "mistake between outages": lambda: caused(ConnectionError(), caused(TypeError(), TimeoutError())),
    "mistake as an argument": lambda: ConnectionError(AttributeError()),
    "mistake in a wrapped group": lambda: caused(ConnectionError(), ExceptionGroup("", [TimeoutError(), NameError()])),
    "mistake that a helper wraps": lambda: caught(handles, KeyError(), throw, ConnectionError()),
    "mistake before a failed rollback": lambda: caught(handles, TypeError(), library["wraps"], OSError()),
    "mistake before finally": lambda: caught(releases, {}.pop, "key"),
    "mistake that would be raised again": lambda: caught(rolls_back, {}),
    "mistake in a with block": lambda: caught(exits, None),
    "own status": LedgerError,
    "from a group with a bug": lambda: caused(RuntimeError(), ExceptionGroup("", [TimeoutError(), KeyError()])),
    "missing file": lambda: OSError(errno.ENOENT, ""),
    "own class": IncompleteOrderError,
    "own class of a script": type("InvalidTransportMode", (Exception,), {"__module__": "__main__"}),
    "own class like a driver's": type("DatabaseError", (Exception,), {"__module__": __name__}),
    "404": lambda: http_error(404),
    "torn pickle": lambda: caught(pickle.loads, b""),
    "torn JSON": lambda: caught(json.loads, "{"),
    "duplicate key": IntegrityError,
    "serialization": lambda: with_state(OperationalError, "40001"),
    "column of SQLite": wrong_column,
    "column of MySQL": lambda: MySQLError(1054, ""),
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


def test_a_declared_class_excuses_no_bad_request_and_no_mistake() -> None:
    declare_outage_errors([unknown_class(caused(ConnectorError(), UpstreamError(503))), "builtins.KeyError"])
    try:
        assert is_outage_error(UpstreamError(503))
        others = [UpstreamError(404), ConnectorError(), caused(UpstreamError(503), NameError()), KeyError()]
        assert not any(map(is_outage_error, others))
    finally:
        declare_outage_errors([])


@pytest.mark.parametrize("name", ["plain", "torn JSON", "serialization", "wrapped mistake"])
def test_no_class_is_suggested_for_a_known_bug(name: str) -> None:
    assert unknown_class(BUGS[name]()) == ""


def test_an_exit_for_a_mistake_of_a_library_is_a_bug() -> None:
    assert mistakes_in(caught(library["wraps"], UnboundLocalError()).__context__)
    assert not mistakes_in(caught(library["wraps"], RuntimeError()).__context__)


def test_the_errors_of_a_disk_are_told_from_other_outages() -> None:
    assert [name for name, make in OUTAGES.items() if symptom_of(make()) == "disk error"] == [
        "full disk",
        "full disk of PostgreSQL",
    ]


@pytest.mark.parametrize(
    ("fault", "excused"),
    [
        (ClockOffset(at_ns=0, peer="api", offset_ns=1), [Symptom.OUTAGE_ERROR]),
        (PeerPause(at_ns=0, peer="api", duration_ns=1), [Symptom.OUTAGE_ERROR, Symptom.EXIT_STATUS]),
        (DiskFull(at_ns=0, peer="api", duration_ns=1), [Symptom.OUTAGE_ERROR, Symptom.DISK_ERROR, Symptom.EXIT_STATUS]),
        (GiveCommand(at_ns=0, peer="api", call="put"), []),
    ],
)
def test_a_fault_excuses_only_what_it_can_cause(fault, excused: list[Symptom]) -> None:
    outages = Outages(scenario_of(cases.sends_one_request))
    events = {symptom: outages.judge("api", {"symptom": symptom.value}, [fault], 1) for symptom in Symptom}
    assert [symptom for symptom, event in events.items() if "excuse" in event] == excused
