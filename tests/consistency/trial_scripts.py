"""Builds the log of a trial from a script, in which each line is `SENDER CALL` or `SENDER CALL -> REPLY`.

A sender is 1 or 2: a request of a race, or the first attempt and its retry. The line of each call in
`app.py` is its line in the script. A `!` after the sender marks the call at which the fault happens.
"""

from dataclasses import replace

from simharness.consistency.findings.senders import named_requests
from simharness.consistency.findings.transactions import Control, control_of
from simharness.consistency.findings.trial_log import Incident, TrialLog, calls_of
from simharness.consistency.formats import Inconsistency, RowDifference, SerialResult
from simharness.processes.protocols.packet_reading import Request
from simharness.processes.protocols.sql import effect_of, touched_by
from simharness.processes.shared.interactions import RequestEffect, Site
from simharness.processes.shared.statement_origins import CodeLine, StatementOrigin
from simharness.services.shared.service_table import ConsistencyTrial, TrialFault

PAIR = ConsistencyTrial(requests=(1, 2), names=("POST /a", "POST /b"))
CRASH = TrialFault(kind="crash", site=Site(service="web", type="request", other="db", summary=""))


def changed(table, column, actual="1", expected="2"):
    return RowDifference(table=table, key={"id": "1"}, actual={column: actual}, expected={column: expected})


def extra(table):
    return RowDifference(table=table, key={}, actual={}, expected=None)


def missing(table):
    return RowDifference(table=table, key={}, actual=None, expected={})


def finding(*rows, requests=PAIR.names, fault=None):
    orders = [[0, 1], [1, 0]] if len(requests) > 1 else [[0]]
    serial = [SerialResult(order=order, rows=[*rows]) for order in orders if rows]
    return Inconsistency(
        requests=[*requests], statuses=[200, 200], fault=fault, serial=serial, differences=[], signature=""
    )


def race(script, *rows, error="", has_origins=True):
    """Return the log of a race. It has failed by `error`, or else by `rows`, or else by its answers."""
    log = _log(script, PAIR, None if error else finding(*rows), has_origins=has_origins)
    return replace(log, errors=[Incident(0, "web", error)]) if error else log


def crash(script, *rows):
    trial = ConsistencyTrial(requests=(1,), names=("POST /a",), fault=CRASH)
    log = _log(script, trial, finding(*rows, requests=trial.names, fault=CRASH), has_origins=True)
    position = next(index for index, line in enumerate(script.strip().splitlines()) if "!" in line)
    return replace(log, faulted_call=log.calls[position])


def _log(script, trial, found, *, has_origins):
    sent = [
        Request("test", "web", 0, name, RequestEffect.WRITE, "200 OK", replied_at_ns=1_000, client_port=port)
        for port, name in enumerate(PAIR.names, 1)
    ]
    requests = named_requests(sent, trial, found)
    in_transaction = {1: False, 2: False}
    calls = []
    for number, line in enumerate(script.strip().splitlines(), 1):
        sender, _, call = line.strip().partition(" ")
        port = int(sender.rstrip("!"))
        text, _, reply = call.partition(" -> ")
        if control_of(text) in (Control.BEGIN, Control.COMMIT, Control.ROLLBACK):
            in_transaction[port] = control_of(text) is Control.BEGIN
        origin = StatementOrigin(stack=(CodeLine("app.py", number, "view"),), client_port=port)
        request = _request(text, at_ns=10 * number)._replace(
            reply=reply,
            is_error=reply.startswith("ERROR"),
            keeps_locks=in_transaction[port],
            connection=port,
            origin=origin if has_origins else None,
        )
        calls.append(request)
    return TrialLog(trial=trial, found=found, http_requests=requests, calls=calls_of(calls, requests))


def _request(text, at_ns):
    if not text.startswith(("GET ", "SET ", "LPUSH ")):
        request = Request("web", "db", at_ns, text, effect_of(text), touches=touched_by(text), dialect="postgres")
    else:
        command, key, *_ = text.split()
        effect = RequestEffect.READ if command == "GET" else RequestEffect.WRITE
        request = Request("web", "redis", at_ns, text, effect, touches=(key,))
    return request._replace(arrived_at_ns=at_ns + 1, replied_at_ns=at_ns + 2)
