"""Parse a MySQL or MariaDB connection, and pair each command with its reply.

`mysql.py` feeds the packets of both directions to a `MysqlSession`. A reply can span many packets,
and its layout depends on the command. So each command gets a generator (`_ReplyParser`) that
receives one packet at each `yield`, and returns when the reply is complete.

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
_HEADER_BYTES: Final = 4
"""A packet starts with three bytes of payload size and a sequence number."""

# The first bytes of the server's packets.
_OK: Final = b"\x00"
_ASKS_FOR_FILE: Final = b"\xfb"
_EOF: Final = b"\xfe"
_ERROR: Final = b"\xff"
_PROGRESS: Final = b"\xff\xff\xff"
"""MariaDB's progress report, which looks like an error with the code 0xFFFF."""
_FAST_LOGIN: Final = b"\x01\x03"
"""`caching_sha2_password` sends this before its OK."""
_LAST_PREPARED: Final = 0xFFFFFFFF
"""MariaDB's alias for the most recently prepared statement. It lets clients pipeline an execution."""
_HAS_PARAMETER_COUNT: Final = 0x08

# Command codes (COM_QUERY and so on): the first byte of a client's packet.
_QUERY: Final = 3
_CHANGE_USER: Final = 17
_PREPARE: Final = 22
_EXECUTE: Final = 23
_LONG_DATA: Final = 24
_CLOSE: Final = 25
_FETCH: Final = 28
_BULK: Final = 250
_ONE_WAY: Final[Mapping[int, str]] = MappingProxyType(
    {1: "disconnect", _LONG_DATA: "part of a parameter", _CLOSE: "close a statement"}
)
"""The names of commands that get no reply."""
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
    """The raw packets of the first `MAX_ROWS` rows."""


@dataclass
class PreparedStatement:
    """A prepared statement. Types and columns are remembered because later executions may omit them."""

    sql: str
    parameter_count: int = 0
    types: Sequence[Column] = ()
    columns: Sequence[Column] = ()
    long_parameters: list[int] = field(default_factory=list)
    """The indices of parameters that COM_STMT_SEND_LONG_DATA has sent for the next execution."""


@dataclass(eq=False)
class MysqlCommand:
    """A request of the client."""

    name: str = ""
    """A label such as "ping" or "prepare". It is empty if the command runs SQL."""
    sql: str = ""
    parameters: Sequence[str] = ()
    is_binary: bool = False
    """Whether its rows have the binary format."""
    expects_reply: bool = True
    results: list[MysqlResult] = field(default_factory=list)


_ReplyParser = Generator[None, bytes, None]


def packet_at(data: bytes | bytearray, at: int = 0) -> tuple[bytes, int]:
    """Return the payload of the packet at offset `at`, and how many bytes of `data` it occupies.

    Continuation packets are joined. The length is 0 if the packet is incomplete.
    """
    spans = []
    end = at
    while True:
        size = int.from_bytes(data[end : end + 3], "little")
        start = end + _HEADER_BYTES
        end = start + size
        if end > len(data):
            return b"", 0
        spans.append((start, end))
        if size < _MAX_PAYLOAD:
            return b"".join(data[start:end] for start, end in spans), end - at


