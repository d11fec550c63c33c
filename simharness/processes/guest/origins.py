"""Find the origin of a statement: the application's lines on the stack, and the request or job that they serve.

`current_origin` walks from the running frame outwards, until a frame shows the HTTP request or the
job. A thread of a pool and a child task have no such frame, and often no line of the application
either. There the walk continues in the code that has handed over the work.

Nothing here makes a system call, so the program's timing is the same as without it.
In `tracer/guest/`, `guest_origins.py` asks for the origins of network traffic, and
`guest_statements.py` for the origins of SQLite statements.
"""

import asyncio
import concurrent.futures
import sys
from collections.abc import Iterator
from functools import cache, partial
from inspect import CO_COROUTINE, CO_OPTIMIZED
from types import CoroutineType, FrameType
from typing import Any, Final, NamedTuple
from weakref import ref

from simharness.processes.guest.hooks import after_file_import, before
from simharness.processes.guest.waiters import await_chain
from simharness.processes.shared.frames import SCRIPTS_DIRECTORY, SQL_LIBRARIES, CodeOrigin, SourceLine
from simharness.support.project import installed_module, is_in_packages

_MAX_LINES: Final = 8
_LIBRARIES: Final = (
    *SQL_LIBRARIES,
    *("sqlmodel", "databases", "pony", "playhouse", "psycopg_pool", "asyncmy", "mysql", "pymongo", "motor"),
    *("sqlalchemy_continuum", "sqlalchemy_utils", "simple_history", "reversion"),
    *("django", "rest_framework", "ninja", "asgiref", "channels", "django_redis", "whitenoise", "corsheaders"),
    *("flask", "flask_sqlalchemy", "flask_restful", "flask_login", "flask_session", "werkzeug", "wtforms", "jinja2"),
    *("fastapi", "starlette", "litestar", "quart", "sanic", "falcon", "bottle", "pyramid", "webob", "tornado"),
    *("pyramid_tm", "transaction", "zope", "cornice", "pydantic", "click", "typer", "pluggy"),
    *("gunicorn", "uvicorn", "hypercorn", "daphne", "granian", "waitress", "cheroot", "twisted"),
    *("anyio", "trio", "uvloop", "gevent", "eventlet", "greenlet"),
    *("celery", "kombu", "billiard", "vine", "rq", "dramatiq", "huey", "arq", "saq", "taskiq", "apscheduler"),
    *("procrastinate", "pgqueuer", "dbos"),
    *("redis", "valkey", "amqp", "pika", "aio_pika", "aiormq", "botocore", "boto3"),
    *("requests", "urllib3", "httpx", "httpcore", "aiohttp"),
    *("sentry_sdk", "opentelemetry", "tenacity", "backoff", "wrapt", "decorator"),
)
"""Frameworks, servers and drivers. Any other installed package may be the application."""
_JOB_NAMES: Final = {
    ("celery.app.trace", "trace_task"): ("name",),
    ("rq.job", "perform"): ("self", "_func_name"),
    ("dramatiq.worker", "process_message"): ("actor", "actor_name"),
    ("huey.api", "_execute"): ("task", "name"),
}
"""By the module and function that run a job: the local variable, and then the attributes, that lead to its name."""
_JOB_FUNCTIONS: Final = frozenset(function for _, function in _JOB_NAMES)
_THREAD_BRIDGES: Final = ("anyio._backends._asyncio", "aiosqlite.core")
"""Modules with their own threads. The frames of a thread and of the task that waits for it share a variable `future`."""
_SUBMITTED_BY: Final = "_simharness_submitted_by"
_REFERENCES_TO_UNSHARED_LOCALS: Final = 3
"""The frame, our variable, and the argument of `getrefcount`. With more, the program has kept the result of `locals()`."""


class FoundOrigin(NamedTuple):
    """An origin in plain values. The engine receives it as a `RawOrigin`."""

    stack: tuple[tuple[str, int, str], ...] = ()
    """The file, line and function of each frame. The innermost comes first."""
    client_port: int | None = None
    job: str = ""


_UNKNOWN: Final = FoundOrigin()
_task_creators: dict[int, tuple["ref[CoroutineType[Any, Any, Any]]", FoundOrigin]] = {}
"""The coroutine of each task and the origin of its creation, by the address of the coroutine's frame."""


def follow_handovers() -> None:
    """From now on, remember the origin of each task and of each call that is submitted to a pool."""
    before(concurrent.futures.Future, "__init__", _note_submission)
    before(asyncio.BaseEventLoop, "create_task", _note_task)
    after_file_import("uvloop", lambda module: before(module.Loop, "create_task", _note_task))


def _note_submission(future: object, *_: object, **__: object) -> None:
    setattr(future, _SUBMITTED_BY, current_origin())


