"""Tracks the results of checkers, such as `sim.total_set`, in the running example (ruling SV8).

A checker returns its verdict, so a call without `assert` checks nothing. Each result is listed until its verdict is read, and
an example must end with an empty list. A warning in `__del__` would miss a result that a variable still holds.
"""

import inspect
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import PurePath
from typing import ClassVar, TypeVar

_T = TypeVar("_T")


@dataclass
class CheckerResults:
    """The results of one example, or of one call of a check."""

    current: ClassVar["CheckerResults | None"] = None
    """Not a context variable, because the threads of a test share it."""

    rejection: Callable[[str], Exception] | None = None
    """Builds the exception that rejects the example if a checker has nothing to judge."""
    may_inspect: bool = False
    """Whether code may read the `outcome` of such a result. An invariant must, because it also runs before the first operation."""
    unread: list[tuple[object, str]] = field(default_factory=list)
    """Each unread result, with the line that has called its checker."""

    @contextmanager
    def tracking(self) -> Iterator["CheckerResults"]:
        """Track the results that a block creates."""
        outer, CheckerResults.current = CheckerResults.current, self
        try:
            yield self
        finally:
            CheckerResults.current = outer

    def keep_only(self, earlier: list[tuple[object, str]]) -> None:
        """Excuse the results that are newer than a copy of `unread`."""
        self.unread = [entry for entry in self.unread if any(entry is other for other in earlier)]

    @property
    def problem(self) -> str:
        """The error message for the first unread result; empty if there is none."""
        if not self.unread:
            return ""
        return f"nothing reads the result of the checker at {self.unread[0][1]}; write `assert ...`"


def current_results() -> CheckerResults:
    """Return the results of the running example. Outside an example, nothing is kept."""
    return CheckerResults.current or CheckerResults()


def must_be_read(result: _T) -> _T:
    """List a checker's result as unread, and return it."""
    if CheckerResults.current is not None:
        callers = (
            f"{PurePath(frame.f_code.co_filename).name}:{line}"
            for frame, line in traceback.walk_stack(inspect.currentframe())
            if not frame.f_globals.get("__name__", "").startswith("simharness.")
        )
        CheckerResults.current.unread.append((result, next(callers, "an unknown line")))
    return result


def mark_read(result: object) -> None:
    """Note that the verdict of a result has been read."""
    results = current_results()
    results.unread = [entry for entry in results.unread if entry[0] is not result]
