"""Lists what the services did during a consistency trial. The diagnosis and the report both read this log.

A *trial* races two HTTP requests of the test, or disturbs one with a fault. A *hold* suspends the first
request of a race, so that the second can overtake it.

- An *HTTP request* (`TrialLog.http_requests`) goes from the test to the application.
- A *call* is what a service sends: an SQL statement, a Redis command or an HTTP call to another service.
- A `Request` is the engine's record of either, with its reply and its times. A `Call` wraps such a record.

A call's *sender* is the HTTP request or the job that it belongs to. Its *tables* are SQL tables, or the keys
of another store. Start at `read_trial`, which relies on `transactions.py` and `senders.py`.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from simharness.consistency.findings.senders import HTTP_REQUEST, named_requests, senders_of
from simharness.consistency.findings.transactions import (
    Control,
    committed_at_ns,
    control_of,
    group_transactions,
    ran_at_ns,
    undone_by_savepoints,
)
from simharness.consistency.formats import Inconsistency, RowDifference
from simharness.processes.faults.delays import Stall
from simharness.processes.protocols.packet_reading import Request
from simharness.processes.report.program_report import failure_title
from simharness.processes.shared.interactions import UNKNOWN_TABLE, RequestEffect, interaction_of
from simharness.processes.shared.service_events import FAULTS_BEGAN, FAULTS_ENDED, INCONSISTENCY, TEST_PEER
from simharness.processes.shared.statement_origins import CodeLine
from simharness.services.shared.service_table import ConsistencyTrial, TrialFault, trial_of
from simharness.simulator.hosts.external import PROGRAM_ERROR_TOLERATED, PROGRAM_FAILED
from simharness.simulator.scenario.checks import Event, Trace
from simharness.simulator.scenario.faults.peers import PeerKill, ProcessExit

if TYPE_CHECKING:
    from simharness.consistency.findings.sql_parser import ParsedSql

_ROW_COUNT: Final = re.compile(r"^(?:SELECT|UPDATE|DELETE|INSERT 0) (\d+)")
"""How PostgreSQL says how many rows a statement has returned or changed."""
_NO_ROWS: Final = re.compile(r"(?:OK, )?0 rows")
_LOCK_STATEMENTS: Final = ("LOCK ", "UNLOCK ", "BEGIN IMMEDIATE", "BEGIN EXCLUSIVE")
_EXCEPTION_LINE: Final = re.compile(r"^[\w.]+: .*", re.MULTILINE)


@dataclass(frozen=True, eq=False, kw_only=True)
class Call:
    """One call of a service, with what its transaction and its origin tell about it."""

    request: Request
    sender: str
    transaction: int
    """Numbers the transactions of the log. A call outside a transaction counts as a separate transaction."""
    committed_ns: int | None
    """When others could first see its effect. None if it failed, never ran, or was rolled back."""
    line: CodeLine | None = None
    """The frame of its stack that tells the most about it."""

    @property
    def text(self) -> str:
        """The statement or command, with its values."""
        return self.request.text

    @property
    def at_ns(self) -> int:
        """When the call ran. A held or blocked statement runs long after it was sent."""
        return ran_at_ns(self.request)

    @property
    def is_sql(self) -> bool:
        """Whether the call goes to an SQL database."""
        return self.request.dialect is not None

    @cached_property
    def sql(self) -> "ParsedSql | None":
        """None if the call is not a query about rows, or cannot be parsed."""
        if self.request.dialect is None:
            return None
        from simharness.consistency.findings.sql_parser import parse_sql  # noqa: PLC0415  # sqlglot is slow to import

        return parse_sql(self.text, self.request.dialect)

    @property
    def control(self) -> Control | None:
        """None unless the call is a statement such as COMMIT."""
        return None if self.sql else control_of(self.text)

    @cached_property
    def tables(self) -> list[str]:
        """The tables or keys that the call uses. A stored function counts as a table, and an HTTP call has none."""
        if self.sql and self.sql.tables:
            return [*self.sql.tables]
        if self.is_sql:
            return [table_name(name) for name in self.request.touches if "[" not in name]  # `orders[id=1]` is a row
        return [] if HTTP_REQUEST.match(self.text) else [*self.request.touches]

    @property
    def table(self) -> str:
        """The main table, or "" if there is none."""
        return self.tables[0] if self.tables else ""

    @property
    def is_write(self) -> bool:
        """Whether the call tries to change something, even if it is rejected or finds no row."""
        if self.sql:
            return bool(self.sql.written_tables)
        return self.request.effect is RequestEffect.WRITE and not self.control

    @property
    def is_locking(self) -> bool:
        """Whether a statement explicitly takes or releases a lock."""
        if self.sql:
            return self.sql.is_locking
        return self.is_sql and self.text.upper().startswith(_LOCK_STATEMENTS)

    @property
    def is_read(self) -> bool:
        """Whether the call has read a table."""
        return bool(self.tables) and not self.is_write and not self.request.has_failed

    @property
    def reply(self) -> str:
        """The reply, with a count of rows in the same words for all databases. SQLite has no replies."""
        return _ROW_COUNT.sub(lambda tag: "1 row" if tag[1] == "1" else f"{tag[1]} rows", self.request.reply)

    @property
    def has_no_rows(self) -> bool:
        """Whether the reply says that the statement has found or changed no row."""
        return _NO_ROWS.match(self.reply) is not None

    @property
    def has_effect(self) -> bool:
        """Whether this is a write that was committed and, as far as we know, has changed something."""
        return self.is_write and self.committed_ns is not None and not self.has_no_rows

    @property
    def row(self) -> Mapping[str, str]:
        """See `ParsedSql.row`."""
        return self.sql.row if self.sql else {}


class Incident(NamedTuple):
    """Something that happens to a peer, such as a crash or an unhandled error."""

    at_ns: int
    peer: str
    text: str


@dataclass(frozen=True, kw_only=True)
class TrialLog:
    """What happened from the first request of a trial on."""

    trial: ConsistencyTrial
    found: Inconsistency | None
    """None if only an error has failed the trial."""
    http_requests: Mapping[str, Request] = field(default_factory=dict)
    """The trial's HTTP requests, by their names as senders."""
    calls: Sequence[Call] = ()
    """In the order in which they ran."""
    faulted_call: Call | None = None
    """The call at which the trial's fault or hold happened."""
    crashes: Sequence[Incident] = ()
    errors: Sequence[Incident] = ()
    """The unhandled errors of services."""
    logged_errors: Sequence[Incident] = ()
    """The errors that services have caught and logged. They may explain a status such as 500."""

    @property
    def fault(self) -> TrialFault | None:
        """The trial's fault or hold."""
        return self.found.fault if self.found else self.trial.fault

    @property
    def request_names(self) -> Sequence[str]:
        """The names that the check gives to the HTTP requests, such as `POST /orders/*/pay`."""
        return self.found.requests if self.found else self.trial.names

    @property
    def differences(self) -> Sequence[RowDifference]:
        """The rows in which the state differs from the closest serial run, which sends the requests one at a time."""
        return self.found.serial[0].rows if self.found and self.found.serial else []

    @property
    def all_differences(self) -> list[RowDifference]:
        """The rows in which the state differs from any serial run."""
        return [row for result in self.found.serial for row in result.rows] if self.found else []

    def calls_after(self, call: Call) -> Sequence[Call]:
        """Return the calls that ran later than a call."""
        return self.calls[self.calls.index(call) + 1 :]

    @property
    def differing_tables(self) -> list[str]:
        """The tables of `differences`, named as in `Call.tables`."""
        return list(dict.fromkeys(table_name(row.table) for row in self.differences))

    @property
    def differing_columns(self) -> list[str]:
        """The columns in which a row differs from any serial run."""
        return list(dict.fromkeys(column for row in self.all_differences for column in changed_columns(row)))


