"""End the process after a second Ctrl-C or SIGTERM.

The first signal raises `KeyboardInterrupt`, and the process then writes its reports. That can take minutes, because it
may run real servers again. Nothing is lost if it ends before: a failure is saved when it is found, and watchdogs end
the child processes and remove their files (see `child_process.py`).
"""

import os
import threading
import time
from contextlib import suppress
from typing import ClassVar, Final, Self

_SAME_SIGNAL_SECONDS: Final = 0.2
"""Signals this close count as one, because a wrapper such as `timeout` signals both a process and its group."""
_GRACE_SECONDS: Final = 1
"""The time that is left to a report that is nearly written."""
_exit: Final = os._exit  # `side_effects_limited` replaces it


class ForcedExit:
    """A block in which a second signal ends the process with `status`. `ended_by_signals` reports the signals."""

    _innermost: ClassVar["ForcedExit | None"] = None

    def __init__(self, status: int) -> None:
        self._status = status
        self._outer: ForcedExit | None = None
        self._first_signal_s: float | None = None
        self._timer: threading.Timer | None = None

    def __enter__(self) -> Self:
        self._outer = ForcedExit._innermost
        ForcedExit._innermost = self
        return self

    def __exit__(self, *_: object) -> None:
        self.reset()
        ForcedExit._innermost = self._outer

    def reset(self) -> None:
        """Forget the signals so far, because the process continues after them."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._first_signal_s = None

    @classmethod
    def count_signal(cls) -> None:
        """Tell the innermost block, if there is one, that a signal has arrived."""
        if cls._innermost is not None:
            cls._innermost._count()  # noqa: SLF001  # its own class

    def _count(self) -> None:
        now_s = time.clock_gettime(time.CLOCK_MONOTONIC)  # freezegun cannot stop this clock
        if self._first_signal_s is None:
            self._first_signal_s = now_s
        elif self._timer is None and now_s - self._first_signal_s > _SAME_SIGNAL_SECONDS:
            self._timer = threading.Timer(_GRACE_SECONDS, self._end_process)
            self._timer.daemon = True
            self._timer.start()

    def _end_process(self) -> None:
        with suppress(OSError):
            os.write(2, b"\nsimharness: ended by a second signal\n")
        _exit(self._status)
