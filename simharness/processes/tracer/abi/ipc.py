"""Definitions common to System V shared memory and semaphores (`sysvipc(7)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import Byte, Int, Struct, UInt, c_struct

HEADERS: Final = ("linux/ipc.h",)

IPC_PRIVATE: Final = 0
IPC_CREAT: Final = 0o1000
IPC_EXCL: Final = 0o2000
IPC_NOWAIT: Final = 0o4000

IPC_RMID: Final = 0
IPC_SET: Final = 1
IPC_STAT: Final = 2
IPC_64: Final = 0x100
"""Some C libraries add this to a command. It asks for the structs that a 64-bit kernel always uses."""


@c_struct("struct ipc64_perm")
class IpcPerm(Struct):
    """The key, the owner, the creator and the permissions of an object."""

    key: Int
    uid: UInt
    gid: UInt
    cuid: UInt
    cgid: UInt
    mode: UInt
    _rest: Annotated[tuple[int, ...], Byte * 24] = ()