def table_name(name: str) -> str:
    """Return the name of a table without its database and schema."""
    return name.rpartition(".")[2].lower()


def changed_columns(row: RowDifference) -> list[str]:
    """Return the columns that differ in a row that both runs have. A JSON path counts as its column."""
    if row.actual is None or row.expected is None:
        return []
    return list(dict.fromkeys(path.partition(".")[0] for path in row.actual))


def read_trial(trace: Trace, requests: Sequence[Request]) -> TrialLog | None:
    """Return the log of a run, given the requests on its network. Return None if no trial has begun in the run."""
    trial = trial_of(trace.scenario)
    beginnings = trace.of_kind(FAULTS_BEGAN)
    if trial is None or not beginnings:
        return None
    began_ns = beginnings[0].at_ns
    events = [event for event in trace.events if event.at_ns >= began_ns]
    failures = [event for event in events if event.kind == PROGRAM_FAILED]
    findings = [event.event[INCONSISTENCY] for event in failures if INCONSISTENCY in event.event]
    found = msgspec.convert(findings[0], Inconsistency) if findings else None

    during_trial = [request for request in requests if request.sent_at_ns >= began_ns]
    from_test = [request for request in during_trial if request.client == TEST_PEER]
    if endings := trace.of_kind(FAULTS_ENDED):  # the test's later requests only read the state
        from_test = [request for request in from_test if request.sent_at_ns < endings[0].at_ns]
    http_requests = named_requests(from_test, trial, found)
    from_services = [request for request in during_trial if request.client != TEST_PEER]
    calls = calls_of([*from_services, *sqlite_requests(events)], http_requests)
    return TrialLog(
        trial=trial,
        found=found,
        http_requests=http_requests,
        calls=calls,
        faulted_call=_faulted_call(found.fault if found else trial.fault, events, calls),
        crashes=_crashes(events),
        errors=_service_errors(events, PROGRAM_FAILED, failure_title),
        logged_errors=_service_errors(events, PROGRAM_ERROR_TOLERATED, first_error),
    )


