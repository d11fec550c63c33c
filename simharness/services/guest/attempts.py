"""Repeats and awaits plain or async calls, for `retry`, `eventually` and `concurrently`. It runs in the peer of the test."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Generator, Iterator, Sequence
from inspect import isawaitable
from typing import Any

from simharness.processes.guest.unmocked import sleep
from simharness.services.guest.rejections import NothingToJudge, raise_first, rejection_of
from simharness.support.run_context.checker_results import current_results


def growing_pauses(
    seconds: float, extra_seconds: Callable[[float], float] = lambda _: 0, first: float = 0.05
) -> Iterator[float]:
    """Yield growing pauses until the time is over. Each attempt costs real time, and a pause almost none.

    `extra_seconds` gets the elapsed time, and extends the limit. A call takes virtual time, so it comes only at the deadline.
    """
    began, pause = time.monotonic(), first
    deadline = began + seconds
    while True:
        if (now := time.monotonic()) >= deadline:
            deadline = began + seconds + extra_seconds(now - began)
            if now >= deadline:
                return
        yield min(pause, deadline - now)
        pause = min(2 * pause, 1)


class NoResults(list[Any]):
    """An empty list that may also be awaited. Without a call, nothing tells whether a lambda returns a coroutine."""

    def __await__(self) -> Generator[Any, None, list[Any]]:
        return gather_all([]).__await__()


def is_pending(result: object) -> bool:
    """Tell whether a result must still be awaited."""
    return isawaitable(result) and not isinstance(result, NoResults)


async def gather_all(awaitables: Sequence[Awaitable[Any]]) -> list[Any]:
    """Wait until all have ended, then raise the first error or return the results."""
    results = await asyncio.gather(*awaitables, return_exceptions=True)
    raise_first(results)
    return results


class Attempts:
    """Calls a plain or an async function until its result is good. `on_retry` gets each error or result that is discarded."""

    def __init__(
        self,
        function: Callable[[], Any],
        is_good: Callable[[Any], bool],
        is_fatal: Callable[[Exception], bool],
        seconds: float,
        failure: type[Exception],
        *,
        on_retry: Callable[[object], None],
        extra_seconds: Callable[[float], float],
    ) -> None:
        self._on_retry = on_retry
        self._function, self._is_good, self._is_fatal, self._failure = function, is_good, is_fatal, failure
        self._seconds, self._pauses = seconds, growing_pauses(seconds, extra_seconds)
        self._unread_before = list(current_results().unread)
        self._rejection: NothingToJudge | None = None

    def run(self) -> Any:
        """Return the good result, or a coroutine if the function returns one."""
        while True:
            try:
                result = self._function()
            except Exception as error:  # noqa: BLE001  # clients have their own classes of errors
                result = error
            else:
                if is_pending(result):
                    return self._run_async(result)
                if self._accepts(result):
                    return result
            sleep(self._next_pause(result))

    async def _run_async(self, first: Awaitable[Any] | None) -> Any:
        while True:
            try:
                attempt, first = first or self._function(), None
                result = await attempt
            except Exception as error:  # noqa: BLE001  # as above
                result = error
            else:
                if self._accepts(result):
                    return result
            await asyncio.sleep(self._next_pause(result))

    def _accepts(self, result: object) -> bool:
        try:
            return self._is_good(result)
        except NothingToJudge as rejection:
            self._rejection = rejection
            return False

    def _next_pause(self, last: object) -> float:
        # A failed attempt may end before it has read all its checkers.
        current_results().keep_only(self._unread_before)
        last, self._rejection = self._rejection or last, None
        if isinstance(last, NothingToJudge) and (pause := next(self._pauses, None)) is not None:
            return pause  # a later attempt may have something to judge
        error = last if isinstance(last, Exception) else None
        if error is not None and (rejection_of(error) or self._is_fatal(error)):
            raise error
        pause = next(self._pauses, None)
        if pause is None:
            raise self._failure(f"no success in {self._seconds} s; the last call {_describe(last)}") from error
        self._on_retry(last)
        return pause


def _describe(outcome: object) -> str:
    """Return what a failed attempt did, as the end of a sentence."""
    if isinstance(outcome, AssertionError) and str(outcome):
        return f"failed: {outcome}"  # `repr` would put the lines of pytest's comparison into one
    if outcome is None:
        return "returned None. A function that asserts must have an `assert` of its own, and return no value"
    return f"{'raised' if isinstance(outcome, Exception) else 'returned'} {outcome!r}"
