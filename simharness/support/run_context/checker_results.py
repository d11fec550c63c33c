"""Catch tests that call a checker, such as `sim.total_set`, but forget to `assert` its result, or catch that `assert`.

A checker passes its result to `must_be_read`, and the result calls `mark_read` when its verdict is
used. The code that runs an example wraps it in `CheckerResults.tracking`, and then reports `problem`.
A result that shows a violation stays listed if it is read where the `AssertionError` could be caught.
A warning in `__del__` would be simpler, but would miss a result that a variable still holds.
"""

import inspect
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import PurePath
from typing import ClassVar, NamedTuple, TypeVar

_T = TypeVar("_T")


class UnreadResult(NamedTuple):
    """A checker's result, and the `file:line` of the user's call."""

    result: object
    call_site: str
    is_caught: bool = False
    """Whether it is a violation that was read. If the example goes on to its end, code has caught the `assert`."""


@dataclass
class CheckerResults:
    """The results of one example, or of one call of a check."""

    current: ClassVar["CheckerResults | None"] = None
    """Not a context variable, because the threads of a test share it."""

    rejection: Callable[[str], Exception] | None = None
    """Builds the exception that rejects the example if a checker has nothing to judge."""
    may_inspect: bool = False
    """Whether reading `outcome` is exempt from `rejection`. Invariants need this, as they also run before any operation."""
    unread: list[UnreadResult] = field(default_factory=list)

    @contextmanager
    def tracking(self) -> Iterator["CheckerResults"]:
        """Track the results that a block creates."""
        outer = CheckerResults.current
        CheckerResults.current = self
        try:
            yield self
        finally:
            CheckerResults.current = outer

    def keep_only(self, earlier: list[UnreadResult]) -> None:
        """Forget the results that were added since `earlier` was copied from `unread`."""
        self.unread = [entry for entry in self.unread if any(entry is other for other in earlier)]

    @property
    def caught_violation(self) -> str:
        """The error message for the first violation that has not ended the example; empty if there is none."""
        for result, call_site, is_caught in self.unread:
            if is_caught:
                advice = "Move it out of `try`. To wait until it holds, use `world.eventually`"
                return f"the checker at {call_site} found a violation, but the test went on. {advice}\n{result}"
        return ""

    @property
    def problem(self) -> str:
        """The error message for a caught violation, or else for the first unread result; empty if there is neither."""
        if self.caught_violation or not self.unread:
            return self.caught_violation
        return f"nothing reads the result of the checker at {self.unread[0].call_site}; write `assert ...`"


def current_results() -> CheckerResults:
    """Return the results of the running example. Outside an example, nothing is kept."""
    return CheckerResults.current or CheckerResults()


def must_be_read(result: _T) -> _T:
    """List a checker's result as unread, and return it."""
    if CheckerResults.current is not None:
        CheckerResults.current.unread.append(UnreadResult(result, _user_call_site()))
    return result


def _user_call_site() -> str:
    for frame, line in traceback.walk_stack(inspect.currentframe()):
        if not frame.f_globals.get("__name__", "").startswith("simharness."):
            return f"{PurePath(frame.f_code.co_filename).name}:{line}"
    return "an unknown line"


def mark_read(result: object, *, is_violation: bool = False, is_truth_test: bool = False) -> None:
    """Note that the verdict of a result has been read. `is_truth_test` says that it was read by `bool`."""
    results = current_results()
    if not is_violation:
        results.unread = [entry for entry in results.unread if entry.result is not result]
        return
    for index, entry in enumerate(results.unread):
        if entry.result is result and not entry.is_caught:
            from simharness.support.run_context.handlers import may_be_caught  # noqa: PLC0415  # few runs need it

            is_caught = may_be_caught(is_truth_test=is_truth_test)
            results.unread[index : index + 1] = [entry._replace(is_caught=True)] if is_caught else []
            return