def _service_errors(events: Sequence[Event], kind: str, describe: Callable[[Mapping[str, Any]], str]) -> list[Incident]:
    """Return the services' error events of one kind."""
    errors = [event for event in events if event.kind == kind and event.host != TEST_PEER]
    return [Incident(event.at_ns, str(event.host), describe(event.event)) for event in errors]


def first_error(event: Mapping[str, Any]) -> str:
    """Return the line that names the first exception in an error's traceback. Later ones are often its consequences."""
    found = _EXCEPTION_LINE.search(str(event.get("traceback", "")))
    return found[0] if found else str(event.get("error", "")).partition("\n")[0]


def _crashes(events: Sequence[Event]) -> list[Incident]:
    kills = _mutations(events, ProcessExit.kind, PeerKill.kind)
    return [Incident(at_ns, kill["peer"], "crashes") for at_ns, kill in kills]


def _mutations(events: Sequence[Event], *kinds: str) -> Iterator[tuple[int, Mapping[str, Any]]]:
    """Yield the time and the fields of each applied fault of these kinds."""
    for event in events:
        if event.kind == "Mutation" and event.event["mutation"]["kind"] in kinds:
            yield event.at_ns, event.event["mutation"]


def _faulted_call(fault: TrialFault | None, events: Sequence[Event], calls: Sequence[Call]) -> Call | None:
    """Return the call that a fault has hit, or None if the run never got there.

    A fault names the nth visit to a site (see `interactions.py`), not a call. We match them by time:
    the call is the last one that was sent between the visit's two peers, up to the moment of the visit.
    """
    if fault is None:
        return None
    visits = []
    for event in events:
        visit = interaction_of(event.event)
        if visit is not None and visit.site == fault.site:
            visits.append((event.at_ns, visit))
    if len(visits) < fault.nth:
        return None
    at_ns, visit = visits[fault.nth - 1]
    on_route = [call for call in calls if (call.request.client, call.request.server) == (visit.peer, visit.other_peer)]
    already_sent = [call for call in on_route if call.request.sent_at_ns <= at_ns]
    # Of calls sent at the same instant, take the last to run: `calls` is in that order, and the sort is stable.
    already_sent.sort(key=lambda call: call.request.sent_at_ns)
    return already_sent[-1] if already_sent else None


