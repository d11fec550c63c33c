"""Makes the real locks of threads record their holders, so that a deadlock can be found.

The methods of the classes here replace those of the types in C. So each lock has them, however and whenever it was made.
They have the names of the stand-ins of programs, by which `processes/guest/deadlocks.py` finds the lock in the stack of a thread.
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

_LOCK: Final = dict(vars(_thread.LockType))
_RLOCK: Final = dict(vars(_thread.RLock))
"""The original methods."""
_ownerships: dict[int, tuple[Ownership, object]] = {}
"""By the address of the lock, which takes no attributes. Each has the weak reference that removes it."""
_numbers: dict[int, int] = {}
_next_number = count(1)


class _ThreadNumber(_thread._local):
    """Numbers the threads. An ident would not do: a new thread gets that of one that has ended, perhaps with a lock."""

    def __init__(self) -> None:
        self.value = _numbers[get_ident()] = next(_next_number)


_number = _ThreadNumber()


def current_thread() -> int:
    """Return the number of the running thread."""
    return _number.value


def number_of(ident: int) -> int:
    """Return the number of a thread that has not ended. One that has never used a lock keeps its ident."""
    return _numbers.get(ident, ident)


def _ownership(lock: object) -> Ownership:
    if (entry := _ownerships.get(id(lock))) is None:
        entry = _ownerships[id(lock)] = Ownership(), ref(lock, partial(_ownerships.pop, id(lock)))
    return entry[0]


def _acquired(lock: object, *, by_with: bool = False) -> None:
    ownership, method = _ownership(lock), sys._getframe(1)
    ownership.holders.clear()  # C code releases locks unseen, as at the end of a thread and after a fork
    ownership.acquired(_number.value, method.f_back or method, by_with=by_with)


# Do not rename these two classes: `deadlocks.py` finds a waiting thread by frames such as `Lock.acquire`.
class Lock:
    """Methods for `_thread.lock`."""

    def acquire(self, *args: Any, **kwargs: Any) -> Any:
        """Acquire the lock. Return whether this succeeded before the timeout."""
        if is_acquired := _LOCK["acquire"](self, *args, **kwargs):
            _acquired(self)
        return is_acquired

    def __enter__(self) -> bool:
        _LOCK["acquire"](self)
        _acquired(self, by_with=True)
        return True

    def release(self, *_: object) -> None:
        """Release the lock. The record comes first, because the next holder may run during the system call."""
        _ownership(self).released(_number.value)
        _LOCK["release"](self)

    __exit__ = release


class RLock:
    """Methods for `_thread.RLock`."""

    def acquire(self, *args: Any, **kwargs: Any) -> Any:
        """Acquire the lock once more. Return whether this succeeded before the timeout."""
        was_owned = _RLOCK["_is_owned"](self)
        if (is_acquired := _RLOCK["acquire"](self, *args, **kwargs)) and not was_owned:
            _acquired(self)
        return is_acquired

    __enter__ = acquire

    def _acquire_restore(self, state: object) -> None:
        _RLOCK["_acquire_restore"](self, state)
        _acquired(self)

    def release(self, *_: object) -> None:
        """Undo one `acquire`."""
        _RLOCK["release"](self)
        _forget_holder(self)

    __exit__ = release

    def _release_save(self) -> Any:
        state = _RLOCK["_release_save"](self)
        _forget_holder(self)
        return state


def _forget_holder(lock: object) -> None:
    """Remove the running thread from the record of a reentrant lock that it no longer holds. The next holder may be there."""
    holders = _ownership(lock).holders
    if holders and holders[0][0] == _number.value and not _RLOCK["_is_owned"](lock):
        holders.clear()


def install() -> None:
    """Record the holders of all locks from now on. A `Condition` keeps the methods of its lock, so this must come early."""
    for kind, methods in ((_thread.LockType, Lock), (_thread.RLock, RLock)):
        functions = {name: value for name, value in vars(methods).items() if callable(value)}
        replace_in_type(kind, {**functions, "ownership": property(_ownership)})
