"""Finds the cause of a failed trial.

`trial_log.py` lists the trial's calls, and defines senders and what *differs*. `steps.py` chooses the calls that a report shows.

We name the plain cases of four anomalies. Any other trial gets a title that only says what is wrong, because a wrong
name is worse than none. So a rule needs the whole textbook pattern in statements that we can parse, and a failure
that fits this pattern. Triggers, joins, other stores and the application's own locks get no name.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from simharness.consistency.findings.steps import steps_of
from simharness.consistency.findings.trial_cause import Anomaly, Cause, Rank, best_steps
from simharness.consistency.findings.trial_log import Call, TrialLog, changed_columns, read_trial, table_name
from simharness.processes.protocols.packet_reading import requests_of
from simharness.search.failures import Failure
from simharness.simulator.engine.call_trace import CallTrace, read_messages
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.run import simulate
from simharness.support.errors import OperationalError
from simharness.support.run_context.debugging import debugging
from simharness.support.run_context.recording import from_recording

_DEADLOCK_ERRORS: Final = ("ERROR 40P01", "ERROR 1213")
"""The error codes of PostgreSQL and of MySQL."""

_MAX_STEPS: Final = 16


@debugging(None)  # a `breakpoint()` in the user's code must not stop the replay
def diagnose(failure: Failure, kinds: KindRegistry) -> Cause:
    """Return the cause of a failed trial. This replays `failure.recording`, and runs processes only without one."""

    def replay() -> TrialLog | None:
        calls = CallTrace()
        run = simulate(failure.scenario, kinds, call_trace=calls, limits=failure.limits, catch_abort=True)
        return read_trial(run.trace, requests_of(read_messages(calls.messages, failure.scenario)))

    try:
        log = from_recording(failure.recording, replay)
    except OperationalError:  # only the extra run was disturbed, so the failure is still valid
        log = None
    if log is None:
        return Cause(anomaly=None, title=failure.signature)
    return cause_of(log)


def cause_of(log: TrialLog) -> Cause:
    """Return the conflicting statements of a trial, under the name of their anomaly if that is plain."""
    if pattern := _find_pattern(log):
        steps = [step for step in steps_of(log, pattern.calls) if step.rank <= Rank.LOCK]
        return Cause(
            anomaly=pattern.anomaly,
            tables=pattern.tables,
            title=pattern.title,
            steps=best_steps(steps, _MAX_STEPS),
            usual_fix=pattern.usual_fix,
        )
    steps = [step for step in steps_of(log) if step.rank is not Rank.REST]
    tables = _differing_tables(log)
    return Cause(anomaly=None, tables=tables, title=_plain_title(log, tables), steps=best_steps(steps, _MAX_STEPS))


def _differing_tables(log: TrialLog) -> tuple[str, ...]:
    """Prefer the tables that a statement writes. Others, such as a response, often just follow from those."""
    tables = sorted({row.table for row in log.differences})
    written = {table for call in log.calls if call.sql for table in call.sql.written_tables}
    return tuple([table for table in tables if table_name(table) in written] or tables)


def _plain_title(log: TrialLog, tables: tuple[str, ...]) -> str:
    if log.found and log.found.answers and not log.found.has_wrong_state:  # a wrong state says more
        subject = log.found.answers.subject.capitalize()
    elif tables:
        subject = f"Unexpected state of {tables[0]}"
    elif log.errors:
        error_class, _, _ = log.errors[0].text.partition(":")
        _, _, class_name = error_class.rpartition(".")
        is_exception = class_name.isidentifier()  # and not an assertion such as `always("...") is false`
        subject = f"Unhandled {class_name}" if is_exception else error_class
    else:
        subject = f"Failure of {' and '.join(dict.fromkeys(log.request_names)) or 'a request'}"
    return f"{subject} {'in a race' if log.trial.is_race else 'after a fault'}"


class _Pattern(NamedTuple):
    """An anomaly, with the calls that form it."""

    anomaly: Anomaly
    title: str
    tables: tuple[str, ...]
    calls: Sequence[Call]
    usual_fix: str


def _find_pattern(log: TrialLog) -> _Pattern | None:
    """Return the first anomaly that the log plainly shows."""
    if log.trial.is_race:
        return _deadlock(log) or _lost_update(log) or _check_then_insert(log)
    return _partial_write(log)


def _deadlock(log: TrialLog) -> _Pattern | None:
    """Recognise a deadlock that the database reports, and after which the request fails."""
    for victim in log.calls:
        if not victim.reply.startswith(_DEADLOCK_ERRORS):
            continue
        request = log.http_requests.get(victim.sender)
        has_failed = bool(log.errors) or (request is not None and request.reply.startswith("5"))
        is_retried = any(call.sender == victim.sender and call.has_effect for call in log.calls_after(victim))
        if not has_failed or is_retried:
            continue
        own_tables = {call.table for call in log.calls if call.transaction == victim.transaction}
        rivals = [call for call in log.calls if call.table in own_tables and _waits_beside(call, victim)]
        waiting = [call for call in log.calls if call is victim or call in rivals]
        tables = tuple(sorted({call.table for call in waiting if call.table}))
        transactions = {call.transaction for call in waiting}
        writes = [call for call in log.calls if call.transaction in transactions and call.is_write]
        return _Pattern(
            Anomaly.DEADLOCK,
            title=f"Deadlock on {' and '.join(tables)}" if tables else "Deadlock",
            tables=tables,
            calls=[*waiting, *(write for write in writes if write.table in tables)],
            usual_fix="take locks in the same order in all transactions, or retry the transaction.",
        )
    return None


def _waits_beside(call: Call, victim: Call) -> bool:
    """Tell whether a statement that needs a lock is open at the same time as the victim of a deadlock."""
    overlaps = call.request.sent_at_ns < victim.at_ns and victim.request.sent_at_ns < call.at_ns
    return overlaps and call.is_sql and (call.is_write or call.is_locking)


def _lost_update(log: TrialLog) -> _Pattern | None:
    """Recognise a sender that reads a differing column, misses another sender's change, and overwrites it."""
    for row in log.differences:
        table = table_name(row.table)
        key = {name.lower(): value.strip('"') for name, value in row.key.items()}
        writes = [call for call in log.calls if call.has_effect and call.table == table and _can_match(call, key)]
        for column in changed_columns(row):
            changes = [call for call in writes if call.sql and column.lower() in call.sql.assigned_columns]
            if calls := _last_overwrite(log, column.lower(), changes):
                return _Pattern(
                    Anomaly.LOST_UPDATE,
                    title=f"Lost update of {table}.{column}",
                    tables=(table,),
                    calls=calls,
                    usual_fix="write only the changed columns, compute the value in SQL, or lock the row when reading it.",
                )
    return None


