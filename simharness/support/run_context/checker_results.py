"""Catch tests that call a checker, such as `sim.total_set`, but forget to `assert` its result.

A checker passes its result to `must_be_read`, and the result calls `mark_read` when its verdict is
used. The code that runs an example wraps it in `CheckerResults.tracking`, and then reports `problem`.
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
    def problem(self) -> str:
        """The error message for the first unread result; empty if there is none."""
        if not self.unread:
            return ""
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


def mark_read(result: object) -> None:
    """Note that the verdict of a result has been read."""
    results = current_results()
    results.unread = [entry for entry in results.unread if entry.result is not result]
