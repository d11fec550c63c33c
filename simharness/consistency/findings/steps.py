"""Lists and ranks the steps of a consistency trial: calls, answers, crashes and errors.

Two calls *conflict* if they have different senders and a common table, and one of them can write.
The ranks only decide what a short report keeps, lowest first. They blame no statement.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from simharness.consistency.findings.senders import is_during
from simharness.consistency.findings.transactions import Control
from simharness.consistency.findings.trial_cause import Rank, TrialStep
from simharness.consistency.findings.trial_log import Call, TrialLog
from simharness.support.units import NS_PER_MS, seconds

_LONG_WAIT_NS: Final = 100 * NS_PER_MS


def steps_of(log: TrialLog, central_calls: Sequence[Call] = ()) -> list[TrialStep]:
    """Return the steps of a trial, in the order of their times."""
    steps = list(_call_steps(log, central_calls))
    for at_ns, peer, text in log.crashes:
        steps.append(TrialStep(at_ns=at_ns, text=f"{peer} {text}", rank=Rank.CENTRAL, style="fault"))
    for at_ns, peer, text in log.errors:
        steps.append(TrialStep(at_ns=at_ns, text=f"{peer} fails: {text}", rank=Rank.CENTRAL, style="broken"))
    if log.found and log.found.answers:  # a logged error may explain an unexpected status
        for at_ns, peer, text in log.logged_errors:
            steps.append(TrialStep(at_ns=at_ns, text=f"{peer} logs: {text}", rank=Rank.CENTRAL, style="broken"))

    last_ns = max((step.at_ns for step in steps), default=0)
    answer_rank = Rank.REST if log.found else Rank.CENTRAL  # the headline of a finding has the statuses
    for sender, request in log.http_requests.items():
        text = "gets no answer" if request.replied_at_ns is None else f"is answered {request.reply}"
        at_ns = request.end_ns or max(last_ns, request.sent_at_ns)
        steps.append(TrialStep(at_ns=at_ns, sender=sender, text=text, rank=answer_rank, style="quiet"))
    return sorted(steps, key=lambda step: step.at_ns)


def _call_steps(log: TrialLog, central_calls: Sequence[Call]) -> Iterator[TrialStep]:
    ranks = {call: _rank(log, call) for call in _calls_with_own_rank(log)} | dict.fromkeys(central_calls, Rank.CENTRAL)
    for call in log.calls:
        rank = ranks[call] if call in ranks else _rank_of_control(call, ranks)
        if rank is not None:
            yield TrialStep(
                at_ns=call.at_ns,
                sender=call.sender,
                text=call.text if call.is_sql else f"{call.request.server}: {call.text}",
                outcome=_outcome(call),
                line=call.line,
                rank=rank,
                style="write" if call.is_write else "",
            )


def _outcome(call: Call) -> str:
    """Return the reply to a call, or why it has none. Return "" if the reply says nothing."""
    request = call.request
    if request.replied_at_ns is None:
        if request.reply:  # the server has sent it
            return "the reply is lost"
        return "never runs" if request.arrived_at_ns is None else "no reply"
    reply = "" if call.text.startswith(call.reply) else call.reply  # PostgreSQL answers COMMIT with COMMIT
    if _has_waited(call):
        return f"{reply} (waited {seconds(call.at_ns - request.sent_at_ns)})".lstrip()
    return reply


def _calls_with_own_rank(log: TrialLog) -> Iterator[Call]:
    """Leave out the reads of tables that do not change, repeated polls, and undisturbed statements such as COMMIT."""
    changing_tables = {*log.differing_tables, *(table for call in log.calls for table in _written_tables(call))}
    writing_transactions = {call.transaction for call in log.calls if call.is_write}
    polls = set()
    for call in log.calls:
        is_unrelated_read = call.is_read and call.is_sql and changing_tables.isdisjoint(call.tables)
        if (is_unrelated_read or call.control) and not call.is_locking and not _is_disturbed(log, call):
            continue
        if _is_background(log, call) and call.transaction not in writing_transactions and call is not log.faulted_call:
            poll = (call.request.client, re.sub(r"\d+", "", call.text), call.reply)  # a poll may contain the time
            if poll in polls:
                continue
            polls.add(poll)
        yield call


def _written_tables(call: Call) -> Sequence[str]:
    """Return what a call can write. For a stored function or a script, that is everything that it names."""
    if call.sql and call.sql.written_tables:
        return call.sql.written_tables
    return call.tables if call.request.effect.can_write else ()


def _are_in_conflict(one: Call, other: Call) -> bool:
    if one.sender == other.sender:
        return False
    return bool({*_written_tables(one)} & {*other.tables} or {*_written_tables(other)} & {*one.tables})


def _rank(log: TrialLog, call: Call) -> Rank:
    if _is_disturbed(log, call):
        return Rank.CENTRAL
    if call.is_locking and not _is_background(log, call):
        return Rank.LOCK
    is_conflict = any(_are_in_conflict(call, other) for other in log.calls)
    if not call.is_sql:
        if is_conflict:
            return Rank.OTHER_CONFLICT
        return Rank.OTHER_WRITE if call.is_write else Rank.REST
    if call.is_write and call.table in log.differing_tables and not _sets_only_equal_columns(log, call):
        return Rank.DIFFERING_WRITE
    rejected_tables = [other.table for other in log.calls if other.is_write and other.request.is_error]
    if is_conflict and call.table in log.differing_tables + rejected_tables:
        return Rank.DIFFERING_CONFLICT
    if is_conflict:
        return Rank.CONFLICT
    return Rank.SQL_WRITE if _written_tables(call) else Rank.SQL_READ


def _sets_only_equal_columns(log: TrialLog, call: Call) -> bool:
    if call.sql is None or call.sql.verb != "update":
        return False
    return call.sql.assigned_columns.isdisjoint(column.lower() for column in log.differing_columns)


def _rank_of_control(call: Call, ranks: dict[Call, Rank]) -> Rank | None:
    """Rank a statement such as COMMIT with the best call of its transaction. Return None if it is not to be listed."""
    same_transaction = {other: rank for other, rank in ranks.items() if other.transaction == call.transaction}
    if not call.control or not same_transaction:
        return None
    is_plain_begin = call.control is Control.BEGIN and " " not in call.text  # an isolation level may matter
    if is_plain_begin or not any(other.is_write or other.is_locking for other in same_transaction):
        return Rank.REST
    return min(same_transaction.values())


def _is_disturbed(log: TrialLog, call: Call) -> bool:
    """Tell whether a call was hit by the fault, has failed, or has waited long."""
    if call is log.faulted_call:
        return True
    if _is_background(log, call) and not (call.is_sql and call.is_write):
        return False  # a worker always waits for its next job
    return call.request.has_failed or _has_waited(call)


def _is_background(log: TrialLog, call: Call) -> bool:
    """Tell whether a call belongs to none of the trial's requests, as far as we know."""
    if call.sender in log.http_requests:
        return False
    serving = [request for request in log.http_requests.values() if request.server == call.request.client]
    return not any(is_during(call.request, request) for request in serving)


def _has_waited(call: Call) -> bool:
    return call.at_ns - call.request.sent_at_ns >= _LONG_WAIT_NS
