"""Detect the errors that a program never handles, and report them to `Failures`.

An error that escapes from the program's code ends up in one of four places, which `install` hooks:

- a last-resort handler, such as `threading.excepthook` or an event loop's exception handler;
- a library that catches it and only logs its traceback (see `logged_errors.py`);
- a library that mistakes it for a connection error and closes the connection;
- a task or future whose result is never retrieved. We call such an error *unread*.

An unread error is reported when its future is garbage collected, or by `add_unread_errors` at the
end. "Own" code below means the program's code as opposed to libraries (`SourceLine.is_own`).

We inspect four kinds of future, through private fields so that looking does not count as reading:

    kind                         has an unread error if
    asyncio task or future       `_log_traceback` is still set
    concurrent.futures.Future    it has an `_exception`, and we have not marked it `_SETTLED`
    multiprocessing ApplyResult  it failed without an error callback, and is not `_SETTLED`
    Twisted DebugInfo            it has a `failResult` (this object belongs to a `Deferred`)

The special cases share one rule: report an error only if a correct program would have handled it.
Hooks may overlap, because `Failures` records each error once. `before(owner, name, hook)` calls a
hook ahead of a function, with the same arguments. `frames.caller()` skips our own frames, so inside
a hook it gives the line that called the hooked function.
"""

import asyncio
import asyncio.sslproto
import concurrent.futures
import functools
import gc
import inspect
import sys
import threading
import warnings
from collections.abc import Callable, Iterable
from types import CoroutineType
from typing import Any, Final

from simharness.processes.guest import logged_errors, long_lived, real
from simharness.processes.guest.failures import Failures
from simharness.processes.guest.hooks import after_import, before, replace
from simharness.processes.guest.waiters import name_of
from simharness.processes.shared import frames
from simharness.processes.shared.frames import CodeOrigin, SourceLine

_FUTURES: Final = (asyncio.Future, concurrent.futures.Future)
_OTHER_FUTURES: Final = (("multiprocessing.pool", "ApplyResult"), ("twisted.internet.defer", "DebugInfo"))
_FORWARDING_MODULES: Final = ("/asyncio/tasks.py", "/asyncio/futures.py", "/concurrent/futures/thread.py")
"""Code that stores the error of a task or of a pool's job in a future, as `gather` and `run_in_executor` do."""
_SET_AT: Final = "_simharness_set_at"
"""An attribute that we set on a future: the line that called `set_exception`, unless it was a library's notice."""
_SETTLED: Final = "_simharness_settled"
"""An attribute that marks a pool future whose error has been read, or need not be."""
_ABANDONED: Final = "_simharness_abandoned"
"""An attribute that marks a pool future that the program has cancelled. Its job may still run."""
_PROGRAMMING_ERRORS: Final = (AssertionError, AttributeError, NameError, TypeError, ZeroDivisionError)
"""Errors that show a mistake in the code. Callers do not expect them, as they may expect a `KeyError` or a `ValueError`."""
_CANCELLED: Final = "<cancelled>"
"""Marks a coroutine whose task was cancelled before awaiting it. Coroutines take no attributes, so we use `__name__`."""
_NETWORK_ERRORS: Final = (OSError, EOFError)
_STARTED_AT: Final = "_simharness_started_at"
_ASYNCIO_DIRECTORY: Final = asyncio.__file__.removesuffix("__init__.py")


def install(failures: Failures) -> None:
    """Record the unhandled errors of this process from now on."""
    _note_start_lines()
    long_lived.install()
    _watch_last_resorts(failures)
    _watch_coroutines(failures)
    logged_errors.install(failures)
    _watch_connections(failures)
    _watch_futures(failures)
    _watch_abandoned_work()


def _add_worker_error(
    failures: Failures, work: object, error: BaseException | None, context: str = "", **options: object
) -> None:
    """Record the error that has ended a thread, a task or a job. `options` go to `Failures.add_error`.

    An injected outage may excuse the error. It does not excuse the loss of a worker that should run
    forever, such as a poller, so `long_lived` is told about those.
    """

    def note_if_long_lived(signature: str) -> None:
        if error is not None and long_lived.classify(work, error, all_futures):
            long_lived.note_death(work, signature)

    failures.add_background_error(error, context, if_excusable=note_if_long_lived, **options)


# --- hooks of last resort --------------------------------------------------------------------------------------------


