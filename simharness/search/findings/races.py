"""Recognises the anomalies of two overlapping requests. Each function returns None if the log does not prove its anomaly.

All but the deadlock begin with a *missed write*: one sender reads a table, and another sender commits a
change of the same rows afterwards. That alone is normal. It becomes an anomaly if the reader then acts on what
it has read, and that action explains what is wrong with the trial.

`trial_log.py` defines calls and senders. A table or column *differs* if its final state is not what a serial
run leaves. A log can fit several anomalies, so `diagnosis.cause_of` tries the most specific first.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from simharness.search.findings import sql_text
from simharness.search.findings.proof import column_action, general_name, proof_step, write_action
from simharness.search.findings.trial_log import Call, TrialLog, changed_columns, table_name
from simharness.search.trial_cause import Anomaly, Cause

_DEADLOCK: Final = re.compile(r"(?i)deadlock (?:detected|found)")
_CAN_GROW: Final = re.compile(r"'?(?:-?(?:0|[1-9]\d*)(?:\.\d+)?|[\[{].*)'?")
"""A number or a JSON document. Digits with leading zeros are a code, not a number."""
_REPLACES_VALUE: Final = re.compile(r"(?i)(?:SET|P?SETEX|HM?SET) ")
"""The Redis commands that overwrite a value."""


class MissedWrite(NamedTuple):
    """A read, and a write of another sender that the read could not see yet."""

    read: Call
    write: Call


def missed_writes(log: TrialLog) -> list[MissedWrite]:
    """Return all missed writes, in the order of their reads."""
    writes = [call for call in log.calls if call.has_effect]
    inserts = [call for call in writes if call.verb == "INSERT"]
    missed = []
    for read in log.calls:
        if not read.is_read:
            continue
        possible_writes = writes
        if _is_locking_read(read):  # it protects the rows that it finds, but cannot lock an absent row
            possible_writes = inserts if read.has_no_rows else []
        for write in possible_writes:
            is_later = write.committed_ns is not None and write.committed_ns > read.at_ns
            if is_later and write.sender != read.sender and _can_change_result(write, read):
                missed.append(MissedWrite(read, write))
    return missed


def _is_locking_read(read: Call) -> bool:
    return read.request.keeps_locks and sql_text.LOCKS_ROWS.search(read.text) is not None


def _can_change_result(write: Call, read: Call) -> bool:
    """Guess from the text of two calls whether the write affects what the read returns."""
    if write.table not in read.tables or write.is_sql != read.is_sql:
        return False
    if len(read.tables) > 1:  # the conditions of a join may be about any of its tables
        return True
    if write.verb == "INSERT":
        return set(read.equalities.values()) <= sql_text.literals(write.text)
    if write.assignments and not any(sql_text.uses_column(read.text, column) for column in write.assignments):
        return False
    return _can_share_rows(read, write)


def _can_share_rows(one: Call, other: Call) -> bool:
    """Return False only if the two WHERE clauses require different values of the same column."""
    return all(other.equalities.get(column, value) == value for column, value in one.equalities.items())


def _later_calls(log: TrialLog, missed: MissedWrite) -> list[Call]:
    """Return what the reader does after both its read and the write that it has missed."""
    start = max(log.calls.index(missed.read), log.calls.index(missed.write))
    return [call for call in log.calls[start + 1 :] if call.sender == missed.read.sender]


def _has_failure(log: TrialLog) -> bool:
    """Tell whether a service has raised an unhandled error, or has answered with a server error."""
    return bool(log.errors) or any(request.reply.startswith("5") for request in log.http_requests.values())


def is_rejected(log: TrialLog, call: Call) -> bool:
    """Tell whether the database has refused a write, and the application has not coped with that."""
    if not call.is_write or not _has_failure(log):
        return False
    if call.request.reply:
        return call.request.is_error
    # The statements of SQLite have no replies, but its errors name the table.
    is_named = any(f"constraint failed: {call.table}." in error.text.lower() for error in log.errors)
    later_writes = [other for other in log.calls[log.calls.index(call) + 1 :] if other.is_write]
    return is_named and not any(other.table == call.table for other in later_writes)


def _differs_in_sql(log: TrialLog) -> bool:
    """Tell whether a statement writes a table that differs. An answer, `observe` or a cascade has no such statement."""
    tables = log.differing_tables
    return any(call.is_sql and call.is_write and call.table in tables for call in log.calls)


def deadlock(log: TrialLog) -> Cause | None:
    """Recognise two transactions that each wait for a lock of the other."""
    victims = [call for call in log.calls if call.request.is_error and _DEADLOCK.search(call.reply)]
    victim = next((call for call in victims if not _succeeds_later(log, call)), None)
    if victim is None or not _has_failure(log):
        return None
    blocked = [victim]
    for call in log.calls:
        # The other statement is answered when the victim's locks are released, at about the time of the error.
        waits_too = call.request.sent_at_ns < victim.at_ns and victim.request.sent_at_ns < call.at_ns
        if waits_too and call.transaction != victim.transaction and _takes_locks(call):
            blocked = [call, victim]

    actions = {}
    for call in blocked:
        earlier = log.calls[: log.calls.index(call)]
        locking = [other for other in earlier if other.transaction == call.transaction and _takes_locks(other)]
        wanted_tables = [other.table for other in blocked if other is not call]
        held = [other for other in locking if other.table in wanted_tables] or locking
        if held:
            actions[held[-1]] = f"locks a row of {held[-1].table}"
        actions[call] = f"waits for a row of {call.table}"
    tables = sorted({call.table for call in blocked})  # either transaction can be the victim
    in_order = sorted(actions, key=lambda call: (call in blocked, call.request.sent_at_ns))
    return Cause(
        anomaly=Anomaly.DEADLOCK,
        table=tables[0],
        title=f"Deadlock on {' and '.join(tables)}",
        proof=tuple(proof_step(call, actions[call]) for call in in_order),
        line_to_fix=victim.line,
        usual_fix="lock rows in the same order in all transactions, or retry the transaction.",
    )


def _succeeds_later(log: TrialLog, failed: Call) -> bool:
    """Tell whether the sender has retried a statement and committed it. The trial has then failed for another reason."""
    later = log.calls[log.calls.index(failed) + 1 :]
    return any(
        call.sender == failed.sender and call.text == failed.text and call.committed_ns is not None for call in later
    )


def _takes_locks(call: Call) -> bool:
    return call.is_sql and (call.is_write or sql_text.LOCKS_ROWS.search(call.text) is not None)


def lost_update(log: TrialLog, missed: Sequence[MissedWrite]) -> Cause | None:
    """Recognise a write that overwrites a differing column with a value from before another sender's write."""
    overwrites = [overwrite for overwrite in _overwritten_columns(log, missed) if overwrite.loses_a_change]
    if not overwrites:
        return _lost_value(log, missed)
    # An ORM writes all columns, so equal values are weaker evidence.
    column, (read, lost), write = min(overwrites, key=lambda overwrite: overwrite.has_equal_values)
    return Cause(
        anomaly=Anomaly.LOST_UPDATE,
        table=write.table,
        title=f"Lost update of {write.table}.{column}",
        proof=(
            proof_step(read, column_action("reads", column, _value_read(read, column)), [column]),
            proof_step(lost, column_action("writes", column, lost.assignments[column]), [column]),
            proof_step(write, column_action("writes", column, write.assignments[column]), [column]),
        ),
        line_to_fix=write.line,
        usual_fix="write only the changed columns, compute the value in SQL, or lock the row when reading it.",
    )


