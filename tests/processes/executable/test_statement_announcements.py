"""How the tracer announces SQLite statements."""

from unittest.mock import Mock

from simharness.processes.tracer.statements import Statements


def test_the_statement_after_an_abandoned_one_is_announced() -> None:
    """A signal handler may raise while a thread sleeps before its statement."""
    statements = Statements(Mock())
    statements.is_watched = True
    thread = Mock(is_in_debugger=False)
    for now_ns, text in enumerate(("delete from jobs", "rollback")):
        statement = Mock(connection=1, text=text)
        statements.begin_turn(Mock(now_ns=now_ns, watches_statements=True))
        assert statements.wait_ns(thread, statement) > 0
        assert statements.of_turn is statement
    assert statements.wait_ns(thread, statement) == 0