def _watch_last_resorts(failures: Failures) -> None:
    def thread_failed(failure: threading.ExceptHookArgs) -> None:
        _add_worker_error(failures, failure.thread, failure.exc_value, at=_started_at(failure.thread))

    def unraisable(failure: Any) -> None:
        # The finalizers of libraries often fail after their event loop is closed. The program cannot prevent that.
        if failure.exc_value is not None and any(line.is_own for line in frames.lines_of(failure.exc_value)):
            failures.add_background_error(failure.exc_value, "Python ignored this error:")

    def loop_failed(_loop: object, context: dict[str, Any]) -> None:
        future = context.get("future")
        if isinstance(future, asyncio.Future) and context.get("message", "").endswith("never retrieved"):
            _add_unread(failures, future, context.get("exception"))
        else:
            failures.add_background_error(context.get("exception"), at=_started_at(context.get("handle")))

    # The defaults are replaced too, because a hook of the program may call them.
    threading.excepthook = threading.__excepthook__ = thread_failed
    sys.excepthook = sys.__excepthook__ = lambda _kind, error, _traceback: failures.add_background_error(error)
    before(sys, "unraisablehook", unraisable)
    before(asyncio.BaseEventLoop, "default_exception_handler", loop_failed)


def _watch_coroutines(failures: Failures) -> None:
    """Report the program's coroutines that are never awaited."""

    def report_unawaited(coroutine: "CoroutineType[Any, Any, Any]") -> None:
        code = coroutine.cr_code
        defined = SourceLine(code.co_filename, code.co_firstlineno, code.co_qualname)
        own_lines = [line for line in (defined, frames.caller()) if line.is_own]
        if own_lines and coroutine.__name__ != _CANCELLED:
            summary = f"the coroutine {coroutine.__qualname__} was never awaited"
            failures.add("never awaited", summary, at=own_lines[0], details=f"  {own_lines[-1].quoted()}")

    before(warnings, "_warn_unawaited_coroutine", report_unawaited)


def _excuse_coroutines(task: "asyncio.Task[Any]") -> None:
    """Mark the coroutines that a task holds and has not started. Once it is cancelled, it cannot await them."""
    running: Any = task.get_coro()
    while isinstance(running, CoroutineType):
        for held in gc.get_referents(running):
            if isinstance(held, CoroutineType) and inspect.getcoroutinestate(held) == inspect.CORO_CREATED:
                held.__name__ = _CANCELLED
        running = running.cr_await


# --- libraries that mistake an error for a connection error ----------------------------------------------------------


def _watch_connections(failures: Failures) -> None:
    def add_if_own(error: BaseException | None, context: str) -> None:
        if error is not None and any(line.is_own for line in frames.lines_of(error)):
            failures.add_background_error(error, context)

    def transport_failed(_transport: object, exc: BaseException, *_: object, **__: object) -> None:
        if isinstance(exc, OSError):  # the loop's exception handler gets all other errors
            add_if_own(exc, "asyncio caught this error of a protocol and only closed the connection:")

    def request_failed(handler: Any, *_: object, **__: object) -> None:
        is_timeout = frames.caller().function == "BaseHTTPRequestHandler.handle_one_request"
        if is_timeout and handler.connection.gettimeout() is None:  # so the client is not the cause
            add_if_own(sys.exception(), "http.server caught this error and only closed the connection:")

    transport = asyncio.selector_events._SelectorTransport  # type: ignore[attr-defined]  # private, so it has no stub
    before(transport, "_fatal_error", transport_failed)
    before(asyncio.sslproto.SSLProtocol, "_fatal_error", transport_failed)
    after_import("http.server", lambda module: before(module.BaseHTTPRequestHandler, "log_error", request_failed))


# --- tasks and futures -----------------------------------------------------------------------------------------------


def _watch_futures(failures: Failures) -> None:
    """Track which futures hold an error that must be read, and whether it has been read."""

    def note_set_exception(future: object, *_: object, **__: object) -> None:
        # Libraries also store errors as notices, such as "the connection is closed", which the program need not read.
        line = frames.caller()
        if line.is_own or line.file.endswith(_FORWARDING_MODULES):
            setattr(future, _SET_AT, line)

    cancel_task = asyncio.Task.cancel

    def cancel(task: "asyncio.Task[Any]", msg: object = None) -> bool:
        # `cancel` makes asyncio forget the error of a task that has already failed, although no code has seen it.
        if _unread_error(task) is not None and frames.caller().is_own:
            return False
        _excuse_coroutines(task)
        return cancel_task(task, msg)

    for kind in _FUTURES:
        before(kind, "set_exception", note_set_exception)
    replace(asyncio.Task, "cancel", cancel)
    _watch_pool_futures(failures, concurrent.futures.Future, "result", "exception")
    after_import("multiprocessing.pool", lambda module: _watch_pool_futures(failures, module.ApplyResult, "get"))