class _Overwrite(NamedTuple):
    """The sender of `missed.read` replaces, in `write`, the value that `missed.write` gave to a column."""

    column: str
    missed: MissedWrite
    write: Call

    @property
    def has_equal_values(self) -> bool:
        return self.missed.write.assignments[self.column] == self.write.assignments[self.column]

    @property
    def loses_a_change(self) -> bool:
        """Equal values lose a change only if both have added something, as to a counter or a JSON list."""
        return not self.has_equal_values or _CAN_GROW.fullmatch(self.write.assignments[self.column]) is not None


def _overwritten_columns(log: TrialLog, missed: Sequence[MissedWrite]) -> Iterator[_Overwrite]:
    """Yield the last overwrite, if any, of each differing column in each differing row."""
    for row in log.differences:
        key = {name: value.strip('"') for name, value in row.key.items()}
        updates = [
            call
            for call in log.calls
            if call.has_effect
            and call.table == table_name(row.table)
            and all(call.equalities.get(name, value) == value for name, value in key.items())
        ]
        for column in changed_columns(row):
            writes = [call for call in updates if column in call.assignments]
            if overwrite := _last_overwrite(column, writes, missed):
                yield overwrite


def _last_overwrite(column: str, writes: Sequence[Call], missed: Sequence[MissedWrite]) -> _Overwrite | None:
    """Given all writes of one value, return how the last writer has replaced the value of another sender."""
    others = [call for call in writes if call.sender != writes[-1].sender]
    if not others:
        return None
    lost = others[-1]
    write = writes[writes.index(lost) + 1]
    value = write.assignments[column]
    if not value.startswith("'") and sql_text.mentions(value, [column]):  # `n = n + 1` builds on the other write
        return None
    reads = [
        miss.read
        for miss in missed
        if miss.write is lost
        and miss.read.sender == write.sender
        and miss.read.at_ns <= write.at_ns
        and sql_text.uses_column(miss.read.text, column)
    ]
    if not reads:
        return None
    # Prefer the last query for just this row.
    read = max(reversed(reads), key=lambda call: (call.table == write.table, call.equalities == write.equalities))
    return _Overwrite(column, MissedWrite(read, lost), write)