def sqlite_requests(events: Sequence[Event]) -> list[Request]:
    """Build a `Request` for each SQLite statement, because the network trace does not contain them.

    A statement's event comes just before the statement runs. So a crash of its peer at that instant
    prevents the statement, and a hold at that instant delays it.
    """
    crashes = {(crash.peer, crash.at_ns) for crash in _crashes(events)}
    holds_ns = {(stall["peer"], at_ns): stall["delay_ns"] for at_ns, stall in _mutations(events, Stall.kind)}

    requests = []
    for event in events:
        visit = interaction_of(event.event)
        if visit is None or visit.site.type != "statement":
            continue
        moment = (visit.peer, event.at_ns)
        ran_ns = None if moment in crashes else event.at_ns + holds_ns.get(moment, 0)
        request = Request(
            client=visit.peer,
            server=visit.peer,
            sent_at_ns=event.at_ns,
            text=visit.text,
            effect=visit.effect,
            arrived_at_ns=ran_ns,
            replied_at_ns=ran_ns,
            touches=tuple([table for table in visit.tables if table != UNKNOWN_TABLE]),
            keeps_locks=visit.is_uncommitted or control_of(visit.text) is Control.BEGIN,
            connection=visit.connection,
            origin=visit.origin,
            dialect="sqlite",
        )
        requests.append(request)
    return requests


def calls_of(requests: Sequence[Request], http_requests: Mapping[str, Request]) -> list[Call]:
    """Convert the requests of services to calls, without those that drivers send by themselves."""
    in_order = sorted(requests, key=lambda request: request.sent_at_ns)
    transactions = group_transactions(in_order)
    undone = undone_by_savepoints(in_order)
    senders = senders_of(transactions, http_requests)
    sent_by_frame = _operations_by_frame(requests)
    calls = []
    for number, (transaction, sender) in enumerate(zip(transactions, senders, strict=True)):
        committed_ns = committed_at_ns(transaction)
        for request in transaction:
            if control_of(request.text) is Control.SAVEPOINT and request not in undone:
                continue  # an ORM sets many savepoints, and one matters only if it is rolled back to
            call = Call(
                request=request,
                sender=sender,
                transaction=number,
                committed_ns=None if request.is_error or request in undone else committed_ns,
                line=_best_frame(request, sent_by_frame),
            )
            calls.append(call)
    return sorted(calls, key=lambda call: call.at_ns)


def _stack_of(request: Request) -> Sequence[CodeLine]:
    """Return the application's frames that have sent a request. The innermost comes last."""
    return request.origin.stack if request.origin else ()


def _operations_by_frame(requests: Sequence[Request]) -> dict[CodeLine, set[tuple[str, str]]]:
    """Return the kinds of calls that each frame sends, such as `("UPDATE", "orders")`."""
    operations = defaultdict[CodeLine, set[tuple[str, str]]](set)
    for request in requests:
        if request.touches:
            for frame in _stack_of(request):
                operations[frame].add((request.text.partition(" ")[0], request.touches[0]))
    return operations


def _best_frame(request: Request, sent_by_frame: Mapping[CodeLine, set[tuple[str, str]]]) -> CodeLine | None:
    """Return the frame that contains the SQL, or else the innermost frame that does not just pass a call on.

    A report shows this frame. The innermost frame is often a helper such as `query(sql)`, which says little about the call.
    """
    frames = list(_without_overrides(_stack_of(request)))
    verb, _, arguments = request.text.partition(" ")
    for frame in frames:
        if request.dialect and arguments and f"{verb.upper()} " in frame.source:
            return frame
    for frame, caller in pairwise(frames):
        # A helper, such as `query(sql)`, sends more kinds of calls than each line that uses it.
        is_helper = sent_by_frame.get(frame, set()) > sent_by_frame.get(caller, set())
        if not is_helper:
            return frame
    return frames[-1] if frames else None


def _without_overrides(stack: Sequence[CodeLine]) -> Iterator[CodeLine]:
    """Yield frames from the innermost on, except those like `super().save()`. The outermost always stays."""
    for frame in reversed(stack):
        if "super(" not in frame.source or frame is stack[0]:
            yield frame