class MysqlSession:
    """The protocol state of one connection.

    Pass the server's packets to `received`, starting with its greeting, and the client's packets to
    `sent`. A command must be passed before its reply. Stop once `is_readable` is false. Both methods
    raise `ValueError` for a packet that they cannot parse.
    """

    def __init__(self) -> None:
        self.status = SessionStatus.AUTOCOMMIT
        self.is_readable = True
        """Whether the next packets are neither encrypted nor compressed."""
        self._capabilities = _Capability(0)
        """What the server offers, and after the client's first packet, what both sides support."""
        self._has_client_capabilities = False
        self._is_logging_in = True
        self._sends_file = False
        """Whether the client is sending a file for LOAD DATA LOCAL. An empty packet ends the file."""
        self._statements: dict[int, PreparedStatement] = {}
        self._waiting: deque[tuple[MysqlCommand, _ReplyParser]] = deque()
        """Unanswered commands, oldest first. The server's next packet belongs to the first entry."""
        self._expect_reply(MysqlCommand(LOGIN), self._read_greeting())

    def sent(self, packet: bytes) -> MysqlCommand | None:
        """Parse a client packet and return its command, or None if it is part of a file upload."""
        if self._sends_file:
            self._sends_file = bool(packet)
            return None
        if not self._is_logging_in:
            return self._read_command(Body(packet))
        if not self._has_client_capabilities:
            self._has_client_capabilities = True
            body = Body(packet)
            low_bits = body.read_int(4)
            body.read_exactly(24)  # maximum packet size, character set, filler
            high_bits = body.read_int(4)
            self._capabilities &= low_bits | high_bits << 32
            if _Capability.PROTOCOL_41 not in self._capabilities:
                raise ValueError("not a client of MySQL")
            if _Capability.SSL in self._capabilities:
                self.is_readable = False
                return MysqlCommand("ask for encryption", expects_reply=False)
        return self._expect_reply(MysqlCommand(LOGIN), self._read_login_step())

    def received(self, packet: bytes) -> MysqlCommand | None:
        """Parse a server packet. If it completes a reply, return the command with its `results`.

        An unsolicited error ends the session, and is returned as a "disconnect" command.
        """
        if packet.startswith(_PROGRESS):
            return None
        if not self._waiting:
            return MysqlCommand("disconnect", expects_reply=False, results=[_read_error(packet)])
        command, reply = self._waiting[0]
        if packet.startswith(_ERROR):  # it ends any reply, and no other packet begins with this byte
            command.results.append(_read_error(packet))
        else:
            try:
                reply.send(packet)
            except StopIteration:
                pass
            else:
                return None
        return self._waiting.popleft()[0]

    def _expect_reply(self, command: MysqlCommand, reply: _ReplyParser) -> MysqlCommand:
        next(reply)  # run the parser up to its first `yield`
        self._waiting.append((command, reply))
        return command

    def _read_command(self, body: Body) -> MysqlCommand:
        code = body.read_int(1)
        if code == _QUERY:
            if _Capability.QUERY_ATTRIBUTES in self._capabilities:
                # Skip the attributes, which precede the SQL and are encoded like parameters.
                count = body.read_varint()
                body.read_varint()  # the number of parameter sets
                self._read_parameters(body, PreparedStatement(""), count)
            command = MysqlCommand(sql=body.read().decode(errors="replace"))
            return self._expect_reply(command, self._read_results(command, PreparedStatement("")))
        if code == _PREPARE:
            statement = self._statements[_LAST_PREPARED] = PreparedStatement(body.read().decode(errors="replace"))
            return self._expect_reply(MysqlCommand("prepare", statement.sql), self._read_prepare_reply(statement))
        if code == _CHANGE_USER:
            self._is_logging_in = True
            return self._expect_reply(MysqlCommand(LOGIN), self._read_login_step())
        if code in _SIMPLE:
            return self._expect_reply(MysqlCommand(_SIMPLE[code]), self._read_single_packet())
        if code in (_EXECUTE, _BULK, _FETCH, _LONG_DATA, _CLOSE):
            return self._read_statement_command(code, body)
        if code in _ONE_WAY:
            return MysqlCommand(_ONE_WAY[code], expects_reply=False)
        raise ValueError("not a known command of MySQL")  # such as those of replication

    def _read_statement_command(self, code: int, body: Body) -> MysqlCommand:
        statement_id = body.read_int(4)
        statement = self._statements.get(statement_id) or PreparedStatement("EXECUTE an unknown statement")
        if code == _CLOSE:
            self._statements.pop(statement_id, None)
        elif code == _LONG_DATA:
            statement.long_parameters.append(body.read_int(2))
        if code in _ONE_WAY:
            return MysqlCommand(_ONE_WAY[code], expects_reply=False)
        command = MysqlCommand(sql="FETCH" if code == _FETCH else statement.sql, is_binary=True)
        if code == _FETCH:
            return self._expect_reply(command, self._read_rows(command, statement.columns))
        if code == _EXECUTE:
            flags = body.read_int(1)
            body.read_exactly(4)  # iteration count
            count = statement.parameter_count
            if _Capability.QUERY_ATTRIBUTES in self._capabilities and (count or flags & _HAS_PARAMETER_COUNT):
                count = body.read_varint()
            command.parameters = self._read_parameters(body, statement, count)
        return self._expect_reply(command, self._read_results(command, statement))

    def _read_parameters(self, body: Body, statement: PreparedStatement, count: int) -> list[str]:
        """Return the parameters of a command as literals."""
        if not count:
            return []
        nulls = body.read_null_bitmap(count)
        has_new_types = body.read_int(1)
        if has_new_types:
            statement.types = [*self._read_types(body, count)]
        sent_ahead = statement.long_parameters
        statement.long_parameters = []
        literals = []
        for index, (type_, is_null) in enumerate(zip(statement.types, nulls, strict=False)):
            if index in sent_ahead:
                literals.append("'...'")
            elif is_null:
                literals.append("NULL")
            else:
                literals.append(body.binary_value(type_))
        return literals

    def _read_types(self, body: Body, count: int) -> Iterator[Column]:
        for _ in range(count):
            yield Column(body.read_int(1), is_unsigned=bool(body.read_int(1)))
            if _Capability.QUERY_ATTRIBUTES in self._capabilities:
                body.read_string()  # its name

    def _read_greeting(self) -> _ReplyParser:
        packet = yield
        _version, _, fields = packet.partition(b"\0")
        body = Body(fields)
        body.read_exactly(13)  # connection id, start of the scramble, filler
        low_bits = body.read_int(2)
        body.read_exactly(1)  # character set
        self.status = SessionStatus(body.read_int(2))
        middle_bits = body.read_int(2)
        body.read_exactly(7)  # length of the scramble, filler
        high_bits = body.read_int(4)
        self._capabilities = _Capability(low_bits | middle_bits << 16 | high_bits << 32)

    def _read_login_step(self) -> _ReplyParser:
        """Read one step of a login. Any packet other than OK asks the client for another step."""
        packet = yield
        while packet == _FAST_LOGIN:
            packet = yield
        if packet.startswith(_OK):
            self._read_ok(packet)
            self._is_logging_in = False
            self.is_readable = not self._capabilities & (_Capability.COMPRESS | _Capability.ZSTD)

    def _read_single_packet(self) -> _ReplyParser:
        packet = yield
        if packet.startswith(_OK):
            self._read_ok(packet)

    def _read_prepare_reply(self, statement: PreparedStatement) -> _ReplyParser:
        packet = yield
        body = Body(packet[1:])
        statement_id = body.read_int(4)
        column_count = body.read_int(2)
        statement.parameter_count = body.read_int(2)
        self._statements[statement_id] = statement
        if statement.parameter_count:
            yield from self._read_columns(statement.parameter_count)
        if column_count:
            statement.columns = yield from self._read_columns(column_count)

    def _read_results(self, command: MysqlCommand, statement: PreparedStatement) -> _ReplyParser:
        """Read the results of a query. Several statements, or a stored procedure, have more than one."""
        while True:
            packet = yield
            if packet.startswith(_ASKS_FOR_FILE):
                self._sends_file = True
                continue
            if packet.startswith(_OK):
                command.results.append(self._read_ok(packet))
            else:
                self.status &= ~SessionStatus.HAS_CURSOR
                body = Body(packet)
                column_count = body.read_varint()
                is_cached = _Capability.CACHE_METADATA in self._capabilities and not body.read_int(1)
                if is_cached:
                    yield from self._read_columns(0)  # an EOF packet may still follow
                else:
                    statement.columns = yield from self._read_columns(column_count)
                if SessionStatus.HAS_CURSOR in self.status:
                    return  # the client asks for the rows with COM_STMT_FETCH
                yield from self._read_rows(command, statement.columns)
            if SessionStatus.MORE_RESULTS not in self.status:
                return

    def _read_columns(self, count: int) -> Generator[None, bytes, list[Column]]:
        columns: list[Column] = []
        while len(columns) < count:
            columns.append(column_of((yield)))
        if _Capability.DEPRECATE_EOF not in self._capabilities:
            self._read_eof((yield))
        return columns

    def _read_rows(self, command: MysqlCommand, columns: Sequence[Column]) -> _ReplyParser:
        rows = []
        count = 0
        while True:
            packet = yield
            # A row whose first value has 16 MiB or more starts with the same byte as EOF.
            if packet.startswith(_EOF) and len(packet) < _MAX_PAYLOAD:
                break
            count += 1
            if count <= MAX_ROWS:
                rows.append(packet)
        self._read_eof(packet)
        command.results.append(MysqlResult(row_count=count, columns=columns, rows=rows))

    def _read_eof(self, packet: bytes) -> None:
        """Note the status in the packet that ends a list of columns or rows."""
        if _Capability.DEPRECATE_EOF in self._capabilities:
            self._read_ok(packet)
        else:
            self.status = SessionStatus(Body(packet[3:]).read_int(2))

    def _read_ok(self, packet: bytes) -> MysqlResult:
        """Update `status` from an OK packet, and return the packet's result."""
        body = Body(packet[1:])
        result = MysqlResult(row_count=body.read_varint(), insert_id=body.read_varint())
        self.status = SessionStatus(body.read_int(2))
        return result


def _read_error(packet: bytes) -> MysqlResult:
    if not packet.startswith(_ERROR):
        raise ValueError("a packet of MySQL without a command")
    body = Body(packet[1:])
    code = body.read_int(2)
    text = body.read().decode(errors="replace")
    if text.startswith("#"):  # a five-character SQLSTATE follows
        return MysqlResult(error=f"ERROR {code} ({text[1:6]}): {text[6:]}")
    return MysqlResult(error=f"ERROR {code}: {text}")
