"""Lets a template import without locks. Python reads the clock for each, which is half of all stops; and a template has one thread.

A template loads this module before `object_hashes.py`, so it imports nothing that Python has not loaded.
"""

import sys

_MACHINERY = vars(sys.modules["_frozen_importlib"])
_LOCKS = {name: _MACHINERY[name] for name in ("_ModuleLockManager", "_ImportLockContext", "_lock_unlock_module")}


class _NoLock:
    def __init__(self, *_: object) -> None: ...

    def __enter__(self) -> None: ...

    def __exit__(self, *_: object) -> None: ...


def remove() -> None:
    """Import without locks from now on."""
    _MACHINERY.update(dict.fromkeys(_LOCKS, _NoLock))


def restore() -> None:
    """Put the locks back, before any code of a peer runs."""
    _MACHINERY.update(_LOCKS)
