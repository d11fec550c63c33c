"""Replaces methods of types from C code, which Python code normally cannot change."""

from __future__ import annotations

import ctypes
import gc

TYPE_CHECKING = False  # `object_hashes` imports this module before `typing` may be loaded
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any


def replace_in_type(kind: type, entries: Mapping[str, Any]) -> None:
    """Replace entries in the dictionary of a type. The type stays the same object, because other C modules refer to it."""
    # `__dict__` is a read-only proxy, whose only referent is the real dictionary.
    gc.get_referents(kind.__dict__)[0].update(entries)
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))
