"""Read the MySQL and MariaDB protocol, for fault injection and for reports.

A request is one query or one execution of a prepared statement. `MysqlSession` parses the packets
and pairs commands with replies. This module turns its commands into an `Intent` during the run
(`_Reader`), and into an `Exchange` for a report (`_exchanges`). `exchange.py` explains both passes.

For `UPDATE orders SET paid = ? WHERE id = ?`, the intent is a write with the summary `UPDATE orders`,
at which faults can be aimed. The exchange has the statement with its values, and a reply such as
`OK, 1 row affected`. A command has a `name` only if it runs no SQL, like `ping` or `prepare`. Such
commands are *routine*: drivers send them by themselves.
"""

import re
from collections.abc import Iterator
from typing import Final

from simharness.processes.protocols.exchange import Describe, Exchange, Intent, ServerMessage, WireProtocol
from simharness.processes.protocols.mysql_session import (
    LOGIN,
    MysqlCommand,
    MysqlResult,
    MysqlSession,
    SessionStatus,
    packet_at,
)
from simharness.processes.protocols.mysql_values import row_values
from simharness.processes.protocols.payloads import PayloadFrame
from simharness.processes.protocols.sql import (
    Transaction,
    effect_of,
    row_text,
    statements_of,
    touched_by,
    without_passwords,
)
from simharness.processes.shared.interactions import RequestEffect

_START: Final = re.compile(rb"..\0\0\x0a\d+\.\d+\.\d", re.DOTALL)
"""The start of the server's greeting: a packet header, protocol version 10, and the server version."""
_QUOTED: Final = r"""'(?:[^'\\]++|\\.|'')*+'?|"(?:[^"\\]++|\\.|"")*+"?|`[^`]*+`?"""
"""A string in single or double quotes, or a name in backticks. The closing quote may be missing."""
_SPACE: Final = re.compile(rf"({_QUOTED})|(?:\s|(?:--(?=\s)|#)[^\n]*|/\*M?!\d*|/\*.*?(?:\*/|$)|\*/)+", re.DOTALL)
"""Spaces and comments outside of quotes. The text inside `/*! */` stays, because the server runs it."""
_QUOTED_OR_PARAMETER: Final = re.compile(rf"{_QUOTED}|\?", re.DOTALL)
"""A `?` placeholder. Quoted text matches too, so that question marks inside it are skipped."""
_ESCAPE: Final = re.compile(r"\\.|''|'", re.DOTALL)
_CHANGES_ROWS: Final = re.compile(r"(INSERT|UPDATE|DELETE|REPLACE)\b", re.IGNORECASE)


class _Reader:
    """A `TwoWayReader`. It needs the replies because the server assigns the ids of prepared statements.

    Each method consumes one packet, and returns the request or reply that it completes (or None) and
    its length in bytes. A length of 0 means that more data must arrive first.
    """

    def __init__(self) -> None:
        self._session = MysqlSession()
        self._transaction = Transaction()
        self._intents: dict[MysqlCommand, Intent] = {}
        """The intent of each command that is waiting for its reply."""

    def take(self, data: bytes) -> tuple[Intent | None, int]:
        """Return the first command of the client."""
        packet, length = self._next_packet(data)
        command = self._session.sent(packet) if length else None
        if command is None:
            return None, length
        if SessionStatus.AUTOCOMMIT not in self._session.status:
            # Without autocommit, a statement implicitly begins a transaction unless one is open.
            self._transaction.intent_of("BEGIN")
        if command.name:
            intent = _routine_intent(command)
        else:
            intent = self._transaction.intent_of(_with_standard_quotes(_one_line(command.sql)))
        if command.expects_reply:
            self._intents[command] = intent
        return intent, length

    def take_from_server(self, data: bytearray) -> tuple[ServerMessage | None, int]:
        """Consume the server's next packet. A reply is reported when its last packet arrives."""
        packet, length = self._next_packet(data)
        command = self._session.received(packet) if length else None
        if command is None:
            return None, length
        intent = self._intents.pop(command, None) or _routine_intent(command)
        return ServerMessage("reply" if command.expects_reply else "request", intent), length

    def _next_packet(self, data: bytes | bytearray) -> tuple[bytes, int]:
        if not self._session.is_readable:
            raise ValueError("encrypted or compressed")
        return packet_at(data)


def _routine_intent(command: MysqlCommand) -> Intent:
    return Intent(command.name, RequestEffect.ROUTINE)


def _packets(session: MysqlSession, stream: bytes) -> Iterator[tuple[bytes, int, int]]:
    """Yield the payload, start and end of each complete packet, while the session is readable."""
    start = 0
    while session.is_readable:
        payload, length = packet_at(stream, start)
        if not length:
            return
        yield payload, start, start + length
        start += length


