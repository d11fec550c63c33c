"""Puts the calls of a trial into words, as the steps of a proof or the rows of a report."""

import re
from collections.abc import Sequence
from typing import Final

from simharness.search.findings.sql_text import short_sql
from simharness.search.findings.trial_log import Call
from simharness.search.trial_cause import ProofStep

_ID: Final = re.compile(r"(?<=[:/._-])(?:\d+|(?=[\w-]*[\dA-Z])[\w-]{16,})(?![\w-])")
"""The part of a key that differs between objects, as in `user:7`."""
_MAX_VALUE_CHARS: Final = 24


def proof_step(call: Call, action: str, columns: Sequence[str] = ()) -> ProofStep:
    """Return a call as a step of a proof. A long statement keeps `columns`."""
    return ProofStep(
        sender=call.sender,
        action=action,
        statement=statement_text(call, columns),
        outcome=outcome_text(call),
        line=call.line,
    )


def statement_text(call: Call, columns: Sequence[str]) -> str:
    """Return a statement in a short form that keeps `columns`, or another call with its server."""
    return short_sql(call.text, columns) if call.is_sql else f"{call.request.server}: {call.text}"


def outcome_text(call: Call) -> str:
    """Return the reply to a call, or why it has none. Return "" if the reply says nothing."""
    request = call.request
    if request.replied_at_ns is not None:
        return "" if call.reply == call.text else call.reply
    if request.reply:
        return "the reply is lost"
    return "never runs" if request.arrived_at_ns is None else "no reply"


def general_name(call: Call) -> str:
    """Return the table of a statement, the key of a command without its ids, or else the server."""
    if call.is_sql:
        return call.table
    return _ID.sub("*", call.table) or call.request.server


def write_action(call: Call) -> str:
    """Say what a write does, as in `inserts into orders`."""
    verbs = {"INSERT": "inserts into", "UPDATE": "updates", "DELETE": "deletes from"}
    return f"{verbs.get(call.verb, 'writes to')} {general_name(call)}"


def column_action(verb: str, column: str, value: str) -> str:
    """Return an action such as `writes stock = 9`. A long or unknown value is left out."""
    if value and len(value) <= _MAX_VALUE_CHARS:
        return f"{verb} {column} = {value}"
    return f"{verb} {column}"
