"""Redirect harmless uses of the real machine, so that they do not trip the sandbox.

A program may neither start processes nor write outside its directory (`refusals.py`). The standard
library does both behind the scenes. Instead of making exceptions, we remove the need:

- Compiled modules are written to a temporary directory, not beside their source.
- The locks and values of `multiprocessing` need no file in `/dev/shm`. Thread pools and progress bars create such locks.
- `ctypes.util.find_library` does not start `ldconfig`.
- `tempfile` does not try the real `/tmp` when the peer's disk is full.
"""

import errno
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib.machinery import SourceFileLoader
from pathlib import Path
from typing import Any, Final

from simharness.processes.program.guest.blocking import block, now_ns, wake

_RECURSIVE: Final = 0
"""The `kind` of a recursive lock: `multiprocessing.synchronize.RECURSIVE_MUTEX`."""
_REAL_TEMP_DIRECTORIES: Final = ("/tmp", "/var/tmp", "/usr/tmp")  # noqa: S108  # these are left out
_NS_PER_S: Final = 1_000_000_000


def redirect_bytecode(directory: str) -> None:
    """Write compiled modules below `directory`. Unlike with `sys.pycache_prefix`, existing `__pycache__` files are still read."""
    get_data = SourceFileLoader.get_data
    set_data = SourceFileLoader.set_data

    def read(loader: SourceFileLoader, path: str) -> bytes:
        if str(path).endswith(".pyc"):
            with suppress(OSError):
                return get_data(loader, f"{directory}/{path}")
        return get_data(loader, path)

    def write(loader: SourceFileLoader, path: str, data: Any, **named: Any) -> None:
        set_data(loader, f"{directory}/{path}", data, **named)

    SourceFileLoader.get_data = read  # type: ignore[assignment]  # a stand-in
    SourceFileLoader.set_data = write  # type: ignore[assignment]  # a stand-in


class SemLock:
    """Replaces `_multiprocessing.SemLock` with a semaphore or recursive lock for one process's threads.

    `multiprocessing.synchronize` relies on the names of the original, including the private methods.
    """

    SEM_VALUE_MAX: Final = 2**31 - 1
    name = None
    handle = 0
    current_thread: Callable[[], int]

    def __init__(self, kind: int, value: int, maxvalue: int, name: str, unlink: bool) -> None:
        del name, unlink
        if value < 0:
            raise OSError(errno.EINVAL, "Invalid argument")
        self.kind = kind
        self.maxvalue = maxvalue
        self._value = value
        self._acquisitions = 0
        """Acquisitions minus releases. A recursive lock changes `_value` only at the outermost level."""
        self._owner = 0
        """The thread that last decreased the value."""

    def acquire(self, block: bool = True, timeout: float | None = None) -> bool:
        """Decrease the value, and wait until that is possible. Return False if it was not possible in time."""
        if self.kind == _RECURSIVE and self._is_mine():
            self._acquisitions += 1
            return True
        is_available = self._value > 0
        if not is_available and block:
            is_available = self._wait(timeout)
        if not is_available:
            return False
        self._value -= 1
        self._owner = SemLock.current_thread()
        self._acquisitions += 1
        return True

    def _wait(self, timeout: float | None) -> bool:
        return block(lambda: self._value > 0, None if timeout is None else now_ns() + int(timeout * _NS_PER_S))

    def release(self) -> None:
        """Undo one `acquire`."""
        if self.kind == _RECURSIVE and not self._is_mine():
            raise AssertionError("attempt to release recursive lock not owned by thread")
        if self._value >= self.maxvalue:
            raise ValueError("semaphore or lock released too many times")
        self._acquisitions -= 1
        if self.kind != _RECURSIVE or not self._acquisitions:
            self._value += 1
            wake()

    __enter__ = acquire

    def __exit__(self, *_: object) -> None:
        self.release()

    def _count(self) -> int:
        return self._acquisitions

    def _is_mine(self) -> bool:
        return self._acquisitions > 0 and self._owner == SemLock.current_thread()

    def _get_value(self) -> int:
        return self._value

    def _is_zero(self) -> bool:
        return not self._value


class SharedValueFinder:
    """An import hook that makes `multiprocessing.Value` and `Array` use TMPDIR instead of `/dev/shm`."""

    def find_spec(self, name: str, *_: object) -> None:
        """Apply the patch when it is first needed. The actual import is left to the next finder."""
        if name == "multiprocessing.sharedctypes":
            from multiprocessing import heap  # noqa: PLC0415  # few programs use it

            heap.Arena._dir_candidates = []  # type: ignore[attr-defined]  # private, so it has no stub


def _find_in_linker_cache(name: str) -> str | None:
    """Return the name of a shared library, as `ldconfig -p` lists it."""
    with suppress(OSError):
        pattern = rb"[/\0](lib%s\.so\.[^/\0]+)\0" % re.escape(name.encode())
        if match := re.search(pattern, Path("/etc/ld.so.cache").read_bytes()):
            return match[1].decode()
    return None


def _without_thread_names(find: Callable[[Any, Any], Any]) -> Any:
    """Wrap the symbol lookup of `ctypes` to hide the functions that get and set thread names.

    trio would pass them a simulated thread id, which they would dereference as a pointer.
    """

    def find_function(library: object, name: object) -> Any:
        if name in {"pthread_setname_np", "pthread_getname_np"}:
            raise AttributeError(name)
        return find(library, name)

    return find_function


def install() -> None:
    """Install all replacements except `redirect_bytecode`, which needs a directory."""
    import _multiprocessing  # type: ignore[import-not-found]  # noqa: PLC0415  # it has no stub
    import _thread  # noqa: PLC0415  # after its parts are replaced
    import ctypes.util  # noqa: PLC0415  # it imports `threading`, whose parts must be replaced before
    import tempfile  # noqa: PLC0415  # as above

    SemLock.current_thread = _thread.get_ident
    vars(_multiprocessing)["SemLock"] = SemLock
    sys.meta_path.insert(0, SharedValueFinder())
    candidates = vars(tempfile)["_candidate_tempdir_list"]
    vars(tempfile)["_candidate_tempdir_list"] = lambda: [
        path for path in candidates() if path not in _REAL_TEMP_DIRECTORIES
    ]
    if sys.platform == "linux":
        ctypes.util.find_library = _find_in_linker_cache
        ctypes.CDLL.__getitem__ = _without_thread_names(ctypes.CDLL.__getitem__)
