"""The exception classes that indicate an outage, for the standard library and common clients.

`outage_errors.py` looks errors up in `OUTAGE_TABLE`. A row maps a qualified class name to a `Meaning`,
or to a function that derives the meaning from the error. To support a new client, add rows for it.

The nearest class in an error's MRO that has a row decides. So a row covers subclasses, and a subclass can opt out: for
redis-py, a wrong password is a `ConnectionError`. If one class stands for both outages and bugs, its row reads the error's code.
Rows have names instead of classes, because importing a client would change the program under test.

`tests/processes/outages/` checks that each class exists, and kills real servers under their clients.
`tests/starts/test_torch_errors.py` does the same for PyTorch.
"""

import errno
import re
import signal
import traceback
from collections.abc import Callable, Mapping
from enum import Enum, auto
from http import HTTPStatus
from typing import Any, Final


class Meaning(Enum):
    """The classification of a single error. Its *source* is the error that it wraps, if any."""

    OUTAGE = auto()
    DISK = auto()
    """An outage of a disk: it is full, or fails."""
    LOST_CHILD = auto()
    """A child process was killed."""
    BAD_REQUEST = auto()
    """The request would fail without an outage too. No wrapper changes that."""
    WRAPPER = auto()
    """The source decides. An error without a source counts as an outage."""
    UNKNOWN = auto()
    """The source decides. An error without a source does not count as an outage."""


Rule = Meaning | Callable[[Any], Meaning]

_NETWORK_ERRNOS: Final = (
    *(errno.ENETDOWN, errno.ENETUNREACH, errno.ENETRESET, errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ENOTCONN),
    *(errno.ECONNREFUSED, errno.ECONNRESET, errno.ECONNABORTED, errno.EPIPE, errno.ETIMEDOUT),
    errno.EADDRINUSE,  # after a restart, the previous process may still occupy the port
)
_SOCKET_MODULES: Final = (
    *("asyncio.base_events", "uvloop.loop", "aiohappyeyeballs.impl", "amqp.transport", "rpyc.core.stream"),
    *("ftplib", "multiprocessing.connection", "billiard.connection", "websockets.streams"),
)
"""These raise a plain `EOFError` or `OSError` if a connection fails. `pickle` and `gzip` raise the same for a torn file."""
_RETRYABLE_4XX: Final = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)
"""The 4xx statuses after which a retry may succeed."""
_GRPC_STATUSES: Final = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED")
_OUTAGE_SQLSTATES: Final = (
    "08",  # connection exception
    "53",  # insufficient resources
    "57",  # shutdown or cancellation
    "58",  # system error, such as I/O
    "25P03",  # idle transaction timeout
    "25006",  # read-only standby
    "55P03",  # lock timeout
)
_DISK_SQLSTATES: Final = ("53100", "58030")  # disk full, I/O error
_MYSQL_DISK_CODES: Final = (1021, 1114)  # disk full, table full
_MYSQL_CODES: Final = (
    *(1040, 1053, 1205, 1317, 1927, 1969, 3024, 4031),  # too many connections, shutdown, killed, timeouts
    *(1158, 1159, 1160, 1161, 2002, 2003, 2005, 2006, 2013, 2055),  # a connection is refused or lost
    *(1290, 1836),  # a read-only replica
)
_MONGODB_CODES: Final = (
    *(6, 7, 9001, 50, 64, 89, 202, 262),  # the network, timeouts
    *(43, 91, 11600),  # shutdown, and the cursors that it closes
    *(133, 134, 189, 10058, 10107, 11602, 13435, 13436),  # no primary, or no majority
)
_AMQP_CODES: Final = (320, 506, 541)
"""Shutdown, resources, and an internal error of the broker."""
_GLOO_OUTAGE: Final = re.compile(
    r"gloo/transport/tcp/\w+\.\w+:\d+\] (Read error|writev|Connection closed by peer|Socket (unexpectedly )?closed"
    r"|Read timeout|Timed out waiting|Application timeout|Connect timeout|timed out connecting)"
)
"""The messages of PyTorch's gloo backend for a lost connection or a timeout. They begin with a line of its source."""
reported_end_checks: Final[list[Callable[[int], bool]]] = []
"""Functions that tell whether the process with an id has reported the error that ended it. Only executables add one."""


