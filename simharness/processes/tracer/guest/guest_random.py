"""Lets the tracer give the module `random` a new state when the example of a service test begins (ruling SV11).

Examples share a start. Without this, a service would draw the same numbers in all of them, and a rare branch would never run.
The tracer writes the state into memory, because no code of a process that waits can run unnoticed.
"""

import ctypes
import random
import struct
from typing import Final

from simharness.processes.guest.hooks import before
from simharness.processes.tracer.shared.guest_script import request

_GENERATOR: Final = random._inst
_ADDRESS: Final = id(_GENERATOR) + object.__basicsize__ + ctypes.sizeof(ctypes.c_int)
"""In CPython, the words of the state follow the header of the object and an index."""


def watch() -> None:
    """Leave the state alone once the program has chosen it. Call this before any module can bind these functions."""
    before(random, "seed", lambda a=None, *_, **__: offer() if a is None else withdraw())
    before(random, "setstate", lambda *_, **__: withdraw())


def offer() -> None:
    """Say that the state comes from the system, so that any other would be as valid."""
    *words, _index = _GENERATOR.getstate()[1]
    state = struct.pack(f"{len(words)}I", *words)
    if ctypes.string_at(_ADDRESS, len(state)) == state:  # another Python may have another layout
        request("random_state", _ADDRESS, len(state))


def withdraw() -> None:
    """Say that the state must stay as it is."""
    request("random_state", 0, 0)
