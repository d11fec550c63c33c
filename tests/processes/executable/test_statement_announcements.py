"""How the tracer announces SQLite statements."""

import sqlite3
from unittest.mock import Mock

import pytest

from simharness.processes.tracer.guest.guest_statements import split_script
from simharness.processes.tracer.statements import Statements


def test_the_statement_after_an_abandoned_one_is_announced() -> None:
    """A signal handler may raise while a thread sleeps before its statement."""
    statements = Statements(Mock())
    statements.is_watched = True
    thread = Mock(time_stopped_for=None)
    for now_ns, text in enumerate(("delete from jobs", "rollback")):
        statement = Mock(connection=1, text=text)
        statements.begin_turn(Mock(now_ns=now_ns, watches_statements=True))
        assert statements.wait_ns(thread, statement) > 0
        assert statements.of_turn is statement
    assert statements.wait_ns(thread, statement) == 0


@pytest.mark.parametrize(
    "parts",
    [
        [""],
        ["DELETE FROM a;", "DELETE FROM b"],
        ["UPDATE [a;] SET x = ';' /* ; */;", "DELETE FROM b; -- done;\n"],
        ["CREATE TRIGGER t DELETE ON a BEGIN DELETE FROM b; END;", "DELETE FROM a"],
        ["DELETE FROM a;", "/* both */ begin; DELETE FROM b; DELETE FROM c; end;", "BEGIN; DELETE FROM d; SELECT 1"],
        ["SAVEPOINT x; SAVEPOINT y; RELEASE y; ROLLBACK TO x; DELETE FROM a; RELEASE x;", "DELETE FROM b"],
        ["COMMIT;", "DELETE FROM a"],
        ["DELETE FROM a; DELETE FROM b; \0"],
    ],
)
def test_a_script_is_split_into_its_atomic_parts(parts: list[str]) -> None:
    assert split_script("".join(parts), sqlite3, sqlite3.Cursor.execute) == parts
