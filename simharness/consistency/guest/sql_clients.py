"""Minimal clients for PostgreSQL and MariaDB, so that reading their tables needs no driver."""

import socket
import struct
import weakref
from abc import ABC, abstractmethod
from hashlib import sha1

from simharness.services.system.definitions import SqlLogin


class SqlError(Exception):
    """A database cannot be read. The error is `transient` if a lock or a concurrent schema change has caused it."""

    def __init__(self, message: str, *, transient: bool = False) -> None:
        super().__init__(message)
        self.transient = transient


class SqlClient(ABC):
    """One connection, which closes when the object is collected."""

    def __init__(self, host: str, login: SqlLogin, database: str) -> None:
        self._socket = socket.create_connection((host, login.port), timeout=60)
        self._input = self._socket.makefile("rb", 1 << 16)
        weakref.finalize(self, self._socket.close)
        self._log_in(login, database)

    @abstractmethod
    def query(self, statements: str) -> list[str]:
        """Run statements that select at most one column, and return all of its values."""

    @abstractmethod
    def _log_in(self, login: SqlLogin, database: str) -> None: ...

    def _read(self, size: int) -> bytes:
        if len(data := self._input.read(size)) < size:
            raise SqlError("the server has closed the connection")
        return data


class PostgresClient(SqlClient):
    """Speaks the simple query protocol, to a server that trusts the user."""

    def _log_in(self, login: SqlLogin, database: str) -> None:
        self._exchange(b"", f"\0\3\0\0user\0{login.user}\0database\0{database}\0client_encoding\0UTF8\0")

    def query(self, statements: str) -> list[str]:
        """See `SqlClient`."""
        return self._exchange(b"Q", statements)

    def _exchange(self, kind: bytes, text: str) -> list[str]:
        body = text.encode() + b"\0"
        values = []
        error = None
        self._socket.sendall(kind + struct.pack("!I", len(body) + 4) + body)
        while kind != b"Z":
            kind, size = struct.unpack("!cI", self._read(5))
            body = self._read(size - 4)
            if kind == b"D":
                values.append(body[6:].decode())
            elif kind == b"R" and any(body):
                raise SqlError("the server asks for a password; let pg_hba.conf trust the user postgres")
            elif kind == b"E":
                fields = {field[:1]: field[1:] for field in body.decode(errors="replace").split("\0")}
                # A lock timeout, an unknown table, an unknown column.
                error = SqlError(fields["M"], transient=fields["C"] in {"55P03", "42P01", "42703"})
                if fields["V"] != "ERROR":  # the connection ends
                    break
        if error:
            raise error
        return values


class MariadbClient(SqlClient):
    """Speaks the text protocol, and logs in with `mysql_native_password`."""

    _MAX_PACKET = 0xFFFFFF

    def _log_in(self, login: SqlLogin, database: str) -> None:
        greeting = self._receive().partition(b"\0")[2]
        secret = sha1(login.password.encode()).digest()  # noqa: S324  # the protocol prescribes it
        mask = sha1(greeting[4:12] + greeting[31:43] + sha1(secret).digest()).digest()  # noqa: S324
        proof = bytes(a ^ b for a, b in zip(secret, mask, strict=True)) if login.password else b""
        capabilities = 0x38209  # a database, protocol 4.1 with its passwords, multiple statements
        utf8mb4_bin = 46
        account = b"%b\0%c%b%b\0" % (login.user.encode(), len(proof), proof, database.encode())
        self._send(1, struct.pack("<IIB23x", capabilities, 1 << 30, utf8mb4_bin) + account)
        if self._receive()[0]:
            raise SqlError(f"the user {login.user} must be identified via mysql_native_password")

    def query(self, statements: str) -> list[str]:
        """See `SqlClient`."""
        self._send(0, b"\3" + statements.encode())
        values = []
        has_more = True
        while has_more:
            if (packet := self._receive())[0]:
                self._receive()  # the description of the column
                self._receive()  # the end of the descriptions
                while not (packet := self._receive()).startswith(b"\xfe") or len(packet) >= self._MAX_PACKET:
                    if packet == b"\xfb":
                        raise SqlError("a row is too large; raise max_allowed_packet")
                    values.append(_skip_integer(packet).decode())
                status = packet[3]
            else:
                status = _skip_integer(_skip_integer(packet[1:]))[0]
            has_more = bool(status & 8)
        return values

    def _send(self, number: int, body: bytes) -> None:
        if len(body) >= self._MAX_PACKET:
            raise SqlError("too many rows have changed; use less data")
        self._socket.sendall(struct.pack("<I", number << 24 | len(body)) + body)

    def _receive(self) -> bytes:
        body = b""
        size = self._MAX_PACKET
        while size == self._MAX_PACKET:
            size = int.from_bytes(self._read(4)[:3], "little")
            body += self._read(size)
        if body.startswith(b"\xff"):
            # A lock timeout, a deadlock, an unknown table, an unknown column, a changed table.
            transient = int.from_bytes(body[1:3], "little") in {1205, 1213, 1146, 1054, 1412}
            raise SqlError(body[9 if body[3:4] == b"#" else 3 :].decode(errors="replace"), transient=transient)
        return body


def _skip_integer(data: bytes) -> bytes:
    return data[{0xFC: 3, 0xFD: 4, 0xFE: 9}.get(data[0], 1) :]
