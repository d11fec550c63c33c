"""Let the tracer reseed the global `random` generator for each example of a service test.

All examples continue from the same started service. Without reseeding, the service would draw the
same numbers in each example, and a rare branch would never run.

A waiting process cannot run code without side effects. So this module tells the tracer where the
generator's state is, and `PythonGuests.reseed` overwrites that memory.
"""

import ctypes
import random
import struct
from typing import Final

from simharness.processes.guest.hooks import before
from simharness.processes.tracer.shared.guest_script import request

_GENERATOR: Final = random._inst
_STATE_ADDRESS: Final = id(_GENERATOR) + object.__basicsize__ + ctypes.sizeof(ctypes.c_int)
"""In CPython, the words of the state follow the header of the object and an index."""


def watch() -> None:
    """Hook `seed` and `setstate`, so that a state chosen by the program is never overwritten.

    Call this before any module can import these functions by name.
    """
    before(random, "seed", lambda a=None, *_, **__: offer() if a is None else withdraw())
    before(random, "setstate", lambda *_, **__: withdraw())


def offer() -> None:
    """Allow the tracer to overwrite the state, because it was seeded from system randomness."""
    *words, _index = _GENERATOR.getstate()[1]
    state = struct.pack(f"{len(words)}I", *words)
    if ctypes.string_at(_STATE_ADDRESS, len(state)) == state:  # another Python may have another layout
        request("random_state", _STATE_ADDRESS, len(state))


def withdraw() -> None:
    """Forbid the tracer to overwrite the state."""
    request("random_state", 0, 0)
