"""Reads the SQLite databases of the services, from the test peer. The tracer does the work, outside the simulation.

Each peer has its own copy of every file. If two peers need one database, neither sees the other's
writes: replicas cannot race, and a worker gets no job. The check would pass without testing
anything, so the readers refuse it.
"""

from collections.abc import Collection, Mapping
from pathlib import Path

from simharness.processes.shared.table_changes import SqliteReply, State, StateReader
from simharness.services.guest.peer_channel import call
from simharness.services.shared.world_requests import ReadSqlite
from simharness.services.system.definitions import ServiceSystem
from simharness.support.errors import ArgumentError


def sqlite_readers(system: ServiceSystem) -> dict[str, StateReader]:
    """Return a reader for each peer that is not an SQL preset, by its id. A peer without a database may create one later."""
    users = _DatabaseUsers(system)
    return {peer: _SqliteReader(peer, users) for peer, service in system.by_peer.items() if not service.sql_login}


class _DatabaseUsers:
    """The peers that have used each database so far. A peer may open one at any time, so every read updates this."""

    def __init__(self, system: ServiceSystem) -> None:
        self._services = system.by_peer
        self._has_written: dict[Path, dict[str, bool]] = {}
        """By database, and then by peer."""

    def add(self, peer: str, used: Mapping[str, bool]) -> None:
        """Add the field `used` of a peer's reply.

        Raises:
            ArgumentError: If several peers use one database, and at least one of them has written it.
        """
        for name, has_written in used.items():
            path = Path(name)
            if any(map(path.match, self._services[peer].private_sqlite)):
                continue
            users = self._has_written.setdefault(path, {})
            users[peer] = has_written
            if len(users) > 1 and any(users.values()):
                raise ArgumentError("world.check_consistency", _describe_sharing(path, sorted(users)))


def _describe_sharing(path: Path, peers: list[str]) -> str:
    if path.is_relative_to(Path.cwd()):
        path = path.relative_to(Path.cwd())
    return (
        f"{' and '.join(peers)} use the SQLite file {path}, but each peer has its own copy and never sees "
        "the other's writes. Run their processes in one service without `replicas`, or use `sim.postgres`. "
        f'If each should have its own file, as for a cache, pass private_sqlite=["{path}"] to `sim.service`'
    )


class _SqliteReader:
    tables: Collection[str] = ()

    def __init__(self, peer: str, users: _DatabaseUsers) -> None:
        self._peer = peer
        self._users = users
        self._copy = self._read(None).copy

    def changes(self) -> State:
        reply = self._read(self._copy)
        self._users.add(self._peer, reply.used)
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