def _replies(session: MysqlSession, received: bytes) -> Iterator[PayloadFrame]:
    """Yield the server's replies. Pass each command to `session` before asking for its reply."""
    start = 0
    for payload, _, end in _packets(session, received):
        if command := session.received(payload):
            yield PayloadFrame(start, end, _reply_text(command))
            start = end


def _exchanges(sent: bytes, received: bytes, describe: Describe) -> Iterator[Exchange]:
    """Yield the commands of a session with their results, until encryption or compression begins."""
    del describe
    session = MysqlSession()
    replies = _replies(session, received)
    transaction_count = 0

    if greeting := next(replies, None):
        yield Exchange(None, greeting._replace(text="greeting", is_minor=True))
    for payload, start, end in _packets(session, sent):
        was_open = SessionStatus.IN_TRANSACTION in session.status
        command = session.sent(payload)
        if command is None:
            continue
        reply = next(replies, None) if command.expects_reply else None
        text = _command_text(command)
        sql = "" if command.name else _with_standard_quotes(text)
        effect = _effect(sql, command)
        is_error = any(result.error for result in command.results)

        is_open = _update_transaction_status(session, effect, is_error=is_error, has_reply=reply is not None)
        if is_open and not was_open:
            transaction_count += 1

        yield Exchange(
            PayloadFrame(start, end, without_passwords(text)),
            reply,
            effect,
            is_error,
            transaction=transaction_count if was_open or is_open else 0,
            expects_reply=command.expects_reply,
            touches=touched_by(sql),
            keeps_locks=is_open,
            dialect="mysql",
        )
    if closing_error := next(replies, None):
        yield Exchange(None, closing_error)


def _update_transaction_status(
    session: MysqlSession, effect: RequestEffect, *, is_error: bool, has_reply: bool
) -> bool:
    """Return whether a transaction is open after a command.

    Only a successful reply carries the status flags. Otherwise we infer the state from the command,
    and note in `session.status` if it has begun a transaction.
    """
    if (is_error or not has_reply) and _begins_transaction_implicitly(effect, session.status):
        session.status |= SessionStatus.IN_TRANSACTION
    is_unanswered_end = effect is RequestEffect.END and not has_reply
    return SessionStatus.IN_TRANSACTION in session.status and not is_unanswered_end


def _begins_transaction_implicitly(effect: RequestEffect, status: SessionStatus) -> bool:
    return SessionStatus.AUTOCOMMIT not in status and effect not in (RequestEffect.ROUTINE, RequestEffect.END)


def _one_line(sql: str) -> str:
    return _SPACE.sub(lambda match: match[1] or " ", sql).strip().removesuffix(";")


def _with_standard_quotes(sql: str) -> str:
    """Convert MySQL's quoting to what `sql.py` expects: "names", and 'strings' without escapes."""

    def requoted(match: re.Match[str]) -> str:
        matched = match[0]
        if matched == "?":
            return matched
        content = matched[1:-1]
        if matched.startswith("`"):
            return f'"{content}"'
        return f"'{_ESCAPE.sub('_', content)}'"

    return _QUOTED_OR_PARAMETER.sub(requoted, sql)


def _command_text(command: MysqlCommand) -> str:
    """Format a command for a report, with each `?` replaced by its parameter."""
    values = iter(command.parameters)
    sql = _QUOTED_OR_PARAMETER.sub(
        lambda match: next(values, "?") if match[0] == "?" else match[0], _one_line(command.sql)
    )
    name = "connect" if command.name == LOGIN else command.name
    return f"{name} {sql}".strip() or "(empty statement)"


def _effect(sql: str, command: MysqlCommand) -> RequestEffect:
    """Return the effect for a report, where a write that affected no rows counts as a read."""
    is_unchanged = _CHANGES_ROWS.match(sql) and command.results == [MysqlResult()] and len(statements_of(sql)) == 1
    return RequestEffect.READ if is_unchanged else effect_of(sql)


def _reply_text(command: MysqlCommand) -> str:
    return "; ".join(_result_text(result, command) for result in command.results) or "OK"


def _result_text(result: MysqlResult, command: MysqlCommand) -> str:
    rows = f"{result.row_count} {'row' if result.row_count == 1 else 'rows'}"
    if result.error:
        return result.error
    if not result.columns:
        parts = ["OK"]
        if result.row_count or _CHANGES_ROWS.match(command.sql.lstrip()):
            parts.append(f"{rows} affected")
        if result.insert_id:
            parts.append(f"id {result.insert_id}")
        return ", ".join(parts)
    names = [column.name for column in result.columns]
    shown = [row_text(names, row_values(row, result.columns, is_binary=command.is_binary)) for row in result.rows]
    if result.row_count > len(shown):
        shown.append("...")
    return " ".join([rows, *shown])


PROTOCOL: Final = WireProtocol(_START, _Reader, _exchanges, server_starts=True)
