"""Attach marks to exceptions without the code under test noticing. `failures.py` reads the marks.

The obvious approaches do not work. An attribute would travel with `pickle` and `copy`, and a frozen
dataclass refuses it. A table of errors would keep their frames, and the sockets in them, alive.
Built-in exceptions do not support weak references. So we replace the error's `__dict__` with a
`dict` subclass, and store the marks on that object.
"""

import enum
from typing import Any


class ErrorMark(enum.Enum):
    """What the simulator knows about an error."""

    RECORDED = enum.auto()
    """The error was recorded as unhandled, and must not be recorded again."""
    LISTED = enum.auto()
    """It was caught and logged. It still fails the run if it is raised again and not handled."""
    HELD = enum.auto()
    """A task or future still held the error, unread, when the program was stopped."""
    ENDED_TEST = enum.auto()
    """The error propagated out of a service test's function."""
    WORKLOAD_VERDICT = enum.auto()
    """`world.check_workload` has raised the error, just after its `WorkloadFailed` event."""


class _Attributes(dict[str, Any]):
    """The `__dict__` of a marked error. The marks are not among its items, and a copy is a plain `dict`."""

    marks: tuple[ErrorMark, ...] = ()

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)


def add_mark(error: BaseException, mark: ErrorMark) -> None:
    """Mark an error, for as long as it lives."""
    attributes = vars(error)
    if not isinstance(attributes, _Attributes):
        attributes = _Attributes(attributes)
        object.__setattr__(error, "__dict__", attributes)
    attributes.marks += (mark,)


def has_mark(error: BaseException, mark: ErrorMark) -> bool:
    """Tell whether `add_mark` was called with this very error."""
    attributes = vars(error)
    return isinstance(attributes, _Attributes) and mark in attributes.marks
