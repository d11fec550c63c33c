"""File times and sizes (`utimensat(2)`, `stat(2)`). `Stat` varies by architecture; see `native.py`."""

from typing import Final

from simharness.processes.tracer.abi.c_types import Long, Struct, c_struct

HEADERS: Final = ("sys/stat.h", "utime.h")

UTIME_NOW: Final = 2**30 - 1
UTIME_OMIT: Final = 2**30 - 2

S_BLKSIZE: Final = 512
"""The unit of `Stat.blocks`."""


@c_struct("struct utimbuf")
class UtimBuf(Struct):
    """The times of the last access and the last change, in seconds."""

    actime: Long
    modtime: Long
