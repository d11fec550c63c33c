"""Waits for file locks in virtual time (ruling Z7).

The locks are real, so closing a file releases them. They are allowed only in the peer's directory, which no other process uses.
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

_OFD_SET, _OFD_SET_WAITING = getattr(fcntl, "F_OFD_SETLK", None), getattr(fcntl, "F_OFD_SETLKW", None)
_LOCK_COMMANDS: Final = (fcntl.F_SETLK, fcntl.F_SETLKW, fcntl.F_GETLK, _OFD_SET, _OFD_SET_WAITING)
_REMEDY: Final = (
    "it would lock {path}, which is outside the peer's directory. Other peers and real processes would see the lock. "
    "Lock a file with a relative path, or one in HOME or TMPDIR"
)
_directory: list[str] = []


def allow(directory: str) -> None:
    """Allow locks on this directory and on all below it. Its path has no symbolic links."""
    _directory[:] = [f"{directory}/"]


def _check(call: str, file: Any) -> None:
    """End the run if a file is outside the peer's directory."""
    descriptor = file if isinstance(file, int) else file.fileno()
    if not KERNEL.is_simulated(descriptor):
        os.get_inheritable(descriptor)  # raises EBADF, as the call would
        if not f"{(path := path_of(descriptor))}/".startswith(tuple(_directory)):
            GUARD.stop(f"{call}()", _REMEDY.format(path=path))


def _wait_for_file_lock(try_lock: Callable[[], Any]) -> Any:
    """Wait until a call no longer finds the file locked. As in a kernel, a thread gets the lock before it runs again."""

    def is_decided() -> bool:
        try:
            try_lock()
        except (OSError, ValueError) as error:  # another thread may have closed the file
            return not isinstance(error, BlockingIOError)
        return True

    if not is_decided():
        block(is_decided)
    return try_lock()  # repeating a lock changes nothing, and an error must be raised in this thread


def _checked(call: str, function: Callable[..., None]) -> Callable[..., None]:
    """Return a checked `lockf`. Its locks belong to the process, so threads never wait for each other."""

    def checked(file: Any, /, *arguments: Any) -> None:
        _check(call, file)
        function(file, *arguments)

    return staticmethod(checked)  # like the original, it does not become a method when a class stores it


def install() -> None:
    """Replace the functions of `fcntl` and `os` that lock files."""
    system_flock, system_control = fcntl.flock, fcntl.fcntl

    def flock(file: Any, operation: int, /) -> None:
        _check("fcntl.flock", file)
        if operation & fcntl.LOCK_NB:
            count_poll()
            system_flock(file, operation)
        else:
            _wait_for_file_lock(partial(system_flock, file, operation | fcntl.LOCK_NB))

    def control(file: Any, command: int, argument: Any = 0, /) -> Any:
        if command in _LOCK_COMMANDS:
            _check("fcntl.fcntl", file)
        if sys.platform == "linux" and command == _OFD_SET_WAITING:
            return _wait_for_file_lock(partial(system_control, file, fcntl.F_OFD_SETLK, argument))
        return system_control(file, command, argument)

    vars(fcntl).update(flock=staticmethod(flock), fcntl=control, lockf=_checked("fcntl.lockf", fcntl.lockf))
    vars(os)["lockf"] = vars(posix)["lockf"] = _checked("os.lockf", os.lockf)
