"""Call an instance of the user's client class, with a timeout.

A plain instance lives in its own thread, and an async one in tasks of a shared event loop. A call that
never returns therefore blocks no other client. The instance is then abandoned, and the next call
creates a new one, as after any error with an unknown outcome.
"""

import asyncio
import inspect
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from functools import cache, partial
from queue import SimpleQueue
from typing import Any

import msgspec

from simharness.processes.guest.failures import Failures
from simharness.processes.guest.outage_errors import is_outage_error, mistakes_in
from simharness.processes.shared.program_events import Excuse
from simharness.services.guest.rejections import rejection_of
from simharness.services.guest.workloads.calls import Call, Refused
from simharness.services.guest.workloads.client_class import CLOSE, CONNECT, ClientClass
from simharness.support.errors import InputError
from simharness.support.safe_repr import shown


class NoResultError(Exception):
    """An operation has no result, because of a fault or a refusal. Its message describes the client's error."""

    def __init__(self, error: BaseException, *, is_refused: bool, is_abandoned: bool = False) -> None:
        first_line = next(iter(str(error).splitlines()), "")
        super().__init__(f"{type(error).__name__}: {first_line}".removesuffix(": "))
        self.is_refused = is_refused
        self.is_abandoned = is_abandoned
        """Whether the call had not returned when our own limit ran out."""
        self.is_timeout = _is_timeout(error)


def _is_timeout(error: BaseException) -> bool:
    """Tell whether a call has run out of time, by our limit or by the client's own. Few libraries derive from `TimeoutError`."""
    names = [cls.__name__ for each in (error, error.__cause__, error.__context__) for cls in type(each).__mro__]
    return not isinstance(error, Refused) and ("Timeout" in "".join(names) or "DEADLINE_EXCEEDED" in str(error))


def ends_test(error: BaseException) -> bool:
    """Return whether a client's error is a programming error, a failed `assert` or a skip, rather than an outcome."""
    if isinstance(error, Refused | asyncio.CancelledError):
        return False
    if isinstance(error, InputError):  # such as a `Status` with a wrong field
        return True
    return not isinstance(error, Exception) or rejection_of(error) is not None or bool(mistakes_in(error))


class _PlainThread:
    """Runs functions one after another. A `ThreadPoolExecutor` would keep the process from ending while one blocks."""

    def __init__(self, name: str) -> None:
        self._jobs = SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None]()
        threading.Thread(target=self._serve, name=name, daemon=True).start()

    def submit(self, function: Callable[[], Any]) -> Future[Any]:
        future = Future[Any]()
        self._jobs.put((function, future))
        return future

    def interrupt(self) -> None:
        """Do nothing, because a thread cannot be interrupted. Later functions wait until the current one returns."""

    def stop(self) -> None:
        self._jobs.put(None)

    def _serve(self) -> None:
        for function, future in iter(self._jobs.get, None):
            try:
                future.set_result(_require_plain(function()))
            except BaseException as error:  # noqa: BLE001  # the caller decides what it means
                future.set_exception(error)


def _require_plain(result: Any) -> Any:
    """Refuse a coroutine that nothing would await, since its operation would count without having been sent."""
    if inspect.isawaitable(result):
        getattr(result, "close", lambda: None)()
        raise TypeError("a method of the client returns an awaitable. Write `async def`, and await it")
    return result


@cache
def _shared_loop() -> asyncio.AbstractEventLoop:
    """Return the event loop of all async clients. It never ends, because libraries such as gRPC keep using their first loop."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="async clients", daemon=True).start()
    return loop


class _Tasks:
    """Runs functions in the shared event loop, which also runs the client's own tasks between calls."""

    def __init__(self) -> None:
        self._latest_task: Future[None] = Future()

    def submit(self, function: Callable[[], Any]) -> Future[Any]:
        future = Future[Any]()  # unlike the task's own future, it still gets the outcome after `interrupt`

        async def run() -> None:
            try:
                result = function()
                future.set_result(await result if inspect.isawaitable(result) else result)
            except GeneratorExit:  # the loop is gone
                raise
            except BaseException as error:  # noqa: BLE001  # the caller decides what it means
                future.set_exception(error)

        self._latest_task = asyncio.run_coroutine_threadsafe(run(), _shared_loop())
        return future

    def interrupt(self) -> None:
        """Cancel the latest function."""
        self._latest_task.cancel()

    def stop(self) -> None:
        """Do nothing, because the loop is shared."""


