"""Replace the C module `_thread` with locks and threads that wait in virtual time.

`threading` and `queue` run on top of it unchanged, so names and signatures follow CPython, including
the private methods. The scheduler runs one thread at a time and never preempts this code. A lock is
therefore just a flag, and a condition still holds when `block` returns True.

Each lock records in `ownership` which thread acquired it, and in which frame. The deadlock detector
(`processes/guest/deadlocks.py`) reads that, and recognizes the waiting methods by their qualified
names. Do not rename them, and do not move `sys._getframe(1)` into a helper.
"""

import _thread
import sys
from collections.abc import Callable, Mapping
from types import ModuleType, TracebackType
from typing import Any, Final

from simharness.processes.guest.ownership import Ownership
from simharness.processes.program.guest.blocking import block, count_poll, wake
from simharness.processes.program.guest.scheduler import SimThread, ThreadScheduler

_NS_PER_S: Final = 1_000_000_000


def deadline_of(scheduler: ThreadScheduler, timeout: float | None) -> int | None:
    """Convert a timeout in seconds to a monotonic deadline. None or a negative timeout gives no deadline."""
    if timeout is None or timeout < 0:
        return None
    timeout_ns = -int(-timeout * _NS_PER_S // 1)  # rounded up
    return scheduler.now_ns() + timeout_ns


class Lock:
    """A lock that any thread may release."""

    scheduler: ThreadScheduler
    """The scheduler for all locks. `install` sets it."""

    def __init__(self) -> None:
        self._is_locked = False
        self.ownership = Ownership()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquire the lock. Return whether this succeeded before the timeout."""
        if self._is_locked:
            _check_timeout(blocking, timeout)
            if not blocking or not block(self._is_free, deadline_of(self.scheduler, timeout)):
                return False
        self._is_locked = True
        self.ownership.acquired(self.scheduler.current.ident, sys._getframe(1))
        return True

    def __enter__(self) -> bool:
        if self._is_locked:
            block(self._is_free)
        self._is_locked = True
        self.ownership.acquired(self.scheduler.current.ident, sys._getframe(1), by_with=True)
        return True

    def _is_free(self) -> bool:
        return not self._is_locked

    def release(self) -> None:
        """Release the lock, so that a waiting thread can continue."""
        if not self._is_locked:
            raise RuntimeError("release unlocked lock")
        self._is_locked = False
        self.ownership.released(self.scheduler.current.ident)
        wake()

    def locked(self) -> bool:
        """Return whether the lock is held."""
        return self._is_locked

    def _at_fork_reinit(self) -> None:
        self._is_locked = False

    acquire_lock = acquire
    release_lock = release
    locked_lock = locked

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.release()

    def __repr__(self) -> str:
        return f"<{'locked' if self._is_locked else 'unlocked'} _thread.lock object>"


class RLock:
    """A reentrant lock.

    `_owner` is the holder's thread id and `_count` is the recursion depth. Both are 0 if it is free.
    """

    scheduler: ThreadScheduler

    def __init__(self) -> None:
        self._owner = 0
        self._count = 0
        self.ownership = Ownership()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquire the lock once more. Return whether this succeeded before the timeout."""
        caller = self.scheduler.current.ident
        if self._owner not in {0, caller}:
            _check_timeout(blocking, timeout)
            if not blocking or not block(self._is_free, deadline_of(self.scheduler, timeout)):
                return False
        if not self._count:
            self.ownership.acquired(caller, sys._getframe(1))
        self._owner = caller
        self._count += 1
        return True

    def _is_free(self) -> bool:
        return not self._owner

    def release(self) -> None:
        """Undo one `acquire`."""
        if self._owner != self.scheduler.current.ident:
            raise RuntimeError("cannot release un-acquired lock")
        self._count -= 1
        if not self._count:
            self.ownership.released(self._owner)
            self._owner = 0
            wake()

    def locked(self) -> bool:
        """Return whether any thread holds the lock."""
        return bool(self._owner)

    def _is_owned(self) -> bool:
        return self._owner == self.scheduler.current.ident

    def _recursion_count(self) -> int:
        return self._count if self._is_owned() else 0

    def _release_save(self) -> tuple[int, int]:
        """Release all levels for `Condition.wait`, which later passes the result to `_acquire_restore`."""
        if not self._count:
            raise RuntimeError("cannot release un-acquired lock")
        state = self._count, self._owner
        self.ownership.released(self._owner)
        self._count = 0
        self._owner = 0
        wake()
        return state

    def _acquire_restore(self, state: tuple[int, int]) -> None:
        if self._owner:
            block(self._is_free)
        self._count, self._owner = state
        self.ownership.acquired(self._owner, sys._getframe(1))

    def _at_fork_reinit(self) -> None:
        self._owner = 0
        self._count = 0

    __enter__ = acquire

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.release()

    def __repr__(self) -> str:
        return (
            f"<{'locked' if self._owner else 'unlocked'} _thread.RLock object owner={self._owner} count={self._count}>"
        )


def _check_timeout(blocking: bool, timeout: float) -> None:
    if not blocking and timeout != -1:
        raise ValueError("can't specify a timeout for a non-blocking call")
    if timeout < 0 and timeout != -1:
        raise ValueError("timeout value must be a non-negative number")


class ThreadHandle:
    """The thread handle that `threading` uses from Python 3.13 on."""

    def __init__(self, ident: int = 0) -> None:
        self.ident = ident
        self._is_done = False

    def is_done(self) -> bool:
        """Return whether the thread has ended."""
        return self._is_done

    def _set_done(self) -> None:
        self._is_done = True

    def join(self, timeout: float | None = None) -> None:
        """Wait for the end of the thread."""
        if not self._is_done:
            if self.ident == Lock.scheduler.current.ident:
                raise RuntimeError("Cannot join current thread")
            block(self.is_done, deadline_of(Lock.scheduler, timeout))


class ThreadFunctions:
    """Replacements for the functions of `_thread`."""

    def __init__(self, scheduler: ThreadScheduler) -> None:
        self._scheduler = scheduler
        self._sentinels: dict[int, Lock] = {}
        """By thread id, the lock to release when the thread ends. Before Python 3.13, `join` waits on it."""
        self._joinable: list[ThreadHandle] = []
        """The non-daemon threads, for which `shutdown` waits (Python 3.13 and later)."""

    def get_ident(self) -> int:
        """Return the number of the running thread. The main thread has number 1."""
        return self._scheduler.current.ident

    def get_main_thread_ident(self) -> int:
        """Return the number of the main thread."""
        return self._scheduler.main.ident

    def start_new_thread(
        self, function: Callable[..., object], args: tuple[Any, ...], kwargs: Mapping[str, Any] | None = None
    ) -> int:
        """Start a thread and return its number."""
        if not callable(function):
            raise TypeError("first arg must be callable")
        return self._start(function, args, kwargs or {}, None).ident

    def start_joinable_thread(
        self,
        function: Callable[[], object],
        handle: ThreadHandle | None = None,
        daemon: bool = True,
    ) -> ThreadHandle:
        """Start a thread that can be joined by its handle."""
        handle = handle or ThreadHandle()
        if not daemon:
            self._joinable.append(handle)
        handle.ident = self._start(function, (), {}, handle).ident
        return handle

    def _start(
        self,
        function: Callable[..., object],
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        handle: ThreadHandle | None,
    ) -> SimThread:
        # `stall_points._CALLERS` refers to `run` by its qualified name.
        def run() -> None:
            try:
                function(*args, **kwargs)
            except SystemExit as exit_:
                if exit_.code:
                    # Report it, but bypass the program's own hook: real Python ignores this exit.
                    sys.__excepthook__(SystemExit, exit_, exit_.__traceback__)
            except BaseException as error:  # noqa: BLE001  # as the original: reported, never raised
                sys.excepthook(type(error), error, error.__traceback__)

        def end() -> None:
            sentinel = self._sentinels.pop(self.get_ident(), None)
            if sentinel is not None and sentinel.locked():
                sentinel.release()
            if handle is not None:
                handle._set_done()  # `threading` calls it by this name

        return self._scheduler.start_thread(run, end)

    def set_sentinel(self) -> Lock:
        """Return a lock that is released when the running thread ends."""
        return self._sentinels.setdefault(self.get_ident(), Lock())

    def shutdown(self) -> None:
        """Wait for the end of all threads that are not daemons."""
        while self._joinable:
            self._joinable.pop().join()

    def count(self) -> int:
        """Return the number of threads, without the main thread."""
        return self._scheduler.thread_count - 1


def install(scheduler: ThreadScheduler) -> None:
    """Replace the module `_thread`. No module may have imported `threading` before."""
    Lock.scheduler = RLock.scheduler = scheduler
    for kind, name in ((Lock, "lock"), (RLock, "RLock"), (ThreadHandle, "_ThreadHandle")):
        kind.__module__ = "_thread"
        kind.__qualname__ = name
        kind.__name__ = name
    threads = ThreadFunctions(scheduler)
    module = ModuleType("_thread", _thread.__doc__)
    replaced: dict[str, object] = {
        **dict.fromkeys(("allocate_lock", "allocate", "LockType", "lock"), Lock),
        "RLock": RLock,
        "get_ident": threads.get_ident,
        "get_native_id": threads.get_ident,
        **dict.fromkeys(("start_new_thread", "start_new"), threads.start_new_thread),
        "_count": threads.count,
        "_set_sentinel": threads.set_sentinel,
        "_ThreadHandle": ThreadHandle,
        "_make_thread_handle": ThreadHandle,
        "_get_main_thread_ident": threads.get_main_thread_ident,
        "_shutdown": threads.shutdown,
        "start_joinable_thread": threads.start_joinable_thread,
    }
    vars(module).update(vars(_thread) | {name: value for name, value in replaced.items() if hasattr(_thread, name)})
    sys.modules["_thread"] = module
    # The import system's locks must also wait in virtual time.
    sys.modules["_frozen_importlib"]._thread = module  # type: ignore[attr-defined]  # private, so it has no stub
    # The C version of `SimpleQueue` would really block. Without it, `queue` falls back on Python code.
    sys.modules["_queue"] = None  # type: ignore[assignment]  # None makes the import fail


def count_event_polls() -> None:
    """Patch `Event.is_set`, so that spinning on it advances time and lets other threads set the event."""
    from threading import Event  # noqa: PLC0415  # not before `install`

    is_set = Event.is_set

    def counted_is_set(event: Event) -> bool:
        if not is_set(event):
            count_poll()
        return is_set(event)

    Event.is_set = counted_is_set  # type: ignore[assignment]  # a stand-in
