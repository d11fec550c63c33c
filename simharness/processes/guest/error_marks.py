"""Marks exceptions of the code under test, so that this code does not see the marks.

An attribute would travel with `pickle` and `copy`, and a frozen dataclass refuses it. A table of the errors would keep their
frames, and the sockets in them, alive. Built-in exceptions have no weak references.
"""

import enum
from typing import Any


class ErrorMark(enum.Enum):
    """What the simulator knows about an error."""

    RECORDED = enum.auto()
    """It has an event."""
    LISTED = enum.auto()
    """It was caught and logged. It still fails the run if it is raised again and not handled."""
    HELD = enum.auto()
    """It was unread when its program was stopped."""
    ENDED_TEST = enum.auto()
    """It has ended the function of a service test."""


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