def _last_overwrite(log: TrialLog, column: str, changes: Sequence[Call]) -> list[Call]:
    """Given all changes that may be to one value, return the last writer's read, the change that it misses, and its write."""
    others = [call for call in changes if call.sender != changes[-1].sender]
    if not others:
        return []
    lost = others[-1]
    write = changes[changes.index(lost) + 1]
    if not _can_match(lost, write.row):
        return []
    if write.sql is None or column not in write.sql.overwritten_columns:  # `n = n + 1` builds on the other change
        return []
    is_optimistic = write.sql.assigned_columns & write.row.keys()  # as in `SET version = 2 WHERE version = 1`
    if is_optimistic and not write.reply:  # SQLite does not tell us whether it has found its row
        return []
    reads = [
        read
        for read in _reads_before(log, write)
        if read.sql and {column, "*"} & read.sql.selected_columns and not read.has_no_rows
    ]
    reads = [read for read in reads if read.row == write.row] or reads
    # Only the last read of the row counts, because it may have refreshed an earlier value.
    if reads and _misses(reads[-1], lost):
        return [reads[-1], lost, write]
    return []


def _check_then_insert(log: TrialLog) -> _Pattern | None:
    """Recognise two senders that insert the same row, although one of them has first looked for it."""
    tables = [table_name(row.table) for row in log.differences if row.expected is None]
    inserts = [call for call in log.calls if call.has_effect and call.table in tables and _is_plain_insert(call)]
    for insert in inserts:
        for check in _reads_before(log, insert):
            if not check.has_no_rows:  # the only proof that it has found nothing; a count or SQLite gives none
                continue
            duplicates = [other for other in inserts if _looks_for(check, other) and _misses(check, other)]
            if duplicates and _looks_for(check, insert):
                return _Pattern(
                    Anomaly.CHECK_THEN_INSERT,
                    title=f"Check-then-insert on {insert.table}",
                    tables=(insert.table,),
                    calls=[check, duplicates[0], insert],
                    usual_fix="rely on a unique constraint and handle its conflict, or take a lock before the check.",
                )
    return None


def _is_plain_insert(call: Call) -> bool:
    return call.sql is not None and call.sql.verb == "insert" and not call.sql.assigned_columns


def _looks_for(check: Call, insert: Call) -> bool:
    """Tell whether a query asks for the values of a new row."""
    return check.table == insert.table and bool(check.row) and check.row.items() <= insert.row.items()


def _reads_before(log: TrialLog, write: Call) -> list[Call]:
    """Return the earlier queries of a writer that can be for the written row. There are none if it has taken a lock."""
    earlier = [call for call in log.calls[: log.calls.index(write)] if call.sender == write.sender]
    if any(call.is_locking for call in earlier):
        return []
    return [call for call in earlier if call.is_read and call.tables == [write.table] and _can_match(call, write.row)]


def _can_match(call: Call, row: Mapping[str, str]) -> bool:
    """Return False only if a statement requires another value in a column of the row."""
    return all(call.row.get(column, value) == value for column, value in row.items())


def _misses(read: Call, write: Call) -> bool:
    """Tell whether another sender commits a write after a read."""
    return write.sender != read.sender and write.committed_ns is not None and write.committed_ns > read.at_ns


def _partial_write(log: TrialLog) -> _Pattern | None:
    """Recognise a write that was committed before the fault, while a table that should change is never written."""
    faulted = log.faulted_call
    if faulted is None or not log.request_names:
        return None
    until_fault = log.calls[: log.calls.index(faulted) + 1]
    writes = [call for call in until_fault if call.sender == faulted.sender and call.is_sql and call.has_effect]
    later_transactions = {call.transaction for call in log.calls_after(faulted)}
    committed = [call for call in writes if call.transaction not in later_transactions]
    unwritten = list(_unwritten_tables(log))
    if not committed or not unwritten:
        return None
    return _Pattern(
        Anomaly.PARTIAL_WRITE,
        title=f"Partial write in {log.request_names[0]}",
        tables=tuple(dict.fromkeys(unwritten)),
        calls=committed,
        usual_fix="write in one transaction, and reach other systems from an outbox table or an idempotent job.",
    )


def _unwritten_tables(log: TrialLog) -> Iterator[str]:
    """Yield the tables that lack a row because no write to them was committed."""
    written = {table for call in log.calls if call.has_effect for table in call.tables}
    for row in log.differences:
        if row.actual is None and table_name(row.table) not in written:
            yield table_name(row.table)