def _value_read(read: Call, column: str) -> str:
    """Return the value of a column in the reply to a query, or "" if the reply does not show it."""
    value = r"('[^']*'|[^,()']+)"
    found = re.match(rf"1 row \((?:.*, )?{re.escape(column)}={value}[,)]", read.reply)
    if found is None and sql_text.selected_columns(read.text) == [column]:  # a single value has no name
        found = re.fullmatch(rf"1 row \({value}\)", read.reply)
    return found[1] if found else ""


def _lost_value(log: TrialLog, missed: Sequence[MissedWrite]) -> Cause | None:
    """Recognise a lost update in a key-value store, which only `observe` or a response can show."""
    if not log.differences or _differs_in_sql(log):
        return None
    for miss in reversed(missed):
        read, lost = miss
        if not _REPLACES_VALUE.match(lost.text):
            continue
        for write in _later_calls(log, miss):
            if write.has_effect and write.table == lost.table and _REPLACES_VALUE.match(write.text):
                key = general_name(write)
                return Cause(
                    anomaly=Anomaly.LOST_UPDATE,
                    table=key,
                    title=f"Lost update of {key}",
                    proof=(
                        proof_step(read, f"reads {key}"),
                        proof_step(lost, f"writes {key}"),
                        proof_step(write, f"overwrites {key}"),
                    ),
                    line_to_fix=write.line,
                    usual_fix="change the value with one atomic command, or WATCH the key before reading it.",
                )
    return None


def check_then_insert(log: TrialLog, missed: Sequence[MissedWrite]) -> Cause | None:
    """Recognise an INSERT that relies on a query that has missed another sender's INSERT into the same table."""
    for miss in reversed(missed):
        check, other = miss
        if other.verb != "INSERT" or check.table != other.table or not _is_check(check):
            continue
        for insert in _later_calls(log, miss):
            if sql_text.UPSERTS.search(insert.text):
                continue  # it handles the conflict, so a missing row is not the cause
            if insert.verb == "INSERT" and insert.table == check.table and _explains_failure(log, insert, check):
                table = insert.table
                columns = [*check.equalities]
                fix = "rely on a unique constraint and handle its conflict, or take a lock before the check."
                if _is_locking_read(check):
                    fix += " The check finds no row, so it locks none."
                return Cause(
                    anomaly=Anomaly.CHECK_THEN_INSERT,
                    table=table,
                    title=f"Check-then-insert on {table}",
                    proof=(
                        proof_step(check, f"checks {table}"),
                        proof_step(other, write_action(other), columns),
                        proof_step(insert, "inserts too" if insert.has_effect else "tries to insert too", columns),
                    ),
                    line_to_fix=check.line,
                    usual_fix=fix,
                )
    return None


def _is_check(read: Call) -> bool:
    """Tell whether a query looks for a row that is absent, or counts rows."""
    if read.has_no_rows or sql_text.AGGREGATES.search(read.text):
        return True
    return not read.reply and bool(read.equalities)  # we do not see what SQLite returns


def _explains_failure(log: TrialLog, insert: Call, check: Call) -> bool:
    """Tell whether an INSERT adds a row that the check looked for, and can account for the failed trial."""
    if not _can_change_result(insert, check):
        return False
    if is_rejected(log, insert):
        return True
    if log.found is None or insert.committed_ns is None:
        return False
    # An INSERT that skips a conflict adds no row, but the request has acted as if it were the first.
    return insert.has_no_rows or insert.table in log.differing_tables or not _differs_in_sql(log)


