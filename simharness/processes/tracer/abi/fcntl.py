"""Commands of `fcntl(2)`, and flags of the calls that take a directory and a path."""

from typing import Final

from simharness.processes.tracer.abi.c_types import Int, Long, Short, Struct, c_struct

HEADERS: Final = ("linux/fcntl.h",)

F_DUPFD: Final = 0
F_GETFD: Final = 1
F_SETFD: Final = 2
F_GETFL: Final = 3
F_SETFL: Final = 4
F_GETLK: Final = 5
F_SETLK: Final = 6
F_SETLKW: Final = 7
F_SETOWN: Final = 8
F_OFD_GETLK: Final = 36
F_OFD_SETLK: Final = 37
F_OFD_SETLKW: Final = 38
F_DUPFD_CLOEXEC: Final = 1030
F_SETPIPE_SZ: Final = 1031
F_GETPIPE_SZ: Final = 1032
F_ADD_SEALS: Final = 1033
F_GET_SEALS: Final = 1034
F_GET_RW_HINT: Final = 1035
F_SET_RW_HINT: Final = 1036
F_GET_FILE_RW_HINT: Final = 1037
F_SET_FILE_RW_HINT: Final = 1038

F_UNLCK: Final = 2
LOCK_EX: Final = 2

AT_FDCWD: Final = -100
AT_SYMLINK_NOFOLLOW: Final = 0x100
AT_SYMLINK_FOLLOW: Final = 0x400
AT_EMPTY_PATH: Final = 0x1000


@c_struct("struct flock", "l_")
class Flock(Struct):
    """A record lock."""

    type: Short
    whence: Short
    start: Long
    len: Long
    pid: Int
