"""The status of a file system (`statfs(2)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import Byte, Long, Struct, c_struct

HEADERS: Final = ("asm/statfs.h", "linux/magic.h")

EXT4_SUPER_MAGIC: Final = 0xEF53
ST_VALID: Final = 0x20
"""Tells the C library that `StatFs.flags` is filled in."""


@c_struct("struct statfs", "f_")
class StatFs(Struct):
    """The result of `statfs`. Capacity and free space are counted in blocks."""

    type: Long
    bsize: Long
    blocks: Long
    bfree: Long
    bavail: Long
    files: Long
    ffree: Long
    fsid: Annotated[tuple[int, ...], Byte * 8] = ()
    namelen: Long
    frsize: Long
    flags: Long
    spare: Annotated[tuple[int, ...], Byte * 32] = ()
