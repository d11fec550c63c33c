"""System V semaphores (`semop(2)`, `semctl(2)`). `SemidDs` varies by architecture; see `native.py`."""

from typing import Final

from simharness.processes.tracer.abi.c_types import Short, Struct, UShort, c_struct

HEADERS: Final = ("linux/sem.h",)

SEM_UNDO: Final = 0x1000

GETPID: Final = 11
GETVAL: Final = 12
GETALL: Final = 13
SETVAL: Final = 16
SETALL: Final = 17

SEMVMX: Final = 32_767
"""The maximum value of a semaphore."""
SEMMSL: Final = 32_000
"""The maximum number of semaphores in a set."""
SEMOPM: Final = 500
"""The maximum number of operations in a call."""


@c_struct("struct sembuf", "sem_")
class SemBuf(Struct):
    """An operation: the index of a semaphore, what is added to it, and flags."""

    num: UShort
    op: Short
    flg: Short
