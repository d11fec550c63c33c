"""Groups the calls of services into transactions, and works out when each call ran and was committed.

Each `Request` here is the record of one call (see `trial_log.py`). Sequences must be in the order of sending.
"""

from collections.abc import Sequence
from enum import Enum, auto

from simharness.processes.protocols.packet_reading import Request
from simharness.processes.shared.interactions import RequestEffect

Transaction = Sequence[Request]
"""The statements of one transaction, or a single call outside of any."""
Connection = tuple[str, str, int]


class Control(Enum):
    """The statements that control a transaction."""

    BEGIN = auto()
    COMMIT = auto()
    ROLLBACK = auto()
    SAVEPOINT = auto()
    ROLLBACK_TO = auto()


def control_of(text: str) -> Control | None:
    """Return the kind of a statement that controls a transaction, or None for any other text."""
    match text.upper().rstrip("; ").split():
        case ["BEGIN", *_] | ["START", "TRANSACTION", *_]:
            return Control.BEGIN
        case ["COMMIT" | "END", *_]:
            return Control.COMMIT
        case ["ROLLBACK" | "ABORT", *words]:
            return Control.ROLLBACK_TO if "TO" in words else Control.ROLLBACK
        case ["SAVEPOINT", _]:
            return Control.SAVEPOINT
    return None


def connection_of(call: Request) -> Connection:
    """Return what identifies the connection of a call. SQLite numbers its connections within each peer."""
    return call.client, call.server, call.connection


def ran_at_ns(request: Request) -> int:
    """Estimate when a call ran, as its latest known time: its reply, its arrival or its sending.

    The arrival alone would be too early for a statement that has waited for a lock.
    """
    if request.replied_at_ns is not None:
        return request.replied_at_ns
    return request.arrived_at_ns or request.sent_at_ns


def group_transactions(requests: Sequence[Request]) -> list[list[Request]]:
    """Split each connection's calls into transactions. Skip routine calls, unless they control a transaction."""
    transactions: list[list[Request]] = []
    latest: dict[Connection, list[Request]] = {}
    for request in requests:
        if request.effect is RequestEffect.ROUTINE and not control_of(request.text):
            continue
        connection = connection_of(request)
        if connection not in latest or not latest[connection][-1].keeps_locks:
            latest[connection] = []
            transactions.append(latest[connection])
        latest[connection].append(request)
    return transactions


def undone_by_savepoints(requests: Sequence[Request]) -> set[Request]:
    """Return the statements that `ROLLBACK TO` has undone, from their SAVEPOINT on. Their transaction may commit."""
    undone: set[Request] = set()
    savepoints: dict[tuple[Connection, str], int] = {}
    for index, request in enumerate(requests):
        connection = connection_of(request)
        control = control_of(request.text)
        name = request.text.rpartition(" ")[2].strip('"`;').lower()
        if control is Control.SAVEPOINT:
            savepoints[connection, name] = index
        elif control is Control.ROLLBACK_TO:
            start = savepoints.get((connection, name), index)
            undone.update(other for other in requests[start:index] if connection_of(other) == connection)
    return undone


def committed_at_ns(transaction: Transaction) -> int | None:
    """Estimate when others could first see a transaction's writes. Return None if it has not committed.

    An explicit COMMIT counts from its arrival at the server, and an autocommitted call from `ran_at_ns`.
    Both count even if their reply is lost.
    """
    last = transaction[-1]
    has_run = last.arrived_at_ns is not None or bool(last.reply)
    # PostgreSQL answers ROLLBACK to the COMMIT of a failed transaction.
    is_rolled_back = Control.ROLLBACK in (control_of(last.text), control_of(last.reply))
    if not has_run or last.is_error or is_rolled_back:
        return None
    if control_of(last.text) is Control.COMMIT:
        return last.arrived_at_ns or last.sent_at_ns
    return None if last.keeps_locks else ran_at_ns(last)
