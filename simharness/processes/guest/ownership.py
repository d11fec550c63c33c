"""Track who holds a lock or semaphore. Lock wrappers update this record, and `deadlocks.py` reads it."""

from types import CodeType, FrameType
from typing import Literal


class Ownership:
    """The holders of one lock or semaphore.

    Any thread may release a lock, so a program can also use one as a signal. Waiting for a signal is not a deadlock.
    """

    __slots__ = ("holders", "use")

    def __init__(self) -> None:
        self.holders: list[tuple[object, CodeType, int]] = []
        """Each holder (a task or a thread number), with the code and line of its acquisition. Empty for a signal."""
        self.use: Literal["unknown", "mutex", "signal"] = "unknown"
        """`mutex` after a `with` or a release by the holder; `signal`, permanently, after a release by another thread or task."""

    def acquired(self, holder: object, frame: FrameType, *, by_with: bool = False) -> None:
        """Add a holder. `by_with` means that a `with` statement acquired the lock."""
        if self.use != "signal":
            self.holders.append((holder, frame.f_code, frame.f_lineno))
            if by_with:
                self.use = "mutex"

    def released(self, holder: object) -> None:
        """Remove a holder. A release by any other thread or task shows that the lock is a signal."""
        for index, entry in enumerate(self.holders):
            if entry[0] == holder:
                del self.holders[index]
                self.use = "mutex"
                return
        self.holders.clear()
        self.use = "signal"
