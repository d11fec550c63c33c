"""The retry loop, the rules for failed attempts, and the async helpers behind `world.retry`, `eventually` and `concurrently`.

Those methods accept both ordinary and async functions. A lambda shows which it is only when it is
called, so the code here inspects results rather than functions. It runs in the test peer, where
clocks and sleeps use virtual time.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Generator, Iterator, Sequence
from inspect import isawaitable
from typing import Any, Final

from simharness.processes.guest.failures import Failures
from simharness.processes.guest.outage_errors import (
    asks_for_retry,
    grpc_status,
    http_status,
    is_outage_error,
    unknown_class,
)
from simharness.processes.guest.unmocked import sleep
from simharness.processes.shared.program_events import Excuse
from simharness.processes.shared.service_events import MISTAKES
from simharness.services.guest.rejections import NothingToJudge, raise_first, rejection_of
from simharness.support.run_context.checker_results import current_results

_CLIENT_ERROR: Final = 400
_GRPC_REFUSALS: Final = (
    *("INVALID_ARGUMENT", "NOT_FOUND", "ALREADY_EXISTS", "PERMISSION_DENIED"),
    *("FAILED_PRECONDITION", "OUT_OF_RANGE", "UNIMPLEMENTED", "UNAUTHENTICATED"),
)


def growing_pauses(
    seconds: float, extra_seconds: Callable[[float], float] = lambda _: 0, first: float = 0.05
) -> Iterator[float]:
    """Yield pauses that double from `first` up to one second, until `seconds` have passed.

    We back off because each attempt costs real time, whereas a virtual pause is almost free.
    `extra_seconds` maps the elapsed time to an extension of the limit. Calling it takes virtual
    time, so we call it only at the deadline.
    """
    began = time.monotonic()
    pause = first
    deadline = began + seconds
    while True:
        if (now := time.monotonic()) >= deadline:
            deadline = began + seconds + extra_seconds(now - began)
            if now >= deadline:
                return
        yield min(pause, deadline - now)
        pause = min(2 * pause, 1)


class NoResults(list[Any]):
    """The result of `concurrently` for no items: an empty list that can also be awaited.

    The function was never called, so we cannot know whether the caller expects a coroutine.
    """

    def __await__(self) -> Generator[Any, None, list[Any]]:
        return gather_all([]).__await__()


def is_pending(result: object) -> bool:
    """Return whether a result must still be awaited."""
    return isawaitable(result) and not isinstance(result, NoResults)


async def gather_all(awaitables: Sequence[Awaitable[Any]]) -> list[Any]:
    """Wait until all have ended, then raise the first error or return the results."""
    results = await asyncio.gather(*awaitables, return_exceptions=True)
    raise_first(results)
    return results


class Attempts:
    """Calls a function until its result is good. Call `run` once per instance.

    Args:
        function: Makes one attempt. It may return an awaitable.
        is_good: Whether a result ends the loop.
        is_fatal: Whether an error is raised at once instead of being retried.
        seconds: The time limit, counted from the end of the first failed attempt.
        timeout_error: The exception class to raise at that limit.
        on_retry: Receives the error or bad result before a retry.
        extra_seconds: Extends the limit; see `growing_pauses`.
    """

    def __init__(
        self,
        function: Callable[[], Any],
        is_good: Callable[[Any], bool],
        is_fatal: Callable[[Exception], bool],
        seconds: float,
        timeout_error: type[Exception],
        *,
        on_retry: Callable[[object], None],
        extra_seconds: Callable[[float], float],
    ) -> None:
        self._on_retry = on_retry
        self._function = function
        self._is_good = is_good
        self._is_fatal = is_fatal
        self._timeout_error = timeout_error
        self._seconds = seconds
        self._pauses = growing_pauses(seconds, extra_seconds)
        self._unread_before = list(current_results().unread)
        self._nothing_to_judge: NothingToJudge | None = None
        """Set if `is_good` read a checker that had no data yet. The next pause clears it."""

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
            sleep(self._next_pause_or_raise(result))

    async def _run_async(self, first_attempt: Awaitable[Any] | None) -> Any:
        while True:
            try:
                attempt = self._function() if first_attempt is None else first_attempt
                first_attempt = None
                result = await attempt
            except Exception as error:  # noqa: BLE001  # as above
                result = error
            else:
                if self._accepts(result):
                    return result
            await asyncio.sleep(self._next_pause_or_raise(result))

    def _accepts(self, result: object) -> bool:
        try:
            return self._is_good(result)
        except NothingToJudge as rejection:
            self._nothing_to_judge = rejection
            return False

    def _next_pause_or_raise(self, outcome: object) -> float:
        """Handle a failed attempt's error or result, and return how long to wait before the next attempt."""
        if self._nothing_to_judge is not None:
            outcome = self._nothing_to_judge
            self._nothing_to_judge = None
        if isinstance(outcome, NothingToJudge) and (pause := next(self._pauses, None)) is not None:
            self._forget_results()
            return pause  # a later attempt may have something to judge
        error = outcome if isinstance(outcome, Exception) else None
        if error is not None and (rejection_of(error) or self._is_fatal(error)):
            raise error
        pause = next(self._pauses, None)
        if pause is None:
            raise self._timeout_error(
                f"no success in {self._seconds} s; the last call {_describe_outcome(outcome)}"
            ) from error
        self._forget_results()
        self._on_retry(outcome)
        return pause

    def _forget_results(self) -> None:
        """Forget the checker results of a failed attempt, which may be unread or show a violation. Only the last one counts."""
        current_results().keep_only(self._unread_before)


def _describe_outcome(outcome: object) -> str:
    """Return what a failed attempt did, as the end of a sentence."""
    if isinstance(outcome, AssertionError) and str(outcome):
        return f"failed: {outcome}"  # `repr` would put the lines of pytest's comparison into one
    if outcome is None:
        return (
            "returned None, which counts as false. "
            "If the function only asserts, put `return True` directly after the last `assert`, in the same block"
        )
    return f"{'raised' if isinstance(outcome, Exception) else 'returned'} {outcome!r}"


def is_permanent(error: Exception) -> bool:
    """Return whether another attempt would fail too: the error is a mistake, or the server has refused the request."""
    is_refused = grpc_status(error) in _GRPC_REFUSALS
    is_mistake = type(error) in MISTAKES or isinstance(error, AssertionError)
    return is_mistake or is_refused or (http_status(error) >= _CLIENT_ERROR and not asks_for_retry(error))


def record_retry(outcome: object) -> None:
    """Report a failed attempt of `retry`, and fail the test if it raised anything but an outage error.

    Such an attempt may have done half its work, so a later success does not excuse it. Outage
    errors are accepted even without a fault, because a healthy cluster also refuses requests during
    an election or above a rate limit.
    """
    if not isinstance(outcome, Exception):
        Failures.of_process.add_retried_status(http_status(outcome))
    elif is_outage_error(outcome):
        Failures.of_process.add_handled_error(outcome, Excuse.RETRIED)
    else:
        context = "world.retry caught this error, which is not an outage error"
        if name := unknown_class(outcome):
            context += f'. If it is one, give sim.system test={{"outage_errors": ["{name}"]}}'
        Failures.of_process.add_error(outcome, f"{context}:")


def record_poll(outcome: object) -> None:
    """Report an error in an `eventually` condition. It is tolerated, since the condition must still succeed."""
    if isinstance(outcome, Exception) and not isinstance(outcome, AssertionError):
        Failures.of_process.add_handled_error(outcome, Excuse.RETRIED)
