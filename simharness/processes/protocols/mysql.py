"""Reads the protocol of MySQL and MariaDB. A request is one query, or one execution of a prepared statement."""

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
from simharness.simulator.process_formats.interactions import RequestEffect

_START: Final = re.compile(rb"..\0\0\x0a\d+\.\d+\.\d", re.DOTALL)
"""The first bytes of a server, which sends first: version 10 of the protocol, and its own version."""
_QUOTED: Final = r"""'(?:[^'\\]++|\\.|'')*+'?|"(?:[^"\\]++|\\.|"")*+"?|`[^`]*+`?"""
_SPACE: Final = re.compile(rf"({_QUOTED})|(?:\s|(?:--(?=\s)|#)[^\n]*|/\*M?!\d*|/\*.*?(?:\*/|$)|\*/)+", re.DOTALL)
"""Spaces and comments outside of quotes. The text inside `/*! */` stays, because the server runs it."""
_QUOTED_OR_PARAMETER: Final = re.compile(rf"{_QUOTED}|\?", re.DOTALL)
_ESCAPE: Final = re.compile(r"\\.|''|'", re.DOTALL)
_CHANGES_ROWS: Final = re.compile(r"(INSERT|UPDATE|DELETE|REPLACE)\b", re.IGNORECASE)


class _Reader:
    """Reads the statements of a client while the run goes on. Only the server says which id a prepared statement has."""

    def __init__(self) -> None:
        self._session, self._transaction = MysqlSession(), Transaction()
        self._intents: dict[MysqlCommand, Intent] = {}
        """Those of the commands that wait for a reply."""

    def take(self, data: bytes) -> tuple[Intent | None, int]:
        """Return the first command of the client."""
        packet, length = self._packet(data)
        command = self._session.sent(packet) if length else None
        if command is None:
            return None, length
        if (
            SessionStatus.AUTOCOMMIT not in self._session.status
        ):  # each statement begins a transaction, unless one is open
            self._transaction.intent_of("BEGIN")
        intent = _routine(command) if command.name else self._transaction.intent_of(_standard(_one_line(command.sql)))
        if command.expects_reply:
            self._intents[command] = intent
        return intent, length

    def take_from_server(self, data: bytearray) -> tuple[ServerMessage | None, int]:
        """Return the first packet of the server. The last packet of a reply stands for all of it."""
        packet, length = self._packet(data)
        command = self._session.received(packet) if length else None
        if command is None:
            return None, length
        intent = self._intents.pop(command, None) or _routine(command)
        return ServerMessage("reply" if command.expects_reply else "request", intent), length

    def _packet(self, data: bytes | bytearray) -> tuple[bytes, int]:
        if not self._session.is_readable:
            raise ValueError("encrypted or compressed")
        return packet_at(data)


def _routine(command: MysqlCommand) -> Intent:
    return Intent(command.name, RequestEffect.ROUTINE)


def _exchanges(sent: bytes, received: bytes, describe: Describe) -> Iterator[Exchange]:
    """Yield the commands of a session with their results. An encrypted or compressed session has only its start."""
    del describe
    session, at, reply_at, transactions = MysqlSession(), 0, 0, 0

    def next_reply() -> PayloadFrame | None:
        nonlocal reply_at
        start = reply_at
        while session.is_readable and (packet := packet_at(received, reply_at))[1]:
            reply_at += packet[1]
            if command := session.received(packet[0]):
                return PayloadFrame(start, reply_at, _reply_text(command))
        return None

    if greeting := next_reply():
        yield Exchange(None, greeting._replace(text="greeting", is_minor=True))
    while session.is_readable and (packet := packet_at(sent, at))[1]:
        start, at = at, at + packet[1]
        was_open = SessionStatus.IN_TRANSACTION in session.status
        if (command := session.sent(packet[0])) is None:
            continue
        reply = next_reply() if command.expects_reply else None
        text = _text(command)
        sql = "" if command.name else _standard(text)
        effect = _effect(sql, command)
        is_error = any(result.error for result in command.results)
        if (
            (is_error or reply is None)
            and effect not in (RequestEffect.ROUTINE, RequestEffect.END)
            and SessionStatus.AUTOCOMMIT not in session.status
        ):
            session.status |= SessionStatus.IN_TRANSACTION  # no status says that the statement has begun one
        is_open = SessionStatus.IN_TRANSACTION in session.status and not (effect is RequestEffect.END and reply is None)
        transactions += is_open and not was_open
        yield Exchange(
            PayloadFrame(start, at, without_passwords(text)),
            reply,
            effect,
            is_error,
            transactions if was_open or is_open else 0,
            command.expects_reply,
            touched_by(sql),
            keeps_locks=is_open,
        )
    if last := next_reply():  # the error with which the server ends a session
        yield Exchange(None, last)


def _one_line(sql: str) -> str:
    return _SPACE.sub(lambda match: match[1] or " ", sql).strip().removesuffix(";")


def _standard(sql: str) -> str:
    """Return a query with the quotes of standard SQL: double ones around names, and single ones around texts without any."""

    def requoted(match: re.Match[str]) -> str:
        mark, inside = match[0][0], match[0][1:-1]
        return mark if mark == "?" else f'"{inside}"' if mark == "`" else f"'{_ESCAPE.sub('_', inside)}'"

    return _QUOTED_OR_PARAMETER.sub(requoted, sql)


def _text(command: MysqlCommand) -> str:
    """Return a command, with its parameters in place."""
    values = iter(command.parameters)
    sql = _QUOTED_OR_PARAMETER.sub(
        lambda match: next(values, "?") if match[0] == "?" else match[0], _one_line(command.sql)
    )
    return f"{'connect' if command.name == LOGIN else command.name} {sql}".strip() or "(empty statement)"


def _effect(sql: str, command: MysqlCommand) -> RequestEffect:
    is_unchanged = _CHANGES_ROWS.match(sql) and command.results == [MysqlResult()] and len(statements_of(sql)) == 1
    return RequestEffect.READ if is_unchanged else effect_of(sql)


def _reply_text(command: MysqlCommand) -> str:
    return "; ".join(_result_text(result, command) for result in command.results) or "OK"


def _result_text(result: MysqlResult, command: MysqlCommand) -> str:
    rows = f"{result.row_count} {'row' if result.row_count == 1 else 'rows'}"
    if result.error:
        return result.error
    if not result.columns:
        changed = [f"{rows} affected"] if result.row_count or _CHANGES_ROWS.match(command.sql.lstrip()) else []
        return ", ".join(["OK", *changed, *([f"id {result.insert_id}"] if result.insert_id else [])])
    names = [column.name for column in result.columns]
    shown = [row_text(names, row_values(row, result.columns, is_binary=command.is_binary)) for row in result.rows]
    return " ".join([rows, *shown, *(["..."] if result.row_count > len(shown) else [])])


PROTOCOL: Final = WireProtocol(_START, _Reader, _exchanges, server_starts=True)
