"""Entries of directories (`getdents64(2)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import Char, Long, Struct, UChar, ULong, UShort, c_struct

HEADERS: Final = ("dirent.h",)


@c_struct("struct dirent64", "d_")
class Dirent64(Struct):
    """A directory entry. In a listing it takes only `reclen` bytes, ending shortly after the name."""

    ino: ULong
    off: Long
    reclen: UShort
    type: UChar
    name: Annotated[bytes, Char * 256]


def entry_type(mode: int) -> int:
    """Return the `type` of an entry for the mode of its file, as `IFTODT` does."""
    return mode >> 12