def _note_task(_loop: object, coro: object = None, **_: object) -> None:
    # The origin is not stored on the task, because `asyncio.current_task` makes a system call in Python 3.11.
    if isinstance(coro, CoroutineType) and (origin := current_origin()) != _UNKNOWN:
        address = id(coro.cr_frame)
        _task_creators[address] = ref(coro, partial(_task_creators.pop, address)), origin


def current_origin() -> FoundOrigin:
    """Return the origin of what the running thread does now."""
    stack: list[tuple[str, int, str]] = []
    outer = _UNKNOWN
    for frame in _callers(sys._getframe()):
        code = frame.f_code
        if _is_application(code.co_filename):
            stack.append((code.co_filename, frame.f_lineno or 0, code.co_qualname))
        if (outer := _origin_outside(frame)) is not _UNKNOWN:
            break
    return FoundOrigin((*stack, *outer.stack)[:_MAX_LINES], outer.client_port, outer.job)


def _callers(innermost: FrameType) -> Iterator[FrameType]:
    """Yield a frame and its callers. For a thread that works for a task, continue with that task's frames."""
    frame: FrameType | None = innermost
    while frame is not None:
        yield frame
        is_coroutine = frame.f_code.co_flags & CO_COROUTINE
        if not is_coroutine and (future := _bridge_future(frame)) is not None:
            yield from reversed(_frames_awaiting(future))
            return
        frame = frame.f_back


def _bridge_future(frame: FrameType) -> "asyncio.Future[Any] | None":
    """Return the frame's future, if the frame belongs to one of `_THREAD_BRIDGES`."""
    if frame.f_globals.get("__name__") not in _THREAD_BRIDGES or "future" not in frame.f_code.co_varnames:
        return None
    future = _local(frame, "future")
    return future if isinstance(future, asyncio.Future) else None


def _local(frame: FrameType, name: str) -> object:
    """Return a variable of a frame, or None, without extending the life of the frame's objects."""
    variables = frame.f_locals
    value = variables.get(name)
    # Before Python 3.13, a function's frame keeps this copy. A connection that the function drops would stay open.
    is_copy = sys.version_info < (3, 13) and frame.f_code.co_flags & CO_OPTIMIZED
    if is_copy and sys.getrefcount(variables) <= _REFERENCES_TO_UNSHARED_LOCALS:
        code = frame.f_code
        for variable in (*code.co_varnames, *code.co_cellvars, *code.co_freevars):
            variables.pop(variable, None)
    return value


def _frames_awaiting(future: "asyncio.Future[Any]") -> list[FrameType]:
    for task in asyncio.all_tasks(future.get_loop()):
        frames = await_chain(task.get_coro())
        if any(_bridge_future(frame) is future for frame in frames):
            return frames
    return []


def _origin_outside(frame: FrameType) -> FoundOrigin:
    """Return the rest of the origin if the walk can end at this frame, or else `_UNKNOWN`."""
    code = frame.f_code
    if port := _client_port(frame):
        return FoundOrigin(client_port=port)
    if code.co_name in _JOB_FUNCTIONS and (job := _job_name(frame)):
        return FoundOrigin(job=job)
    if code.co_qualname == "_WorkItem.run":  # in the pools of the standard library and of asgiref
        future = getattr(_local(frame, "self"), "future", None)
        return getattr(future, _SUBMITTED_BY, _UNKNOWN)
    if entry := _task_creators.get(id(frame)):
        coroutine, origin = entry
        if getattr(coroutine(), "cr_frame", None) is frame:  # a finished coroutine's address may have been reused
            return origin
    return _UNKNOWN


def _client_port(frame: FrameType) -> int | None:
    """Return the client's port if the frame has a request of WSGI, ASGI or `http.server`."""
    code = frame.f_code
    names = code.co_varnames
    port = None
    if "environ" in names and type(environ := _local(frame, "environ")) is dict:
        port = environ.get("REMOTE_PORT")
    elif "scope" in names and type(scope := _local(frame, "scope")) is dict:
        port = _port_of(scope.get("client"))
    elif code.co_qualname == "BaseRequestHandler.__init__":
        port = _port_of(_local(frame, "client_address"))
    if isinstance(port, str) and port.isdecimal():
        return int(port)
    return port if isinstance(port, int) else None


def _port_of(address: object) -> object:
    return address[1] if isinstance(address, tuple | list) and len(address) > 1 else None


def _job_name(frame: FrameType) -> str:
    if (path := _JOB_NAMES.get((frame.f_globals.get("__name__", ""), frame.f_code.co_name))) is None:
        return ""
    variable, *attributes = path
    value = _local(frame, variable)
    for attribute in attributes:
        value = getattr(value, attribute, None)
    return value if isinstance(value, str) else ""


@cache
def _is_application(file: str) -> bool:
    origin = SourceLine(file, 0, "").origin
    if origin is CodeOrigin.PROJECT:
        return not file.startswith(SCRIPTS_DIRECTORY)
    return origin < CodeOrigin.STANDARD_LIBRARY and not is_in_packages(installed_module(file) or "", _LIBRARIES)
