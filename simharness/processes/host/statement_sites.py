"""Describe a service's SQLite statements as interactions, like requests to a database server.

SQLite runs inside the process, so its statements never appear on the network. An executable that
uses Python's `sqlite3` reports them instead, and `ProcessHost` records each as an `Interaction`. The
interaction's *site* identifies the statement without its values, and its *effect* says if it writes.
"""

import re
from typing import Final

from simharness.processes.protocols.sql import Transaction
from simharness.processes.shared.interactions import OPEN_SQLITE, Interaction, RequestEffect, Site
from simharness.processes.shared.process_protocol import Statement
from simharness.processes.shared.statement_origins import StatementOrigin

_TAKES_WRITE_LOCK: Final = re.compile(r"BEGIN (IMMEDIATE|EXCLUSIVE)\b", re.IGNORECASE)
_QUOTED: Final = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]""")
_BEFORE_TABLE: Final = ("FROM", "JOIN", "INTO", "UPDATE")


class StatementSites:
    """Tracks the transaction on each of a peer's SQLite connections, across restarts."""

    def __init__(self, peer: str, service: str) -> None:
        self._peer = peer
        self._service = service
        self.is_watched = False
        """Whether the process should report its statements. The orchestrator sets this."""
        self._connection_numbers: dict[tuple[int, int, int], int] = {}
        """Numbers each (instance, process, connection) from 1, in order of first use."""
        self._transactions: dict[int, Transaction] = {}
        """The current transaction, by connection number. A COMMIT's effect depends on what preceded it."""

    def interaction_of(self, statement: Statement, instance: int, origin: StatementOrigin | None = None) -> Interaction:
        """Describe a statement. Call this once per statement, in order. `instance` counts the peer's starts."""
        if statement.connection is None:
            return Interaction(
                site=self._site(OPEN_SQLITE),
                peer=self._peer,
                other_peer=self._peer,
                effect=RequestEffect.ROUTINE,
                text=OPEN_SQLITE,
                origin=origin,
            )
        key = (instance, statement.process, statement.connection)
        connection = self._connection_numbers.setdefault(key, len(self._connection_numbers) + 1)
        if not statement.is_in_transaction or connection not in self._transactions:
            self._transactions[connection] = Transaction()
        transaction = self._transactions[connection]
        # We may never see a BEGIN: a savepoint also opens a transaction, and the transaction may
        # have begun before statements were watched.
        transaction.intent_of("BEGIN")
        intent = transaction.intent_of(_with_standard_quotes(statement.text))

        effect = intent.effect
        if _TAKES_WRITE_LOCK.match(statement.text):
            effect = max(effect, RequestEffect.MAY_WRITE)
        if intent.summary.startswith("SELECT"):
            # SQLite has no stored functions through which a SELECT could write.
            effect = min(effect, RequestEffect.READ)
        return Interaction(
            site=self._site(intent.summary),
            peer=self._peer,
            other_peer=self._peer,
            connection=connection,
            effect=effect,
            text=statement.text,
            tables=intent.tables,
            is_uncommitted=intent.is_uncommitted and statement.is_in_transaction,
            origin=origin,
        )

    def _site(self, summary: str) -> Site:
        return Site(service=self._service, type="statement", other=self._service, summary=summary)


def _with_standard_quotes(sql: str) -> str:
    """Put names in double quotes, as `sql.py` expects. SQLite also takes backticks, brackets and single quotes."""
    parts = []
    end = 0
    for match in _QUOTED.finditer(sql):
        code = sql[end : match.start()]
        quoted = match[0]
        if quoted[0] in "`[" or (quoted[0] == "'" and code.rstrip().upper().endswith(_BEFORE_TABLE)):
            name = re.sub(r"\W", " ", quoted[1:-1])  # punctuation could look like a string or a comment
            quoted = f'"{name}"'
        parts += [code, quoted]
        end = match.end()
    return "".join(parts) + sql[end:]
