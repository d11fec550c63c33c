"""Record which thread holds each `threading` lock, for deadlock detection in a peer's process.

`Lock` and `RLock` are never instantiated. `install` copies their methods into the built-in lock
types, so `self` is a real lock, and locks that already exist are covered too.
`processes/guest/deadlocks.py` finds the lock that a thread waits for in the thread's stack, and
reads the holder from the lock's new `ownership` property.
"""

import _thread
import sys
from _thread import get_ident  # gevent replaces the attribute of the module
from functools import partial
from itertools import count
from typing import Any, Final
from weakref import ref

from simharness.processes.guest.ownership import Ownership
from simharness.processes.guest.type_entries import replace_in_type

_ORIGINAL_LOCK: Final = dict(vars(_thread.LockType))
_ORIGINAL_RLOCK: Final = dict(vars(_thread.RLock))
_ownerships: dict[int, tuple[Ownership, object]] = {}
"""Keyed by `id(lock)`, because a lock accepts no attributes.

Each entry includes the weak reference that removes the entry when the lock is freed.
"""
_numbers_by_ident: dict[int, int] = {}
_next_number = count(1)


class _ThreadNumber(_thread._local):
    """A unique number for each thread.

    Idents are reused, so a new thread could appear to hold a lock that a finished thread never
    released.
    """

    def __init__(self) -> None:
        self.value = _numbers_by_ident[get_ident()] = next(_next_number)


_thread_number = _ThreadNumber()


def current_thread() -> int:
    """Return the number of the running thread."""
    return _thread_number.value


def number_of(ident: int) -> int:
    """Return the number of a live thread, or its ident if the thread has never used a lock."""
    return _numbers_by_ident.get(ident, ident)


def _ownership(lock: object) -> Ownership:
    if (entry := _ownerships.get(id(lock))) is None:
        entry = _ownerships[id(lock)] = Ownership(), ref(lock, partial(_ownerships.pop, id(lock)))
    return entry[0]


def _record_holder(lock: object, *, by_with: bool = False) -> None:
    """Make the current thread the holder. Call this directly from the lock's method."""
    ownership = _ownership(lock)
    method_frame = sys._getframe(1)
    ownership.holders.clear()  # C code releases locks unseen, as at the end of a thread and after a fork
    ownership.acquired(_thread_number.value, method_frame.f_back or method_frame, by_with=by_with)


# Do not rename these two classes: `deadlocks.py` finds a waiting thread by frames such as `Lock.acquire`.
class Lock:
    """Methods for `_thread.lock`."""

    def acquire(self, *args: Any, **kwargs: Any) -> Any:
        """Acquire the lock. Return whether this succeeded before the timeout."""
        if is_acquired := _ORIGINAL_LOCK["acquire"](self, *args, **kwargs):
            _record_holder(self)
        return is_acquired

    def __enter__(self) -> bool:
        _ORIGINAL_LOCK["acquire"](self)
        _record_holder(self, by_with=True)
        return True

    def release(self, *_: object) -> None:
        """Release the lock.

        The record comes first, because the next holder may run during the system call.
        """
        _ownership(self).released(_thread_number.value)
        _ORIGINAL_LOCK["release"](self)

    __exit__ = release


class RLock:
    """Methods for `_thread.RLock`."""

    def acquire(self, *args: Any, **kwargs: Any) -> Any:
        """Acquire the lock once more. Return whether this succeeded before the timeout."""
        was_owned = _ORIGINAL_RLOCK["_is_owned"](self)
        if (is_acquired := _ORIGINAL_RLOCK["acquire"](self, *args, **kwargs)) and not was_owned:
            _record_holder(self)
        return is_acquired

    __enter__ = acquire

    def _acquire_restore(self, state: object) -> None:
        _ORIGINAL_RLOCK["_acquire_restore"](self, state)
        _record_holder(self)

    def release(self, *_: object) -> None:
        """Undo one `acquire`."""
        _ORIGINAL_RLOCK["release"](self)
        _forget_holder(self)

    __exit__ = release

    def _release_save(self) -> Any:
        state = _ORIGINAL_RLOCK["_release_save"](self)
        _forget_holder(self)
        return state


def _forget_holder(lock: object) -> None:
    """Clear the holder of a reentrant lock if the current thread has fully released it.

    Another thread may already have acquired the lock, and its record must stay.
    """
    holders = _ownership(lock).holders
    if holders and holders[0][0] == _thread_number.value and not _ORIGINAL_RLOCK["_is_owned"](lock):
        holders.clear()


def install() -> None:
    """Record the holders of all locks from now on.

    Call this early, because a `Condition` binds the methods of its lock when it is created.
    """
    for lock_type, methods in ((_thread.LockType, Lock), (_thread.RLock, RLock)):
        functions = {name: value for name, value in vars(methods).items() if callable(value)}
        replace_in_type(lock_type, {**functions, "ownership": property(_ownership)})