def stale_read(log: TrialLog, missed: Sequence[MissedWrite]) -> Cause | None:
    """Recognise a sender that acts on what it has read, although another sender has changed it."""
    # A worker polls an empty queue with a locking read, and is right to act on the job that it finds later.
    missed = [miss for miss in missed if not _is_locking_read(miss.read)]
    differs_in_sql = _differs_in_sql(log)
    tables = log.differing_tables
    harmful = _harmful_calls(log)
    actions: dict[MissedWrite, Call] = {}  # the reader's first harmful call after each missed write
    for miss in missed:
        if later := [call for call in _later_calls(log, miss) if call in harmful]:
            actions[miss] = later[0]
    if not actions:
        return _read_skew(log, missed)

    # Prefer a read of the very row that changes, and then a table that differs.
    suspects = [miss for miss in actions if miss.read.table == miss.write.table] or [*actions]
    if differs_in_sql or _has_failure(log):  # otherwise any write counts as harmful, even that of a `last_seen` column
        suspects = [miss for miss in suspects if _is_same_row(miss.read, miss.write)] or suspects
    suspects = [miss for miss in suspects if miss.write.table in tables] or suspects
    if len({general_name(miss.write) for miss in suspects}) > 1:
        return None  # we cannot tell which read has mattered
    # The first harmful action matters, and the last read before it.
    suspect = min(suspects, key=lambda miss: (actions[miss].at_ns, -miss.read.at_ns))
    action = actions[suspect]
    if _can_miss_new_row(log, action, suspect.read):
        return None  # the write may be wrong even though nothing stale went into it
    if suspect.read.is_sql:
        fix = "lock the row when reading it, repeat the condition in the write, or use SERIALIZABLE."
    else:
        fix = "decide by the reply to one atomic command, or WATCH the key before reading it."
    return _stale_read_cause(log, suspect, action, f"still {write_action(action)}", fix)


def _harmful_calls(log: TrialLog) -> set[Call]:
    """Return the writes that can account for the failed trial."""
    if _differs_in_sql(log):
        tables = {table_name(row.table) for row in log.all_differences}
        return {call for call in log.calls if call.is_write and call.committed_ns is not None and call.table in tables}
    if _has_failure(log):
        return {call for call in log.calls if is_rejected(log, call)}
    return {call for call in log.calls if call.has_effect}


def _can_miss_new_row(log: TrialLog, write: Call, read: Call) -> bool:
    """Tell whether a write searches for its own rows while another sender's INSERT of such a row is uncommitted.

    In PostgreSQL, the write skips that row even if it waits for the other transaction.
    """
    if write.verb not in ("UPDATE", "DELETE") or _is_same_row(read, write):
        return False
    for call in log.calls[: log.calls.index(write)]:
        commits_later = call.committed_ns is not None and call.committed_ns > write.request.sent_at_ns
        if call.verb == "INSERT" and call.sender != write.sender and commits_later and _can_change_result(call, write):
            return True
    return False


def _is_same_row(read: Call, write: Call) -> bool:
    return bool(read.equalities.items() & write.equalities.items())


def _read_skew(log: TrialLog, missed: Sequence[MissedWrite]) -> Cause | None:
    """Recognise a request that only reads, and combines values from before and after another sender's commit."""
    if not log.differences or _differs_in_sql(log):
        return None
    writers = {call.sender for call in log.calls if call.is_write}
    for miss in missed:
        if miss.read.sender in writers or not miss.read.is_sql or miss.read.request.client not in _servers(log):
            continue
        writes = [call for call in log.calls if call.has_effect and call.sender == miss.write.sender]
        for read in _later_calls(log, miss):
            committed = [write for write in writes if (write.committed_ns or 0) <= read.at_ns]
            seen = [write for write in committed if _can_change_result(write, read)]
            is_repeat = read.text == miss.read.text
            if read.is_read and not is_repeat and seen:
                fix = "read everything in one statement, or in one REPEATABLE READ transaction."
                return _stale_read_cause(log, miss, read, f"reads the new {seen[0].table}", fix)
    return None


def _servers(log: TrialLog) -> set[str]:
    return {request.server for request in log.http_requests.values()}


def _is_same_read(one: Call, other: Call) -> bool:
    return (one.sender, one.text, one.reply) == (other.sender, other.text, other.reply)


def _stale_read_cause(log: TrialLog, missed: MissedWrite, last: Call, last_action: str, usual_fix: str) -> Cause:
    table = general_name(missed.write)
    columns = log.differing_columns
    # We cannot tell which result of a repeated query the sender has used, but a lock at the first protects them all.
    first_read = next(call for call in log.calls if _is_same_read(call, missed.read))
    read_steps = [proof_step(first_read, f"reads {table}", columns)]
    if first_read.line != missed.read.line:
        read_steps.append(proof_step(missed.read, "reads the same again", columns))
    return Cause(
        anomaly=Anomaly.STALE_READ,
        table=table,
        title=f"Stale read of {table}",
        proof=(
            *read_steps,
            proof_step(missed.write, write_action(missed.write), columns),
            proof_step(last, last_action, columns),
        ),
        line_to_fix=first_read.line,
        usual_fix=usual_fix,
    )
