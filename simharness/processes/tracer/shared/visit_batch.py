"""Lets a Python command report its visits of stall points in batches (ruling PG10).

The tracer decides where a thread stalls, but a request for each point costs far more than the code between two points. So
before the tracer resumes a thread, it writes into the process how many visits are certain not to stall. The thread lists those
in its memory, and the tracer counts them at the next stop. Any other visit is a request.

The process could send the list when it is full, but then a kill would lose visits and a fork would repeat them. Here the list
is empty whenever the process is stopped, so a run is the same as with one request for each visit.
"""

import ctypes
import struct
from typing import Final

MAX_VISITS: Final = 250
"""All indices are small integers, which Python does not allocate. So no system call interrupts an update of the list."""
HEADER: Final = struct.Struct("3i")
"""The number of listed visits, their limit, and the lowest valid number of a point. The numbers of the visited points follow."""
_COUNT, _LIMIT, _FIRST_VALID, _POINTS = range(4)
SIZE: Final = HEADER.size + struct.calcsize(f"{MAX_VISITS}i")


class VisitBatch:
    """The list in the memory of a Python command."""

    def __init__(self) -> None:
        memory = ctypes.create_string_buffer(SIZE)
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(memory))  # the tracer still writes to it while Python shuts down
        self.address = ctypes.addressof(memory)
        self._slots = memoryview(memory).cast("B").cast("i")

    def add(self, point: int | None) -> bool:
        """List a visit of the point with this number. Return False if the visit needs a request."""
        slots = self._slots
        if point is None or point < slots[_FIRST_VALID] or (count := slots[_COUNT]) >= slots[_LIMIT]:
            return False
        slots[_POINTS + count] = point
        slots[_COUNT] = count + 1
        return True


def listed_points(memory: bytes) -> list[int]:
    """Return the numbers of the visited points in a copy of the memory of a `VisitBatch`."""
    slots = memoryview(memory).cast("i")
    return slots[_POINTS : _POINTS + slots[_COUNT]].tolist() if slots else []  # a dead process has no memory