def http_status(value: object) -> int:
    """Return the status of a response, or of an error of an HTTP client; 0 if it has none."""
    response = getattr(value, "response", value)
    status = getattr(response, "status_code", getattr(response, "status", None))
    return status if isinstance(status, int) else 0


def is_transient_status(status: int) -> bool:
    """Tell whether a client tries again after an HTTP status."""
    return status >= HTTPStatus.INTERNAL_SERVER_ERROR or status in _RETRYABLE_4XX


def grpc_status(error: BaseException) -> str:
    """Return the status name of a gRPC error, or an empty string for other errors."""
    code = getattr(error, "code", None)
    return getattr(code(), "name", "") if callable(code) else ""


def declared_by_user(error: BaseException) -> Meaning:
    """Classify an error listed in the setting `outage_errors`. Many clients use one class for all HTTP statuses."""
    return _classify_http(error) if http_status(error) >= HTTPStatus.BAD_REQUEST else Meaning.OUTAGE


def _outage_if(condition: object) -> Meaning:
    return Meaning.OUTAGE if condition else Meaning.BAD_REQUEST


def _classify_http(error: BaseException) -> Meaning:
    return _outage_if(is_transient_status(http_status(error)))


def _raised_in(error: BaseException) -> tuple[str, str]:
    """Return the module and the function that have raised an error."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    if not frames:
        return "", ""
    return frames[-1].f_globals.get("__name__", ""), frames[-1].f_code.co_name


def _classify_by_module(error: BaseException) -> Meaning:
    if type(error) not in (OSError, EOFError):
        return Meaning.UNKNOWN
    module, _ = _raised_in(error)
    is_lost = module in _SOCKET_MODULES
    return Meaning.OUTAGE if is_lost else Meaning.UNKNOWN


def _classify_os_error(error: OSError) -> Meaning:
    if error.errno is None:
        return _classify_by_module(error)
    if error.errno in (errno.ENOSPC, errno.EIO):
        return Meaning.DISK
    return Meaning.OUTAGE if error.errno in _NETWORK_ERRNOS else Meaning.UNKNOWN


def _classify_exit_status(error: Any) -> Meaning:
    """Only SIGKILL counts. A shell reports it as the status 137."""
    return Meaning.LOST_CHILD if error.returncode in (-9, 137) else Meaning.UNKNOWN


def _classify_sqlite(error: BaseException) -> Meaning:
    code = getattr(error, "sqlite_errorname", "")
    if code.startswith(("SQLITE_IOERR", "SQLITE_FULL")):
        return Meaning.DISK
    return _outage_if(code.startswith(("SQLITE_BUSY", "SQLITE_LOCKED")))


def _postgres_rule(without_code: Meaning) -> Rule:
    """Return a rule that reads the SQLSTATE. Client-side errors have none, and get `without_code`."""

    def judge(error: BaseException) -> Meaning:
        fields = error.args[0] if error.args and isinstance(error.args[0], dict) else {}
        code = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or fields.get("C")
        if code in _DISK_SQLSTATES:
            return Meaning.DISK
        return _outage_if(code.startswith(_OUTAGE_SQLSTATES)) if code else without_code

    return judge


def _mysql_rule(without_code: Meaning) -> Rule:
    """Return a rule that reads the error number. The class is too broad: an unknown column is an `OperationalError`."""

    def judge(error: BaseException) -> Meaning:
        code = error.args[0] if error.args and isinstance(error.args[0], int) else 0
        if code in _MYSQL_DISK_CODES:
            return Meaning.DISK
        return _outage_if(code in _MYSQL_CODES) if code > 0 else without_code

    return judge


def _classify_asyncpg_interface(error: BaseException) -> Meaning:
    """Classify by the raising function. asyncpg uses this class, without a code, for both misuse and a closed connection."""
    _, function = _raised_in(error)
    is_closed = function in ("_check_open", "_check_conn_validity", "call_con_method")
    return Meaning.OUTAGE if is_closed else Meaning.UNKNOWN


def _classify_bulk_write(error: Any) -> Meaning:  # pymongo is not imported
    failures = [*error.details.get("writeErrors", ()), *error.details.get("writeConcernErrors", ())]
    return _outage_if(failures and all(failure["code"] in _MONGODB_CODES for failure in failures))


def _classify_failed_workers(error: Any) -> Meaning:
    """Classify torchrun's `ChildFailedError`, which has only the exit codes of the workers.

    A worker that died of an unhandled error has reported it, and that error is judged separately. Any
    other exit status may be the only sign of a bug. After a failure, torchrun stops the rest with SIGTERM.
    """
    workers = [worker for worker in error.failures.values() if worker.exitcode != -signal.SIGTERM]
    unreported = [worker for worker in workers if not any(check(worker.pid) for check in reported_end_checks)]
    if not workers or any(worker.exitcode != -signal.SIGKILL for worker in unreported):
        return Meaning.UNKNOWN
    return Meaning.LOST_CHILD if unreported else Meaning.OUTAGE


def classify_unlisted(error: BaseException) -> Meaning:
    """Classify an error whose class has no row. gloo raises a plain `RuntimeError`, so only its message can tell."""
    is_lost = isinstance(error, RuntimeError) and _GLOO_OUTAGE.search(str(error))
    return Meaning.OUTAGE if is_lost else Meaning.UNKNOWN


def _rows(module: str, classes: str, rule: Rule = Meaning.OUTAGE) -> dict[str, Rule]:
    """Return one row for each of a module's space-separated class names."""
    return {f"{module}.{name}": rule for name in classes.split()}


