"""Reads the SQLite databases of the services, from the test peer. The tracer does the work, outside the simulation."""

from collections.abc import Collection

from simharness.processes.shared.table_changes import SqliteReply, State, StateReader
from simharness.services.guest.peer_channel import call
from simharness.services.shared.world_requests import ReadSqlite
from simharness.services.system.definitions import ServiceSystem
from simharness.support.errors import ArgumentError


def sqlite_readers(system: ServiceSystem) -> dict[str, StateReader]:
    """Return a reader for each peer that is not an SQL preset, by its id. A peer without a database may create one later."""
    return {peer: _SqliteReader(peer) for peer, service in system.by_peer.items() if not service.sql_login}


class _SqliteReader:
    tables: Collection[str] = ()

    def __init__(self, peer: str) -> None:
        self._peer = peer
        self._copy = self._read(None).copy

    def changes(self) -> State:
        reply = self._read(self._copy)
        self.tables = reply.tables
        return reply.changes

    def shift_sequences(self) -> None:
        """Do nothing: SQLite derives the next row number from the rows."""

    def _read(self, since: int | None) -> SqliteReply:
        reply: SqliteReply = call(ReadSqlite(self._peer, since), SqliteReply)
        if reply.error:
            rule = f"cannot read the SQLite files of {self._peer}: {reply.error}"
            raise ArgumentError("world.check_consistency", rule)
        return reply
