"""Finds the sender of each transaction of a trial: one of the trial's HTTP requests, a job, or a connection.

A Python process tells us the sender, in the origin of each statement. For other servers, and behind a proxy,
senders are found by exclusion. A request sends only while it is open, only from the peers that serve it, and
not while it waits for another statement. A connection may have several senders, because pools share them.
If a doubt remains, all statements of that connection are named after the connection.
"""

import re
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from itertools import combinations, permutations
from string import ascii_uppercase
from typing import Final

from simharness.consistency.findings.transactions import Connection, Transaction, connection_of
from simharness.consistency.formats import Inconsistency
from simharness.processes.protocols.packet_reading import Request
from simharness.services.shared.service_table import ConsistencyTrial

HTTP_REQUEST: Final = re.compile(r"[A-Z]+ /[^ ?]*")
"""Matches the method and the path at the start of a call's text."""


def is_during(call: Request, outer: Request) -> bool:
    """Tell whether a call is sent while another one is open."""
    return outer.sent_at_ns < call.sent_at_ns and (outer.end_ns is None or call.sent_at_ns <= outer.end_ns)


def named_requests(sent: Sequence[Request], trial: ConsistencyTrial, found: Inconsistency | None) -> dict[str, Request]:
    """Return the HTTP requests of a trial by their names as senders, such as `[1] POST /orders` or `retry 1`.

    The requests of a race get letters if it is uncertain which of them is request 1.
    """
    if not trial.is_race:
        return {f"retry {index}" if index else _method_and_path(request): request for index, request in enumerate(sent)}

    names = found.requests if found else trial.names

    def fits(request: Request, index: int) -> bool:
        pattern, _, _ = names[index].partition(" #")
        status = found.statuses[index] if found else None
        has_status = not status or request.reply.startswith(str(status))
        return has_status and fnmatchcase(_method_and_path(request), pattern)

    # An order gives each sent request an index into `names`.
    # If a command takes part in the race, there are fewer HTTP requests than names.
    orders = [order for order in permutations(range(len(names)), len(sent)) if all(map(fits, sent, order))]
    # Without a hold, two threads send the requests, in any order.
    is_certain = len(orders) == 1 or trial.fault is not None or len(set(names)) == 1
    if orders and is_certain:
        marks = [str(index + 1) for index in orders[0]]
    else:
        marks = [_letter(index).lower() for index in range(len(sent))]
    named = {f"[{mark}] {_method_and_path(request)}": request for mark, request in zip(marks, sent, strict=True)}
    return dict(sorted(named.items()))


def _method_and_path(request: Request) -> str:
    found = HTTP_REQUEST.match(request.text)
    return found[0] if found else "request"


def senders_of(transactions: Sequence[Transaction], requests: Mapping[str, Request]) -> list[str]:
    """Return the sender of each transaction: a key of `requests`, or the name of a job, a peer or a connection."""
    guesses = _senders_by_exclusion(transactions, requests)
    return [
        _job_of(transaction, transactions) or _request_of(transaction, requests) or guess
        for transaction, guess in zip(transactions, guesses, strict=True)
    ]


def _request_of(transaction: Transaction, requests: Mapping[str, Request]) -> str:
    """Return the name of the request that the origins point to, or ""."""
    for call in transaction:
        if call.origin is None or call.origin.client_port is None:
            continue
        for name, request in reversed([*requests.items()]):  # a retry may reuse the connection
            if request.client_port == call.origin.client_port and request.sent_at_ns <= call.sent_at_ns:
                return name
    return ""


def _job_name(transaction: Transaction) -> str:
    return next((call.origin.job for call in transaction if call.origin and call.origin.job), "")


def _job_of(transaction: Transaction, transactions: Sequence[Transaction]) -> str:
    """Return the job that the origins point to, or "". Runs of one job are told apart by their connections."""
    job = _job_name(transaction)
    if not job:
        return ""
    first = transaction[0]
    same_job = [other[0] for other in transactions if other[0].server == first.server and _job_name(other) == job]
    connections = list(dict.fromkeys(map(connection_of, same_job)))
    if len(connections) == 1:
        return f"job {job}"
    return f"job {job} {_letter(connections.index(connection_of(first)))}"


def _senders_by_exclusion(transactions: Sequence[Transaction], requests: Mapping[str, Request]) -> list[str]:
    """Guess each transaction's sender without origins. Its *candidates* are the HTTP requests that may have sent it."""
    candidates = _open_requests(transactions, requests)
    _exclude_waiting_requests(transactions, candidates)
    is_race = any(_overlap(one, other) for one, other in combinations(requests.values(), 2))

    first_candidates: dict[Connection, list[str]] = {}
    doubtful: dict[Connection, None] = {}
    for transaction, names in zip(transactions, candidates, strict=True):
        connection = connection_of(transaction[0])
        # In a race, a change of the sender may be work that a request does after its answer.
        has_changed = first_candidates.setdefault(connection, names) != names
        if len(names) != 1 or (is_race and has_changed):
            doubtful[connection] = None

    servers = {request.server for request in requests.values()}
    senders = []
    for transaction, names in zip(transactions, candidates, strict=True):
        connection = connection_of(transaction[0])
        if connection in doubtful:
            senders.append(_connection_name(connection, [*doubtful], servers))
        else:
            senders.append(names[0])
    return senders


def _open_requests(transactions: Sequence[Transaction], requests: Mapping[str, Request]) -> list[list[str]]:
    """For each transaction, return the requests that its peer serves from the transaction's start to its end."""
    serving_peers = {name: {request.server} for name, request in requests.items()}
    candidates = []
    for transaction in transactions:
        first = transaction[0]
        names = [
            name
            for name, request in requests.items()
            if first.client in serving_peers[name] and is_during(first, request) and is_during(transaction[-1], request)
        ]
        if HTTP_REQUEST.match(first.text):  # a proxy passes the request on
            for name in names:
                serving_peers[name].add(first.server)
        candidates.append(names)
    return candidates


def _exclude_waiting_requests(transactions: Sequence[Transaction], candidates: Sequence[list[str]]) -> None:
    """Remove from `candidates`, in place, each request that is known to wait for another call at the same time."""
    pairs = list(zip(transactions, candidates, strict=True))
    known = [(names[0], call) for transaction, names in pairs if len(names) == 1 for call in transaction]
    for transaction, names in pairs:
        if len(names) == 1:
            continue
        for name, other in known:
            if name in names and any(call.client == other.client and _overlap(call, other) for call in transaction):
                names.remove(name)


def _overlap(one: Request, other: Request) -> bool:
    """Tell whether both are open at the same time. A request that never ends overlaps nothing."""
    return one.sent_at_ns < (other.end_ns or 0) and other.sent_at_ns < (one.end_ns or 0)


def _connection_name(connection: Connection, connections: Sequence[Connection], servers: set[str]) -> str:
    """Name a connection whose sender is in doubt, as in `worker` or `web connection B`."""
    peer, _, _ = connection
    of_peer = [other for other in connections if other[0] == peer]
    if len(of_peer) == 1 and peer not in servers:
        return peer
    return f"{peer} connection {_letter(of_peer.index(connection))}"  # a number would suggest that request


def _letter(index: int) -> str:
    """Return A to Z, then A1 to Z1, and so on."""
    rounds, position = divmod(index, len(ascii_uppercase))
    return f"{ascii_uppercase[position]}{rounds or ''}"