def _redis_rows(module: str) -> dict[str, Rule]:
    return {
        **_rows(
            module, "ConnectionError TimeoutError ReadOnlyError ClusterDownError TryAgainError SlotNotCoveredError"
        ),
        **_rows(module, "AuthenticationError AuthorizationError", Meaning.BAD_REQUEST),
    }


def _mysql_rows(module: str) -> dict[str, Rule]:
    return {
        **_rows(module, "Error", _mysql_rule(Meaning.UNKNOWN)),
        **_rows(module, "OperationalError InterfaceError", _mysql_rule(Meaning.OUTAGE)),
    }


OUTAGE_TABLE: Final[Mapping[str, Rule]] = {
    # The standard library
    **_rows("builtins", "ConnectionError TimeoutError"),
    "builtins.OSError": _classify_os_error,
    "builtins.EOFError": _classify_by_module,
    **_rows("socket", "gaierror herror"),
    **_rows("ssl", "SSLEOFError SSLZeroReturnError SSLSyscallError"),
    "ssl.SSLError": Meaning.UNKNOWN,  # its `errno` is a code of OpenSSL
    "ssl.SSLCertVerificationError": Meaning.BAD_REQUEST,
    **_rows("asyncio", "IncompleteReadError"),
    **_rows("http.client", "IncompleteRead"),
    **_rows("multiprocessing", "TimeoutError"),
    **_rows("smtplib", "SMTPServerDisconnected SMTPConnectError"),
    **_rows("subprocess", "TimeoutExpired"),
    "subprocess.CalledProcessError": _classify_exit_status,
    "concurrent.futures.process.BrokenProcessPool": Meaning.LOST_CHILD,
    "sqlite3.Error": _classify_sqlite,
    # HTTP, WebSocket and gRPC
    "urllib.error.HTTPError": _classify_http,
    **_rows("urllib3.exceptions", "TimeoutError ProtocolError EmptyPoolError ResponseError"),
    "urllib3.exceptions.ResponseNotChunked": Meaning.BAD_REQUEST,
    **_rows("requests.exceptions", "ConnectionError Timeout ChunkedEncodingError RetryError"),
    "requests.exceptions.SSLError": Meaning.UNKNOWN,
    "requests.exceptions.HTTPError": _classify_http,
    **_rows("httpcore", "NetworkError TimeoutException RemoteProtocolError"),
    **_rows("httpx", "NetworkError TimeoutException RemoteProtocolError"),
    **_rows("httpx", "UnsupportedProtocol LocalProtocolError InvalidURL", Meaning.BAD_REQUEST),
    "httpx.HTTPStatusError": _classify_http,
    **_rows("aiohttp", "ClientConnectionError ClientPayloadError"),
    **_rows("aiohttp", "ClientSSLError ServerFingerprintMismatch", Meaning.UNKNOWN),
    "aiohttp.http_exceptions.ContentEncodingError": Meaning.BAD_REQUEST,
    "aiohttp.ClientResponseError": _classify_http,
    "tornado.httpclient.HTTPClientError": lambda error: _outage_if(is_transient_status(error.code)),
    **_rows("tornado.iostream", "StreamClosedError"),
    **_rows("botocore.exceptions", "ConnectionError ConnectionClosedError ReadTimeoutError IncompleteReadError"),
    "botocore.exceptions.ClientError": lambda error: _outage_if(
        is_transient_status(error.response["ResponseMetadata"]["HTTPStatusCode"])
    ),
    **_rows("websockets.exceptions", "ConnectionClosed"),
    "websockets.exceptions.InvalidStatus": _classify_http,
    "grpc.RpcError": lambda error: _outage_if(grpc_status(error) in _GRPC_STATUSES),
    # Servers whose client has disconnected
    **_rows("starlette.requests", "ClientDisconnect"),
    **_rows("starlette.websockets", "WebSocketDisconnect"),
    **_rows("uvicorn.protocols.utils", "ClientDisconnected"),
    **_rows("waitress.channel", "ClientDisconnected"),
    **_rows("werkzeug.exceptions", "ClientDisconnected"),
    # PostgreSQL
    "psycopg.Error": _postgres_rule(Meaning.UNKNOWN),
    "psycopg.OperationalError": _postgres_rule(Meaning.OUTAGE),
    "psycopg_pool.PoolClosed": Meaning.UNKNOWN,
    "psycopg2.Error": _postgres_rule(Meaning.OUTAGE),  # a lost connection may be a plain `DatabaseError`
    **_rows("psycopg2", "DataError IntegrityError InternalError NotSupportedError", _postgres_rule(Meaning.UNKNOWN)),
    **_rows(
        "psycopg2",
        "ProgrammingError extensions.TransactionRollbackError pool.PoolError",
        _postgres_rule(Meaning.UNKNOWN),
    ),
    "pg8000.exceptions.Error": _postgres_rule(Meaning.UNKNOWN),
    "pg8000.exceptions.InterfaceError": _postgres_rule(Meaning.OUTAGE),
    "asyncpg.PostgresError": _postgres_rule(Meaning.UNKNOWN),
    "asyncpg.InterfaceError": _classify_asyncpg_interface,
    **_rows("asyncpg", "TargetServerAttributeNotMatched"),
    # MariaDB and MySQL. aiomysql raises the classes of PyMySQL.
    **_mysql_rows("pymysql"),
    **_mysql_rows("MySQLdb"),
    **_mysql_rows("asyncmy.errors"),
    **_mysql_rows("mysql.connector"),
    **_rows("mysql.connector.errors", "ConnectionTimeoutError ReadTimeoutError WriteTimeoutError"),
    # Redis and Valkey
    **_redis_rows("redis.exceptions"),
    **_redis_rows("valkey.exceptions"),
    **_rows("redis.exceptions", "RedisClusterUnreachableError"),
    # etcd
    **_rows("aetcd.exceptions", "ConnectionFailedError ConnectionTimeoutError WatchTimeoutError"),
    **_rows("etcd3.exceptions", "ConnectionFailedError ConnectionTimeoutError WatchTimedOut"),
    **_rows("etcd3gw.exceptions", "ConnectionFailedError ConnectionTimeoutError WatchTimedOut InternalServerError"),
    # MongoDB. Motor raises the classes of PyMongo.
    **_rows("pymongo.errors", "ConnectionFailure ExecutionTimeout WTimeoutError"),
    "pymongo.errors.OperationFailure": lambda error: _outage_if(error.code in _MONGODB_CODES),
    "pymongo.errors.BulkWriteError": _classify_bulk_write,
    # RabbitMQ. aio-pika raises the classes of aiormq.
    **_rows("pika.exceptions", "AMQPConnectionError ChannelWrongStateError"),
    **_rows("pika.exceptions", "AuthenticationError NoFreeChannels", Meaning.BAD_REQUEST),
    **_rows("pika.exceptions", "FrameTooLargeError MessageBodyTooLargeError", Meaning.BAD_REQUEST),
    # pika raises these for a wrong password, and for a connection that is lost during the login.
    **_rows("pika.exceptions", "ProbableAuthenticationError ProbableAccessDeniedError", Meaning.UNKNOWN),
    **_rows(
        "pika.exceptions", "ConnectionClosed ChannelClosed", lambda error: _outage_if(error.reply_code in _AMQP_CODES)
    ),
    **_rows("pika.adapters.utils.connection_workflow", "AMQPConnectorStackTimeout"),
    **_rows("aiormq", "ChannelInvalidStateError"),
    **_rows("aiormq", "AuthenticationError ProbableAuthenticationError ConnectionNotAllowed", Meaning.BAD_REQUEST),
    **_rows("aiormq", "ConnectionSyntaxError ConnectionFrameError ConnectionCommandInvalid", Meaning.BAD_REQUEST),
    **_rows("aiormq", "ConnectionChannelError ConnectionUnexpectedFrame ConnectionNotImplemented", Meaning.BAD_REQUEST),
    **_rows("amqp", "ConnectionError InternalError"),
    **_rows("amqp", "IrrecoverableConnectionError IrrecoverableChannelError", Meaning.BAD_REQUEST),
    # NATS
    **_rows("nats.errors", "NoServersError NoRespondersError StaleConnectionError OutboundBufferLimitError"),
    **_rows("nats.errors", "ConnectionClosedError ConnectionReconnectingError"),
    **_rows("nats.js.errors", "NoStreamResponseError ServiceUnavailableError"),
    # PyTorch and torchrun. See also `classify_unlisted`.
    **_rows("torch.distributed", "DistNetworkError DistStoreError"),
    "torch.distributed.QueueEmptyError": Meaning.UNKNOWN,
    **_rows("torch.distributed.elastic.rendezvous", "RendezvousTimeoutError RendezvousClosedError"),
    "torch.distributed.elastic.rendezvous.RendezvousConnectionError": Meaning.WRAPPER,
    "torch.distributed.elastic.multiprocessing.errors.ChildFailedError": _classify_failed_workers,
    "torch.distributed.elastic.multiprocessing.api.SignalException": Meaning.OUTAGE,  # torchrun's exit after SIGTERM
    # Libraries on top of clients. A class that is always raised from the client's error needs no row.
    **_rows("sqlalchemy.exc", "TimeoutError DisconnectionError"),
    **_rows("django.db", "OperationalError InterfaceError", Meaning.WRAPPER),
    "kombu.exceptions.OperationalError": Meaning.WRAPPER,
    "billiard.exceptions.WorkerLostError": Meaning.LOST_CHILD,
    **_rows("celery.exceptions", "TimeoutError"),
    **_rows("dramatiq", "BrokerConnectionError QueueJoinTimeout results.ResultTimeout"),
    **_rows("huey.exceptions", "ResultTimeout TaskTimeout"),
    **_rows("rq.timeouts", "BaseTimeoutException"),
    **_rows("taskiq.exceptions", "TaskiqResultTimeoutError"),
    **_rows("dbos._error", "DBOSQueryTimeoutError DBOSStepTimeoutError DBOSStreamTimeoutError"),
}

SOURCE_ATTRIBUTES: Final[Mapping[str, str]] = {
    "urllib.error.URLError": "reason",
    "urllib3.exceptions.MaxRetryError": "reason",
    "sqlalchemy.exc.StatementError": "orig",
    "peewee.PeeweeException": "orig",
    "kinto.core.storage.exceptions.BackendError": "original",
}
"""Wrappers that keep their source in an attribute."""
