"""Pairs the commands of a client of MySQL or MariaDB with their replies.

See https://dev.mysql.com/doc/dev/mysql-server/latest/PAGE_PROTOCOL.html and https://mariadb.com/kb/en/clientserver-protocol/.
"""

from collections import deque
from collections.abc import Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntFlag
from types import MappingProxyType
from typing import Final, NamedTuple

from simharness.processes.protocols.mysql_values import Body, Column, column_of
from simharness.processes.protocols.sql import MAX_ROWS

_MAX_PAYLOAD: Final = 0xFFFFFF
"""A packet of this size continues in the next one."""
_OK, _ASKS_FOR_FILE, _EOF, _ERROR = b"\x00", b"\xfb", b"\xfe", b"\xff"
_PROGRESS: Final = b"\xff\xff\xff"
_FAST_LOGIN: Final = b"\x01\x03"
"""`caching_sha2_password` sends this before its OK."""
_LAST_PREPARED: Final = 0xFFFFFFFF
"""MariaDB takes this id for the statement that was prepared last, so that a client need not wait for the real one."""
_HAS_PARAMETER_COUNT: Final = 0x08

_QUERY, _CHANGE_USER, _PREPARE, _EXECUTE, _LONG_DATA, _CLOSE, _FETCH, _BULK = 3, 17, 22, 23, 24, 25, 28, 250
_ONE_WAY: Final[Mapping[int, str]] = MappingProxyType(
    {1: "disconnect", _LONG_DATA: "part of a parameter", _CLOSE: "close a statement"}
)
_SIMPLE: Final[Mapping[int, str]] = MappingProxyType(
    {2: "USE", 9: "statistics", 14: "ping", 26: "reset a statement", 27: "set an option", 31: "reset the session"}
)
"""Commands whose reply is one packet."""
LOGIN: Final = "start a session"


class _Capability(IntFlag):
    COMPRESS = 1 << 5
    PROTOCOL_41 = 1 << 9
    SSL = 1 << 11
    DEPRECATE_EOF = 1 << 24
    ZSTD = 1 << 26
    QUERY_ATTRIBUTES = 1 << 27
    CACHE_METADATA = 1 << 36
    """Only MariaDB has the bits from 32 on. MySQL fills their place with zeros."""


class SessionStatus(IntFlag):
    """The state of a session, which the server sends with each result."""

    IN_TRANSACTION = 1
    AUTOCOMMIT = 2
    MORE_RESULTS = 8
    HAS_CURSOR = 64


class MysqlResult(NamedTuple):
    """An error, the number of changed rows, or a set of rows."""

    error: str = ""
    row_count: int = 0
    insert_id: int = 0
    columns: Sequence[Column] = ()
    rows: Sequence[bytes] = ()
    """The first `MAX_ROWS`."""


@dataclass
class PreparedStatement:
    """A prepared statement. An execution may leave out what the one before has said about its types and columns."""

    sql: str
    parameter_count: int = 0
    types: Sequence[Column] = ()
    columns: Sequence[Column] = ()
    long_parameters: list[int] = field(default_factory=list)
    """The parameters of the next execution that were sent ahead."""


@dataclass(eq=False)
class MysqlCommand:
    """A request of the client."""

    name: str = ""
    """What a routine command does. It is empty if the command runs SQL."""
    sql: str = ""
    parameters: Sequence[str] = ()
    is_binary: bool = False
    """Whether its rows have the binary format."""
    expects_reply: bool = True
    results: list[MysqlResult] = field(default_factory=list)


_Reply = Generator[None, bytes, None]
"""Is sent the packets of one reply, and returns after the last."""


def packet_at(data: bytes | bytearray, at: int = 0) -> tuple[bytes, int]:
    """Return the payload of the packet at an index, and its length in the stream; 0 if it is incomplete."""
    parts, end = [], at
    while True:
        start, size = end + 4, int.from_bytes(data[end : end + 3], "little")
        if (end := start + size) > len(data):
            return b"", 0
        parts.append((start, end))
        if size < _MAX_PAYLOAD:
            return b"".join(data[start:end] for start, end in parts), end - at


