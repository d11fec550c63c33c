"""Disable Python's import locks while a template preloads modules (see `template.py`).

Python reads the clock for each lock, which causes half of all ptrace stops during imports. A
template has only one thread, so it needs no locks.

This module is loaded before `object_hashes.py` makes hashes deterministic, so it imports only
modules that Python has already loaded.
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
