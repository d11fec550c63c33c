"""Let a peer's Python process report its visits to stall points in batches.

A *stall point* is a line of code at which a fault may delay a thread. The tracer decides where to
stall, but a request for each point costs far more than the code between two points. So before the
tracer resumes a thread, it writes into the process how many visits are certain not to stall. The
thread lists those visits in a buffer, which the tracer drains at the next ptrace stop. Any other
visit needs a request.

If the process instead sent the buffer when it was full, a kill would lose visits and a fork would
repeat them. Draining at every stop makes the run the same as with one request per visit.
"""

import ctypes
import struct
from typing import Final

MAX_VISITS: Final = 250
"""Keeps all indices among Python's cached small integers.

`add` therefore allocates no memory, so no system call can interrupt it.
"""
HEADER: Final = struct.Struct("3i")
"""The number of visits, their limit, and the lowest valid point number.

The visited points follow the header. The tracer numbers the points, and invalidates all numbers
when a new fault begins.
"""
_COUNT, _LIMIT, _FIRST_VALID, _POINTS = range(4)
SIZE: Final = HEADER.size + struct.calcsize(f"{MAX_VISITS}i")


class VisitBatch:
    """The buffer in the Python process. See `LineStalls.open_batch` for the tracer's side."""

    def __init__(self) -> None:
        memory = ctypes.create_string_buffer(SIZE)
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(memory))  # the tracer still writes to it while Python shuts down
        self.address = ctypes.addressof(memory)
        self._slots = memoryview(memory).cast("B").cast("i")

    def add(self, point: int | None) -> bool:
        """List a visit of the point with this number. Return False if the visit needs a request."""
        slots = self._slots
        if point is None or point < slots[_FIRST_VALID]:
            return False
        count = slots[_COUNT]
        if count >= slots[_LIMIT]:
            return False
        slots[_POINTS + count] = point
        slots[_COUNT] = count + 1
        return True


def listed_points(memory: bytes) -> list[int]:
    """Return the numbers of the visited points in a copy of the memory of a `VisitBatch`."""
    slots = memoryview(memory).cast("i")
    return slots[_POINTS : _POINTS + slots[_COUNT]].tolist() if slots else []  # a dead process has no memory