class MysqlSession:
    """Follows one connection. Each method raises `ValueError` on a packet that it cannot read, as after the start of TLS."""

    def __init__(self) -> None:
        self.status = SessionStatus.AUTOCOMMIT
        self.is_readable = True
        """Whether the next packets are neither encrypted nor compressed."""
        self._capabilities = _Capability(0)
        self._is_logging_in, self._has_capabilities, self._sends_file = True, False, False
        self._statements: dict[int, PreparedStatement] = {}
        self._waiting: deque[tuple[MysqlCommand, _Reply]] = deque()
        self._expect(MysqlCommand(LOGIN), self._greeting())

    def sent(self, packet: bytes) -> MysqlCommand | None:
        """Return the command in a packet of the client; None for a part of a file."""
        if self._sends_file:
            self._sends_file = bool(packet)
            return None
        if not self._is_logging_in:
            return self._command(Body(packet))
        if not self._has_capabilities:
            self._has_capabilities, body = True, Body(packet)
            low, _, high = body.number(4), body.exactly(24), body.number(4)
            self._capabilities &= low | high << 32
            if _Capability.PROTOCOL_41 not in self._capabilities:
                raise ValueError("not a client of MySQL")
            if _Capability.SSL in self._capabilities:
                self.is_readable = False
                return MysqlCommand("ask for encryption", expects_reply=False)
        return self._expect(MysqlCommand(LOGIN), self._login())

    def received(self, packet: bytes) -> MysqlCommand | None:
        """Return the command whose reply a packet of the server completes. An error without a command ends the session."""
        if packet.startswith(_PROGRESS):
            return None
        if not self._waiting:
            return MysqlCommand("disconnect", expects_reply=False, results=[_error(packet)])
        command, reply = self._waiting[0]
        if packet.startswith(_ERROR):  # it ends any reply, and no other packet begins with this byte
            command.results.append(_error(packet))
        else:
            try:
                reply.send(packet)
            except StopIteration:
                pass
            else:
                return None
        return self._waiting.popleft()[0]

    def _expect(self, command: MysqlCommand, reply: _Reply) -> MysqlCommand:
        next(reply)
        self._waiting.append((command, reply))
        return command

    def _command(self, body: Body) -> MysqlCommand:
        code = body.number(1)
        if code == _QUERY:
            if _Capability.QUERY_ATTRIBUTES in self._capabilities:
                count, _ = body.count(), body.count()
                self._parameters(body, PreparedStatement(""), count)
            command = MysqlCommand(sql=body.read().decode(errors="replace"))
            return self._expect(command, self._results(command, PreparedStatement("")))
        if code == _PREPARE:
            statement = self._statements[_LAST_PREPARED] = PreparedStatement(body.read().decode(errors="replace"))
            return self._expect(MysqlCommand("prepare", statement.sql), self._prepared(statement))
        if code == _CHANGE_USER:
            self._is_logging_in = True
            return self._expect(MysqlCommand(LOGIN), self._login())
        if code in _SIMPLE:
            return self._expect(MysqlCommand(_SIMPLE[code]), self._one_packet())
        if code in (_EXECUTE, _BULK, _FETCH, _LONG_DATA, _CLOSE):
            return self._statement_command(code, body)
        if code in _ONE_WAY:
            return MysqlCommand(_ONE_WAY[code], expects_reply=False)
        raise ValueError("not a known command of MySQL")  # such as those of replication

    def _statement_command(self, code: int, body: Body) -> MysqlCommand:
        number = body.number(4)
        statement = self._statements.get(number) or PreparedStatement("EXECUTE an unknown statement")
        if code == _CLOSE:
            self._statements.pop(number, None)
        elif code == _LONG_DATA:
            statement.long_parameters.append(body.number(2))
        if code in _ONE_WAY:
            return MysqlCommand(_ONE_WAY[code], expects_reply=False)
        command = MysqlCommand(sql="FETCH" if code == _FETCH else statement.sql, is_binary=True)
        if code == _FETCH:
            return self._expect(command, self._rows(command, statement.columns))
        if code == _EXECUTE:
            flags, _, count = body.number(1), body.exactly(4), statement.parameter_count
            if _Capability.QUERY_ATTRIBUTES in self._capabilities and (count or flags & _HAS_PARAMETER_COUNT):
                count = body.count()
            command.parameters = self._parameters(body, statement, count)
        return self._expect(command, self._results(command, statement))

    def _parameters(self, body: Body, statement: PreparedStatement, count: int) -> list[str]:
        """Return the parameters of a command as literals."""
        if not count:
            return []
        nulls = body.nulls(count)
        if body.number(1):
            statement.types = [*self._types(body, count)]
        ahead, statement.long_parameters = statement.long_parameters, []
        return [
            "'...'" if index in ahead else "NULL" if is_null else body.binary_value(type_)
            for index, (type_, is_null) in enumerate(zip(statement.types, nulls, strict=False))
        ]

    def _types(self, body: Body, count: int) -> Iterator[Column]:
        for _ in range(count):
            yield Column(body.number(1), is_unsigned=bool(body.number(1)))
            if _Capability.QUERY_ATTRIBUTES in self._capabilities:
                body.string()  # its name

    def _greeting(self) -> _Reply:
        body = Body((yield).partition(b"\0")[2])  # after the version
        _, low, _, self.status = body.exactly(13), body.number(2), body.exactly(1), SessionStatus(body.number(2))
        middle, _, high = body.number(2), body.exactly(7), body.number(4)
        self._capabilities = _Capability(low | middle << 16 | high << 32)

    def _login(self) -> _Reply:
        """Read one step of a login. Each other packet than OK asks the client for more."""
        while (packet := (yield)) == _FAST_LOGIN:
            pass
        if packet.startswith(_OK):
            self._ok(packet)
            self._is_logging_in = False
            self.is_readable = not self._capabilities & (_Capability.COMPRESS | _Capability.ZSTD)

    def _one_packet(self) -> _Reply:
        if (packet := (yield)).startswith(_OK):
            self._ok(packet)

    def _prepared(self, statement: PreparedStatement) -> _Reply:
        body = Body((yield)[1:])
        number, columns, statement.parameter_count = body.number(4), body.number(2), body.number(2)
        self._statements[number] = statement
        if statement.parameter_count:
            yield from self._columns(statement.parameter_count)
        if columns:
            statement.columns = yield from self._columns(columns)

    def _results(self, command: MysqlCommand, statement: PreparedStatement) -> _Reply:
        """Read the results of a query. Several statements, or a stored procedure, have more than one."""
        while True:
            if (packet := (yield)).startswith(_ASKS_FOR_FILE):
                self._sends_file = True
                continue
            if packet.startswith(_OK):
                command.results.append(self._ok(packet))
            else:
                body, self.status = Body(packet), self.status & ~SessionStatus.HAS_CURSOR
                count, is_cached = body.count(), _Capability.CACHE_METADATA in self._capabilities and not body.number(1)
                columns = yield from self._columns(0 if is_cached else count)
                statement.columns = statement.columns if is_cached else columns
                if SessionStatus.HAS_CURSOR in self.status:
                    return
                yield from self._rows(command, statement.columns)
            if SessionStatus.MORE_RESULTS not in self.status:
                return

    def _columns(self, count: int) -> Generator[None, bytes, list[Column]]:
        columns: list[Column] = []
        while len(columns) < count:
            columns.append(column_of((yield)))
        if _Capability.DEPRECATE_EOF not in self._capabilities:
            self._end((yield))
        return columns

    def _rows(self, command: MysqlCommand, columns: Sequence[Column]) -> _Reply:
        rows, count = list[bytes](), 0
        while not ((packet := (yield)).startswith(_EOF) and len(packet) < _MAX_PAYLOAD):  # or a value of 16 MB begins
            count += 1
            rows += [packet] if count <= MAX_ROWS else []
        self._end(packet)
        command.results.append(MysqlResult(row_count=count, columns=columns, rows=rows))

    def _end(self, packet: bytes) -> None:
        """Note the status in the packet that ends a list of columns or rows."""
        if _Capability.DEPRECATE_EOF in self._capabilities:
            self._ok(packet)
        else:
            self.status = SessionStatus(Body(packet[3:]).number(2))

    def _ok(self, packet: bytes) -> MysqlResult:
        body = Body(packet[1:])
        result = MysqlResult(row_count=body.count(), insert_id=body.count())
        self.status = SessionStatus(body.number(2))
        return result


def _error(packet: bytes) -> MysqlResult:
    if not packet.startswith(_ERROR):
        raise ValueError("a packet of MySQL without a command")
    body = Body(packet[1:])
    code, text = body.number(2), body.read().decode(errors="replace")
    state = f" ({text[1:6]})" if text.startswith("#") else ""
    return MysqlResult(error=f"ERROR {code}{state}: {text[6:] if state else text}")