class Connection:
    """The current client instance for one member. Only one thread may use a connection.

    Args:
        client_class: Creates the instances.
        member: The host name that they get.
        timeout_seconds: The limit for each call, and for creating an instance. It may be changed later.
        on_late_error: Receives an error that `ends_test`, if an abandoned instance raises one.
    """

    def __init__(
        self,
        client_class: ClientClass,
        member: str,
        timeout_seconds: float,
        on_late_error: Callable[[BaseException], None],
    ) -> None:
        self.client_class = client_class
        self.member = member
        self.timeout_seconds = timeout_seconds
        self.timeouts = 0
        """How many calls have not returned in time."""
        self._on_late_error = on_late_error
        self._executor: _PlainThread | _Tasks | None = None
        """None until the first call, and after `close`."""
        self._instance: Any = None
        """None until `__init__` and `connect` have succeeded."""

    def call(self, call: Call, *arguments: object) -> Any:
        """Call a method of the client, and return its result as `call.returns` describes it.

        Raises:
            NoResultError: If the client refuses, fails or does not return in time.
            TypeError: If the result has another type.
        """
        self.open()
        undo = None if call.undo is None else getattr(self._instance, call.undo)
        result = self._run(partial(getattr(self._instance, call.name), *arguments), undo)
        if call.returns is None:
            return None
        try:
            return msgspec.convert(result, call.returns)
        except msgspec.ValidationError:
            expected = call.returns.__name__ if inspect.isclass(call.returns) else call.returns
            method = f"{self.client_class.name}.{call.name}"
            raise TypeError(f"{method} must return {expected}, not {shown(result)}") from None

    def close(self) -> Future[Any] | None:
        """Abandon the instance, if there is one. The returned future ends when the instance has closed."""
        executor = self._executor
        if executor is None:
            return None
        can_close = self._instance is not None and self.client_class.has(CLOSE)
        closed = executor.submit(self._instance.close if can_close else lambda: None)
        self._executor = None
        self._instance = None
        closed.add_done_callback(self._check_late)
        closed.add_done_callback(lambda _: executor.stop())
        return closed

    def open(self) -> None:
        """Create an instance, unless there is one.

        Raises:
            NoResultError: If that fails.
        """
        if self._executor is not None:
            return
        self._executor = _Tasks() if self.client_class.is_async else _PlainThread(f"client of {self.member}")
        try:
            instance = self._run(partial(self.client_class.create, self.member))
            if self.client_class.has(CONNECT):
                self._run(instance.connect)
        except NoResultError as error:
            error.is_refused = True  # the operation itself was not even sent
            self.close()
            raise
        self.client_class.check_instance(instance)
        self._instance = instance

    def _run(self, function: Callable[[], Any], undo: Callable[[], Any] | None = None) -> Any:
        assert self._executor is not None
        future = self._executor.submit(function)
        timeout_seconds = self.timeout_seconds
        wait([future], timeout_seconds)
        error: BaseException | None
        is_abandoned = not future.done()
        if is_abandoned:
            self._executor.interrupt()
            future.add_done_callback(self._check_late)
            if undo is not None:
                self._executor.submit(partial(_undo_late_result, future, undo)).add_done_callback(self._check_late)
            error = TimeoutError(f"no result in {timeout_seconds:g} s")
            self.timeouts += 1
        elif (error := future.exception()) is None:
            return future.result()
        if ends_test(error):
            raise error
        is_refused = isinstance(error, Refused)
        if not is_refused:
            if not is_outage_error(error):  # it may be a bug of the server or the client, so a Pass lists it
                Failures.of_process.add_handled_error(error, Excuse.UNKNOWN_OUTCOME)
            self.close()
        raise NoResultError(error, is_refused=is_refused, is_abandoned=is_abandoned)

    def _check_late(self, future: Future[Any]) -> None:
        error = future.exception()
        if error is not None and ends_test(error):
            self._on_late_error(error)


def _undo_late_result(future: Future[Any], undo: Callable[[], Any]) -> Any:
    """Call `undo` if an abandoned call has succeeded after all. An interrupted async call has not."""
    result = future.result() if future.done() and future.exception() is None else None
    return None if result is None or result is False else undo()
