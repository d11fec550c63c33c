"""Chooses and ranks the rows that tell what happened in a consistency trial: calls, answers, crashes and errors."""

import re
from collections.abc import Iterator
from enum import IntEnum, auto
from typing import Final, NamedTuple

from simharness.report.story.requests import abbreviated
from simharness.report.story.short_text import cut
from simharness.search.findings.proof import outcome_text, statement_text
from simharness.search.findings.races import is_rejected
from simharness.search.findings.senders import is_during
from simharness.search.findings.sql_text import is_control
from simharness.search.findings.trial_log import Call, TrialLog
from simharness.simulator.process_formats.origins import CodeLine
from simharness.support.units import NS_PER_MS, seconds

_LONG_WAIT_NS: Final = 100 * NS_PER_MS
_MAX_ANSWER_CHARS: Final = 60


class Rank(IntEnum):
    """How much a row says about the failure. A short report drops the last ranks first."""

    DISTURBED = auto()
    """A crash, an error, or a call that fails or is held."""
    SUSPECT = auto()
    """A statement on a table that differs or has rejected a write."""
    ANSWER = auto()
    SQL_WRITE = auto()
    SQL_READ = auto()
    """Also the start and the end of a transaction."""
    OTHER_WRITE = auto()
    """A call that is not SQL. A broker has many of these, so they come after all statements."""
    OTHER_READ = auto()


class ReportRow(NamedTuple):
    """One row of a trial. A crash and an error have no sender."""

    at_ns: int
    sender: str
    text: str
    rank: Rank
    outcome: str = ""
    style: str = ""
    line: CodeLine | None = None


def rows_of(log: TrialLog) -> list[ReportRow]:
    """Return the rows of a trial, in the order of their times."""
    rows = list(_call_rows(log))
    for at_ns, peer, text in log.crashes:
        rows.append(ReportRow(at_ns, "", f"{peer} {text}", Rank.DISTURBED, style="fault"))
    for at_ns, peer, text in log.errors:
        rows.append(ReportRow(at_ns, "", f"{peer} fails: {text}", Rank.DISTURBED, style="broken"))
    if log.found and log.found.answers:
        for at_ns, peer, text in log.logged_errors:
            rows.append(ReportRow(at_ns, "", f"{peer} logs: {text}", Rank.DISTURBED, style="broken"))

    last_ns = max((row.at_ns for row in rows), default=0)
    answer_rank = Rank.ANSWER if log.found else Rank.DISTURBED  # the headline of a finding has the statuses
    for sender, request in log.http_requests.items():
        answer = cut(request.reply, _MAX_ANSWER_CHARS)
        text = "gets no answer" if request.replied_at_ns is None else f"is answered {answer}"
        at_ns = request.end_ns or max(last_ns, request.sent_at_ns)
        rows.append(ReportRow(at_ns, sender, text, answer_rank, style="quiet"))
    return sorted(rows, key=lambda row: row.at_ns)


def _call_rows(log: TrialLog) -> Iterator[ReportRow]:
    suspect_tables = {*log.differing_tables, *(call.table for call in log.calls if is_rejected(log, call))}
    columns = log.differing_columns
    for call in _listed_calls(log, suspect_tables):
        indent = "  " if call.request.keeps_locks and not is_control(call.text) else ""
        outcome = outcome_text(call)
        if _has_waited(call):
            outcome = f"{outcome} (waited {seconds(call.at_ns - call.request.sent_at_ns)})".lstrip()
        yield ReportRow(
            at_ns=call.at_ns,
            sender=call.sender,
            text=indent + abbreviated(statement_text(call, columns)),
            rank=_rank(log, call, suspect_tables),
            outcome=abbreviated(outcome),
            style="write" if call.is_write else "",
            line=call.line,
        )


def _listed_calls(log: TrialLog, suspect_tables: set[str]) -> list[Call]:
    """Leave out the reads of tables that do not change, repeated polls, and transactions with nothing else."""
    changing_tables = suspect_tables | {call.table for call in log.calls if call.is_write}
    writing_transactions = {call.transaction for call in log.calls if call.is_write}
    polls = set()
    listed = set()
    for call in log.calls:
        is_unrelated_read = call.is_read and call.is_sql and changing_tables.isdisjoint(call.tables)
        if (is_unrelated_read or is_control(call.text)) and not _is_disturbed(log, call):
            continue
        if _is_background(log, call) and call.transaction not in writing_transactions and call is not log.faulted_call:
            poll = (call.request.client, re.sub(r"\d+", "", call.text), call.reply)  # a poll may contain the time
            if poll in polls:
                continue
            polls.add(poll)
        listed.add(call)
    transactions = {call.transaction for call in listed}
    return [
        call for call in log.calls if call in listed or (is_control(call.text) and call.transaction in transactions)
    ]


def _rank(log: TrialLog, call: Call, suspect_tables: set[str]) -> Rank:
    if _is_disturbed(log, call):
        return Rank.DISTURBED
    if not call.is_sql:
        return Rank.OTHER_WRITE if call.is_write else Rank.OTHER_READ
    if call.table in suspect_tables:
        return Rank.SUSPECT
    return Rank.SQL_WRITE if call.is_write else Rank.SQL_READ


def _is_disturbed(log: TrialLog, call: Call) -> bool:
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
