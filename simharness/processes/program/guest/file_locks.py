"""Make a program wait for file locks in virtual time.

The locks are real, so closing a file releases them as usual. But a real blocking call would stop all
of the program's threads, so we retry the non-blocking variant through the scheduler instead.

Locks are allowed only in the peer's own directory, because other processes would see them anywhere
else. The fork server calls `install`, and each program then calls `allow`.
"""

import fcntl
import os
import posix
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from simharness.processes.containment.write_access import path_of
from simharness.processes.program.guest.blocking import block, count_poll
from simharness.processes.program.guest.kernel import KERNEL
from simharness.processes.program.guest.refusals import GUARD

# Open file description (OFD) locks are not available everywhere. Like `flock`, they belong to an
# open file instead of the process, so threads can wait for each other.
_F_OFD_SETLK = getattr(fcntl, "F_OFD_SETLK", None)
_F_OFD_SETLKW = getattr(fcntl, "F_OFD_SETLKW", None)
_LOCK_COMMANDS: Final = (fcntl.F_SETLK, fcntl.F_SETLKW, fcntl.F_GETLK, _F_OFD_SETLK, _F_OFD_SETLKW)
_REMEDY: Final = (
    "it would lock {path}, which is outside the peer's directory. Other peers and real processes would see the lock. "
    "Lock a file with a relative path, or one in HOME or TMPDIR"
)
_allowed_prefixes: list[str] = []
"""The peer's directory with a trailing slash. Empty before `allow`, when no lock is allowed."""


def allow(directory: str) -> None:
    """Allow locks on this directory and everything below it. The path must not contain symbolic links."""
    _allowed_prefixes[:] = [f"{directory}/"]


def _require_own_file(call: str, file: Any) -> None:
    """End the run if a file is outside the peer's directory."""
    descriptor = file if isinstance(file, int) else file.fileno()
    if not KERNEL.is_simulated(descriptor):
        os.get_inheritable(descriptor)  # raises EBADF, as the call would
        path = path_of(descriptor)
        if not f"{path}/".startswith(tuple(_allowed_prefixes)):
            GUARD.stop(f"{call}()", _REMEDY.format(path=path))


def _wait_for_file_lock(try_lock: Callable[[], Any]) -> Any:
    """Retry a non-blocking lock call until it succeeds or fails for another reason.

    As in a real kernel, the thread gets the lock before it runs again. `deadlocks.py` looks for this
    function's name on the stack.
    """

    def can_stop_waiting() -> bool:
        try:
            try_lock()
        except (OSError, ValueError) as error:  # another thread may have closed the file
            return not isinstance(error, BlockingIOError)
        return True

    if not can_stop_waiting():
        block(can_stop_waiting)
    # Locking again is harmless, and raises any error in the thread that asked for the lock.
    return try_lock()


def _wrap_lockf(call: str, function: Callable[..., None]) -> Callable[..., None]:
    """Return a checked `lockf`. Its locks belong to the process, so threads never wait for each other."""

    def checked(file: Any, /, *arguments: Any) -> None:
        _require_own_file(call, file)
        function(file, *arguments)

    return staticmethod(checked)  # like the original, it does not become a method when a class stores it


def install() -> None:
    """Replace the functions of `fcntl` and `os` that lock files."""
    system_flock = fcntl.flock
    system_control = fcntl.fcntl

    def flock(file: Any, operation: int, /) -> None:
        _require_own_file("fcntl.flock", file)
        if operation & fcntl.LOCK_NB:
            count_poll()
            system_flock(file, operation)
        else:
            _wait_for_file_lock(partial(system_flock, file, operation | fcntl.LOCK_NB))

    def control(file: Any, command: int, argument: Any = 0, /) -> Any:
        if command in _LOCK_COMMANDS:
            _require_own_file("fcntl.fcntl", file)
        if sys.platform == "linux" and command == _F_OFD_SETLKW:
            return _wait_for_file_lock(partial(system_control, file, fcntl.F_OFD_SETLK, argument))
        return system_control(file, command, argument)

    vars(fcntl).update(flock=staticmethod(flock), fcntl=control, lockf=_wrap_lockf("fcntl.lockf", fcntl.lockf))
    vars(os)["lockf"] = vars(posix)["lockf"] = _wrap_lockf("os.lockf", os.lockf)