def _watch_abandoned_work() -> None:
    """Report programming errors in work that the program no longer waits for.

    Work is abandoned when its `gather` has already raised, or its `shield` or pool future is
    cancelled. Other errors of such work are ignored, as is the error type that `gather` has raised.
    """

    def note_cancel(future: object) -> None:
        # `Executor.map` cancels the other jobs after the first error. They probably fail alike.
        is_map = frames.caller().file.endswith("/concurrent/futures/_base.py")
        setattr(future, _SETTLED if is_map else _ABANDONED, True)

    def keeping_programming_errors(read: Callable[[Any], Any]) -> Callable[[Any], Any]:
        def exception(future: Any) -> Any:
            # When their own future is done, `gather` and `shield` read an error only to silence it.
            frame = sys._getframe(1)
            is_callback = frame.f_code.co_qualname.startswith(("gather.<locals>.", "shield.<locals>."))
            if is_callback and _is_programming_error(error := _unread_error(future)):
                outer = frame.f_locals.get("outer")
                if isinstance(outer, asyncio.Future) and outer.done() and type(outer._exception) is not type(error):
                    return error  # bypassing `read` leaves the error unread
            return read(future)

        return exception

    before(concurrent.futures.Future, "cancel", note_cancel)
    for kind in (asyncio.Task, asyncio.Future):
        replace(kind, "exception", keeping_programming_errors(kind.exception))


def _is_programming_error(error: BaseException | None) -> bool:
    """Return whether own code raised a programming error. Libraries also raise them once their connection is closed."""
    return isinstance(error, _PROGRAMMING_ERRORS) and any(line.is_own for line in frames.lines_of(error)[-1:])


