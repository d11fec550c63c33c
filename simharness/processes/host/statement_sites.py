"""Turns the SQLite statements of a service into interactions."""

import re
from typing import Final

from simharness.processes.protocols.sql import Transaction
from simharness.processes.shared.process_protocol import Statement
from simharness.simulator.process_formats.interactions import Interaction, RequestEffect, Site

_TAKES_LOCK: Final = re.compile(r"BEGIN (IMMEDIATE|EXCLUSIVE)\b", re.IGNORECASE)


class StatementSites:
    """The connections of one peer, in all its processes."""

    def __init__(self, peer: str, service: str) -> None:
        self._peer, self._service = peer, service
        self.is_watched = False
        self._numbers: dict[tuple[int, int, int], int] = {}
        self._transactions: dict[int, Transaction] = {}

    def interaction_of(self, statement: Statement, instance: int) -> Interaction:
        """Return the interaction of the next statement. `instance` counts the starts of the peer."""
        number = self._numbers.setdefault((instance, statement.process, statement.connection), len(self._numbers) + 1)
        if not statement.is_in_transaction or number not in self._transactions:
            self._transactions[number] = Transaction()
        self._transactions[number].intent_of("BEGIN")  # a savepoint also begins one, and it may predate the block
        intent = self._transactions[number].intent_of(statement.text)
        effect = max(intent.effect, RequestEffect.MAY_WRITE) if _TAKES_LOCK.match(statement.text) else intent.effect
        if intent.summary.startswith("SELECT"):  # SQLite has no stored functions
            effect = min(effect, RequestEffect.READ)
        site = Site(service=self._service, type="statement", other=self._service, summary=intent.summary)
        peer = self._peer
        return Interaction(site=site, peer=peer, other_peer=peer, connection=number, effect=effect, text=statement.text)
