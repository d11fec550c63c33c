"""System V shared memory (`shmget(2)`, `shmctl(2)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import Byte, Struct, ULong, c_struct
from simharness.processes.tracer.abi.ipc import IpcPerm

HEADERS: Final = ("linux/shm.h",)

SHM_HUGETLB: Final = 0o4000
SHM_RDONLY: Final = 0o10000
SHM_EXEC: Final = 0o100000


@c_struct("struct shmid64_ds", "shm_")
class ShmidDs(Struct):
    """The status of a segment, with its size and the number of attachments."""

    perm: IpcPerm
    segsz: ULong
    _times_and_pids: Annotated[tuple[int, ...], Byte * 32] = ()
    nattch: ULong
    _rest: Annotated[tuple[int, ...], Byte * 16] = ()