def _watch_pool_futures(failures: Failures, kind: type, *readers: str) -> None:
    """Make a pool's futures report unread errors when collected. `readers` are the methods that retrieve the error."""

    def wrap_reader(method: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(method)
        def marked(self: object, *args: Any, **kwargs: Any) -> Any:
            try:
                return method(self, *args, **kwargs)
            finally:
                if _unread_error(self) is not None:  # else the call may have timed out
                    setattr(self, _SETTLED, True)
                del self  # avoid a reference cycle: future -> error -> this frame -> future

        return marked

    for name in readers:
        replace(kind, name, wrap_reader(getattr(kind, name)))
    replace(kind, "__del__", lambda future: _add_unread(failures, future, _unread_error(future)))


def _unread_error(future: Any) -> BaseException | None:
    """Return the error of a task or a future, if no code has read it."""
    if isinstance(future, asyncio.Future):
        return future._exception if future._log_traceback else None
    fields: dict[str, Any] = vars(future)
    if _SETTLED in fields:
        return None
    if "failResult" in fields:  # Twisted's `DebugInfo`
        return getattr(fields["failResult"], "value", None)
    if fields.get("_success") is False and fields.get("_error_callback") is None:  # multiprocessing's `ApplyResult`
        return fields.get("_value")
    error: BaseException | None = fields.get("_exception")
    if _ABANDONED in fields and not _is_programming_error(error):
        return None
    return error


def _must_be_read(future: Any) -> bool:
    """Return whether the error of a future must be read, and is not only a notice of a library."""
    is_plain_future = isinstance(future, _FUTURES) and not isinstance(future, asyncio.Task)
    if is_plain_future:
        return hasattr(future, _SET_AT)
    return True


def _add_unread(failures: Failures, future: Any, error: BaseException | None, *, tolerated: bool = False) -> None:
    """Record a future's unread error. A `tolerated` error is listed in the report, but is not a failure."""
    stack: list[SourceLine] = []
    if error is None or not _must_be_read(future):
        return
    if isinstance(future, asyncio.Task):
        holder = name_of("the task", future.get_name())
        stack = _started_at(future)
    elif hasattr(future, "failResult"):
        holder = "a Deferred"
        stack = logged_errors.stack_of_failure(future.failResult)
    elif not isinstance(future, _FUTURES):
        holder = "a pool's job"
    else:
        holder = "a future"
        stack = [*_started_at(future), getattr(future, _SET_AT)]
    _add_worker_error(failures, future, error, f"No code read this error of {holder}:", at=stack, tolerated=tolerated)


def all_futures() -> list[Any]:
    """Return the tasks and futures of the process, also those of `multiprocessing.pool` and of Twisted."""
    # `_FUTURES` is a harmless default for a module that the program has not imported.
    other_kinds = [getattr(sys.modules.get(module), name, _FUTURES) for module, name in _OTHER_FUTURES]
    kinds = (*_FUTURES, *other_kinds)
    futures = [candidate for candidate in gc.get_objects() if issubclass(type(candidate), kinds)]
    return [future for future in futures if getattr(future, "_loop", True) is not None]  # else `__init__` has not run


def hold_unread_errors(failures: Failures, futures: Iterable[Any]) -> list[tuple[Any, BaseException]]:
    """Return the tasks and futures that hold an unread error, each with that error, and mark the errors as held.

    When the run ends, the program gets extra time without a network to read these errors. Only
    errors marked as *held* can still fail the run then, because the missing network causes new errors.
    """
    unread = [(future, error) for future in futures if (error := _unread_error(future)) is not None]
    unread = [(future, error) for future, error in unread if _must_be_read(future)]
    for future, error in unread:
        failures.mark_held(error)
        # Classify now: the loop that started the worker may end while the program runs on after the run.
        long_lived.classify(future, error, lambda: futures)
    return unread


def add_unread_errors(failures: Failures, futures: Iterable[Any], *, is_killed: bool) -> None:
    """Record the errors that tasks and futures still hold when the process or the run ends.

    A fault may kill a correct program between a network error and the `await` that reads it. So a kill tolerates such errors.
    """
    unread = hold_unread_errors(failures, futures)
    for future, error in sorted(unread, key=lambda pair: frames.lines_of(pair[1])):
        if not _is_about_to_be_read(future):
            _add_unread(failures, future, error, tolerated=is_killed and isinstance(error, _NETWORK_ERRORS))
    if not is_killed:
        long_lived.add_lost_workers()


def _is_about_to_be_read(future: Any) -> bool:
    """Return whether code that waits for a failed future has not run yet, because other code of the process is busy."""
    if isinstance(future, asyncio.Future):
        ready_handles = getattr(future.get_loop(), "_ready", ())
        return any(future is argument for handle in ready_handles for argument in handle._args or ())
    for innermost in real.current_frames().values():
        for frame in frames.frames_of(innermost):
            if frame.f_code.co_qualname == "Future.result" and frame.f_locals.get("self") is future:
                return True
    return False


class _EmptyTraceback(list[Any]):
    """Carries a handle's start line, since `asyncio.Handle` has slots. asyncio ignores an empty source traceback."""


def _note_start_lines() -> None:
    """From now on, note the line that starts each callback, task, thread and job of a pool.

    Such work may run only code of the standard library, as `loop.call_soon(future.set_result, 1)` does. If it fails, its traceback
    has no line of the program or of a package. The signature of the failure then names the line that started it.
    """
    loop = asyncio.BaseEventLoop
    for name in ("call_soon", "call_soon_threadsafe", "call_later", "call_at"):
        replace(loop, name, _wrap_scheduling(getattr(loop, name)))
    replace(loop, "create_task", _wrap_create_task(loop.create_task))
    before(threading.Thread, "start", _store_start_line)
    before(concurrent.futures.Future, "__init__", _store_start_line)


def _started_at(work: object) -> list[SourceLine]:
    """Return the line that started a handle, task, thread or pool future as a one-line stack. It is empty if unknown."""
    if isinstance(work, asyncio.Handle):
        work = work._source_traceback  # type: ignore[attr-defined]  # private, so it has no stub
    line = getattr(work, _STARTED_AT, None)
    return [] if line is None else [line]


def _store_start_line(work: object, *_: object, **__: object) -> None:
    """Store on `work` the innermost running line outside the standard library and the simulator."""
    frame = sys._getframe().f_back
    while frame is not None and SourceLine.of(frame).origin >= CodeOrigin.STANDARD_LIBRARY:
        frame = frame.f_back
    if frame is not None:
        setattr(work, _STARTED_AT, SourceLine.of(frame))


def _wrap_scheduling(schedule: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(schedule)
    def scheduled(*args: Any, **kwargs: Any) -> Any:
        handle = schedule(*args, **kwargs)
        caller = sys._getframe().f_back
        # Nearly all callbacks are asyncio's own, such as the steps of tasks. They must stay cheap.
        if handle._source_traceback is None and caller and not caller.f_code.co_filename.startswith(_ASYNCIO_DIRECTORY):
            handle._source_traceback = _EmptyTraceback()
            _store_start_line(handle._source_traceback)
        return handle

    return scheduled


def _wrap_create_task(create: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(create)
    def created(*args: Any, **kwargs: Any) -> Any:
        task = create(*args, **kwargs)
        if isinstance(task, asyncio.Task):  # a task factory may return anything
            _store_start_line(task)
        return task

    return created
